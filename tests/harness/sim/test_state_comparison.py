"""Any divergence of a member is detected at the entry where it begins."""

import pytest

from jepsen_like.base import Violation
from jepsen_like.check.committed_log import CommittedLog, TagOf, Tally, check_commands
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.run import Run
from jepsen_like.sim.state_comparison import ReferenceStates, StateComparison
from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.core.store.store import Store


def pair() -> tuple[StateComparison, StateComparison]:
    """Two members of a cluster whose log sets /a to x, then to y."""
    reference, agreed = ReferenceStates(), CommittedLog(TagOf())
    for index, value in enumerate((b"x", b"y"), 1):
        data = encode_request(index, Request(Op.SET, b"/a", value))
        agreed.observe(1, index - 1, [Entry(1, index, EntryKind.NORMAL, data)])
    return StateComparison(1, reference, agreed), StateComparison(2, reference, agreed)


def store(*values: bytes) -> Store:
    made = Store()
    for value in values:
        made.apply(Request(Op.SET, b"/a", value))
    return made


def test_members_with_equal_state_pass_the_comparison() -> None:
    one, other = pair()
    one.compare_batch(0, 2, store(b"x", b"y"), Tally())
    other.compare_batch(0, 2, store(b"x", b"y"), Tally())
    one.compare_digest(2, store(b"x", b"y"))
    other.reached(7, 2, store(b"x", b"y"))


def test_differing_event_is_detected() -> None:
    one, other = pair()
    one.compare_batch(0, 2, store(b"x", b"y"), Tally())
    with pytest.raises(Violation, match="at store index 1 members 1 and 2 saw different"):
        other.compare_batch(0, 1, store(b"z"), Tally())


def test_bug_shared_by_all_members_is_detected_by_the_model() -> None:
    one, _ = pair()
    with pytest.raises(Violation, match="store index 2 shows .*, the model has"):
        one.compare_batch(0, 2, store(b"x", b"x"), Tally())


def test_different_failure_counters_are_found() -> None:
    one, other = pair()
    one.compare_batch(0, 2, store(b"x"), Tally())
    counted = store(b"x")
    counted.stats.sets_fail += 1
    with pytest.raises(Violation, match="at log index 2 members 1 and 2 differ"):
        other.compare_batch(0, 2, counted, Tally())


def test_differing_state_machine_is_detected() -> None:
    one, other = pair()
    tally = Tally()
    one.compare_batch(0, 1, store(), tally)
    tally.apply(b"x", 1)
    with pytest.raises(Violation, match="differ"):
        other.compare_batch(0, 1, store(), tally)


def test_difference_without_an_event_is_detected_by_the_digest() -> None:
    one, other = pair()
    one.compare_digest(1, store(b"x"))
    changed = store(b"x")
    changed.apply(Request(Op.PUT_RECORD, b"hidden", b"1"))
    with pytest.raises(Violation, match="the stores of members 1 and 2 differ"):
        other.compare_digest(1, changed)


def test_digests_are_taken_at_the_same_indexes_everywhere() -> None:
    run = Run(
        3,
        SimConfig(
            members=3, safety_ms=3000, think_ms=20, digest_every=16, faults=("corruption check",)
        ),
    )
    result = run.execute()
    assert not result.failure
    digests = run.cluster.agreed.digests
    assert {index for index in digests if index % 16 == 0} >= set(range(16, 64, 16))
    assert any(index % 16 for index in digests), "none at a CHECK"
    assert len(run.cluster.reference.events) > 50


def command(tag: bytes, outcome: Outcome, index: int = 0, result: str = "") -> Operation:
    operation = Operation(0, 1, 1, 0)
    operation.tag, operation.outcome = tag, outcome
    operation.index, operation.action, operation.ended_ns = index, result, 10
    return operation


def test_command_results_must_match_the_committed_log() -> None:
    agreed = CommittedLog(TagOf())
    for index, tag in enumerate((b"a", b"b"), 1):
        data = encode_request(index, Request(Op.COMMAND, b"", tag))
        agreed.observe(1, index - 1, [Entry(1, index, EntryKind.NORMAL, data)])
    first = repr(agreed.by_tag[b"a"][0].command_result)
    check_commands([command(b"a", Outcome.OK, 1, first), command(b"b", Outcome.UNKNOWN)], agreed)
    wrong = (
        command(b"a", Outcome.OK, 1, "(2, 0)"),
        command(b"b", Outcome.FAILED),
        command(b"c", Outcome.OK, 3, "(3, 0)"),
    )
    for operation in wrong:
        with pytest.raises(Violation):
            check_commands([operation], agreed)
    late = command(b"a", Outcome.OK, 1, first)
    late.invoked_ns, late.ended_ns = 20, 30
    second = command(b"b", Outcome.OK, 2, repr(agreed.by_tag[b"b"][0].command_result))
    with pytest.raises(Violation, match="began after"):
        check_commands([second, late], agreed)
