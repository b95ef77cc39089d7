"""The log entries of short v3 commands, written and read without a `Request` in between.

For a lease renewal, building and validating one costs more than the command itself.

Invariant: the results are those of `encode_request` and `decode_request`.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from kvraft.core.store.request import Request, encode_request

# In msgpack: an array of nine fields, a 64-bit id, Op.V3, an empty path, and the command's length.
_START: Final = b"\x99\xcf"
_AFTER_ID: Final = b"\x0d\xc4\x00\xc4"
_COMMAND_AT: Final = 15
# The unused fields after the command. The TTL is 0 or None.
_TIMED_END: Final = b"\x00\xc4\x00\x00\x00\x00"
_UNTIMED_END: Final = b"\x00\xc4\x00\x00\xc0\x00"
_pack_head: Final = Struct(">2sQ4sB").pack
_unpack_id: Final = Struct(">2xQ").unpack_from


def encode(request_id: int, command: bytes, timed: bool) -> bytes:
    """Return the payload of the entry for a command of any size."""
    if len(command) > 0xFF or request_id <= 0xFFFF_FFFF:  # msgpack gives these other types
        return encode_request(request_id, Request.v3(command, timed=timed))
    head = _pack_head(_START, request_id, _AFTER_ID, len(command))
    return b"%b%b%b" % (head, command, _TIMED_END if timed else _UNTIMED_END)


def short_command(data: bytes) -> bytes | None:
    """Return the v3 command in an entry's payload; None if that takes `decode_request`."""
    end = len(data) - len(_TIMED_END)
    is_short = (
        end >= _COMMAND_AT
        and data[_COMMAND_AT - 1] == end - _COMMAND_AT
        and data[10:14] == _AFTER_ID
        and data.startswith(_START)
        and (is_timed(data) or data.endswith(_UNTIMED_END))
    )
    return data[_COMMAND_AT:end] if is_short else None


def is_timed(data: bytes) -> bool:
    """True if the payload of a v3 entry starts a TTL: that of a lease or a token."""
    return data.endswith(_TIMED_END)


def request_id(data: bytes) -> int:
    """Return the id in a payload that has a `short_command`."""
    number: int = _unpack_id(data)[0]
    return number
