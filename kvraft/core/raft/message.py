"""The messages between members, and the validation of those from a peer.

One flat named tuple per kind, made of numbers, booleans, bytes and sequences of these, so that a
transport can pack any of them without knowing its meaning. Their effects are defined elsewhere.

Every message starts with (to, sender, term). The term is the sender's current one, except in a
PreVote and a granted PreVoteReply, where it is the term the sender of the PreVote would campaign
in. Election messages carry the sender's commit index and that entry's term, because the receiver
may not know of a commit while there is no leader.

Invariant: what `from_wire` returns has the right types, numbers within 64 bits, and entries that
follow each other and `prev_index` without a gap and with non-decreasing terms.

Paper: figure 2. Thesis: 9.6 (pre-vote), 6.4 (reads), 3.10 (leadership transfer).
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvraft.core.raft.entry import MAX_ID, Entry, Membership, SnapshotMeta

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_new_tuple: Final = tuple.__new__
make_entry: Final[Callable[[tuple[int, int, int, bytes]], Entry]] = partial(_new_tuple, Entry)
"""An entry from its four fields; the class's own constructor costs twice as much."""


class MalformedMessage(Exception):
    """A peer sent something that no member of this version would send."""


class PreVote(NamedTuple):
    """A poll whether the receiver would vote for the sender in `term`; it changes nothing.

    With the sender's current term, it is the poll of a fast failover (see `election`).
    """

    to: int
    sender: int
    term: int
    last_index: int
    last_term: int
    commit: int
    commit_term: int


class PreVoteReply(NamedTuple):
    """If granted, `term` is that of the PreVote; if denied, the sender's own term."""

    to: int
    sender: int
    term: int
    granted: bool
    commit: int
    commit_term: int
    context: int = 0
    estimate: int = 0


class Vote(NamedTuple):
    """A candidate's vote request. `forced`: by the leader, or by a majority that has lost it."""

    to: int
    sender: int
    term: int
    last_index: int
    last_term: int
    forced: bool
    commit: int
    commit_term: int


class VoteReply(NamedTuple):
    """The reply to a Vote."""

    to: int
    sender: int
    term: int
    granted: bool
    commit: int
    commit_term: int
    context: int = 0
    estimate: int = 0


class Append(NamedTuple):
    """Entries that follow `prev_index`; empty to probe or to send the commit index."""

    to: int
    sender: int
    term: int
    prev_index: int
    prev_term: int
    commit: int
    entries: list[Entry]
    read_round: int


class AppendReply(NamedTuple):
    """Accepted: everything up to `index` is durable here and equal to the leader's log.

    Rejected: `index` is the rejected prev_index; the leader's log may match this one up to
    `hint_index`, whose term here is `hint_term`.
    """

    to: int
    sender: int
    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    ok: bool
    hint_index: int
    hint_term: int


class Heartbeat(NamedTuple):
    """The leader is alive. `commit` never exceeds what the receiver has acknowledged.

    `context` is an opaque value from the leader's driver; replies to leaders and candidates carry
    that of their sender.
    """

    to: int
    sender: int
    term: int
    commit: int
    read_round: int
    context: int


class HeartbeatReply(NamedTuple):
    """The sender followed this leader when it received `read_round`."""

    to: int
    sender: int
    term: int
    read_round: int
    context: int = 0


class InstallSnapshot(NamedTuple):
    """A snapshot for a receiver whose next entry is compacted. Its content is sent separately."""

    to: int
    sender: int
    term: int
    meta: SnapshotMeta


class SnapshotReport(NamedTuple):
    """The receiver of a snapshot reports whether the transfer of its content succeeded."""

    to: int
    sender: int
    term: int
    ok: bool


class ReadRequest(NamedTuple):
    """A follower requests the index at which its state can serve a linearizable read."""

    to: int
    sender: int
    term: int
    ctx: int


class ReadReply(NamedTuple):
    """The reply to the ReadRequest with the same `ctx`."""

    to: int
    sender: int
    term: int
    ctx: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used


class TimeoutNow(NamedTuple):
    """Leadership transfer: start an election at once."""

    to: int
    sender: int
    term: int


type Message = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | SnapshotReport
    | ReadRequest
    | ReadReply
    | TimeoutNow
)

MESSAGE_KINDS: Final[tuple[type[Any], ...]] = (
    PreVote,
    PreVoteReply,
    Vote,
    VoteReply,
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotReport,
    ReadRequest,
    ReadReply,
    TimeoutNow,
)
"""The position of a class is its number on the wire: only ever add at the end."""

_APPEND: Final = MESSAGE_KINDS.index(Append)
_SNAPSHOT: Final = MESSAGE_KINDS.index(InstallSnapshot)
# Fields that are not numbers; None: validated on its own.
_OTHER_TYPES: Final = {"granted": bool, "forced": bool, "ok": bool, "entries": None, "meta": None}
_FIELD_TYPES: Final = tuple(
    [_OTHER_TYPES.get(name, int) for name in kind._fields] for kind in MESSAGE_KINDS
)
_ENTRIES_FIELD: Final = Append._fields.index("entries")
_META_FIELD: Final = InstallSnapshot._fields.index("meta")


def from_wire(number: object, fields: Sequence[Any]) -> Message:
    """The message of kind `number` with these fields; raises MalformedMessage."""
    if type(number) is not int or not 0 <= number < len(MESSAGE_KINDS):
        raise MalformedMessage(f"unknown kind of message {number!r}")
    types = _FIELD_TYPES[number]
    if type(fields) not in (list, tuple) or len(fields) != len(types):
        raise MalformedMessage(f"kind {number} has the wrong number of fields")
    values = list(fields)
    for position, value in enumerate(values):
        expected = types[position]
        # The shift leaves 0 only for numbers from 0 to MAX_ID.
        if expected is not None and (type(value) is not expected or value >> 64):
            raise MalformedMessage(f"field {position} of kind {number} is invalid")
    if values[0] == 0 or values[1] == 0:
        raise MalformedMessage("a message needs a receiver and a sender")
    if number == _APPEND:
        values[_ENTRIES_FIELD] = _decode_entries(
            values[_ENTRIES_FIELD], values[3], values[4], values[2]
        )
    elif number == _SNAPSHOT:
        values[_META_FIELD] = _decode_snapshot_meta(values[_META_FIELD], values[2])
    message: Message = _new_tuple(MESSAGE_KINDS[number], values)
    return message


def _decode_entries(raw: Any, index: int, term: int, message_term: int) -> list[Entry]:
    """Validate and decode the entries after (index, term); no term may exceed `message_term`."""
    if type(raw) not in (list, tuple):
        raise MalformedMessage("entries are not a sequence")
    if term > message_term:
        raise MalformedMessage("an append's term is below that of its previous entry")
    entries: list[Entry] = []
    for item in raw:
        if not (type(item) is tuple or type(item) is list) or len(item) != 4:
            raise MalformedMessage("an entry does not have four fields")
        entry_term, entry_index, kind, data = item
        index += 1
        if (
            type(entry_term) is not int
            or type(kind) is not int
            or type(data) is not bytes
            or entry_index != index
            or not term <= entry_term <= message_term
            or not 0 <= kind <= 1
        ):
            raise MalformedMessage(f"entry {index} is invalid")
        term = entry_term
        entries.append(make_entry((term, index, kind, data)))
    return entries


def _decode_snapshot_meta(raw: Any, message_term: int) -> SnapshotMeta:
    if type(raw) not in (list, tuple) or len(raw) != 3:
        raise MalformedMessage("a snapshot's metadata does not have three fields")
    index, term, membership = raw
    if type(index) is not int or not 0 < index <= MAX_ID:
        raise MalformedMessage("invalid snapshot index")
    if type(term) is not int or not 0 < term <= message_term:
        raise MalformedMessage("invalid snapshot term")
    if type(membership) not in (list, tuple) or len(membership) != 2:
        raise MalformedMessage("a membership does not have two parts")
    voters, learners = (_decode_member_ids(part) for part in membership)
    if not voters or not set(voters).isdisjoint(learners):
        raise MalformedMessage("invalid membership")
    return SnapshotMeta(index, term, Membership(voters, learners))


def _decode_member_ids(raw: Any) -> tuple[int, ...]:
    if type(raw) not in (list, tuple):
        raise MalformedMessage("members are not a sequence")
    previous = 0
    for member in raw:
        if type(member) is not int or not previous < member <= MAX_ID:
            raise MalformedMessage("members are not distinct sorted ids")
        previous = member
    return tuple(raw)
