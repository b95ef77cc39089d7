"""Key globs, compared with a brute-force matcher and tested with pathological patterns."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.lib.go.globs import PatternError, literal_start, translate

PARTS = {"a": "a", "b": "b", "/": "/", "?": "ab", "[ab]": "ab", "[^a]": "bc", "\\*": "*"}


def matches(pattern: str, key: str) -> bool:
    return translate(pattern).fullmatch(key) is not None


def matches_by_brute_force(parts: list[str], key: str) -> bool:
    """Try each length for each star."""
    if not parts:
        return not key
    if parts[0] == "*":
        return any(
            "/" not in key[:length] and matches_by_brute_force(parts[1:], key[length:])
            for length in range(len(key) + 1)
        )
    return bool(key) and key[0] in PARTS[parts[0]] and matches_by_brute_force(parts[1:], key[1:])


@pytest.mark.parametrize(
    ("pattern", "fitting", "others"),
    [
        ("/a/*", ["/a/b", "/a/"], ["/a", "/a/b/c", "/b/b"]),
        ("/a/*/c", ["/a/b/c", "/a//c"], ["/a/b/d/c", "/a/c"]),
        ("/?", ["/a", "/é", "/\udcff"], ["/", "/ab", "//"]),
        ("[a-c]", ["a", "b", "c"], ["d", "", "ab"]),
        ("[^a-c]", ["d", "/"], ["a"]),
        ("[!a]", ["!", "a"], ["b"]),
        ("[a^]", ["a", "^"], ["b"]),
        ("[\\]\\-]", ["]", "-"], ["\\"]),
        ("[c-a]", [], ["a", "b", "c"]),
        ("[^c-a]", ["b", "/"], []),
        ("\\*\\a", ["*a"], ["xa", "\\*a"]),
        ("a.c", ["a.c"], ["abc"]),
        ("", [""], ["a"]),
        ("**a", ["a", "xa"], ["/a"]),
    ],
)
def test_pattern_matches_only_the_expected_keys(
    pattern: str, fitting: list[str], others: list[str]
) -> None:
    assert [key for key in fitting + others if matches(pattern, key)] == fitting


@pytest.mark.parametrize(
    "pattern", ["[", "[]", "[]a]", "[^]", "[a", "[a-", "[a-]", "[-a]", "\\", "a\\"]
)
def test_malformed_pattern_raises_pattern_error(pattern: str) -> None:
    with pytest.raises(PatternError, match=r"^syntax error in pattern$"):
        translate("/x/" + pattern)


@settings(max_examples=50)
@given(
    st.lists(st.sampled_from([*(part for part in PARTS if part != "[^a]"), "*", "*"]), max_size=7),
    st.text("ab/*", max_size=9),
)
def test_globs_agree_with_brute_force_matcher(parts: list[str], key: str) -> None:
    # `?` matches any character, but the brute-force matcher supports only `a` and `b`
    searched = key if "?" not in parts else key.replace("*", "a")
    assert matches("".join(parts), searched) == matches_by_brute_force(parts, searched)


@settings(max_examples=50)
@given(st.lists(st.sampled_from(["a", "[^a]", "*"]), max_size=7), st.text("abc", max_size=9))
def test_negated_class_agrees_with_brute_force_matcher(parts: list[str], key: str) -> None:
    assert matches("".join(parts), key) == matches_by_brute_force(parts, key)


def test_many_stars_do_not_cause_exponential_backtracking() -> None:
    """A backtracking matcher would not finish."""
    assert not matches("*a" * 60 + "b", "a" * 3000)
    assert matches("*a" * 60, "a" * 3000)


def test_literal_start_stops_at_first_special_character() -> None:
    starts = {"/a/*": "/a/", "/a?": "/a", "/[a]": "/", "/a\\*": "/a", "/a": "/a"}
    assert {pattern: literal_start(pattern) for pattern in starts} == starts
