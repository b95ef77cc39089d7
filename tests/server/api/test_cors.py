"""CORS headers, and cross-origin writes."""

import pytest

from kvraft.core.store.request import Op, Request
from kvraft.lib.http.guards import Guards
from tests.server.api.wire import Wire
from tests.support.raw_http import get, parse_response, request

KEY = b"/v2/keys/a"
ORIGIN = b"http://a.example"
METHODS = b"POST, GET, OPTIONS, PUT, DELETE"
HEADERS = b"accept, content-type, authorization"


def wire_for(*origins):
    wire = Wire(Guards(cors_origins=origins))
    wire.service.store.apply(Request(Op.SET, b"/a", b"1"))
    return wire


def allowed_origin(data):
    """Return the allowed origin, and check that all three CORS headers come first."""
    headers = parse_response(data).headers
    if not any(name.startswith(b"Access-Control-") for name in headers):
        return None
    assert list(headers)[:3] == [
        b"Access-Control-Allow-Headers",
        b"Access-Control-Allow-Methods",
        b"Access-Control-Allow-Origin",
    ]
    assert headers[b"Access-Control-Allow-Headers"] == HEADERS
    assert headers[b"Access-Control-Allow-Methods"] == METHODS
    return headers[b"Access-Control-Allow-Origin"]


REQUESTS = {
    "found": get(KEY, b"Origin: " + ORIGIN),
    "not found": get(b"/v2/keys/nothing", b"Origin: " + ORIGIN),
    "invalid parameter": get(KEY + b"?recursive=x", b"Origin: " + ORIGIN),
    "no route": get(b"/nothing", b"Origin: " + ORIGIN),
    "no method": request(b"PUT", b"/v2/machines", b"", b"Origin: " + ORIGIN),
    "moved": get(b"/v2//keys/a", b"Origin: " + ORIGIN),
    "members": get(b"/v2/members", b"Origin: " + ORIGIN),
    "statistics": get(b"/v2/stats/store", b"Origin: " + ORIGIN),
    "version": get(b"/version", b"Origin: " + ORIGIN),
    "written": request(b"PUT", KEY, b"value=2", b"Origin: " + ORIGIN),
    "preflight": request(b"OPTIONS", KEY, None, b"Origin: " + ORIGIN),
    "preflight without a route": request(b"OPTIONS", b"/nothing", None, b"Origin: " + ORIGIN),
}


@pytest.mark.parametrize("data", REQUESTS.values(), ids=REQUESTS)
def test_every_response_has_cors_headers(data):
    assert allowed_origin(wire_for("http://a.example").client().round_trip(data)) == ORIGIN
    assert allowed_origin(wire_for("*").client().round_trip(data)) == b"*"
    assert (
        allowed_origin(wire_for("http://b.example", "http://a.example").client().round_trip(data))
        == ORIGIN
    )


@pytest.mark.parametrize(
    "data",
    [get(KEY + b"?wait=true"), get(KEY + b"?wait=true&stream=true"), request(b"HEAD", KEY)],
    ids=["wait", "stream", "head"],
)
def test_streamed_and_head_responses_have_cors_headers(data):
    head = wire_for("*").client().round_trip(data).partition(b"\r\n\r\n")[0]
    assert b"Access-Control-Allow-Origin: *" in head.split(b"\r\n")


def test_wildcard_headers_do_not_depend_on_the_origin():
    client = wire_for("*").client()
    for data in (get(KEY), get(KEY), request(b"PUT", KEY, b"value=1"), get(KEY + b"?quorum=true")):
        assert allowed_origin(client.round_trip(data)) == b"*"


def test_vary_is_sent_only_for_an_origin_list():
    listed = wire_for("http://a.example").client()
    for origin in ((), (b"Origin: " + ORIGIN,), (b"Origin: http://b.example",)):
        for data in (get(KEY, *origin), get(b"/version", *origin), get(KEY, *origin)):
            assert listed.request(data).headers[b"Vary"] == b"Origin"
    for same_for_all in (wire_for("*").client(), wire_for().client()):
        for _ in range(2):
            assert b"Vary" not in same_for_all.request(get(KEY, b"Origin: " + ORIGIN)).headers
            assert b"Vary" not in same_for_all.request(get(KEY)).headers


def test_writes_from_unlisted_origins_are_rejected():
    wire = wire_for("http://a.example")
    client = wire.client()
    for data in (
        request(b"PUT", KEY, b"value=9", b"Origin: http://evil.example"),
        request(b"DELETE", KEY, None, b"Origin: http://evil.example"),
        request(b"POST", KEY, b"value=9", b"Origin: null"),
    ):
        got = client.round_trip(data)
        assert parse_response(got).status == 403
        assert allowed_origin(got) is None
    assert b'"value":"1"' in client.round_trip(get(KEY, b"Origin: http://evil.example"))
    own = request(b"PUT", KEY, b"value=2", b"Origin: http://localhost")
    assert client.request(own).status == 200
