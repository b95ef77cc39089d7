"""Templates for the messages that come in thousands, which are slow to handle field by field.

Invariant: the bytes are those of `lib.protobuf` and `lib.protobuf_json`. What does not fit a
template, such as a tombstone or a negative lease ID, is left to them.
"""

from binascii import b2a_base64
from collections.abc import Sequence
from typing import Final

from kvraft.core.mvcc.messages import (
    KeysOnly,
    KeyValue,
    LeaseResponse,
    PutRequest,
    RequestOp,
)
from kvraft.lib import protobuf
from kvraft.lib.protobuf import new_message, varint

# A positive lease ID takes at most this many bytes as a varint.
_MAX_ID_BYTES: Final = 9
# A put whose key and value reach this size is left to the generic encoder, because the template's
# extra copy would cost more than the template saves.
_COPY_BYTES: Final = 16 << 10
# Code compiled by mypyc looks up an imported name on each call. This alias avoids the lookup.
_base64: Final = b2a_base64


class RecordTemplate(protobuf.ListTemplate):
    """Encodes lists of `KeyValue`, also without their values."""

    def encode(self, items: Sequence[KeyValue], at: int, room: int, tag: bytes) -> list[bytes]:
        """See `ListTemplate.encode`."""
        has_values = type(items) is not KeysOnly
        records = items.records if type(items) is KeysOnly else items
        run: list[bytes] = []
        if not isinstance(records, list):
            return run
        for position in range(at, _end_of_run(records, at, room, has_values)):
            record: KeyValue = records[position]
            key, value = record.key, record.value if has_values else b""
            if len(key) + len(value) >= room:
                break
            create, mod = record.create_revision, record.mod_revision
            version, lease = record.version, record.lease
            if len(key) == 0 or create <= 0 or mod <= 0 or version <= 0 or lease < 0:
                break
            if len(tag) == 0:
                data = _as_json(key, create, mod, version, value, lease)
            else:
                data = _as_field(tag, key, create, mod, version, value, lease)
            run.append(data)
            room -= len(data)
        return run


def _end_of_run(records: list[KeyValue], at: int, room: int, has_values: bool) -> int:
    """Return the position from which no record can fit.

    Records are scattered in memory. In so short a loop the CPU overlaps their cache misses, which
    the encoder would otherwise wait for one by one.
    """
    end = min(len(records), at + protobuf.RUN_ITEMS)
    while at < end and room > 0:
        record = records[at]
        room -= len(record.key) + (len(record.value) if has_values else 0)
        at += 1
    return at


def _as_field(
    tag: bytes, key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> bytes:
    created = varint(create)
    modified = created if mod == create else varint(mod)
    start = b"\x0a%b%b\x10%b\x18%b\x20%b" % (
        varint(len(key)), key, created, modified, varint(version),
    )  # fmt: skip
    end = b"\x30" + varint(lease) if lease else b""
    if len(value) == 0:
        return b"%b%b%b%b" % (tag, varint(len(start) + len(end)), start, end)
    length = varint(len(value))
    size = len(start) + 1 + len(length) + len(value) + len(end)
    return b"%b%b%b\x2a%b%b%b" % (tag, varint(size), start, length, value, end)


def _as_json(key: bytes, create: int, mod: int, version: int, value: bytes, lease: int) -> bytes:
    return b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d%b%b%b"}' % (
        _base64(key, newline=False),
        create,
        mod,
        version,
        b'","value":"' if value else b"",
        _base64(value, newline=False) if value else b"",
        b'","lease":"%d' % lease if lease else b"",
    )


class PutTemplate(protobuf.ListTemplate):
    """The operations of a Txn that put a key and a value, maybe with a lease."""

    def encode(self, items: Sequence[RequestOp], at: int, room: int, tag: bytes) -> list[bytes]:
        """See `ListTemplate.encode`."""
        run: list[bytes] = []
        for position in range(at, min(len(items), at + protobuf.RUN_ITEMS) if tag else at):
            op = items[position]
            put = op.request_put
            if put is None or op.request_range or op.request_delete_range or op.request_txn:
                break
            if put.prev_kv or put.ignore_value or put.ignore_lease or put.lease < 0:
                break
            key, value = put.key, put.value
            if len(key) == 0 or len(value) == 0 or len(key) + len(value) >= min(room, _COPY_BYTES):
                break
            start = b"\x0a%b%b\x12%b" % (varint(len(key)), key, varint(len(value)))
            end = b"\x18" + varint(put.lease) if put.lease else b""
            size = len(start) + len(value) + len(end)
            inner = varint(size)
            outer = varint(1 + len(inner) + size)
            data = b"%b%b\x12%b%b%b%b" % (tag, outer, inner, start, value, end)
            run.append(data)
            room -= len(data)
        return run

    def decode(self, data: bytes, at: int, end: int) -> tuple[RequestOp | None, int]:
        """See `ListTemplate.decode`."""
        put_at, put_end = _field_span(data, at, end, 0x12)
        if put_end != end:
            return None, 0
        key_at, key_end = _field_span(data, put_at, end, 0x0A)
        value_at, value_end = _field_span(data, key_end, end, 0x12)
        lease = lease_id_in(data, value_end, end, 0x18) if value_end < end else 0
        if value_end != end and not lease:
            return None, 0
        key, value = data[key_at:key_end], data[value_at:value_end]
        put = new_message(PutRequest, (key, value, lease, False, False, False))
        return new_message(RequestOp, (None, put, None, None)), 4 if lease else 3


def _field_span(data: bytes, at: int, end: int, tag: int) -> tuple[int, int]:
    """Return where the value of a field with this tag and less than 16 KiB begins and ends.

    If there is no such field at this position, the result ends beyond `end`.
    """
    if at + 2 < end and data[at] == tag:
        low, high = data[at + 1], data[at + 2]
        if low < 0x80:
            return at + 2, at + 2 + low
        if high < 0x80:
            return at + 3, at + 3 + (high << 7 | low & 0x7F)
    return end, end + 1


protobuf.schema_of(KeyValue).template = RecordTemplate()
protobuf.schema_of(RequestOp).template = PutTemplate()


def lease_id_in(data: bytes, at: int, end: int, tag: int = 0x08) -> int:
    """Return the ID of the `LeaseRef` at these positions; 0 unless it has only a positive ID.

    `tag` selects the lease field of another message instead.
    """
    if not (1 < end - at <= 1 + _MAX_ID_BYTES and data[at] == tag and 0 < data[end - 1] < 0x80):
        return 0
    lease_id = data[end - 1]
    for position in range(end - 2, at, -1):
        if data[position] < 0x80:
            return 0
        lease_id = lease_id << 7 | data[position] & 0x7F
    return lease_id


def lease_fields(response: LeaseResponse) -> bytes | None:
    """Encode the fields after the header, as `protobuf.encode_if_small`."""
    if response.id <= 0 or response.ttl <= 0:
        return protobuf.encode_if_small(response, 1)
    return b"\x10%b\x18%b" % (varint(response.id), varint(response.ttl))
