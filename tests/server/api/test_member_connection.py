"""The fast path: requests with cached headers get the same responses as all others."""

import logging
import random
import re
from unittest.mock import Mock

import pytest

from tests.server.api.wire import Wire
from tests.support.raw_http import FORM_TYPE, HOST, get, put, request

KEY = b"/v2/keys/a"
DATE = re.compile(rb"Date: .*")
WITH_LENGTH = get(KEY, b"Content-Length: 1")
CHUNKED = get(KEY, b"Transfer-Encoding: chunked")


SEEN_BEFORE = [
    put(KEY, b"value=1"),
    get(KEY),
    WITH_LENGTH + b"x",
    CHUNKED + b"0\r\n\r\n",
    get(KEY, b"Content-Length: 0"),
    request(b"PUT", KEY, b"value=1", b"X-Seven: 7"),
]


def responses_to(pieces, *, cached):
    """Return the responses to these pieces from a port that has served other clients."""
    wire = Wire()
    for data in [put(KEY, b"value=0"), *SEEN_BEFORE]:
        wire.client().round_trip(data)
    assert wire.port.header_cache
    client = wire.client()
    received = []
    for piece in pieces:
        if not cached:
            wire.port.header_cache.clear()
        received.append((DATE.sub(b"", client.round_trip(piece)), client.closed))
    return received


@pytest.mark.parametrize(
    "pieces",
    [
        [get(KEY), get(KEY + b"?recursive=true"), get(b"/v2/keys/none"), get(b"/version")],
        [get(KEY) + get(KEY)],
        [get(KEY + b"\x01"), get(KEY)],
        [get(KEY + b"\xc3\xbc"), get(KEY)],
        [get(KEY + b"%61"), get(KEY + b"/../a"), get(KEY + b"?quorum=nix"), get(KEY)],
        [get(b""), get(KEY)],
        [put(KEY, b"value=2")[:30], put(KEY, b"value=2")[30:], get(KEY)],
        [b"PUT /a\r\n\r\nvalue"],
        [b"PUT /a\r\n\r\na value"],
        [b"GET" + get(KEY)[4:], get(KEY)],
        [get(KEY)[:9], get(KEY)[9:], get(KEY)],
        [request(b"PUT", KEY, b"value=") + get(KEY)],
        [get(KEY, b"X-A: ")[:-4], get(KEY), get(KEY)],
        [WITH_LENGTH, b"x", get(KEY)],
        [CHUNKED, b"0\r\n\r\n", get(KEY)],
        [put(KEY, b"value=2"), get(KEY), put(KEY, b"value=3") + get(KEY)],
        [put(KEY, b"value=2")[:-1], b"3", get(KEY)],
        [put(KEY, b"value=2")[:-7], b"value=3", get(KEY)],
        [put(KEY, b"value=%"), put(KEY, b"valu=%3"), put(KEY, b"dir=1&a"), get(KEY)],
        [put(KEY + b"?prevValue=0", b"value=2"), put(KEY + b"?prevValue=1", b"value=2"), get(KEY)],
        [get(KEY, FORM_TYPE[:-2], b"Content-Length: 7") + b"value=4", get(KEY)],
        [request(b"PUT", KEY, None, b"Content-Length: 0"), get(KEY)],
        [request(b"PUT", KEY, b"value=5", b"Content-Type: text/plain"), get(KEY)],
        [put(KEY, b"value=" + b"%22" * size) for size in (0, 700, 5400, 5500, 1)],
        [put(KEY, b""), put(KEY, b"value=22").replace(b": 8", b": 08"), get(KEY)],
        [put(KEY, b"value=2") + b"2", get(KEY)],
        [put(KEY, b"value=2").replace(b": 7\r\n", b""), get(KEY)],
        [request(b"PUT", KEY, b"value=2", b"X-Seven: 8") + b"2", get(KEY)],
    ],
)
def test_cached_headers_change_no_response(pieces):
    assert responses_to(pieces, cached=True) == responses_to(pieces, cached=False)


@pytest.mark.parametrize("seed", range(50))
def test_random_requests_get_the_same_responses_with_cached_headers(seed):
    rng = random.Random(seed)
    data = bytearray((get(KEY) + put(KEY, b"value=2")) * 2 + get(KEY))
    for _ in range(rng.randint(0, 2)):
        data[rng.randrange(len(data))] = rng.choice(b"\r\n :%/x\x00\xff")
    ends = sorted(rng.sample(range(len(data)), 2))
    pieces = [bytes(data[: ends[0]]), bytes(data[ends[0] : ends[1]]), bytes(data[ends[1] :])]
    assert responses_to(pieces, cached=True) == responses_to(pieces, cached=False)


def test_unexpected_error_aborts_the_connection_and_is_logged_on_both_paths(
    wire, monkeypatch, caplog
):
    fresh, usual = wire.client(), wire.client()
    usual.round_trip(put(KEY, b"value=1") + get(KEY))
    assert wire.port.header_cache

    def broken():
        raise RuntimeError("injected")

    monkeypatch.setattr(wire.service, "accepting", broken)
    for client, head in ((fresh, get(KEY, b"X-New: 1")), (usual, get(KEY))):
        assert client.round_trip(head) == b""
        assert client.transport.aborted
    logged = [(record.levelno, record.getMessage()) for record in caplog.records]
    assert logged == [(logging.ERROR, "unexpected error while serving a request")] * 2
    assert all("injected" in str(record.exc_info) for record in caplog.records)


def test_writes_of_another_size_skip_the_parser(wire, client, monkeypatch):
    for _ in range(2):  # the first request makes its host known
        client.round_trip(put(KEY, b"value=1"))
    monkeypatch.setattr("kvraft.server.http.connection.HttpRequestParser", lambda _: Mock())
    for size in (0, 10, 3000, 16_000):
        value = b"x" * size
        assert b'"value":"%b"' % value in wire.client().round_trip(put(KEY, b"value=" + value))


def test_header_cache_is_limited(wire, client):
    for number in range(1000):
        client.round_trip(get(KEY, b"X-Number: %d" % number))
    assert 0 < len(wire.port.header_cache) <= 256
    before = set(wire.port.header_cache)
    client.round_trip(get(KEY, b"X-Long: " + b"x" * 2000))
    assert wire.port.header_cache == before
    assert b" HTTP/1.1\r\n%bX-Number: 999\r\n\r\n" % HOST in before
