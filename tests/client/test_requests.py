"""How requests encode keys, values and parameters."""

from enum import Enum
from functools import partial
from itertools import product
from urllib.parse import parse_qs, quote, unquote_to_bytes, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client import requests

NAMES = st.text(st.characters(codec="utf-8", exclude_characters="/"), min_size=1)
KEYS = st.lists(NAMES.filter(lambda name: name not in (".", "..")), max_size=5).map(
    lambda parts: "/" + "/".join(parts)
)
TEXTS = st.text(st.characters(codec="utf-8"))
VALUES = st.one_of(TEXTS, TEXTS.map(str.encode))


def fields(request: requests.Request) -> dict[bytes, bytes]:
    assert request.body is not None
    pairs = (pair.partition(b"=") for pair in request.body.split(b"&"))
    return {name: unquote_to_bytes(value.replace(b"+", b" ")) for name, _, value in pairs}


@pytest.mark.ci
@given(KEYS)
def test_any_key_round_trips_through_the_request_target(key: str) -> None:
    target = requests.get(key, recursive=True).target
    assert target.isascii()
    assert not set(target) & set(' #"<>\r\n\t\x00;')
    path, _, query = target.partition("?")
    assert query == "recursive=true"
    assert unquote_to_bytes(path).decode() == "/v2/keys" + key
    assert urlsplit("http://h" + target).path == path  # nothing in it ends the path early


def test_every_short_key_is_cleaned_and_quoted() -> None:
    for key in map("".join, product(("", *"/.a-%é\n"), repeat=4)):
        if {".", ".."} & set(key.split("/")):
            with pytest.raises(ValueError, match="not allowed as components"):
                requests.key_target(key)
        else:
            assert requests.key_target(key) == "/v2/keys" + quote(requests.clean_key(key))


def test_an_enum_names_the_key_of_its_value() -> None:
    color = Enum("Keys", {"COLOR": "/color"}, type=str).COLOR
    assert requests.get(color, quorum=True).target == "/v2/keys/color?quorum=true"


@pytest.mark.ci
@given(KEYS, VALUES, st.integers(0, 2**64))
def test_any_value_round_trips_through_the_form_body(
    key: str, value: str | bytes, ttl: int
) -> None:
    request = requests.put(key, value=value, ttl=ttl)
    raw = value if isinstance(value, bytes) else value.encode()
    assert fields(request) == {b"value": raw, b"ttl": str(ttl).encode()}
    assert request.changes
    assert request.content_type == "application/x-www-form-urlencoded"


@pytest.mark.parametrize(
    ("given_", "clean"),
    [
        ("a", "/a"),
        ("", "/"),
        ("/", "/"),
        ("//a///b", "/a/b"),
        ("/a/", "/a/"),  # permissions see the difference
        ("...", "/..."),
        ("/a/.b", "/a/.b"),
    ],
)
def test_keys_are_normalized(given_: str, clean: str) -> None:
    assert requests.clean_key(given_) == clean


@pytest.mark.parametrize("key", [".", "/a/../b", "/..", "a/.", "../etc"])
def test_key_with_dot_components_is_rejected(key: str) -> None:
    with pytest.raises(ValueError, match="component"):
        requests.get(key)


def test_bytes_key_raises_type_error() -> None:
    with pytest.raises(TypeError, match="bytes"):
        requests.clean_key(b"/a")


def test_surrogate_escapes_are_sent_as_raw_bytes() -> None:
    assert requests.get("/a\udcff").target == "/v2/keys/a%FF"


@pytest.mark.parametrize("value", ["\udcff", b"\x80\x04pickle"])
def test_a_value_that_could_not_be_read_back_is_rejected(value: str | bytes) -> None:
    with pytest.raises(ValueError, match="UTF-8"):
        requests.put("/a", value=value)


@pytest.mark.parametrize("ttl", [-1, 1.5, "3", True])
def test_ttl_must_be_a_non_negative_integer(ttl: int) -> None:
    with pytest.raises((ValueError, TypeError), match="TTL"):
        requests.put("/a", value="", ttl=ttl)


@pytest.mark.parametrize("value", [None, 5, ["x"]])
def test_value_must_be_str_or_bytes(value: object) -> None:
    for build in (
        partial(requests.put, "/a"),
        partial(requests.put, "/a", exist=False),
        partial(requests.put, "/a", exist=True, ttl=5),
        partial(requests.post, "/a"),
        partial(requests.compare_and_swap, "/a", prev_index=7),
    ):
        with pytest.raises(
            TypeError, match=f"a value must be a str or bytes, not {type(value).__name__}"
        ):
            build(value=value)


def test_put_sends_prev_exist_and_dir_in_the_query() -> None:
    assert requests.put("/a", value="").target == "/v2/keys/a"
    assert requests.put("/a", value="", exist=False).target == "/v2/keys/a?prevExist=false"
    assert requests.put("/a", value="", exist=True).target == "/v2/keys/a?prevExist=true"
    directory = requests.put("/a", exist=False, directory=True, ttl=5)
    assert directory.target == "/v2/keys/a?prevExist=false&dir=true"
    assert fields(directory) == {b"ttl": b"5"}


def test_swap_sends_prev_index_in_the_query_and_prev_value_in_the_body() -> None:
    request = requests.compare_and_swap("/a", "x", prev_value="old & ü", prev_index=7, ttl=3)
    assert request.target == "/v2/keys/a?prevIndex=7"
    assert fields(request) == {b"value": b"x", b"ttl": b"3", b"prevValue": "old & ü".encode()}


def test_delete_sends_its_conditions_in_the_query() -> None:
    request = requests.compare_and_delete("/a", prev_value=b"\xff &", prev_index=7)
    query = parse_qs(request.target.partition("?")[2], encoding="latin-1")
    assert query == {"prevIndex": ["7"], "prevValue": ["\xff &"]}
    assert request.body is None


@pytest.mark.parametrize("index", [0, -1, True, "7"])
def test_prev_index_must_be_a_positive_integer(index: int) -> None:
    with pytest.raises((ValueError, TypeError), match="prev_index"):
        requests.compare_and_swap("/a", "x", prev_index=index)


def test_compare_and_swap_and_compare_and_delete_require_a_condition() -> None:
    with pytest.raises(ValueError, match="nothing to compare"):
        requests.compare_and_swap("/a", "x")
    with pytest.raises(ValueError, match="nothing to compare"):
        requests.compare_and_delete("/a")


def test_refresh_sends_a_ttl_but_no_value() -> None:
    request = requests.refresh("/a", 30, 7)
    assert request.target == "/v2/keys/a?prevExist=true&refresh=true&prevIndex=7"
    assert fields(request) == {b"ttl": b"30"}


def test_name_must_be_one_path_component() -> None:
    assert requests.name_target("/v2/auth/users", "jo ü?") == "/v2/auth/users/jo%20%C3%BC%3F"
    for name in ("", "a/b", ".", ".."):
        with pytest.raises(ValueError, match="invalid name"):
            requests.name_target("/v2/auth/users", name)


def test_url_list_accepts_a_string_or_a_sequence() -> None:
    assert requests.url_list("http://a:1, http://b:2,") == ["http://a:1", "http://b:2"]
    assert requests.url_list(("http://a:1",)) == ["http://a:1"]
