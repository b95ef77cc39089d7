"""Checks that a client may still make its write when the leader appends it to the log.

A member judges its clients by the users and roles that it has applied, and it may be far behind:
cut off, paused, or just started. So a write carries the last entry that its member had applied, and
the records that the judgement rests on (`auth.authversion`). The leader, whose log ends where the
write is to stand, appends it only if none of these records has changed in between, applied or not.

The entries before a write never change, so this is decided for good when it is appended, and the
log need not hold the judgement. A leader does not search the entries that it has inherited: a
judgement from before its own first entry counts as outdated.

No I/O. Invariant: no entry follows a change of auth that its judgement did not know of.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.auth.model import RECORDS
from kvraft.core.auth.permission import RECORD_BITS, record_bit
from kvraft.core.store.request import Op, decode_request, op_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvraft.core.raft.core import RaftCore
    from kvraft.core.replica.outcomes import Authorizer

RECORD_OPS: Final = (Op.PUT_RECORD, Op.DELETE_RECORD)
"""Operations on records, users and roles among them."""
_BELOW_RECORDS: Final = RECORDS + b"/"


class Authorization(NamedTuple):
    """The judgement that allowed a write, or all writes of a batch."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    """The last entry that the member had applied."""
    record_bit: int
    """The records that it rests on; 0: the program itself writes, without a judge."""


NO_AUTHORIZATION: Final = Authorization(0, 0)


class AuthorizedChange:
    """The last entry that the member had applied."""

    __slots__ = ("authorizer", "auth_index", "auth_records")

    authorizer: Authorizer | None
    auth_index: int
    auth_records: int

    def set_authorizer(self, authorizer: Authorizer, index: int) -> None:
        """`authorizer` has allowed it by the records that this member had applied up to `index`."""
        self.authorizer = authorizer
        self.auth_index = index
        self.auth_records = authorizer.auth_records


class AuthChanges:
    """The changes of auth records in the log of a leader."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._term = 0
        self._newest = 0
        self._changed = [0] * RECORD_BITS  # the index of the last change, by the bit of the record

    def since(self, authorization: Authorization) -> int:
        """The index of a change that the judgement did not know of; 0 if it still holds.

        A leader asks before it appends the write. A new judgement has to know the log up to this
        index.
        """
        index, bits = authorization
        if not bits:
            return 0
        self._follow_term()
        if index >= self._newest:
            return 0
        changed = max(at for bit, at in enumerate(self._changed) if bits >> bit & 1)
        return changed if changed > index else 0

    def appended(self, first: int, payloads: Sequence[bytes]) -> None:
        """These entries have been appended, the first one at this index."""
        for offset, payload in enumerate(payloads):
            if op_of(payload) in RECORD_OPS:
                self._follow_term()
                self._note(first + offset, decode_request(payload)[1].path)

    def _note(self, index: int, record: bytes) -> None:
        if record.startswith(_BELOW_RECORDS):
            self._newest = index
            self._changed[record_bit(record).bit_length() - 1] = index

    def _follow_term(self) -> None:
        core = self._core
        if self._term != core.term:
            self._term = core.term
            self._newest = core.term_start_index - 1
            self._changed = [self._newest] * RECORD_BITS
