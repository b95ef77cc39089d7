"""Runs that once found a bug in production code.

Their configs are written out, so that they do not depend on what seeds draw. Internal changes still
alter these runs; the unit test of the affected part is what keeps each bug out.
"""

from typing import NamedTuple

import pytest

from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.run import run_seed


class Found(NamedTuple):
    seed: int
    bug: str
    config: SimConfig


FOUND = (
    Found(
        1110,
        "a received snapshot that consensus had dropped was replayed as adopted",
        SimConfig(
            members=5, segment_bytes=4096, max_append_bytes=300, max_inflight_appends=2, clients=7,
            faults=(
                "kill", "cut power", "partition", "bridge partition", "message reordering", "clog",
                "slow link", "slow disk", "full disk", "long partition",
            ),
            fault_every_ms=300, safety_ms=15_000,
        ),
    ),
    Found(
        2009,
        "two receptions of one snapshot wrote to the same temporary file",
        SimConfig(
            tick_ms=101, election_ticks=5, snapshot_count=100, snapshot_keep_entries=5,
            segment_bytes=4096, max_inflight_appends=16, clients=7, think_ms=20,
            request_timeout_ms=6010,
            faults=(
                "cut power during I/O", "cut power to all", "partition", "one-way partition",
                "slow link", "full disk",
            ),
            safety_ms=15_000,
        ),
    ),
    Found(
        5231,
        "old timestamps of a partitioned leader were treated as fresh",
        SimConfig(
            tick_ms=29, election_ticks=9, snapshot_keep_entries=50, segment_bytes=4096,
            check_quorum=False, max_append_bytes=4096, drift=False, clients=5, think_ms=150,
            client_timeout_ms=200, request_timeout_ms=5522,
            faults=(
                "kill", "cut power", "cut power to all", "isolate leader", "clog", "slow link",
                "slow disk", "full disk", "clock jump", "kill leader",
            ),
            fault_every_ms=300, safety_ms=8000,
        ),
    ),
    Found(
        1030,
        "with every restart log time fell behind by as long as a stamp took to be committed",
        SimConfig(
            tick_ms=29, election_ticks=9, snapshot_count=100, segment_bytes=4096,
            check_quorum=False, max_append_bytes=300, max_inflight_appends=2, clients=4,
            think_ms=20, request_timeout_ms=5542,
            faults=(
                "partition", "isolate leader", "bridge partition", "message reordering",
                "slow link", "slow disk", "fsync failure", "clock jump", "long partition",
                "kill majority", "crash in recovery", "wipe disk", "foreign peer",
            ),
            rates=(5, 1, 5, 1, 5, 5, 5, 2, 1, 5, 2, 2, 2),
            safety_ms=30_000, slow_watch_share=0.0, repeat_share=0.0,
        ),
    ),
    Found(
        1643,
        "the first heartbeat over a slow network set a correct wall clock back by its delay",
        SimConfig(
            tick_ms=29, election_ticks=9, snapshot_count=100, segment_bytes=4096,
            max_append_bytes=4096, max_inflight_appends=16, clients=7, think_ms=20,
            client_timeout_ms=200, request_timeout_ms=5542,
            faults=(
                "pause", "one-way partition", "bridge partition", "clog", "slow link",
                "kill majority", "crash in recovery",
            ),
            rates=(1, 1, 1, 5, 2, 2, 1),
            fault_every_ms=300, safety_ms=8000, repeat_share=0.5, change_every_ms=1500,
            strict_reconfig=False,
        ),
    ),
    Found(
        1632,
        "a leader's log time lagged, and a later restart made it jump forward",
        SimConfig(
            tick_ms=29, election_ticks=9, snapshot_count=100, segment_bytes=1 << 20,
            max_inflight_appends=16, request_timeout_ms=5542,
            faults=(
                "kill", "kill in Ready loop", "cut power", "cut power to all", "pause", "partition",
                "isolate leader", "one-way partition", "message reordering", "slow link",
                "slow disk", "clock jump", "kill leader", "long partition", "kill majority",
                "crash in recovery", "cut power to majority", "delay", "wipe disk",
                "clock jump on all", "clock drift", "consecutive snapshots", "foreign peer",
            ),
            rates=(1, 2, 2, 1, 1, 5, 5, 2, 2, 2, 1, 5, 2, 5, 5, 1, 1, 2, 2, 2, 5, 2, 1),
            fault_every_ms=300, safety_ms=12_000, proof_share=0.1, command_share=0.2,
        ),
    ),
)  # fmt: skip


@pytest.mark.parametrize("found", FOUND, ids=lambda found: str(found.seed))
def test_seed_that_once_found_a_bug_passes(found: Found) -> None:
    result = run_seed(found.seed, found.config)
    assert not result.failure, f"seed {found.seed}, once because {found.bug}: {result.failure}"
