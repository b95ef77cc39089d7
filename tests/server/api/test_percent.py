"""Escapes are read as Python's own, slower functions read them."""

import re
from urllib.parse import quote_from_bytes, unquote_to_bytes

from hypothesis import given
from hypothesis import strategies as st

from kvraft.server.http.target import decode, is_well_escaped


@given(st.binary())
def test_decoding_inverts_escaping(data):
    for safe in ("", "/", "=_ \r\n"):
        text = quote_from_bytes(data, safe=safe).encode("latin-1")
        assert is_well_escaped(text)
        assert decode(text) == data


@given(st.text(alphabet="%%%=\r\n _.0aFhg\x00\xff", max_size=12))
def test_any_mixture_is_judged_and_decoded_right(text):
    data = text.encode("latin-1")
    well = re.search(rb"%(?![0-9A-Fa-f]{2})", data) is None
    assert is_well_escaped(data) == well
    if well:
        assert decode(data) == unquote_to_bytes(data)
