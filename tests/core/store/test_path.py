"""Pure functions on key paths."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.store.path import clean, depth, is_below, is_in_hidden_child

PATHS = st.lists(
    st.sampled_from([b"", b"a", b".", b"..", b".x", b"...", b"_h", b"\xff", b"b"])
).map(b"/".join)


@pytest.mark.parametrize(
    ("path", "cleaned"),
    [
        (b"", b"/"),
        (b"/", b"/"),
        (b"//", b"/"),
        (b"a", b"/a"),
        (b"/a/", b"/a"),
        (b"/a//b", b"/a/b"),
        (b"/a/./b", b"/a/b"),
        (b"/a/../b", b"/b"),
        (b"/../..", b"/"),
        (b"/.a/..b/...", b"/.a/..b/..."),
        (b"/a/\x00\xff", b"/a/\x00\xff"),
    ],
)
def test_clean_normalizes_the_path(path: bytes, cleaned: bytes) -> None:
    assert clean(path) == cleaned


@pytest.mark.ci
@given(PATHS)
def test_clean_is_idempotent_and_returns_an_absolute_path(path: bytes) -> None:
    cleaned = clean(path)
    assert clean(cleaned) == cleaned
    assert cleaned.startswith(b"/")
    assert cleaned == b"/" or not {b"", b".", b".."} & set(cleaned[1:].split(b"/"))
    assert depth(cleaned) == len([name for name in cleaned.split(b"/") if name])


@given(PATHS.map(clean), PATHS.map(clean))
def test_is_below_compares_whole_components(path: bytes, ancestor: bytes) -> None:
    names = [name for name in path.split(b"/") if name]
    above = [name for name in ancestor.split(b"/") if name]
    below = len(names) > len(above) and names[: len(above)] == above
    assert is_below(path, ancestor) == below
    if below:
        assert is_in_hidden_child(path, ancestor) == names[len(above)].startswith(b"_")
