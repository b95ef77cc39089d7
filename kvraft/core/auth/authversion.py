"""The set of auth records that a judgement rests on, as 64 bits.

An allowed write travels with this set, and is made only if none of these records has changed
meanwhile. The name of a record gives its bit. The switch, on which all judgements rest, has a bit
of its own. Two records on one bit cause a judgement too many, never one too few.

`api/access.py` makes these sets, `replica/authchecks.py` compares them with the changes.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from kvraft.core.auth.model import GUEST, SWITCH, User, role_record, user_record

RECORD_BITS: Final = 64
SWITCH_BIT: Final = 1
"""Auth is off: nothing else was looked at."""


def record_bit(record: bytes) -> int:
    """The bit of a record, by its name."""
    return SWITCH_BIT if record == SWITCH else 2 << crc32(record) % (RECORD_BITS - 1)


GUEST_BITS: Final = SWITCH_BIT | record_bit(role_record(GUEST))
"""A request without credentials."""


def user_bits(user: User) -> int:
    """A request of this user: it rests on the user and all its roles."""
    bits = SWITCH_BIT | record_bit(user_record(user.name))
    for role in user.roles or ():
        bits |= record_bit(role_record(role))
    return bits
