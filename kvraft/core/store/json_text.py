"""Strings and times as the keys API writes them into JSON (etcd-2.3.8.md, sections 5 and 8).

Keys and values are bytes and stay bytes until here. `escape` matches etcd's JSON encoder.
"""

from __future__ import annotations

from datetime import date
from typing import Final

_NS: Final = 1_000_000_000
_DAY_NS: Final = 86_400 * _NS
_EPOCH_ORDINAL: Final = date(1970, 1, 1).toordinal()
_MAX64: Final = (1 << 63) - 1


def rfc3339(time_ns: int) -> bytes:
    """A moment in UTC, with as many digits of the second's fraction as it needs."""
    days, in_day_ns = divmod(time_ns, _DAY_NS)
    second, fraction_ns = divmod(in_day_ns, _NS)
    day = date.fromordinal(_EPOCH_ORDINAL + days)
    fraction = b""
    if fraction_ns:
        fraction = b"." + (b"%09d" % fraction_ns).rstrip(b"0")
    return b"%s%02d:%02d:%02d%bZ" % (
        day.isoformat().encode() + b"T",
        second // 3600,
        second // 60 % 60,
        second % 60,
        fraction,
    )


def remaining_seconds(expiration_ns: int, now_ns: int) -> int:
    """The time left, rounded up; of a time that has passed, truncated toward zero."""
    left_ns = expiration_ns - now_ns
    if left_ns > 0:
        return (min(left_ns, _MAX64) + _NS - 1) // _NS
    return -(min(-left_ns, _MAX64) // _NS)


def wrap64(number: int) -> int:
    """The number that signed 64-bit arithmetic would have got."""
    return ((number + (1 << 63)) & ((1 << 64) - 1)) - (1 << 63)
