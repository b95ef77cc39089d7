"""The binary and JSON encodings of Protocol Buffers."""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.mvcc.slices import collect
from kvraft.lib import protobuf, protobuf_json
from kvraft.lib.protobuf import DecodeError, Field, TooManyFields


class Sample(NamedTuple):
    signed: int = 0
    id: Annotated[int, Field("ID", unsigned=True)] = 0
    is_set: bool = False
    data: bytes = b""
    text: str = ""
    colors: Annotated[Sequence[int], Field(enum=("RED", "BLUE"))] = ()
    child: Sample | None = None
    children: Sequence[Sample] = ()
    small: Annotated[int, Field(number=64, json_number=True)] = 0


def samples(inner):
    def some(items):
        return st.lists(items, max_size=3).map(lambda found: found or ())

    return st.builds(
        Sample,
        st.integers(-(1 << 63), (1 << 63) - 1),
        st.integers(0, (1 << 64) - 1),
        st.booleans(),
        st.binary(),
        st.text(max_size=5),
        some(st.integers(-1, 2)),
        st.none() | inner,
        some(inner),
        st.integers(0, 9),
    )


SAMPLES = samples(samples(st.just(Sample())))


def encoded(codec, message):
    """Return the bytes, and the number of pauses."""
    steps, pauses = codec.encode_in_slices(message), 0
    try:
        while True:
            next(steps)
            pauses += 1
    except StopIteration as done:
        return b"".join(done.value), pauses


def from_binary(data, max_fields=1000):
    return protobuf.decode(Sample, data, max_fields)


def ignore(*_unknown_field):
    pass


def from_json(data, max_fields=1000):
    return protobuf_json.decode_all(Sample, data, max_fields, ignore)


@pytest.mark.parametrize(
    ("message", "binary", "text"),
    [
        (Sample(), "", "{}"),
        (Sample(-1, 300), "08ffffffffffffffffff01 10ac02", '{"signed":"-1","ID":"300"}'),
        (Sample(is_set=True, data=b"\xff"), "1801 2201ff", '{"is_set":true,"data":"/w=="}'),
        (Sample(text="é", small=7), "2a02c3a9 800407", '{"text":"\\u00e9","small":7}'),
        (Sample(child=Sample()), "3a00", '{"child":{}}'),
        (Sample(children=[Sample(), Sample()]), "4200 4200", '{"children":[{},{}]}'),
    ],
)
def test_message_encodes_to_known_binary_and_json(message, binary, text):
    assert protobuf.encode(message) == bytes.fromhex(binary)
    assert encoded(protobuf_json, message)[0] == text.encode()


def test_noncanonical_input_is_decoded():
    unknown = "5001 59 0000000000000000 62 01ff 6d 00000000"
    sent = bytes.fromhex(f"0801 32020001 {unknown} 3001 0802 1805")
    assert from_binary(sent) == Sample(2, is_set=True, colors=[0, 1, 1])
    text = b'\xef\xbb\xbf {"isSet":true,"ID":5,"colors":["BLUE",0],"child":null,"x":[{}]}\n'
    assert from_json(text + b'{"data":"-_8"}null{"data":"+/\\n8="}') == [
        Sample(id=5, is_set=True, colors=[1, 0]),
        Sample(data=b"\xfb\xff"),
        Sample(),
        Sample(data=b"\xfb\xff"),
    ]


@pytest.mark.parametrize("number", ["60.0", "6e1", "600E-1", '"6e+1"', '"60.0"', '" 60"'])
def test_integers_may_be_written_in_any_notation(number):
    (message,) = from_json(b'{"signed":%b}' % number.encode())
    assert (type(message.signed), message.signed) == (int, 60)


def test_large_integers_with_a_fraction_are_not_rounded():
    sent = b'{"ID":1.8446744073709551615e19,"colors":[1.0],"data":[97,255]}'
    assert from_json(sent) == [Sample(id=(1 << 64) - 1, colors=[1], data=b"a\xff")]


def test_documents_before_an_incomplete_one_are_returned():
    with pytest.raises(protobuf_json.TrailingData) as caught:
        from_json(b'{"ID":1}\n{"ID":')
    assert (caught.value.messages, caught.value.rest) == ([Sample(id=1)], b'{"ID":')


@pytest.mark.parametrize(
    "data",
    "08 0880 08ffffffffffffffffffff01 0000 0a00 2000 2202ff 2a01ff 3a010801 320180 5900 57".split(),
)
def test_invalid_binary_input_raises_decode_error(data):
    with pytest.raises(DecodeError):
        from_binary(bytes.fromhex(data))


@pytest.mark.parametrize(
    "text",
    """{ [] 1 {}x {"signed":1.5} {"signed":true} {"signed":"9223372036854775808"} {"ID":-1}
    {"is_set":1} {"data":"a"} {"data":"é"} {"data":1} {"text":1} {"text":"\\ud800"} {"colors":0}
    {"colors":["GREEN"]} {"colors":[[]]} {"child":[]} {"signed":1e999999999} {"signed":1e-99999999}
    {"signed":1e9999999999999999999} {"signed":NaN} {"signed":"NaN"} {"data":[256]}""".split(),
)
def test_invalid_json_input_raises_decode_error(text):
    with pytest.raises(DecodeError):
        from_json(text.encode())


def test_the_work_of_decoding_is_limited():
    deep = Sample()
    for _ in range(protobuf.MAX_DEPTH - 1):
        deep = Sample(children=[deep])
    too_deep = Sample(child=deep)
    assert from_binary(protobuf.encode(deep)) == deep
    assert from_json(encoded(protobuf_json, deep)[0]) == [deep]
    for decode, data in (
        (from_binary, protobuf.encode(too_deep)),
        (from_binary, b"\x50\x00" * 1001),
        (from_binary, b"\x32\xe8\x07" + bytes(1000)),
        (from_json, encoded(protobuf_json, too_deep)[0]),
        (from_json, b"{}" * 1001),
        (from_json, b"null" * 1002),
    ):
        with pytest.raises(TooManyFields):
            decode(data)
    with pytest.raises(DecodeError):
        from_json(b"[" * 100_000, 100_000)


@pytest.mark.parametrize("codec", [protobuf, protobuf_json])
def test_nested_lists_are_encoded_in_slices(codec):
    message = Sample(1, child=Sample(children=[Sample(data=bytes(999))] * 200), small=2)
    data, pauses = encoded(codec, message)
    assert from_binary(data) == message if codec is protobuf else from_json(data) == [message]
    assert pauses >= len(data) // (2 * protobuf.SLICE_BYTES)


def test_long_messages_are_decoded_in_slices():
    message = Sample(child=Sample(children=[Sample(1)] * 2000))
    for steps in (
        protobuf.Decoder(Sample, protobuf.encode(message), 9999).finish_in_slices(),
        protobuf_json.decode_in_slices(
            Sample, encoded(protobuf_json, message)[0] + b"{", 9999, ignore
        ),
    ):
        decoded = []
        assert len(list(collect(steps, decoded))) >= 4
        assert decoded == [message]


def test_encode_if_small_returns_none_for_a_large_message():
    half = Sample(data=bytes(protobuf.SLICE_BYTES // 2))
    assert protobuf.encode_if_small(half._replace(signed=1), 1) == protobuf.encode(half)
    for large in (
        half._replace(child=half),
        Sample(data=half.data * 3, child=Sample()),
        Sample(child=Sample(children=[half, half, Sample()])),
        Sample(child=Sample(children=[Sample()] * 100)),
    ):
        assert protobuf.encode_if_small(large) is None


@pytest.mark.ci
@given(SAMPLES)
def test_message_round_trips_through_binary_and_json(message):
    binary = protobuf.encode(message)
    assert encoded(protobuf, message)[0] == binary
    assert protobuf.encode_if_small(message) == binary
    assert from_binary(binary) == message
    assert from_json(encoded(protobuf_json, message)[0] * 2) == [message, message]


def json_field_by_field(message):
    parts = []
    for field in protobuf.schema_of(type(message)).fields:
        value, is_message = message[field.position], field.kind == protobuf.MESSAGE
        if value:
            items = b",".join(
                json_field_by_field(item)
                if is_message
                else protobuf_json._encode_scalar(field, item)
                for item in (value if field.repeated else [value])
            )
            parts.append(
                (b'"%b":[%b]' if field.repeated else b'"%b":%b') % (field.name.encode(), items)
            )
    return b"{%b}" % b",".join(parts)


@pytest.mark.ci
@given(SAMPLES, st.sampled_from([0, 0, 1, 2]), st.integers(0, 2))
def test_both_json_encoders_equal_an_encoding_field_by_field(message, slices, more_bytes):
    padding = bytes(slices * protobuf_json.BASE64_SLICE_BYTES + more_bytes)
    message = message._replace(data=message.data + padding)
    expected = json_field_by_field(message)
    assert encoded(protobuf_json, message)[0] == expected
    assert protobuf_json.encode_if_small(message) == (None if slices else expected[1:-1])


@pytest.mark.ci
@given(SAMPLES, st.integers(0, 999), st.integers(0, 3), st.binary(max_size=12))
def test_corrupt_input_is_decoded_or_rejected(message, position, removed, inserted):
    for codec, decode in (
        (protobuf, lambda data: [from_binary(data)]),
        (protobuf_json, from_json),
    ):
        data = encoded(codec, message)[0]
        at = position % (len(data) + 1)
        try:
            decoded = decode(data[:at] + inserted + data[at + removed :])
        except DecodeError:
            continue
        assert [from_binary(protobuf.encode(each)) for each in decoded] == decoded


NAMES = st.sampled_from([field.name for field in protobuf.schema_of(Sample).fields])
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text("AQ=-1é\ud800")
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner) | st.dictionaries(NAMES, inner), max_leaves=4
)


@given(NAMES, VALUES)
def test_any_json_value_is_decoded_or_rejected(name, value):
    decoded = []
    with suppress(DecodeError):
        decoded = from_json(json.dumps({name: value}).encode())
    for message in decoded:
        assert from_json(encoded(protobuf_json, message)[0]) == [message]
        assert encoded(protobuf, message)[0] == protobuf.encode(message)


def test_a_list_that_repeats_an_object_is_encoded_in_slices():
    message = Sample(colors=[0, *[1] * 20_000, 0, 0, 1])
    assert encoded(protobuf, message) == (protobuf.encode(message), 2)
