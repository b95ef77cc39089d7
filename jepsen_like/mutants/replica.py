"""Mistakes between the core, the store and the clients."""

from __future__ import annotations

from typing import Any, Final

from jepsen_like.mutants.mutant import REGRESSIONS, Mutant, OneTest, Patch, ProcessRun, SimRuns
from jepsen_like.mutants.situations import ROUGH
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.entry import EntryKind
from kvraft.core.replica.authorization import AuthChanges
from kvraft.core.replica.forwarder import ForwardOutbox
from kvraft.core.replica.log_time import LogTime
from kvraft.core.replica.proposals import ProposalTable
from kvraft.core.replica.reads import Readiness, ReadQueue
from kvraft.core.replica.replica import Replica
from kvraft.core.store.request import decode_request


def _local_read_as_quorum_read() -> list[Patch]:
    return [(Replica, "read_barrier", lambda replica, done: done(None))]


def _apply_twice() -> list[Patch]:
    original = Replica.apply

    def apply(replica: Replica, committed: list[Any]) -> None:
        before = replica.applied_term
        original(replica, committed)
        last = committed[-1]
        if before != replica.applied_term and last.kind == EntryKind.NORMAL and last.data:
            _, request = decode_request(last.data)
            try:
                replica.store.apply(request)
            except Exception:  # a refusal the second time changes nothing
                return

    return [(Replica, "apply", apply)]


def _retry_uncertain_forward() -> list[Patch]:
    changed = Replica._leader_changed

    def leader_changed(replica: Replica) -> None:
        replica.proposals.requeue_lost(replica.core.term)
        changed(replica)

    return [(Replica, "_leader_changed", leader_changed)]


def _session_outlives_term() -> list[Patch]:

    def follow_leader(outbox: ForwardOutbox, leader: int, term: int) -> None:
        if leader != outbox._leader:
            outbox._leader, outbox._term = leader, term
            outbox._open_session()

    return [(ForwardOutbox, "follow_leader", follow_leader)]


def _answered_write_proposed() -> list[Patch]:
    original = ProposalTable.take_batch

    def take_batch(table: ProposalTable, max_entries: int, max_bytes: int) -> Any:
        for pending in table.queue:
            pending.completed = False
        return original(table, max_entries, max_bytes)

    return [(ProposalTable, "take_batch", take_batch)]


def _late_answer_to_a_read() -> list[Patch]:
    original = ReadQueue.confirmed

    def confirmed(queue: ReadQueue, ctx: int, index: int) -> None:
        original(queue, queue._round_ctx, index)

    return [(ReadQueue, "confirmed", confirmed)]


def _timeout_called_definite() -> list[Patch]:
    original = Replica._timed_out

    def timed_out(replica: Replica, created_ns: int, definite: bool) -> Any:
        return original(replica, created_ns, True)

    return [(Replica, "_timed_out", timed_out)]


def _expiry_by_local_clock() -> list[Patch]:
    return [(LogTime, "now_ns", lambda self: self._clock.wall_ns())]


def _surplus_taken_off_at_once() -> list[Patch]:

    def tick(log_time: LogTime) -> None:
        log_time._slow = log_time.ahead_ns() > 0

    return [(LogTime, "tick", tick)]


def _serve_while_replaying() -> list[Patch]:
    original = RaftCore.__init__

    def init(core: RaftCore, config: Any, rng: Any, **state: Any) -> None:
        state["hard_state"] = state["hard_state"]._replace(commit=0)
        state["applied"] = state["snapshot"].index if state["snapshot"] else 0
        original(core, config, rng, **state)

    return [
        (Readiness, "accepting", lambda readiness: True),
        (RaftCore, "__init__", init),
    ]


def _old_judgement_counts() -> list[Patch]:
    return [(AuthChanges, "since", lambda changes, authorization: 0)]


def _inherited_changes_unknown() -> list[Patch]:
    return [(AuthChanges, "_follow_term", lambda changes: None)]


MUTANTS: Final = (
    Mutant(
        "local read as quorum read", "quorum=true is served from the local state.", "",
        _local_read_as_quorum_read,
        (
            SimRuns(ROUGH, "comes before it"),
            ProcessRun("pause the leader", 3, "comes before it"),
        ),
    ),
    Mutant(
        "apply twice", "An entry is applied twice at a change of leader.", "", _apply_twice,
        (SimRuns(ROUGH, "store index|comes before it|the model says"),),
    ),
    Mutant(
        "uncertain retry",
        "A forwarded write is proposed again while the first copy may be in the log.", "",
        _retry_uncertain_forward,
        (
            SimRuns(
                ROUGH._replace(
                    faults=("kill leader", "isolate leader"), fault_every_ms=250, think_ms=10
                ),
                "applied 2 times",
            ),
        ),
    ),
    Mutant(
        "session outlives its term", "A follower goes on with the session of its leader's last "
        "term, and is refused for ever.", "", _session_outlives_term,
        (
            SimRuns(
                ROUGH._replace(faults=("isolate leader", "pause", "kill leader")), "did not serve"
            ),
        ),
    ),
    Mutant(
        "answered write proposed",
        "A write that was given up before a leader got it is proposed all the same.", "",
        _answered_write_proposed,
        (SimRuns(ROUGH._replace(request_timeout_ms=200), "answered failed, yet applied"),),
    ),
    Mutant(
        "late answer to a read", "An answer to reads that were given up counts for later ones.", "",
        _late_answer_to_a_read,
        (
            SimRuns(
                ROUGH._replace(
                    request_timeout_ms=200, think_ms=10, clients=8, proof_share=0.5,
                    faults=("delay", "clog", "slow link"),
                ),
                "comes before it",
            ),
        ),
    ),
    Mutant(
        "timeout called definite", "A write that timed out is answered as certainly not done.", "",
        _timeout_called_definite,
        (SimRuns(ROUGH._replace(request_timeout_ms=300), "answered failed, yet applied"),),
    ),
    Mutant(
        "expire by local clock", "The time of the log is taken from the wall clock.",
        "expiry by a fast clock", _expiry_by_local_clock,
        (
            SimRuns(
                ROUGH._replace(faults=("wall jump", "kill leader")),
                r"expired (after|\d+\.\d+ s late)",
            ),),
    ),
    Mutant(
        "surplus taken off at once", "Log time goes back while it wears off a surplus.", "",
        _surplus_taken_off_at_once,
        (
            OneTest(
                "tests/core/replica/test_log_time.py::"
                "test_a_surplus_from_a_clock_that_was_wrong_wears_off",
                "never back",
            ),
        ),
    ),
    Mutant(
        "serve while replaying", "A restarted member serves before it has applied what it knew.",
        "state served while replaying", _serve_while_replaying,
        (
            SimRuns(ROUGH, "serves at log index"),
            OneTest(
                "tests/core/replica/test_replica.py"
                "::test_a_member_is_ready_when_what_it_knew_is_applied",
                "applied_index == 3",
            ),
            OneTest(f"{REGRESSIONS}::test_state_served_while_replaying", "committed"),
        ),
    ),
    Mutant(
        "old judgement counts",
        "A write is made that users and roles allowed as they were at a member that was away.", "",
        _old_judgement_counts,
        (
            SimRuns(ROUGH._replace(auth_every_ms=200), "was judged by"),
            OneTest(
                "tests/core/replica/test_authorization.py::"
                "test_a_member_that_was_cut_off_writes_nothing_by_old_records",
                "authorizer.requests",
            ),
        ),
    ),
    Mutant(
        "inherited changes unknown",
        "A new leader does not know that users or roles are changed in the log that it inherited.",
        "", _inherited_changes_unknown,
        (
            SimRuns(ROUGH._replace(auth_every_ms=200), "was judged by"),
            OneTest(
                "tests/core/replica/test_authorization.py::"
                "test_a_new_leader_trusts_no_judgement_from_before_its_time",
                "authorizer.requests",
            ),
        ),
    ),
)  # fmt: skip
