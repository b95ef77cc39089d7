"""A write does what its request says, or is rejected and changes nothing."""

import pytest

from kvraft.core.store.errors import StoreError
from kvraft.core.store.request import Op, Request
from kvraft.server.api.params import FORM
from kvraft.server.http.limits import PARSE_SLICE_BYTES
from tests.server.api.wire import Wire
from tests.support.raw_http import FORM_TYPE, HOST, put

JSON = b"application/json"
TEXT = b"text/plain"
MULTIPART = b"multipart/form-data; boundary=B"
UNTYPED = b""
PADDING = b"x" * (3 * PARSE_SLICE_BYTES)


def multipart(name, value):
    return b'--B\r\nContent-Disposition: form-data; name="%b"\r\n\r\n%b\r\n--B--\r\n' % (
        name,
        value,
    )


def outcome(method, query, body=b"", content_type=FORM, stored=b"ann"):
    """Return the error code of a write to a key with this value, or 0, and the key's next value.

    The parser, the header cache and chunked encoding must agree. The key's index is 4.
    """
    head = b"%b /v2/keys/k%b HTTP/1.1\r\n%b" % (method, query and b"?" + query, HOST)
    head += content_type and b"Content-Type: %b\r\n" % content_type
    plain = b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body)
    pieces = [piece for piece in (body[:3], body[3:]) if piece] + [b""]
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces)
    cached = (b" HTTP/1.1\r\n%b%bContent-Length" % (HOST, FORM_TYPE), b"\r\n")
    found = set()
    for data, header_cache in (
        (plain, []),
        (plain, [cached]),
        (head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks, []),
    ):
        wire = Wire()
        wire.port.header_cache.update(header_cache)
        store, client = wire.service.store, wire.client()
        store.apply(Request(Op.SET, b"/k", stored))
        client.send(data)
        wire.loop.run()
        code = client.response().document.get("errorCode", 0)
        assert store.index == (4 if code else 5)
        try:
            found.add((code, getattr(store.get(b"/k"), "value", "a directory")))
        except StoreError:
            found.add((code, None))
    (only,) = found
    return only


# --- bodies ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        (b'{"value":"new"}', JSON),
        (b'{"value":"new"}', UNTYPED),
        (b'{"value":"new"}', FORM),
        (b'{"url":"/?a=1&value=2"}', FORM),
        (multipart(b"value", b"new"), MULTIPART),
        (b"value=new", TEXT),
        (b"new", FORM),
        (b"new&prevValue=ann", FORM),
        (b"new&ttl=50", FORM),
        (b"bmV3dg==&ttl=50", FORM),
        (b"ttl=50& value=new", FORM),
        (b"bmV3cw==", UNTYPED),
        (b"value=100%", UNTYPED),
        pytest.param(PADDING, TEXT, id="long"),
    ],
)
def test_a_body_without_a_readable_value_empties_no_key(body, content_type):
    for query in (b"", b"ttl=60&prevExist=true", b"dir=false&refresh=false"):
        assert outcome(b"PUT", query, body, content_type) == (210, b"ann")
    assert outcome(b"POST", b"", body, content_type) == (210, b"ann")


def test_a_form_needs_no_content_type():
    assert outcome(b"PUT", b"", b"value=a+b", UNTYPED) == (0, b"a b")
    assert outcome(b"PUT", b"", b"value=" + PADDING, UNTYPED) == (0, PADDING)
    assert outcome(b"PUT", b"value=new", b"prevValue=bob", UNTYPED) == (101, b"ann")


@pytest.mark.parametrize("content_type", [JSON, TEXT, UNTYPED])
@pytest.mark.parametrize("body", [b"{}", b"null", b"value=a;b"])
def test_a_stray_body_is_ignored_if_the_query_says_what_to_write(body, content_type):
    assert outcome(b"PUT", b"value=new", body, content_type) == (0, b"new")
    assert outcome(b"PUT", b"%76alue=", body, content_type) == (0, b"")
    assert outcome(b"PUT", b"dir=true", body, content_type) == (0, "a directory")
    assert outcome(b"PUT", b"refresh=true&ttl=60", body, content_type) == (0, b"ann")


def test_a_write_without_a_value_stores_an_empty_one():
    assert outcome(b"PUT", b"", b"", JSON) == (0, b"")
    assert outcome(b"PUT", b"", b"ttl=60&other=1") == (0, b"")


@pytest.mark.ci
def test_a_body_that_is_too_large_to_be_read_is_not_ignored(wire):
    body = b"x" * (wire.port.max_body_bytes + 1)
    response = wire.request(b"PUT", b"/v2/keys/k?value=1", body, b"Content-Type: " + TEXT)
    assert (response.status, response.document["cause"]) == (400, "http: POST too large")


# --- conditions --------------------------------------------------------------------------------


@pytest.mark.parametrize("content_type", [FORM, UNTYPED, TEXT])
def test_a_delete_obeys_the_conditions_in_its_form(content_type):
    for query, body in (
        (b"", b"prevValue=bob"),
        (b"", b"prev%56alue=bob"),
        (b"", b"prevIndex=3"),
        (b"prevIndex=4", b"prevValue=bob"),
        (b"prevValue=ann", b"prevIndex=3"),
        (b"", b"other=%b&prevValue=bob" % PADDING),
    ):
        assert outcome(b"DELETE", query, body, content_type) == (101, b"ann")
    assert outcome(b"DELETE", b"", b"prevValue=", content_type) == (201, b"ann")
    assert outcome(b"DELETE", b"", b"prevValue=ann&prevIndex=4", content_type) == (0, None)


def test_a_delete_ignores_the_rest_of_its_body(wire):
    for body in (b"", b"{}", b"%zz;", b"ttl=never&value=x", b"prevExist=true"):
        assert outcome(b"DELETE", b"", body) == (0, None)
    wire.service.store.apply(Request(Op.SET, b"/d/k", b"v"))
    assert wire.request(b"DELETE", b"/v2/keys/d", b"recursive=true&dir=true").status == 403


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        (b'{"prevValue":"ann"}', JSON),
        (b'{"prevValue":"ann"}', FORM),
        (multipart(b"prevValue", b"ann"), MULTIPART),
        (b"a=1;prevValue=ann", UNTYPED),
        pytest.param(b"{%bprevValue" % PADDING[4:], JSON, id="across two slices"),
    ],
)
def test_a_condition_that_cannot_be_read_is_rejected(body, content_type):
    for method, value in ((b"PUT", b"new"), (b"DELETE", None)):
        for query in (b"value=new", b"value=new&prevIndex=4"):
            assert outcome(method, query, body, content_type) == (210, b"ann")
        assert outcome(method, b"value=new&prevValue=ann", body, content_type) == (0, value)


def test_an_update_of_a_directory_empties_no_file():
    for query in (b"dir=true&prevExist=true", b"dir=true&prevIndex=4"):
        assert outcome(b"PUT", query, b"ttl=60") == (104, b"ann")
        assert outcome(b"PUT", query, b"ttl=60&refresh=true") == (0, b"ann")
        assert outcome(b"PUT", query, b"value=new") == (0, b"new")
    assert outcome(b"PUT", b"prevExist=true", b"ttl=60") == (0, b"")


def test_a_stale_member_updates_a_directory_that_has_replaced_a_file(wire, client):
    wire.service.store.apply(Request(Op.SET, b"/k", b"ann"))
    wire.service.held_barriers = []
    assert client.round_trip(put(b"/v2/keys/k", b"dir=true&prevExist=true&ttl=60")) == b""
    wire.service.store.apply(Request(Op.SET, b"/k", directory=True))
    wire.service.held_barriers.pop()(None)
    assert client.response().document["node"]["ttl"] == 60


def test_a_value_may_mention_a_condition():
    assert outcome(b"PUT", b"", b"ttl=60&value=prevIndex") == (0, b"prevIndex")


@pytest.mark.parametrize(
    ("fails", "holds", "code"),
    [
        (b"prevExists=false", b"prevExists=true", 105),
        (b"PREV_EXIST=false", b"PrevExist=true", 105),
        (b"prevvalue=bob", b"prev_value=ann&prevValue=ann", 101),
        (b"prev-index=3", b"PrevIndex=4", 101),
        (b"+prevValue=bob", b"%EF%BB%BFprevValue=ann", 101),
        (b"%EF%BB%BFprevValue=bob", b"prevValue+=ann", 101),
    ],
)
def test_a_misspelled_condition_is_obeyed(fails, holds, code):
    assert outcome(b"PUT", fails, b"value=new") == (code, b"ann")
    assert outcome(b"PUT", b"", b"value=new&" + fails) == (code, b"ann")
    assert outcome(b"PUT", b"value=new", b'{"%b"}' % fails, JSON) == (210, b"ann")
    assert outcome(b"PUT", holds, b"value=new") == (0, b"new")
    if code == 101:
        assert outcome(b"DELETE", fails) == outcome(b"DELETE", b"", fails) == (101, b"ann")
        assert outcome(b"DELETE", holds) == (0, None)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (b"prevValue=ann", b"prevValue=bob"),
        (b"prevValue=ann", b"prev_value=bob"),
        (b"prevIndex=0", b"prevIndex=3"),
    ],
)
def test_no_condition_hides_another_one(one, other):
    for method in (b"PUT", b"DELETE"):
        for query, body in ((one, other), (other, one), (one + b"&" + other, b"")):
            assert outcome(method, query, body) == (209, b"ann")


def test_a_name_in_another_case_empties_no_key():
    for text in (b"Value=new", b"ttl=60&REFRESH=true", b"Dir=true"):
        assert outcome(b"PUT", text) == outcome(b"PUT", b"", text) == (209, b"ann")


def test_other_unknown_parameters_are_ignored(wire):
    unknown = b"Value=x&TTL=never&Dir=true&preview=1&previous=2&prevValues2=3&prevExists="
    assert outcome(b"PUT", unknown, b"value=new&" + unknown) == (0, b"new")
    assert outcome(b"PUT", b"_=1&ttl=60") == (0, b"")
    assert outcome(b"PUT", b"", b"ttl=60&ttl=60&prev_value=&") == (0, b"")
    assert outcome(b"DELETE", unknown) == (0, None)
    assert wire.request(b"GET", b"/v2/keys/?prevExists=x&prevIndex=1&prevIndex=2").status == 200


# --- values that are not UTF-8 -----------------------------------------------------------------


@pytest.mark.parametrize(
    "value",
    [
        b"Z%FCrich",
        b"%C0%AF",
        b"%ED%A0%80",
        b"%F4%90%80%80",
        b"%E2%82",
        pytest.param(PADDING + b"%E2%82", id="long"),
    ],
)
def test_a_value_that_could_not_be_read_back_is_rejected(value):
    for query in (b"", b"prevExist=true", b"prevValue=ann", b"anyBytes=false"):
        assert outcome(b"PUT", query, b"value=" + value) == (209, b"ann")
    assert outcome(b"PUT", b"value=" + value) == (209, b"ann")
    assert outcome(b"POST", b"", b"value=" + value) == (209, b"ann")


@pytest.mark.parametrize("shift", range(4))
def test_characters_may_cross_the_slices_of_a_long_value(shift):
    value = b"x" * shift + "\U0001f600".encode() * (PARSE_SLICE_BYTES // 2) + "\ufffd".encode()
    assert outcome(b"PUT", b"", b"value=" + value) == (0, value)


def test_a_stored_value_that_is_not_utf8_stays_usable():
    old = b"Z\xfc"
    assert outcome(b"PUT", b"", b"refresh=true&ttl=60&prevValue=Z%FC", stored=old) == (0, old)
    assert outcome(b"PUT", b"", b"value=Z%C3%BC&prevValue=Z%FC", stored=old) == (0, b"Z\xc3\xbc")
    assert outcome(b"DELETE", b"prevValue=Z%FD", stored=old) == (101, old)
    assert outcome(b"DELETE", b"prevValue=Z%FC", stored=old) == (0, None)
    assert outcome(b"PUT", b"anyBytes=true", b"value=Z%FC") == (0, old)


def test_a_name_need_not_be_utf8(wire):
    assert wire.request(b"PUT", b"/v2/keys/caf%E9", b"value=1").status == 201
    assert wire.request(b"GET", b"/v2/keys/caf%E9").document["node"]["value"] == "1"
