"""The offsets of the members' wall clocks from log time, which turn a deadline into a date.

Log time follows no step or drift of the wall clocks, so that none of them changes a deadline.
Instead, each member publishes its wall clock minus log time, and responses add the median to
`expiration`. So one wrong clock of three changes nothing.

Format 1 is the server record `/0/members/<id>/clockOffset`, with whole seconds in decimal. A
missing record means 0, so members with right clocks write nothing. It is deleted with its member.

Invariant: no offset changes when a key expires in a running cluster.
"""

from typing import TYPE_CHECKING, Final

from kvraft.core.replica import membership
from kvraft.core.store.request import Request

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kvraft.core.replica.replica import Replica

_SUFFIX: Final = b"/clockOffset"
_NS: Final = 1_000_000_000


def is_offset_record(name: bytes) -> bool:
    return membership.is_member_record(name) and name.endswith(_SUFFIX)


def median_offset_ns(records: Mapping[bytes, bytes]) -> int:
    """Return the median of the members' offsets; of two middle ones, that which is nearer to 0.

    A member that has never run does not count.
    """
    offsets_s = sorted(
        int(records.get(_record_name(member), b"0"))
        for member in membership.members_from_records(records)
        if _record_name(member) in records or membership.has_published(member, records.get)
    )
    middle_s = offsets_s[(len(offsets_s) - 1) // 2 : len(offsets_s) // 2 + 1]
    return min(middle_s, key=abs, default=0) * _NS


def inherited_offsets(records: Mapping[bytes, bytes], members: Iterable[int]) -> dict[bytes, bytes]:
    """Return the records that pass the offset of a backup on to the restored cluster's members."""
    offset_s = median_offset_ns(records) // _NS
    return {_record_name(member): b"%d" % offset_s for member in members if offset_s}


def _record_name(member: int) -> bytes:
    return membership.member_directory(member) + _SUFFIX


class OffsetPublisher:
    """Keeps one member's record right, with at most one proposal at a time."""

    def __init__(self, member_id: int) -> None:
        self._name = _record_name(member_id)
        self._is_pending = False

    def publish_if_wrong(self, replica: Replica) -> None:
        if self._is_pending or replica.disk_full:
            return
        if not (replica.settings.publishes and replica.core.leader):
            return
        published_s = int(replica.store.get_record(self._name) or b"0")
        offset_s = replica.log_time.offset_s(published_s)
        if offset_s != published_s:
            self._is_pending = True
            replica.propose(Request.put_record(self._name, b"%d" % offset_s), self._on_done)

    def _on_done(self, _outcome: object) -> None:
        self._is_pending = False
