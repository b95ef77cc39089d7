"""The encoding of requests in the log."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgpack import packb

from kvraft.core.mvcc import messages as m
from kvraft.core.store.errors import MalformedCommand, MalformedRequest
from kvraft.core.store.request import (
    Op,
    Request,
    decode_request,
    encode_request,
    encode_v3,
    is_v3_put_or_renewal,
    may_be_v3_auth,
    short_v3_command,
    short_v3_id,
)
from kvraft.lib import protobuf
from kvraft.lib.limits import MAX_ENTRY_BYTES

U64 = st.integers(0, (1 << 64) - 1)
REQUESTS = st.builds(
    Request,
    op=st.sampled_from([int(op) for op in Op]),
    path=st.binary(),
    value=st.binary(),
    directory=st.booleans(),
    recursive=st.booleans(),
    refresh=st.booleans(),
    prev_value=st.binary(),
    prev_index=U64,
    ttl_seconds=st.none() | U64,
    time_ns=st.integers(-(1 << 63), (1 << 63) - 1),
    uses_reserve=st.just(False),  # only the proposer knows it
)


@given(U64, REQUESTS)
def test_request_round_trips(request_id: int, request: Request) -> None:
    decoded = decode_request(encode_request(request_id, request))
    assert decoded == (request_id, request)
    assert type(decoded[1]) is Request
    assert type(decoded[1].directory) is bool


SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary()


@given(st.sampled_from(Op), st.lists(SCALARS, min_size=8, max_size=8))
def test_encode_rejects_requests_that_cannot_be_decoded(op: Op, operands: list[Any]) -> None:
    request = Request(op, *operands)
    try:
        encoded = encode_request(1, request)
    except TypeError, ValueError, OverflowError:
        return
    decode_request(encoded)


def test_command_must_be_bytes() -> None:
    for command in ("8", 8, None, ["8"]):
        with pytest.raises(TypeError):
            encode_request(1, Request(Op.COMMAND, b"", command))


def test_write_over_the_entry_size_limit_is_rejected() -> None:
    encode_request(1, Request(Op.SET, b"/a", bytes(MAX_ENTRY_BYTES - 100)))
    with pytest.raises(ValueError, match="the limit for one write"):
        encode_request(1, Request(Op.SET, b"/a", bytes(MAX_ENTRY_BYTES)))


def test_lack_of_memory_is_not_taken_for_a_malformed_request(unaffordable: bytes) -> None:
    with pytest.raises(MemoryError):
        decode_request(unaffordable)


def test_non_bytes_command_in_an_old_log_raises_malformed_command() -> None:
    for value in ("8", 8, None):
        with pytest.raises(MalformedCommand, match=f"a command that is {type(value).__name__}"):
            decode_request(packb((7, int(Op.COMMAND), b"", value, 0, b"", 0, None, 0)))
    with pytest.raises(MalformedRequest) as rejected:
        decode_request(packb((7, int(Op.SET), b"/a", "8", 0, b"", 0, None, 0)))
    assert not isinstance(rejected.value, MalformedCommand)


@given(st.binary())
def test_random_bytes_are_rejected(data: bytes) -> None:
    try:
        decode_request(data)
    except MalformedRequest:
        return
    raise AssertionError("random bytes were decoded as a request")


@given(REQUESTS, st.data())
def test_corrupt_request_decodes_or_raises_malformed_request(request: Request, data: Any) -> None:
    encoded = bytearray(encode_request(5, request))
    position = data.draw(st.integers(0, len(encoded) - 1))
    encoded[position] ^= data.draw(st.integers(1, 255))
    try:
        decode_request(bytes(encoded))
    except MalformedRequest:
        pass


@pytest.mark.parametrize(
    ("position", "wrong"),
    [
        (0, "1"),
        (0, True),
        (1, 0),
        (1, max(Op) + 1),
        (1, 1.0),
        (2, "text"),
        (2, None),
        (3, 5),
        (4, 8),
        (4, -1),
        (4, True),
        (5, None),
        (6, -1),
        (6, None),
        (7, -1),
        (7, "5"),
        (8, None),
    ],
)
def test_fields_of_the_wrong_type_are_rejected(position: int, wrong: object) -> None:
    fields: list[object] = [1, 1, b"/a", b"", 0, b"", 0, None, 0]
    assert decode_request(packb(fields)) == (1, Request(Op.SET, b"/a"))
    fields[position] = wrong
    with pytest.raises(MalformedRequest):
        decode_request(packb(fields))


@pytest.mark.parametrize("document", [[], [1], [1] * 9, [1] * 10, {}, None, 7])
def test_documents_of_the_wrong_shape_are_rejected(document: object) -> None:
    with pytest.raises(MalformedRequest):
        decode_request(packb(document))


@pytest.mark.parametrize("seed", range(3))
def test_short_v3_entries_equal_those_of_the_generic_codec(seed):
    random = Random(seed)
    for _ in range(500):
        number = random.choice([0, (1 << 32) - 1, 1 << 32, random.getrandbits(64)])
        command, timed = random.randbytes(random.choice([0, 1, 9, 255, 256])), random.random() < 0.5
        data = encode_v3(number, command, timed)
        assert data == encode_request(number, Request.v3(command, timed=timed))
        is_short = number >= 1 << 32 and len(command) < 256
        assert short_v3_command(data) == (command if is_short else None)
        at = random.randrange(len(data))
        other = data[:at] + random.randbytes(random.randrange(3)) + data[at + 1 :]
        if (found := short_v3_command(other)) is not None:
            number, request = decode_request(other)
            assert (short_v3_id(other), found) == (number, request.value)
            assert request.op == Op.V3


@pytest.mark.parametrize("number", [0, 200, 1 << 20, 1 << 60])
@pytest.mark.parametrize("size", [1, 300, 70_000])
def test_kind_of_a_v3_command_is_read_without_decoding(number, size):
    text = b"j" * size  # the tag of `auth`
    requests = {
        "put": m.PutRequest(text),
        "delete_range": m.DeleteRangeRequest(text),
        "keep_alive": m.LeaseRef(1),
        "auth": m.AuthChange(m.USER_ADD, text.decode()),
    }
    for field, request in requests.items():
        for caller in (None, m.Caller("root")):
            command = m.Command(size, number, caller=caller, **{field: request})
            data = encode_v3(number, protobuf.encode(command), timed=False)
            assert may_be_v3_auth(data) == (field == "auth")
            assert is_v3_put_or_renewal(data) == (field in ("put", "keep_alive"))
