"""URL parsing that matches Go's."""

import posixpath
import random
from urllib.parse import quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.cli.errors import ConfigError
from kvraft.lib.cli.url import (
    UrlError,
    clean_path,
    encode_form,
    escape_path,
    parse_endpoint,
    parse_url,
)


@pytest.mark.parametrize(
    ("text", "url", "address"),
    [
        ("http://127.0.0.1:2379", "http://127.0.0.1:2379", ("127.0.0.1", 2379)),
        ("127.0.0.1", "http://127.0.0.1", ("127.0.0.1", 80)),
        ("//h:1", "http://h:1", ("h", 1)),
        ("HTTPS://h", "https://h", ("h", 443)),
        ("http://h:/", "http://h:/", ("h", 80)),
        ("http://[::1]:2379/p", "http://[::1]:2379/p", ("::1", 2379)),
        ("http://[::1]", "http://[::1]", ("::1", 80)),
        ("http://[fe80::1%25eth0]:1", "http://[fe80::1%25eth0]:1", ("fe80::1%eth0", 1)),
        ("http://[fe80::1%25eth%30]", "http://[fe80::1%25eth0]", ("fe80::1%eth0", 80)),
        ("http://%c3%a9:1", "http://é:1", ("é", 1)),
        ("http://:1", "http://:1", ("localhost", 1)),
        ("http://u:p@h:1/a%20b", "http://u:p@h:1/a%20b", ("h", 1)),
        ("localhost:2379", "http://localhost:2379", ("localhost", 2379)),
        ("10.0.0.1:2379/p", "http://10.0.0.1:2379/p", ("10.0.0.1", 2379)),
        ("[::1]:2379", "http://[::1]:2379", ("::1", 2379)),
        ("", "http:", ("", 80)),
    ],
)
def test_endpoint_is_parsed_into_url_and_address(text, url, address):
    found = parse_endpoint(text)
    assert str(found) == url
    assert found.address == address


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (" http://x", 'parse " http://x": first path segment in URL cannot contain colon'),
        ("http://a b", 'parse "http://a b": invalid character " " in host name'),
        ("http://h:x", 'parse "http://h:x": invalid port ":x" after host'),
        ("http://[::1", "parse \"http://[::1\": missing ']' in host"),
        ("http://[::1]x", 'parse "http://[::1]x": invalid port "x" after host'),
        ("://x", 'parse "://x": missing protocol scheme'),
        ("http://h/%zz", 'parse "http://h/%zz": invalid URL escape "%zz"'),
        ("http://h/%2", 'parse "http://h/%2": invalid URL escape "%2"'),
        ("http://h\n", 'parse "http://h\\n": net/url: invalid control character in URL'),
        ("http://%zz", 'parse "http://%zz": invalid URL escape "%zz"'),
        ("http://%6cocalhost", 'parse "http://%6cocalhost": invalid URL escape "%6c"'),
        ("http://h:1 ", 'parse "http://h:1 ": invalid port ":1 " after host'),
        ("http://h:-1", 'parse "http://h:-1": invalid port ":-1" after host'),
        ("http://h/%é1", 'parse "http://h/%é1": invalid URL escape "%é"'),
        ("http://h/#%zz", 'parse "http://h/#%zz": invalid URL escape "%zz"'),
        ("http://h x/#%zz", 'parse "http://h x/": invalid character " " in host name'),
        ("http://[::1%lo]:1", 'parse "http://[::1%lo]:1": invalid URL escape "%lo"'),
        ("http://[::1%2]:1", 'parse "http://[::1%2]:1": invalid URL escape "%2]"'),
        ("http://[::1%25%zz]", 'parse "http://[::1%25%zz]": invalid URL escape "%zz"'),
        ("http://[::1%25%5c]", 'parse "http://[::1%25%5c]": invalid URL escape "%5c"'),
        ("http://u%zz@h", 'parse "http://u%zz@h": invalid URL escape "%zz"'),
        ("http://u p@h", 'parse "http://u p@h": net/url: invalid userinfo'),
        ("http://é@h", 'parse "http://é@h": net/url: invalid userinfo'),
    ],
)
def test_invalid_url_is_rejected_with_its_cause(text, error):
    with pytest.raises(UrlError) as caught:
        parse_url(text)
    assert str(caught.value) == error
    with pytest.raises(ConfigError) as rejected:
        parse_endpoint(text)
    assert (rejected.value.text, rejected.value.code) == (error + "\n", 1)


def test_endpoint_is_validated_after_the_default_scheme_is_added():
    with pytest.raises(ConfigError) as rejected:
        parse_endpoint("%41")
    assert rejected.value.message == 'parse "http://%41": invalid URL escape "%41"'


def test_nonstandard_path_escaping_is_preserved():
    assert str(parse_url("http://h/a%2Fb%61?x=%41")) == "http://h/a%2Fb%61?x=%41"
    assert parse_url("http://h/a%2Fb").path == "/a/b"
    assert parse_url("/else?a=b").target == "/else?a=b"
    assert parse_url("http://h").target == "/"


def test_paths_are_escaped_as_go_does():
    assert escape_path("/a!*'()[]$&+,:;=@ü~ %?#\udcff") == (
        "/a%21%2A%27%28%29%5B%5D$&+,:;=@%C3%BC~%20%25%3F%23%FF"
    )


def test_encode_form_escapes_reserved_and_non_ascii_characters():
    assert encode_form([("ttl", "5"), ("value", "a b&c=d+%~-._é\udc80")]) == (
        "ttl=5&value=a+b%26c%3Dd%2B%25~-._%C3%A9%80"
    )
    assert encode_form([("value", "")]) == "value="
    assert encode_form([]) == ""


@pytest.mark.parametrize(
    ("path", "cleaned"),
    [
        ("", "/"),
        ("/", "/"),
        ("//", "/"),
        ("a", "/a"),
        ("/v2/keys//a/./b/../c/", "/v2/keys/a/c/"),
        ("/v2/keys/../../x", "/x"),
        ("/v2/keys/..", "/v2"),
        ("/../..", "/"),
        ("/a/.", "/a"),
        ("/...", "/..."),
    ],
)
def test_clean_path_normalizes_slashes_and_dots(path, cleaned):
    assert clean_path(path) == cleaned


@given(st.text("./ab", max_size=12))
def test_clean_path_agrees_with_posix_normpath(path):
    expected = "/" + posixpath.normpath("/" + path).lstrip("/")
    if path.endswith("/") and expected != "/":
        expected += "/"
    assert clean_path(path) == expected


@given(st.text(max_size=30))
def test_arbitrary_text_is_parsed_or_raises_url_error(text):
    try:
        url = parse_url(text)
    except UrlError:
        return
    assert isinstance(str(url), str)
    assert isinstance(url.address[1], int)


def test_form_values_are_escaped_as_by_urllib():
    rng = random.Random(1)
    for value in (bytes(range(256)), b"%20", *(rng.randbytes(size) for size in range(100))):
        text = value.decode("utf-8", "surrogateescape")
        assert encode_form([("v", text)]) == f"v={quote_plus(value)}"
