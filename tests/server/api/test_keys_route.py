"""Long forms are parsed correctly, in slices, while other clients are served."""

import json
from urllib.parse import quote_from_bytes

import pytest

from kvraft.server.api.limits import MAX_CHANGE_BYTES
from kvraft.server.api.params import (
    MAX_CONTENT_TYPE_BYTES,
    MAX_PARAMETERS,
    BadParameters,
    parse_params,
)
from kvraft.server.http.limits import PARSE_SLICE_BYTES
from kvraft.server.http.target import MAX_PATH_SEGMENTS, MAX_REDIRECT_BYTES
from tests.support.raw_http import get, put, request

MEGABYTE = 1 << 20


def escaped(data):
    return quote_from_bytes(data, safe="").encode()


def finish(wire, client):
    wire.loop.run()
    whole = client.response()
    return whole.status, json.loads(whole.body)


@pytest.mark.ci
def test_long_value_round_trips(wire, client):
    value = "".join(f"{number:x}%+&=\n\u4f60;" for number in range(100_000))
    client.send(put(b"/v2/keys/a", b"ttl=9&value=%b&x=%%20" % escaped(value.encode())))
    status, document = finish(wire, client)
    assert status == 201
    assert document["node"]["value"] == value
    assert document["node"]["ttl"] == 9


def test_escapes_are_decoded_across_slice_boundaries(wire):
    for shift in range(4):
        client = wire.client()
        text = b"a" * shift + b"%41+" * (PARSE_SLICE_BYTES // 2)
        client.send(put(b"/v2/keys/%d" % shift, b"value=" + text))
        value = finish(wire, client)[1]["node"]["value"]
        assert value == "a" * shift + "A " * (PARSE_SLICE_BYTES // 2)


@pytest.mark.parametrize("end", [b"%", b"%4", b"%zz", b"%zz&x=1"])
def test_malformed_escape_at_the_end_of_a_long_value_is_rejected(wire, client, end):
    client.send(put(b"/v2/keys/a", b"value=" + b"%41" * MEGABYTE + end))
    status, document = finish(wire, client)
    assert status == 400
    assert document["cause"] == f'invalid URL escape "{end.partition(b"&")[0].decode()}"'


@pytest.mark.ci
def test_other_clients_are_served_while_a_long_form_is_parsed(wire, client):
    """A form may have one long value or many long, unknown names."""
    name = b"%61" * (PARSE_SLICE_BYTES // 8)
    for form in (b"value=" + b"%41" * 3 * MEGABYTE, b"&".join([*[name] * 400, b"value="])):
        client.send(put(b"/v2/keys/a", form))
        other = wire.client()
        iterations = 0
        while wire.loop.run(1):
            if b'"modifiedIndex"' not in client.transport.sent:
                assert other.request(get(b"/version")).status == 200
                iterations += 1
        assert iterations > 10
        assert client.response().status in (200, 201)


def test_number_of_parameters_is_limited(wire, client):
    pairs = [b"%61"] * (MAX_PARAMETERS - 1)
    assert parse_params(b"", b"&".join([*pairs, b"value=1"]), b"PUT").value == b"1"
    for query, form in ((b"", b"%61&" * 2_600_000), (b"&" * 5000, b""), (b"a=b&" * 5000, b"")):
        with pytest.raises(BadParameters, match="more than 1000 parameters"):
            parse_params(query, form, b"PUT")
    client.send(put(b"/v2/keys/a", b"%61&" * 100_000))
    status, document = finish(wire, client)
    assert (status, document["cause"]) == (400, "more than 1000 parameters")


def test_excessive_headers_paths_and_documents_are_rejected(wire, client):
    kind = b"Content-Type: application/x-www-form-urlencoded"
    parameters = b";a=b" * (MAX_CONTENT_TYPE_BYTES // 4)
    assert client.request(request(b"PUT", b"/v2/keys/a", b"", kind + parameters)).status == 400
    assert client.request(request(b"PUT", b"/v2/keys/a", b"", kind + b"; a=b;")).status == 201
    document = b'{"x":"%b","Level":"INFO"}' % (b"x" * MAX_CHANGE_BYTES)
    level = request(b"PUT", b"/config/local/log", document)
    assert client.request(level).status == 400
    redirected = client.request(get(b"/v2/keys/../" + b"{" * MAX_REDIRECT_BYTES))
    assert redirected.status == 414
    client.send(get(b"/v2/keys" + b"/a" * MAX_PATH_SEGMENTS))
    assert client.take().startswith(b"HTTP/1.1 400 Bad Request\r\n")
