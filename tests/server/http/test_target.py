"""Request targets: rewriting, decoding, cleaning, redirecting."""

import posixpath
import re
from urllib.parse import quote_from_bytes, unquote_to_bytes

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.server.http.target import (
    IN_FORM,
    clean_path,
    decode_path,
    normalize_request_line,
    origin_form,
    percent_decode,
    redirect_location,
    redirect_page,
)


@pytest.mark.parametrize(
    ("line", "usual"),
    [
        (b"GET /a HTTP/1.1", b"GET /a HTTP/1.1"),
        (b"get /a HTTP/1.1", b"PATCH /a HTTP/1.1"),
        (b"BREW /a HTTP/1.1", b"PATCH /a HTTP/1.1"),
        (b"GET /caf\xc3\xa9?\xff HTTP/1.1", b"GET /caf%C3%A9?%FF HTTP/1.1"),
        (b"G(T /a HTTP/1.1", b"G(T /a HTTP/1.1"),
        (b"", b" "),
    ],
)
def test_request_line_is_normalized(line, usual):
    assert normalize_request_line(line) == usual


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"/a?b", b"/a?b"),
        (b"http://host/a?b", b"/a?b"),
        (b"foo://host:1/", b"/"),
        (b"http://host", b""),
        (b"http://host?x=1", b"?x=1"),
        (b"*", None),
        (b"host:80", None),
    ],
)
def test_origin_form_converts_request_targets(target, expected):
    assert origin_form(target) == expected


def test_decode_path_unescapes_and_rejects_malformed_escapes():
    assert decode_path(b"/a%2fb%00%FF+") == b"/a/b\x00\xff+"
    for path in (b"/%", b"/%4", b"/%zz", b"/%2%30"):
        assert decode_path(path) is None


@pytest.mark.ci
@given(st.lists(st.sampled_from([b"a", b".", b"..", b"", b"...", b".b"])))
def test_cleaning_is_that_of_posix(segments):
    path = b"/" + b"/".join(segments)
    cleaned = clean_path(path)
    normal = posixpath.normpath(path).replace(b"//", b"/")
    if path.endswith(b"/") and normal != b"/":
        normal += b"/"
    assert cleaned == normal
    assert clean_path(cleaned) == cleaned


def test_redirects_match_go():
    # As recorded from a Go server.
    target = redirect_location(b"/v2/keys/a '\"<!$&+,;=@:", b"x=<y>'")
    assert target == b"/v2/keys/a%20%27%22%3C%21$&+,;=@:?x=<y>'"
    assert redirect_page(target) == (
        b'<a href="/v2/keys/a%20%27%22%3C%21$&amp;+,;=@:?x=&lt;y&gt;&#39;">'
        b"Moved Permanently</a>.\n\n"
    )
    assert redirect_location(b"/\xc3\xa9\x00\x7f~[]()*", b"") == b"/%C3%A9%00%7F~%5B%5D%28%29%2A"


@given(st.binary())
def test_decoding_inverts_escaping(data):
    for safe in ("", "/", "=_ \r\n"):
        text = quote_from_bytes(data, safe=safe).encode("latin-1")
        assert percent_decode(text) == data


@given(st.text(alphabet="%%%+=\r\n _.0aFhg\x00\xff", max_size=12))
def test_percent_decoding_matches_urllib(text):
    data = text.encode("latin-1")
    well = re.search(rb"%(?![0-9A-Fa-f]{2})", data) is None
    assert percent_decode(data) == (unquote_to_bytes(data) if well else None)
    spaced = data.replace(b"+", b" ")
    assert percent_decode(data, IN_FORM) == (unquote_to_bytes(spaced) if well else None)
