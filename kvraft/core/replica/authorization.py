"""The leader's check that a write is still authorized when it is appended to the log.

A member authorizes clients by the users and roles it has applied, and it may be far behind:
partitioned, paused or just started. So a write carries its member's applied index and the set of
auth records used (`auth/permission.py`). The leader appends it only if none of those records has
changed in its log since that index, applied or not. All of v3 auth counts as one record.

The entries before a write never change, so the decision is final and the log need not store the
authorization. A leader does not search inherited entries: an authorization older than its term's
first entry counts as outdated.

Invariant: no entry follows an auth change that its authorization did not take into account.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.auth.model import RECORDS
from kvraft.core.auth.permission import RECORD_BITS, V3_AUTH_BIT, record_bit
from kvraft.core.store.request import Op, decode_request, may_be_v3_auth, op_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvraft.core.raft.core import RaftCore
    from kvraft.core.replica.outcomes import Authorizer

RECORD_OPS: Final = frozenset((int(Op.PUT_RECORD), int(Op.DELETE_RECORD)))
"""Operations on records, users and roles among them."""
_BELOW_RECORDS: Final = RECORDS + b"/"


class Authorization(NamedTuple):
    """The state under which a write, or a batch of writes, was authorized."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    """The last entry that the member had applied."""
    records: int
    """Bit set of the auth records used; 0: an internal write, which has no authorizer."""


NO_AUTHORIZATION: Final = Authorization(0, 0)


class AuthorizedChange:
    """Base of pending writes and membership changes; starts with `NO_AUTHORIZATION`."""

    __slots__ = ("authorizer", "auth_index", "auth_records")

    authorizer: Authorizer | None
    auth_index: int
    auth_records: int

    def set_authorizer(self, authorizer: Authorizer, index: int) -> None:
        """Record that `authorizer` permitted this change under the state applied up to `index`."""
        self.authorizer = authorizer
        self.auth_index = index
        self.auth_records = authorizer.auth_records


class AuthChanges:
    """The changes of auth records in the log of a leader."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._term = 0
        self._newest_change_index = 0
        self._change_index_by_bit = [0] * RECORD_BITS  # the last change of each record bit

    def outdated_by(self, authorization: Authorization) -> int:
        """Return the index of a change that outdates the authorization, or 0 if it still holds.

        The leader calls it before appending. Reauthorization must wait until that index is applied.
        """
        index, bits = authorization
        if not bits:
            return 0
        self._follow_term()
        if index >= self._newest_change_index:
            return 0
        changed = max(at for bit, at in enumerate(self._change_index_by_bit) if bits >> bit & 1)
        return changed if changed > index else 0

    def appended(self, first: int, payloads: Sequence[bytes]) -> None:
        """Record the auth changes among newly appended entries, which start at index `first`."""
        for offset, payload in enumerate(payloads):
            op = op_of(payload)
            if op in RECORD_OPS:
                record = decode_request(payload)[1].record_name
                if record.startswith(_BELOW_RECORDS):
                    self._record_change(first + offset, record_bit(record))
            elif op == Op.V3 and _changes_v3_auth(payload):
                self._record_change(first + offset, V3_AUTH_BIT)

    def _record_change(self, index: int, bit: int) -> None:
        self._follow_term()
        self._newest_change_index = index
        self._change_index_by_bit[bit.bit_length() - 1] = index

    def _follow_term(self) -> None:
        core = self._core
        if self._term != core.term:
            self._term = core.term
            self._newest_change_index = core.term_start_index - 1
            self._change_index_by_bit = [self._newest_change_index] * RECORD_BITS


def may_change_auth(payload: bytes) -> bool:
    """Whether a write may outdate the authorizations of later ones, so that it ends its batch."""
    op = op_of(payload)
    return op in RECORD_OPS or (op == Op.V3 and _changes_v3_auth(payload))


def _changes_v3_auth(payload: bytes) -> bool:
    if not may_be_v3_auth(payload):  # avoids decoding commands that only touch keys
        return False
    from kvraft.core.mvcc.messages import Command  # only clusters with v3 load these
    from kvraft.lib import protobuf

    command = decode_request(payload)[1].command_bytes
    return protobuf.decode(Command, command, len(payload)).auth is not None
