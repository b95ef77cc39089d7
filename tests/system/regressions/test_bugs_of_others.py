"""Bugs that other projects had in consensus, storage, the key spaces and fleet.

Each bug names the tests that would fail if we had it too, and the mutants that inject it (or the
nearest bug that our design allows) and are caught.
"""

import random
from typing import Final, NamedTuple

import pytest

from jepsen_like.mutants import runner
from jepsen_like.mutants.mutant import ROOT
from jepsen_like.mutants.registry import MUTANTS
from jepsen_like.sim.disk import DiskFiles
from jepsen_like.sim.storage.cuts import ended_at_each_call
from jepsen_like.sim.storage.history import SEGMENT_BYTES, Save, reopen
from kvraft.core.store.event import Event
from kvraft.core.store.limits import HISTORY_EVENTS
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.core.store.watch import Watcher

HERE: Final = "tests/system/regressions/test_bugs_of_others.py"
RAFT: Final = "tests/core/raft/test_regressions.py"
PAPER: Final = "tests/core/raft/test_paper.py"
REPLICA: Final = "tests/core/replica/test_replica.py"
LOG_TIME: Final = "tests/core/replica/test_log_time.py"
FAULTS: Final = "tests/harness/sim/test_faults.py"
FLEET: Final = "tests/layers/fleet/test_scheduler.py"
MVCC: Final = "tests/core/mvcc"
V3_STORE: Final = f"{MVCC}/test_store.py"
V3: Final = "tests/core/replica/test_replica_v3.py"
SCENARIO: Final = "tests/scenarios"
CRASH: Final = "tests/core/storage/test_crash.py"
RECOVER: Final = "tests/core/storage/test_recover.py"
SITUATION: Final = "tests/harness/sim/test_scenarios.py"
DATADIR: Final = "tests/core/storage/test_datadir.py"
CUTS: Final = f"{CRASH}::test_power_cut_at_any_call_loses_no_acknowledged_data"


class Bug(NamedTuple):
    name: str
    tests: tuple[str, ...]
    """path::function on our code, or the file of a scenario."""
    mutants: tuple[str, ...]
    here: str = ""
    """What prevents it in our design."""


BUGS: Final = (
    Bug(
        "membership change by a fresh leader",  # 2015, in three variants
        (
            f"{SCENARIO}/membership_fresh_leader_adds_two.txt",
            f"{SCENARIO}/membership_fresh_leader_adds_and_removes.txt",
            f"{SCENARIO}/membership_fresh_leader_removes_two.txt",
            f"{SCENARIO}/membership_fresh_leader.txt",
            f"{RAFT}::test_new_leader_rejects_conf_change_before_its_first_commit",
            f"{RAFT}::test_conf_change_waits_until_the_previous_one_is_applied",
            f"{RAFT}::test_member_two_conf_changes_behind_does_not_campaign",
            f"{RAFT}::test_restart_infers_commit_from_a_second_conf_change",
        ),
        ("membership change before own-term commit",),
        "a leader proposes no change before an own-term commit, nor while another is unapplied; a "
        "change in a log proves the one before it committed",
    ),
    Bug(
        "counting old-term entries as committed",
        (
            f"{RAFT}::test_old_term_entries_are_not_counted_as_committed",
            f"{PAPER}::test_entries_of_older_terms_are_not_committed_by_counting",
        ),
        ("skip the own-term commit rule",),
    ),
    Bug(
        "stale leader read",
        (
            f"{RAFT}::test_deposed_leader_serves_no_read",
            f"{REPLICA}::test_an_isolated_leader_confirms_no_read",
            f"{FAULTS}::test_a_leader_paused_for_long_comes_back_as_a_follower",
        ),
        ("read without a round", "local read as quorum read"),
    ),
    Bug(
        "single-member early ack",
        (
            f"{RAFT}::test_single_member_commits_only_durable_entries",
            f"{REPLICA}::test_single_member_acknowledges_a_write_only_after_it_is_on_disk",
        ),
        ("own log counted early", "answer before sync"),
    ),
    Bug(
        "pre-vote from a lower term ignored",
        (
            f"{RAFT}::test_pre_vote_from_a_lower_term_gets_a_rejection",
            f"{SCENARIO}/prevote_from_a_lower_term.txt",
        ),
        ("lower-term pre-vote ignored",),
    ),
    Bug(
        "lower-term append ignored under CheckQuorum",
        (
            f"{RAFT}::test_lower_term_append_gets_a_reply_that_deposes_its_sender",
            f"{SCENARIO}/higher_term_member_rejoins.txt",
        ),
        ("lower-term append ignored",),
    ),
    Bug(
        "long-log/low-term against short-log/high-term deadlock",
        (
            f"{RAFT}::test_longer_log_wins_against_a_higher_term",
            f"{RAFT}::test_removed_member_with_longer_log_does_not_block_election",
            f"{SCENARIO}/long_log_low_term_against_short_log_high_term.txt",
        ),
        ("refusal shows no term", "refusal tells no commit"),
        "there is no joint configuration; the member with the longer log that blocks a change is "
        "the one it removed, and its rejection reports that the change is committed",
    ),
    Bug(
        "commit beyond the log after data loss",
        (f"{RAFT}::test_commit_beyond_the_log_is_reported_as_data_loss",),
        ("commit clipped",),
        "a member that finds acknowledged entries lost stops",
    ),
    Bug(
        "hard state saved, snapshot not",
        (
            f"{RAFT}::test_snapshot_and_hard_state_are_saved_together",
            CUTS,
            f"{DATADIR}::test_adopting_a_snapshot_persists_its_term",
        ),
        ("state before snapshot",),
        "the record that adopts a snapshot carries the hard state",
    ),
    Bug(
        "WAL snapshot record without file",
        (CUTS, f"{RECOVER}::test_missing_newest_snapshot_falls_back_to_the_previous"),
        ("record without file",),
        "a file is durable before it is recorded; the log reaches back beyond a local snapshot",
    ),
    Bug(
        "checksum across purged segments",
        (
            CUTS,
            f"{DATADIR}::test_purge_keeps_two_snapshots_and_the_log_of_the_older",
            f"{RECOVER}::test_reading_begins_at_the_last_segment_that_can_hold_the_next_entry",
        ),
        ("chain from the first segment",),
        "the chain restarts in each segment, whose header holds the previous segment's checksum",
    ),
    Bug(
        "torn multi-write append",
        (f"{HERE}::test_log_opens_after_a_torn_append", CUTS),
        ("many writes in one sync",),
        "a sync window holds one record in one write",
    ),
    Bug(
        "two quick snapshots",
        (
            f"{RAFT}::test_second_snapshot_is_installed_after_the_first",
            f"{SCENARIO}/two_quick_snapshots.txt",
            f"{DATADIR}::test_two_writers_of_one_snapshot_do_not_share_a_file",
            CUTS,
        ),
        ("second snapshot forgotten", "one temporary file"),
    ),
    Bug(
        "watch on a future index",
        (
            f"{HERE}::test_watch_waits_for_a_future_index",
            "tests/core/store/test_watch.py::test_watch_from_a_future_index_skips_earlier_events",
        ),
        ("future index ignored",),
    ),
    Bug(
        "quiet key watched past 1000 foreign events",
        (
            f"{HERE}::test_watch_survives_many_events_on_other_keys",
            "tests/client/test_watcher.py::test_idle_watch_advances_its_index_past_other_writes",
            f"{SITUATION}::test_long_partitioned_member_gets_a_snapshot_and_keeps_its_watchers",
        ),
        ("quiet watch cleared",),
        "a registered watch needs no history; our client resumes from the store's index",
    ),
    Bug(
        "state served while replaying",
        (
            f"{RAFT}::test_committed_entries_are_replayed_without_a_leader",
            f"{REPLICA}::test_member_is_ready_after_applying_its_recovered_log",
        ),
        ("serve while replaying",),
    ),
    Bug(
        "expiry by a fast clock",
        (
            f"{LOG_TIME}::test_wall_clock_jumps_have_no_effect_while_running",
            f"{REPLICA}::test_wall_clock_jumps_expire_nothing_early_or_late",
            f"{REPLICA}::test_clock_jump_before_an_election_expires_no_key_early",
            f"{FAULTS}::test_clocks_drift_and_jump_differently",
        ),
        ("expire by local clock",),
        "keys expire by the time of the log",
    ),
    Bug(
        "a slow store moves healthy units",  # fleet 1289, 1690
        (f"{FLEET}::test_machines_get_grace_period_after_store_outage",),
        ("an outage counts as silence",),
        "an engine that could not renew its own key counts no machine as unresponsive",
    ),
    Bug(
        "progress requests in etcd 3.4.23",
        (f"{MVCC}/test_watch.py::test_requested_progress_waits_for_the_events_before_it",),
        ("v3 progress ahead of events",),
        "a progress response waits until its watchers have all events",
    ),
    Bug(
        "leases in etcd 3",
        (f"{V3}::test_frequent_elections_do_not_keep_a_lease_alive",),
        ("v3 elections keep leases alive",),
        "elections restart a lease only once between renewals",
    ),
    Bug(
        "watches from the compacted revision before etcd 3.5.18",
        (f"{MVCC}/test_model.py::test_store_matches_the_model_with_tiny_pages_and_slices",),
        ("v3 compaction drops its deletion",),
        "compaction keeps the whole compacted revision",
    ),
    Bug(
        "the quota of etcd 3.4",
        (f"{V3_STORE}::test_the_write_beyond_the_quota_raises_an_alarm_until_it_is_disarmed",),
        ("v3 quota error after the write",),
        "the quota is checked once, before the write",
    ),
)  # fmt: skip


# --- the table -------------------------------------------------------------------------


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_every_bug_has_its_tests_and_its_mutants(bug: Bug) -> None:
    for test in bug.tests:
        if test.endswith(".txt"):
            assert (ROOT / test).is_file()
        else:
            assert callable(runner.find(test))
    known = {mutant.name for mutant in MUTANTS}
    assert bug.mutants
    assert set(bug.mutants) <= known


def test_every_mutant_with_an_origin_belongs_to_a_known_bug() -> None:
    claimed = {name for bug in BUGS for name in bug.mutants}
    for mutant in MUTANTS:
        if mutant.origin:
            assert mutant.name in claimed
            assert mutant.origin in [known.name for known in BUGS]


# --- tests that fit nowhere else -------------------------------------------------------


def test_log_opens_after_a_torn_append() -> None:
    """A power cut in the middle of a large batch leaves a log that can be opened."""
    rng = random.Random(1)
    for _, disk, author in ended_at_each_call([Save((300, 400, 500, 600))], SEGMENT_BYTES):
        if author.states:
            for left in disk.crash_states(200, rng):
                reopen(DiskFiles(left))


def test_watch_waits_for_a_future_index() -> None:
    """The watcher receives nothing before that index, and then exactly that event."""
    store = Store()
    watcher = store.watch(b"/a", recursive=False, stream=False, since_index=5)
    for index in range(1, 6):
        assert _indices(watcher) == []
        _set(store, b"/a")
        assert store.index == index
    assert _indices(watcher) == [5]


def test_watch_survives_many_events_on_other_keys() -> None:
    """Events elsewhere do not end a watch, however many there are."""
    store = Store()
    watcher = store.watch(b"/quiet", recursive=False, stream=True, since_index=1)
    for _ in range(3 * HISTORY_EVENTS):
        _set(store, b"/busy")
    assert not watcher.closed
    _set(store, b"/quiet")
    assert _indices(watcher) == [3 * HISTORY_EVENTS + 1]


def _set(store: Store, path: bytes) -> None:
    store.apply(Request(Op.SET, path, b"x"))


def _indices(watcher: Watcher) -> list[int]:
    events: list[Event] = list(watcher.events)
    return [event.index for event in events]
