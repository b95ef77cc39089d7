"""Encodes the messages that come in thousands from templates, instead of field by field.

Invariant: the bytes are those of `lib.protobuf` and `lib.protobuf_json`. What does not fit a
template, such as a tombstone or a negative lease ID, is left to them.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Sequence
from typing import Final

from kvraft.core.mvcc.messages import (
    ANONYMOUS,
    Command,
    KeysOnly,
    KeyValue,
    LeaseRef,
    LeaseResponse,
)
from kvraft.lib import protobuf
from kvraft.lib.protobuf import varint

_MAX_ID_BYTES: Final = 9  # of a positive lease ID, as a varint
_base64: Final = b2a_base64  # compiled code looks up an imported name on each call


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


protobuf.schema_of(KeyValue).template = RecordTemplate()


class RenewalTemplate:
    """The commands with which one caller renews leases at one member; only the ID differs."""

    def __init__(self, command: Command) -> None:
        """Take the quota, the proposer and the caller from this command."""
        self.caller = command.caller or ANONYMOUS
        self._start = protobuf.encode(Command(command.quota_bytes, command.proposer)) + b"\x4a"
        self._end = protobuf.encode(Command(caller=command.caller))

    def encode(self, request: LeaseRef) -> bytes:
        """Return the command that has this request as `keep_alive`."""
        return self.wrap(protobuf.encode(request))

    def wrap(self, data: bytes) -> bytes:
        """As `encode`, for a request that is already encoded."""
        return b"%b%b%b%b" % (self._start, varint(len(data)), data, self._end)

    def lease_id(self, payload: bytes) -> int:
        """Return the positive ID that a command renews; 0 if it does not fit this template."""
        at, end = len(self._start) + 1, len(payload) - len(self._end)
        fits = (
            at < end
            and payload[at - 1] == end - at
            and payload.startswith(self._start)
            and payload.endswith(self._end)
        )
        return lease_id_in(payload, at, end) if fits else 0


def lease_id_in(data: bytes, at: int, end: int) -> int:
    """Return the ID of the `LeaseRef` at these positions; 0 unless it has only a positive ID."""
    if not (1 < end - at <= 1 + _MAX_ID_BYTES and data[at] == 0x08 and 0 < data[end - 1] < 0x80):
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
