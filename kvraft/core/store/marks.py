"""Marks: server records that distinguish two histories with the same IDs and terms.

A majority that starts on empty or older disks begins a second history. Its first leader has just
started, and every such leader appends a mark. Members exchange their committed marks when they
connect. docs/decisions.md has the safety argument.

Invariants: the marks of one log have consecutive sequence numbers, a mark's index is not below that
of its entry, and only a later mark replaces a mark.
"""

import re
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from kvraft.core.store.request import Op, Request, decode_request, op_of

# One record keeps the cluster's first mark, and this many keep the latest. So a fork is recognized
# for that many cold starts, and a handshake stays near 1 kB.
LATEST_MARKS: Final = 15
_PREFIX: Final = b"/0/marks/"
_NAMES: Final = tuple(b"%b%d" % (_PREFIX, number) for number in range(1 + LATEST_MARKS))
_MISSING: Final = b"0-0-0"
_PUT_RECORD: Final = int(Op.PUT_RECORD)
_ENCODED: Final = re.compile(rb"\d{1,20}(?:,\d{1,20}-\d{1,20}-\d{1,20}){%d}" % len(_NAMES))


class Marks(NamedTuple):
    """The records after all entries up to `log_index`.

    Each value is `SEQUENCE-INDEX-NONCE`: the mark's number, its entry, and a random number.
    """

    log_index: int
    values: tuple[bytes, ...]


def read_marks(log_index: int, get_record: Callable[[bytes], bytes | None]) -> Marks:
    """Return the marks of a store that has applied the entries up to `log_index`."""
    return Marks(log_index, tuple(get_record(name) or _MISSING for name in _NAMES))


def marks_after(marks: Marks, payloads: Iterable[bytes], log_index: int) -> Marks:
    """Return the marks at `log_index`, given the payloads that lead there."""
    records = dict(zip(_NAMES, marks.values, strict=True))
    for payload in payloads:
        if may_be_mark(payload):
            write = decode_request(payload)[1]
            records[write.record_name] = write.value
    return read_marks(log_index, records.get)


def may_be_mark(payload: bytes) -> bool:
    """True for each payload that writes a mark, and for hardly any other; decodes nothing."""
    return op_of(payload) == _PUT_RECORD and _PREFIX in payload


def mark_record(marks: Marks, nonce: int) -> Request:
    """Build the write of a mark, for the entry after `marks.log_index`."""
    previous = max(_sequence_and_index(value)[0] for value in marks.values)
    name = _NAMES[1 + (previous - 1) % LATEST_MARKS if previous else 0]
    return Request.put_record(name, b"%d-%d-%d" % (previous + 1, marks.log_index + 1, nonce))


def contradict(one: Marks | None, other: Marks | None) -> bool:
    """True if these committed marks cannot be from one history. None stands for unknown marks."""
    if one is None or other is None:
        return False
    return _lacks_mark(one, other) or _lacks_mark(other, one)


def _lacks_mark(own: Marks, other: Marks) -> bool:
    """True if `own` has something else where one history would have a mark of `other`."""
    for own_value, value in zip(own.values, other.values, strict=True):
        if own_value != value:
            own_sequence = _sequence_and_index(own_value)[0]
            sequence, index = _sequence_and_index(value)
            if own_sequence == sequence or (own_sequence < sequence and index <= own.log_index):
                return True
    return False


def encode_marks(marks: Marks) -> bytes:
    return b"%d,%b" % (marks.log_index, b",".join(marks.values))


def decode_marks(data: bytes) -> Marks | None:
    """Decode the result of `encode_marks`; None for anything else."""
    if _ENCODED.fullmatch(data) is None:
        return None
    parts = data.split(b",")
    return Marks(int(parts[0]), tuple(parts[1:]))


def _sequence_and_index(value: bytes) -> tuple[int, int]:
    fields = value.split(b"-")
    return int(fields[0]), int(fields[1])
