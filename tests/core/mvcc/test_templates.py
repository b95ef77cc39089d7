"""The templates give the same bytes as the generic codecs."""

from base64 import b64encode
from collections.abc import Sequence
from random import Random
from typing import NamedTuple

import pytest

from kvraft.core.mvcc.messages import (
    Compare,
    KeysOnly,
    KeyValue,
    LeaseRef,
    LeaseResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.templates import lease_fields, lease_id_in
from kvraft.lib import protobuf, protobuf_json


class GenericRecord(KeyValue):
    """A subclass has no template."""


class GenericResponse(NamedTuple):
    unused: int = 0
    kvs: Sequence[GenericRecord] = ()


def draw_number(random):
    """Prefer the numbers at which a varint grows."""
    boundary = (1 << 7 * random.randrange(9)) - random.randrange(3)
    return random.choice([boundary, random.getrandbits(random.randrange(64))])


def draw_record(random):
    sizes = [0, 1, 2, 127, 128, random.randrange(200), random.randrange(70_000)]
    key, value = map(random.randbytes, random.choices(sizes, [9, 9, 9, 9, 9, 99, 1], k=2))
    create, mod, version, lease = (draw_number(random) for _ in range(4))
    mod, lease = random.choice([mod, create]), random.choice([lease, 0])
    return KeyValue(key, create, mod, version, value, lease)


@pytest.mark.parametrize("codec", [protobuf, protobuf_json])
@pytest.mark.parametrize("seed", range(3))
def test_records_are_encoded_as_without_a_template(codec, seed):
    random = Random(seed)
    for count in (0, 1, 2, 5, 10, 20, 300):
        records = [draw_record(random) for _ in range(count)]
        for kvs in (records, KeysOnly(records)):
            ours, generic = RangeResponse(kvs=kvs), GenericResponse(kvs=list(kvs))
            expected = b"".join(finish(codec.encode_in_slices(generic)))
            assert b"".join(finish(codec.encode_in_slices(ours))) == expected
            assert codec.encode_if_small(ours) == codec.encode_if_small(generic)


@pytest.mark.parametrize("codec", [protobuf, protobuf_json])
@pytest.mark.parametrize(("count", "size"), [(10_000, 0), (200, 2000)])
def test_records_are_encoded_in_slices(codec, count, size):
    response = RangeResponse(kvs=[KeyValue(b"k", 1, 1, 1, bytes(size))] * count)
    pieces = finish(codec.encode_in_slices(response))
    assert len(pieces) >= 5
    assert max(map(len, pieces)) < 2 * protobuf.RUN_BYTES


def test_a_large_value_becomes_base64_in_slices():
    value = Random(0).randbytes(1_000_000)
    response = RangeResponse(kvs=[KeyValue(b"k", 1, 1, 1, value)])
    pieces = finish(protobuf_json.encode_in_slices(response))
    assert b"".join(pieces).endswith(b'"version":"1","value":"%b"}]}' % b64encode(value))
    assert max(map(len, pieces)) < 2 * protobuf_json.BASE64_SLICE_BYTES


def test_lease_ids_are_decoded_as_without_a_template():
    random = Random(0)
    for _ in range(900):
        request = LeaseRef(draw_number(random))
        data = protobuf.encode(request)
        assert lease_id_in(data, 0, len(data)) == max(request.id, 0)
        at = random.randint(0, len(data))
        other = data[:at] + random.randbytes(random.randrange(3)) + data[at + 1 :]
        if lease_id := lease_id_in(other, 0, len(other)):
            assert protobuf.decode(LeaseRef, other, 99) == LeaseRef(lease_id)


def test_lease_responses_are_encoded_as_without_a_template():
    random = Random(0)
    for _ in range(300):
        response = LeaseResponse(None, draw_number(random), draw_number(random))
        assert lease_fields(response) == protobuf.encode(response)


class GenericOp(RequestOp):
    """A subclass has no template."""


class GenericTxn(NamedTuple):
    compare: Sequence[Compare] = ()
    success: Sequence[GenericOp] = ()
    failure: Sequence[GenericOp] = ()


def draw_op(random):
    sizes = [0, 1, 2, random.randrange(110, 135), random.randrange(16_360, 16_390)]
    key, value = map(random.randbytes, random.choices(sizes, [2, 9, 9, 9, 1], k=2))
    flags = [random.random() < 0.05 for _ in range(3)]
    put = PutRequest(key, value, random.choice([0, draw_number(random)]), *flags)
    others = [RequestOp(), RequestOp(RangeRequest(key)), RequestOp(RangeRequest(), put)]
    return random.choice(others) if random.random() < 0.1 else RequestOp(request_put=put)


@pytest.mark.parametrize("seed", range(3))
def test_puts_are_encoded_as_without_a_template(seed):
    random = Random(seed)
    for count in [1, 2, 3, 10] * 20:
        ops = [draw_op(random) for _ in range(count)]
        ours, generic = TxnRequest(success=ops), GenericTxn(success=ops)
        assert protobuf.encode(ours) == protobuf.encode(generic)
        assert protobuf.decode(TxnRequest, protobuf.encode(ours), 1000) == ours
        for codec in (protobuf, protobuf_json):
            expected = b"".join(finish(codec.encode_in_slices(generic)))
            assert b"".join(finish(codec.encode_in_slices(ours))) == expected


@pytest.mark.parametrize("seed", range(3))
def test_corrupt_puts_and_limits_are_handled_as_without_a_template(seed):
    def outcome(message, *arguments):
        try:
            return protobuf.decode(message, *arguments)
        except protobuf.DecodeError as error:
            return repr(error)

    random = Random(seed)
    for _ in range(1000):
        data = bytearray(protobuf.encode(TxnRequest(success=[draw_op(random), draw_op(random)])))
        for _ in range(random.randrange(3)):
            at = random.randrange(-12, 12) % len(data)
            data[at] = random.choice([0, 0x80, (data[at] + 1) % 256, (data[at] - 1) % 256])
        arguments = bytes(data), random.randrange(3, 20), random.randrange(1, 8)
        assert outcome(TxnRequest, *arguments) == outcome(GenericTxn, *arguments)
