"""Mutants of the rule that a voter's read request confirms the leader: one for each condition."""

from collections.abc import Callable
from typing import Final

from jepsen_like.mutants.consensus import handling
from jepsen_like.mutants.mutant import Function, Patch, define, scenario, wraps
from kvraft.core.raft import replication
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.message import ReadReply, ReadRequest
from kvraft.core.raft.read_index import ForwardedReads
from kvraft.core.raft.ready import Role


def _replies_if(is_confirmed: Callable[[RaftCore, int], bool]) -> Callable[[], list[Patch]]:
    """A member also replies at once if this holds for it and the request's sender."""

    def handle(core: RaftCore, message: ReadRequest) -> None:
        if is_confirmed(core, message.sender):
            reply = ReadReply(message.sender, core.member_id, core.term, message.ctx, core.commit)
            core.messages.append(reply)
        else:
            replication.handle_read_request(core, message)

    return lambda: handling(ReadRequest, handle)


def _has_own_commit(core: RaftCore) -> bool:
    return core.role is Role.LEADER and core.commit >= core.term_start_index


def _is_one_of(count: int, core: RaftCore, sender: int) -> bool:
    return sender in core.membership.voters and len(core.membership.voters) == count


def _former_leader(core: RaftCore, sender: int) -> bool:
    return core.role is not Role.LEADER and _is_one_of(3, core, sender)


def _fresh_leader(core: RaftCore, sender: int) -> bool:
    return core.role is Role.LEADER and _is_one_of(3, core, sender)


def _learner(core: RaftCore, sender: int) -> bool:
    voters, learners = core.membership
    return _has_own_commit(core) and len(voters) == 3 and sender in learners


def _removed_member(core: RaftCore, sender: int) -> bool:
    voters, learners = core.membership
    return _has_own_commit(core) and len(voters) == 3 and sender not in voters + learners


def _one_of_four(core: RaftCore, sender: int) -> bool:
    return _has_own_commit(core) and _is_one_of(4, core, sender)


def _one_of_five(core: RaftCore, sender: int) -> bool:
    return _has_own_commit(core) and _is_one_of(5, core, sender)


def _request_confirms_rounds(core: RaftCore, message: ReadRequest) -> None:
    replication.handle_read_request(core, message)
    if message.sender in core.progress:
        core.progress[message.sender].read_round = core.leadership.reads.number
        replication.confirm_reads(core)


@wraps(ForwardedReads, "batch")
def _read_joins_sent_request(original: Function, reads: ForwardedReads) -> int:
    number = max(reads.sent) if reads.sent else int(original(reads))
    reads.sent[number] += reads.waiting
    reads.waiting = []
    return number


@wraps(ForwardedReads, "__init__")
def _numbers_from_zero(original: Function, reads: ForwardedReads, first_number: int) -> None:
    original(reads, 0)


MUTANTS: Final = (
    define(
        "read reply of a former leader", "A member that no longer leads replies to a read request.",
        _replies_if(_former_leader),
        scenario("read_request_to_a_former_leader", "expect 2 read 1 pending"),
    ),
    define(
        "read reply of a fresh leader",
        "A leader replies to a voter's read request before it has committed in its term.",
        _replies_if(_fresh_leader),
        scenario("read_index_of_a_fresh_leader", "expect 3 read 2 pending"),
    ),
    define(
        "read confirmed by a learner", "A learner's read request confirms the leader.",
        _replies_if(_learner),
        scenario("read_request_of_a_learner", "expect 4 read 2 pending"),
    ),
    define(
        "read confirmed by a removed member", "A removed member's request confirms the leader.",
        _replies_if(_removed_member),
        scenario("read_request_of_a_removed_member", "expect 4 read 1 pending"),
    ),
    define(
        "read confirmed by two of four", "One read request confirms a leader of four voters.",
        _replies_if(_one_of_four),
        scenario("read_request_during_a_change", "expect 2 read 1 pending"),
    ),
    define(
        "read confirmed by two of five", "One read request confirms a leader of five voters.",
        _replies_if(_one_of_five),
        scenario("read_request_among_five_voters", "expect 2 read 2 pending"),
    ),
    define(
        "read request confirms a round",
        "A read request also confirms the reads that began after it was sent.",
        lambda: handling(ReadRequest, _request_confirms_rounds),
        scenario("read_request_is_delayed", "expect 1 read 2 pending"),
    ),
    define(
        "read joins a sent request", "A follower adds a read to a request that it has sent.",
        _read_joins_sent_request,
        scenario("read_request_is_not_shared_with_later_reads", "expect 2 read 2 3"),
    ),
    define(
        "read numbers reused", "A restarted follower reuses the numbers of its read requests.",
        _numbers_from_zero,
        scenario("read_request_from_before_a_restart", "expect 2 read 2 3"),
    ),
)  # fmt: skip
