"""Mutants of log time: keys expire early or late, or `expiration` shows a wrong date."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from jepsen_like.mutants.mutant import Function, OneTest, Patch, SimRuns, define, replaces, wraps
from jepsen_like.mutants.situations import ROUGH
from jepsen_like.sim.config import SimConfig
from kvraft.core.replica import limits, log_time
from kvraft.core.replica.appender import Appender
from kvraft.core.replica.log_time import LogTime
from kvraft.core.store.store import Store
from kvraft.tools.admin import new_cluster
lazy from kvraft.core.raft.entry import Entry

LOG_TIME: Final = "tests/core/replica/test_log_time.py"
CALM: Final = SimConfig(safety_ms=500, clients=2, check_core=False, encoded=False)
EARLY: Final = r"a key expires \d+\.\d s early"
MISDATED: Final = r"`expiration` at \d+ is off"


def _after(fault: str, event: str, expects: str) -> SimRuns:
    return SimRuns(CALM._replace(clock_fault=fault, clock_event=event), expects)


@replaces(LogTime, "now_ns")
def _expiry_by_local_clock(time: LogTime) -> int:
    return time._clock.wall_ns()


@replaces(LogTime, "estimate_ns")
def _continues_from_own_estimate(time: LogTime) -> int:
    return time.now_ns()


@wraps(LogTime, "_note_report")
def _keeps_a_small_excess(original: Function, time: LogTime, reported_ns: int) -> None:
    original(time, reported_ns)
    if time._excess_ns <= log_time._SKEW_NS:
        time._excess_ns = 0


def _never_goes_back() -> list[Patch]:
    return [(limits, "LOG_TIME_AHEAD_TICKS", 1 << 60)]


@replaces(LogTime, "note_entries")
def _ignores_stamps(time: LogTime, entries: Sequence[Entry], term: int) -> None:
    """Only heartbeats count as reports."""


def _shifts_at_election(shift_ns: int) -> Callable[[], list[Patch]]:
    @wraps(LogTime, "lead")
    def lead(original: Function, time: LogTime, term: int) -> Any:
        if time._term not in (0, term):
            time._log_ns += shift_ns
        return original(time, term)

    return lead


@wraps(Appender, "_due_stamp")
def _reuses_stamp(original: Function, appender: Appender, wall_ns: int, timed: bool) -> Any:
    age_ns = appender._replica.clock.monotonic_ns() - appender._log_time_stamped_ns
    return original(appender, wall_ns, timed) if age_ns > 200_000_000 else None


@wraps(Appender, "__init__")
def _sweeps_a_tick_late(original: Function, appender: Appender, *args: Any, **kwargs: Any) -> None:
    original(appender, *args, **kwargs)
    appender._overdue_ns = 1 << 62


@replaces(LogTime, "lag_ns")
def _forgets_lag(time: LogTime) -> int:
    return 0


@replaces(LogTime, "adopt_estimate")
def _trusts_own_clock(time: LogTime, estimate_ns: int) -> None:
    """The voters' estimates are ignored."""


def _starts_in_1970() -> list[Patch]:
    return [(log_time, "YEAR_2000_NS", 0)]


@replaces(Store, "set_offset")
def _ignores_offset(store: Store, offset_ns: int) -> None:
    """Responses show log time."""


def _restores_without_offset() -> list[Patch]:
    return [(new_cluster, "inherited_offsets", lambda records, members: {})]


MUTANTS: Final = (
    define(
        "expire by local clock", "Log time is taken from the wall clock.",
        _expiry_by_local_clock,
        SimRuns(
            ROUGH._replace(faults=("clock jump", "kill leader")),
            r"expired (after|\d+\.\d+ s late)",
        ),
        origin="expiry by a fast clock",
    ),
    define(
        "new leader ahead of the last", "A new leader continues from its own estimate of log time.",
        _continues_from_own_estimate,
        _after("weeks of drift", "a failover", EARLY),
    ),
    define(
        "new leader slightly ahead", "A new leader keeps an estimate that is up to 0.25 s ahead.",
        _keeps_a_small_excess,
        OneTest(
            f"{LOG_TIME}"
            "::test_followers_that_are_slightly_ahead_expire_no_key_early_after_an_election",
            "now_ns",
        ),
    ),
    define(
        "follower stays ahead", "A follower never goes back to the time of its leader.",
        _never_goes_back,
        _after("weeks of drift", "a failover", "shows a wrong `ttl`"),
    ),
    define(
        "stamp without a heartbeat ignored",
        "A follower misses a suspend if the leader stops before its next heartbeat.",
        _ignores_stamps,
        OneTest(f"{LOG_TIME}::test_new_leader_that_was_ahead_expires_no_key_early", "/lock", (0,)),
    ),
    define(
        "election gains time", "Each election advances log time by 0.4 s.",
        _shifts_at_election(400_000_000),
        _after("a step forward", "a failover", r"a key expires 0\.\d s early"),
        SimRuns(
            CALM._replace(safety_ms=8000, clients=4, faults=("kill leader",), refusals=True),
            "expired after",
        ),
    ),
    define(
        "election loses time", "Each election sets log time back by 4 s.",
        _shifts_at_election(-4_000_000_000),
        _after("a step forward", "a failover", "a key does not expire"),
    ),
    define(
        "TTL from a recent stamp", "A TTL counts from a stamp that is up to 0.2 s old.",
        _reuses_stamp,
        SimRuns(CALM._replace(safety_ms=4000, clients=4), "expired after"),
    ),
    define(
        "sweep a tick late", "A due key waits for the first tick after the sweep interval.",
        _sweeps_a_tick_late,
        SimRuns(CALM._replace(clients=8, think_ms=20), r"expired 0\.[56]\d+ s late"),
    ),
    define(
        "restart forgets the lag", "A restart takes a step of the wall clocks from every TTL.",
        _forgets_lag,
        _after("a step forward", "a full restart", EARLY),
    ),
    define(
        "downtime by one clock", "After a restart of all, the new leader trusts its own clock.",
        _trusts_own_clock,
        _after("weeks of drift", "a full restart with one fast clock", EARLY),
    ),
    define(
        "log time in 1970", "A cluster that starts in 1970 ignores TTLs.",
        _starts_in_1970,
        _after("a start in 1970", "a failover", "the model has"),
    ),
    define(
        "expiration in log time", "`expiration` ignores the offsets of the wall clocks.",
        _ignores_offset,
        _after("a step back", "a failover", MISDATED),
        _after("a suspend", "a failover", MISDATED),
    ),
    define(
        "restore forgets the offset", "A restore takes a step of the wall clocks from every TTL.",
        _restores_without_offset,
        _after("a step forward", "a restore", EARLY),
    ),
)  # fmt: skip
