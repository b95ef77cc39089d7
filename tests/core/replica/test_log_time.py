"""Log time is never early, even if the wall clock jumps."""

from __future__ import annotations

import pytest

from kvraft.core.raft.entry import ConfChange, ConfChangeKind
from kvraft.core.raft.message import Heartbeat
from kvraft.core.replica.log_time import LogTime
from kvraft.core.replica.membership import ChangeContext, encode_context
from kvraft.lib.clock import ManualClock
from tests.core.replica.replicas import led_by_one

SECOND = 10**9
HOUR = 3600 * SECOND
BOOT = 1_800_000_000 * SECOND


def test_a_fresh_cluster_starts_from_the_wall_clock() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    assert log_time.now_ns() == BOOT
    clock.advance(SECOND)
    assert log_time.now_ns() == BOOT + SECOND


def test_wall_clock_jumps_have_no_effect_while_running() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    for jump in (HOUR, -2 * HOUR):
        clock.jump(jump)
        clock.advance(SECOND)
    assert log_time.now_ns() == BOOT + 2 * SECOND
    assert log_time.lead(1) == BOOT + 2 * SECOND


def test_downtime_of_the_whole_cluster_counts() -> None:
    assert LogTime(ManualClock(BOOT + HOUR), BOOT).now_ns() == BOOT + HOUR


def test_wall_clock_behind_the_log_does_not_rewind_log_time() -> None:
    assert LogTime(ManualClock(BOOT - HOUR), BOOT).now_ns() == BOOT


def test_known_lag_is_preserved_across_a_restart() -> None:
    clock = ManualClock(BOOT + 10 * SECOND)
    behind = LogTime(ManualClock(BOOT), 0)
    behind.follow(BOOT - 5 * SECOND, 1)
    assert behind.lag_ns() == 5 * SECOND
    after = LogTime(clock, BOOT - 5 * SECOND, behind.lag_ns())
    assert after.now_ns() == BOOT + 5 * SECOND


def test_lag_is_unchanged_by_wall_clock_jumps_of_hours() -> None:
    clock = ManualClock(BOOT)
    behind = LogTime(clock, 0)
    behind.follow(BOOT - 5 * SECOND, 1)
    for jump_ns in (HOUR, -HOUR, 3 * HOUR, -4 * HOUR):
        clock.jump(jump_ns)
        clock.advance(SECOND)
        behind.tick()
        assert behind.lag_ns() == 5 * SECOND


@pytest.mark.parametrize(("set_ns", "lag_ns"), [(-SECOND, 5 * SECOND), (SECOND, 6 * SECOND)])
def test_small_wall_clock_jump_only_increases_the_lag(set_ns: int, lag_ns: int) -> None:
    clock = ManualClock(BOOT)
    behind = LogTime(clock, 0)
    behind.follow(BOOT - 5 * SECOND, 1)
    clock.jump(set_ns)
    assert behind.lag_ns() == lag_ns


@pytest.mark.parametrize("lag_ns", [SECOND // 20, HOUR])
def test_tiny_or_huge_lag_is_ignored_on_restart(lag_ns: int) -> None:
    assert LogTime(ManualClock(BOOT + SECOND), BOOT, lag_ns).now_ns() == BOOT + SECOND


def test_a_small_lag_does_not_add_to_the_clock_error_of_a_restart() -> None:
    assert LogTime(ManualClock(BOOT + SECOND), BOOT, SECOND // 5).now_ns() == BOOT + SECOND * 4 // 5


def test_first_leader_message_overrides_the_wall_clock() -> None:
    clock = ManualClock(BOOT + HOUR)
    log_time = LogTime(clock, 0)
    log_time.follow(BOOT, 1)
    assert log_time.now_ns() == BOOT
    clock.advance(SECOND)
    assert log_time.now_ns() == BOOT + SECOND


def test_wall_clock_ahead_within_the_message_delay_is_kept() -> None:
    clock = ManualClock(BOOT + SECOND // 4)
    log_time = LogTime(clock, 0)
    log_time.follow(BOOT, 1)
    assert log_time.now_ns() == BOOT + SECOND // 4
    clock.advance(SECOND)
    log_time.follow(BOOT, 1)
    assert log_time.now_ns() == BOOT + SECOND * 5 // 4, "only the first message can rewind it"


@pytest.mark.parametrize("ahead_ns", [SECOND // 4 + 1, HOUR])
def test_clock_set_forward_does_not_expire_ttls_early(ahead_ns: int) -> None:
    """Covers both a member that rejoins and a restart of the whole cluster."""
    rejoined = LogTime(ManualClock(BOOT + ahead_ns), 0)
    rejoined.follow(BOOT, 1)
    assert rejoined.leader_time_ns() == BOOT, "the leader would follow it"
    if ahead_ns < 30 * SECOND:
        restarted = LogTime(ManualClock(BOOT + ahead_ns + SECOND), BOOT, ahead_ns)
        assert restarted.now_ns() == BOOT + SECOND


def test_later_leader_messages_only_advance_log_time() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    log_time.follow(BOOT, 1)
    clock.advance(10 * SECOND)
    log_time.follow(BOOT + 9 * SECOND, 1)
    assert log_time.now_ns() == BOOT + 10 * SECOND, "a message is always a little old"
    log_time.follow(BOOT + 11 * SECOND, 1)
    assert log_time.now_ns() == BOOT + 11 * SECOND
    clock.advance(SECOND)
    assert log_time.now_ns() == BOOT + 12 * SECOND


def test_leader_does_not_rewind_log_time_for_its_own_or_older_terms() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    stamp = log_time.lead(2)
    clock.advance(SECOND)
    log_time.observe(stamp)
    log_time.follow(stamp, 2)
    log_time.follow(stamp - SECOND, 1)
    assert log_time.now_ns() == BOOT + SECOND


@pytest.mark.parametrize(("behind_ns", "back_ns"), [(2 * SECOND, 2 * SECOND), (SECOND // 5, 0)])
def test_new_leader_rewinds_log_time_only_beyond_the_message_delay(
    behind_ns: int, back_ns: int
) -> None:
    """The previous leader's time would expire the new leader's TTLs early."""
    log_time = LogTime(ManualClock(BOOT), 0)
    log_time.follow(BOOT, 1)
    log_time.follow(BOOT - behind_ns, 2)
    assert log_time.now_ns() == BOOT - back_ns
    log_time.follow(BOOT, 1)
    assert log_time.now_ns() == BOOT - back_ns


def test_timestamp_only_advances_log_time() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    log_time.observe(BOOT - 4 * SECOND)
    assert log_time.now_ns() == BOOT
    log_time.observe(BOOT + SECOND)
    assert log_time.now_ns() == BOOT + SECOND
    log_time.follow(BOOT + SECOND // 2, 1)
    assert log_time.now_ns() == BOOT + SECOND, "never below a stamp that was applied"


def test_first_leader_message_overrides_the_wall_clock_after_old_timestamps() -> None:
    log_time = LogTime(ManualClock(BOOT + HOUR), BOOT - 4 * SECOND)
    log_time.observe(BOOT - 3 * SECOND)
    log_time.follow(BOOT, 1)
    assert log_time.now_ns() == BOOT


@pytest.mark.parametrize("ahead_ns", [-HOUR, HOUR])
def test_first_leader_message_does_not_rewind_below_an_applied_timestamp(ahead_ns: int) -> None:
    log_time = LogTime(ManualClock(BOOT + ahead_ns), BOOT)
    log_time.follow(BOOT - SECOND, 1)
    assert log_time.now_ns() == BOOT


def test_a_member_shares_log_time_only_after_receiving_it() -> None:
    log_time = LogTime(ManualClock(BOOT + HOUR), 0)
    assert log_time.leader_time_ns() == 0, "its wall clock may be wrong"
    log_time.follow(BOOT, 3)
    assert log_time.leader_time_ns() == log_time.leader_time_ns(3) == BOOT
    assert log_time.leader_time_ns(4) == 0, (
        "the leader of term 4 may have counted from an earlier time"
    )


def test_a_leader_with_a_slow_clock_keeps_up_with_the_others() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    log_time.lead(1)
    for tick in range(1, 101):
        clock.advance(SECOND)
        log_time.note_follower_time(BOOT + tick * SECOND * 101 // 100)
        log_time.tick()
        assert log_time.now_ns() == BOOT + tick * SECOND * 101 // 100


def test_leader_approaches_a_distant_follower_time_gradually() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    log_time.lead(1)
    for tick in range(1, 11):
        log_time.note_follower_time(BOOT + HOUR)
        log_time.note_follower_time(BOOT)
        clock.advance(SECOND)
        log_time.tick()
        assert log_time.now_ns() == BOOT + tick * SECOND * 51 // 50
    clock.advance(SECOND)
    log_time.tick()
    assert log_time.now_ns() == BOOT + SECOND * 56 // 5, "no follower was ahead in this tick"


def test_log_time_ahead_of_a_corrected_clock_converges_slowly() -> None:
    """The cluster started with all clocks two hours ahead, and they were then corrected."""
    clock = ManualClock(BOOT + 2 * HOUR)
    log_time = LogTime(clock, BOOT)
    last_ns = log_time.lead(1)
    clock.jump(-2 * HOUR)
    assert log_time.ahead_ns() == 2 * HOUR
    for _ in range(101 * 360):
        clock.advance(10 * SECOND)
        log_time.tick()
        now_ns = log_time.now_ns()
        assert 9.8 * SECOND <= now_ns - last_ns <= 10 * SECOND, "never back, and hardly slower"
        last_ns = now_ns
    assert 0 <= log_time.ahead_ns() <= SECOND


def test_wall_clock_ahead_does_not_speed_up_log_time() -> None:
    clock = ManualClock(BOOT)
    log_time = LogTime(clock, 0)
    log_time.lead(1)
    clock.jump(HOUR)
    for _ in range(100):
        clock.advance(SECOND)
        log_time.tick()
    assert log_time.now_ns() == BOOT + 100 * SECOND
    assert log_time.ahead_ns() == -HOUR


@pytest.mark.parametrize("commits", [True, False])
def test_new_leader_continues_from_stamps_that_came_without_a_heartbeat(commits: bool) -> None:
    cluster = led_by_one()
    cluster.clock.jump(5 * SECOND)  # log time now lags, which restarted members do not know
    for number in (2, 3):
        cluster.restart(number)
    cluster.drop = lambda frame: type(frame) is Heartbeat or (frame.to == 1 and not commits)
    cluster.put(1, b"/lock", ttl=4)
    cluster.settle()
    cluster.isolate(1)
    cluster.tick(39)
    assert cluster.value(2, b"/lock") == b"v"
    cluster.tick(7)
    assert cluster.value(2, b"/lock") is None


def test_sole_voter_continues_from_stamps_that_came_without_a_heartbeat() -> None:
    """The leader commits its own removal, so its successor is elected without any vote reply."""
    cluster = led_by_one(2)
    cluster.clock.jump(5 * SECOND)
    cluster.restart(2)
    cluster.drop = lambda frame: type(frame) is Heartbeat
    cluster.put(1, b"/lock", ttl=4)
    cluster.settle()
    removal = ConfChange(int(ConfChangeKind.REMOVE), 1, encode_context(ChangeContext()))
    cluster[1].core.propose_conf_change(removal)
    cluster.tick(39)
    assert cluster[2].core.membership.voters == (2,)
    assert cluster[2].core.leader == 2
    assert cluster.value(2, b"/lock") == b"v"
    cluster.tick(7)
    assert cluster.value(2, b"/lock") is None
