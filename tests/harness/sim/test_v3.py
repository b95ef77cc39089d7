"""Simulated runs with v3 clients; `make sim-v3` has thousands, and mutants test the checkers."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.__main__ import main
from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check import v3_checkers
from jepsen_like.check.result import Verdict
from jepsen_like.check.ttls import SWEEP_NS
from jepsen_like.check.v3_history import V3History
from jepsen_like.mutants.mutant import patched
from jepsen_like.mutants.registry import by_name
from jepsen_like.mutants.situations import at
from jepsen_like.mutants.v3 import EARLY_SNAPSHOT
from jepsen_like.sim.command import Total
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.excuses import Excuse
from jepsen_like.sim.member import Member
from jepsen_like.sim.run import Run, prepared_run
from jepsen_like.sim.v3_workload import AUTH_SETUP
from kvraft.core.mvcc.auth import ROOT
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.messages import (
    Caller,
    Command,
    LeaseGrantRequest,
    LeaseRef,
    PutRequest,
    PutResponse,
    header_at,
)
from kvraft.lib import protobuf
from tests.harness.sim.support import QUIET, SEARCHED_SEEDS, advance, run_that_reaches, started

CONFIG = SimConfig(
    clients=1, v3_clients=4, v3_slice_units=8, v3_quota_bytes=15_000, v3_auth=True, observers=1,
    faults=("kill in Ready loop", "long partition"), fault_every_ms=400, safety_ms=4000,
    think_ms=30,
)  # fmt: skip


def test_a_run_passes_and_exercises_every_feature() -> None:
    features = {
        "v3 lease expired",
        "v3 permission denied",
        "v3 quota alarm disarmed",
        "v3 snapshot within a command",
        "v3 watch canceled by compaction",
    }
    run_that_reaches(
        lambda _, result: result.faults.keys() >= features and result.counts["v3 revisions"] > 30,
        CONFIG,
    )


def test_summary_counts_a_prev_kv_that_a_compaction_has_removed(capsys):
    _, result = run_that_reaches(lambda _, one: Excuse.PREV_KV_COMPACTED in one.excuses, CONFIG)
    total = Total()
    total.add(result)
    total.print_summary()
    assert "prev kv compacted 1 " in " ".join(capsys.readouterr().out.split())


def test_operator_adds_and_promotes_learners() -> None:
    config = SimConfig(clients=1, v3_clients=1, change_every_ms=200, safety_ms=8000)
    run, _ = run_that_reaches(
        lambda _, result: "membership changed: promote" in result.faults, config
    )
    assert any(action.details.get("as_learner") for action in run.actions)


def test_a_bare_majority_enables_v3_after_an_early_snapshot_and_the_run_counts_as_empty(capsys):
    config = SimConfig(clients=1, v3_clients=1, safety_ms=1000)
    result = Run(1, config, EARLY_SNAPSHOT).execute()
    assert (result.failure, result.empty) == ("", ["v2", "v3"])
    assert result.counts["v3 revisions"]
    total = Total()
    total.add(result)
    total.add(result._replace(empty=["v3"]))
    total.print_summary()
    assert "during the faults: 1 in v2, 2 in v3\n" in capsys.readouterr().out


def test_a_run_is_empty_only_without_a_write_after_the_calm_start() -> None:
    for safety_ms, empty in ((3000, ["v2", "v3"]), (4000, [])):
        run = Run(1, SimConfig(clients=1, v3_clients=1, calm_ms=3000, safety_ms=safety_ms))
        result = run.execute()
        assert (result.failure, result.empty) == ("", empty)


def test_only_an_empty_run_is_extended() -> None:
    for safety_ms, final_ms in ((900, 1800), (4000, 4000)):
        run = Run(1, SimConfig(clients=1, safety_ms=safety_ms))
        run.may_extend = True
        run.safety()
        assert run.world.now_ns == run.config.safety_ms * 10**6 == final_ms * 10**6


def test_v3_may_wait_for_an_absent_member_if_a_snapshot_follows_a_removal() -> None:
    script = [
        at(100, "lose machine", member=4),
        at(100, "lose machine", member=5),
        at(2000, "remove member", ask=1, member=5),
        at(2300, "snapshot", members=[1, 2, 3]),
        *(at(2500, "kill", member=member, ms=100) for member in (1, 2, 3)),
    ]
    config = SimConfig(members=5, clients=1, v3_clients=1, safety_ms=3000)
    run_that_reaches(lambda _, result: not result.counts["v3 revisions"], config, script)


def test_revision_that_no_watch_received_gives_unknown_verdict() -> None:
    history = V3History()
    history.invoke("c", "Put", PutRequest(b"k", b"v"), 1).complete(2, PutResponse(header_at(2)))
    assert [result.verdict for result in v3_checkers.check(history)] == [Verdict.UNKNOWN]


@pytest.mark.slow
def test_a_failure_is_shrunk_and_replayed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(tmp_path / "scenario.json")
    with patched(by_name("v3 compaction frees no quota").patches):
        failing = next(n for n in SEARCHED_SEEDS if prepared_run(n, 2000, True).execute().failure)
        seed = ["--seed", str(failing), "--safety-ms", "2000", "--v3"]
        assert main(["sim", "--jobs", "1", *seed]) == 1
        assert f"shrink {' '.join(seed)}" in capsys.readouterr().out
        assert main(["shrink", *seed, "--max-runs", "5", "-o", file]) == 0
        assert main(["replay", file, "--html", str(tmp_path / "run.html")]) == 1
    assert main(["replay", file]) == 0


@pytest.mark.parametrize("attempt", ["rejected", "rejected in the log", "accepted"])
def test_only_an_accepted_renewal_ends_the_time_that_an_election_adds(attempt: str) -> None:
    run, old = started(QUIET._replace(v3_clients=1, clients=1))
    audit, outcomes = run.cluster.v3, []

    def submit(member: Member, user: str = ROOT, **fields: Any) -> None:
        command = protobuf.encode(Command(1 << 20, caller=Caller(user), **fields))
        propose = partial(member.replica.submit_v3, command, outcomes.append, timed=True)
        member.deliver(member.incarnation, propose)
        advance(run, 0.05)

    for change in AUTH_SETUP:
        submit(old, auth=change)
    submit(old, grant=LeaseGrantRequest(2, 7))
    old.kill()
    assert run.world.wait(10 * SECOND_NS, run.cluster.leader)
    advance(run, 0.1)
    leader, healthy_ns = run.cluster.leader(), run.world.now_ns
    assert leader is not None

    if attempt == "rejected in the log":
        submit(leader, "stranger", keep_alive=LeaseRef(7))
        assert isinstance(outcomes[-1].result, RpcError)
    else:
        end = audit.begin_renewal(7, SECOND_NS)
        user = ROOT if attempt == "accepted" else "stranger"
        renew = partial(leader.replica.renewals.renew, [7], user, 0, outcomes.append)
        leader.deliver(leader.incarnation, renew)
        advance(run, 0.05)
        end()
        assert bool(outcomes[-1].error_code) == (attempt == "rejected")

    advance(run, 2.5)
    assert (7 in leader.replica.store.v3.leases.by_id) == (attempt != "accepted")
    advance(run, 1)
    audit.check_expired(healthy_ns, SWEEP_NS)
    if attempt == "accepted":
        # The checker still measures this expiry.
        with pytest.raises(Violation, match="a lease expired"):
            audit.check_expired(healthy_ns, -SECOND_NS)
