"""The clock phase: the clocks go wrong, a key gets a TTL, and then the leader is replaced.

The property: the key lives for its TTL, and every member and observer shows its `expiration` by
the wall clocks of the majority. The phase follows the checks of the history.
"""

import json
from collections.abc import Callable
from datetime import datetime
from functools import partial
from statistics import median_high, median_low
from typing import Any, Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.ttls import EARLY_NS, drift_ns, late_limit_ns
from jepsen_like.sim.excuses import Excuse, Skip
from jepsen_like.sim.progress import IDLE_STAMP_NS, SETTLE_NS
from jepsen_like.sim.replacement import Replacements
from jepsen_like.sim.state_comparison import claimed_ns
from kvraft.core.raft.quorum import majority
from kvraft.core.store.errors import StoreError
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request
lazy from jepsen_like.sim.cluster import Cluster, Source
lazy from jepsen_like.sim.member import Member

KEY: Final = b"/clocks/lock"
TTL_S: Final = 15
TTL_NS: Final = TTL_S * SECOND_NS
GAIN_NS: Final = 24 * SECOND_NS  # two weeks at 20 ppm
SUSPEND_NS: Final = 25 * SECOND_NS
STEP_NS: Final = 7200 * SECOND_NS
# The manual allows `expiration` an error of a second, besides that of the expiry itself.
EXPIRATION_ERROR_NS: Final = SECOND_NS + EARLY_NS
# The manual allows `expiration` this many heartbeat intervals to follow the clocks.
FOLLOW_TICKS: Final = 30


class ClockCheck:
    """Runs the phase on a cluster whose members and observers have converged."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = cluster.world.rng("clocks")
        self._situation = f"{cluster.config.clock_fault} before {cluster.config.clock_event}"

    def run(self) -> None:
        """Raises Violation."""
        world, config = self._world, self._cluster.config
        self._inject(config.clock_fault)
        # In the other runs, the leader stops before the followers have caught up with the fault.
        if is_patient := self._rng.random() < 0.6:
            self._wait_for_clocks()
        began_ns = world.now_ns
        self._write()
        written_ns = world.now_ns
        if is_patient:
            world.run_until(world.now_ns + 3 * config.tick_ns)  # until all have applied the write
            self._check_expiration(began_ns + TTL_NS)
        is_failover = self._replace_leader(config.clock_event)
        outage_ns = world.now_ns - written_ns + (0 if is_failover else IDLE_STAMP_NS)
        self._wait_for_clocks()
        if self._has_key():
            self._check_expiration(self._end_ns())
        else:
            world.excuses.add(Skip.SECOND_EXPIRATION_CHECK)

        late_ns = outage_ns + late_limit_ns(config.tick_ns) + drift_ns(TTL_NS)
        budget_ns = written_ns + TTL_NS + late_ns - world.now_ns
        self._expect("a key does not expire", budget_ns, lambda: not self._has_key())
        early_ns = began_ns + TTL_NS - world.now_ns
        if not self._cluster.excuses_expiry(early_ns - EARLY_NS - drift_ns(TTL_NS), began_ns):
            raise self._violation(f"a key expires {early_ns / SECOND_NS:.1f} s early")
        self._settle()
        world.faults[f"TTL with {self._situation}"] += 1

    # --- faults -------------------------------------------------------------------------

    def _inject(self, fault: str) -> None:
        """Correct all wall clocks, which ends a start in 1970, and inject any other fault."""
        members = self._cluster.running()
        for member in members:
            member.clock.wall_offset_ns = member.clock_skew_ns
        self._wait_for_clocks()
        if fault == "weeks of drift":
            self._rng.choice(members).clock.gain(GAIN_NS)
        elif fault == "a suspend":
            others = self._rng.sample(members, self._rng.randint(0, len(members)))
            suspended = [one for one in members if one is self._leader() or one in others]
            for member in suspended:
                member.suspend()
            self._world.run_until(self._world.now_ns + SUSPEND_NS)
            for member in suspended:
                member.resume()
        elif fault in ("a step forward", "a step back"):
            for member in members:
                member.clock.wall_offset_ns += STEP_NS if fault == "a step forward" else -STEP_NS

    def _replace_leader(self, event: str) -> bool:
        """Return whether a majority has kept running."""
        cluster, leader = self._cluster, self._leader()
        is_failover = event == "a failover"
        if event == "a restore":
            # A backup has only the published offsets, for which the manual allows `FOLLOW_TICKS`.
            self._wait_for_clocks()
            listed = leader.replica.members.keys() & cluster.members.keys()
            cluster.clocks.note_median([cluster.members[number] for number in listed])
            Replacements(cluster).restore()
        elif is_failover:
            leader.kill()
            self._leader()
            leader.start()
        else:
            fast = self._rng.choice(cluster.running()) if event.endswith("fast clock") else None
            for member in cluster.running():
                member.kill()
                member.clock.wall_offset_ns += STEP_NS if member is fast else 0
                member.start()
        self._leader()
        return is_failover

    def _write(self) -> None:
        """Write the key; a leader that was suspended may have been deposed meanwhile."""
        request, outcomes = Request(Op.SET, KEY, b"v", ttl_seconds=TTL_S), list[object]()
        leader = self._leader()
        leader.deliver(
            leader.incarnation, partial(leader.replica.propose, request, outcomes.append)
        )
        self._expect("a write has no outcome", SETTLE_NS, outcomes.__len__)
        if not isinstance(outcomes[0], Event):
            self._write()

    # --- checks -------------------------------------------------------------------------

    def _check_expiration(self, end_ns: int) -> None:
        """All processes that have the key must date its end by the median of the wall clocks."""
        cluster, members = self._cluster, self._leader().replica.members
        running = [one for one in cluster.running() if one.number in members]
        if len(running) < majority(len(members)):
            self._world.excuses.add(Excuse.TOO_FEW_CLOCKS)
            return
        clocks_ns = [one.clock.wall_ns() + end_ns - self._world.now_ns for one in running]
        # A stopped member's clock counts too, and may move the median to any running one.
        is_complete = len(running) == len(members)
        low_ns = median_low(clocks_ns) if is_complete else min(clocks_ns)
        high_ns = median_high(clocks_ns) if is_complete else max(clocks_ns)
        processes: list[Source] = [*running, *cluster.observers.values()]
        for process in processes:
            if node := _shown(process):
                shown_ns = int(datetime.fromisoformat(node["expiration"]).timestamp() * SECOND_NS)
                error_ns = shown_ns - min(max(shown_ns, low_ns), high_ns)
                if abs(error_ns) > EXPIRATION_ERROR_NS + drift_ns(TTL_NS):
                    raise self._violation(
                        f"`expiration` at {process.number} is off by {error_ns / SECOND_NS:.1f} s"
                    )
                left_ns = end_ns - self._world.now_ns
                if abs(node.get("ttl", 0) * SECOND_NS - left_ns) > 2 * EXPIRATION_ERROR_NS:
                    raise self._violation(f"{process.number} shows a wrong `ttl`: {node}")
                if process.number in cluster.observers:
                    self._world.faults["`expiration` checked at an observer"] += 1

    def _has_key(self) -> bool:
        """Whether the member that has applied the most entries has the key."""
        newest = max(self._cluster.running(), key=lambda one: one.replica.applied_index)
        return newest.replica.store.has_ttls()

    def _end_ns(self) -> int:
        """Return when the present leader will expire the key."""
        replica = self._leader().replica
        left_ns = replica.store.get(KEY).expiration_ns - replica.log_time.now_ns()
        return self._world.now_ns + left_ns

    # --- waiting ------------------------------------------------------------------------

    def _wait_for_clocks(self) -> None:
        self._settle()
        self._world.run_until(self._world.now_ns + FOLLOW_TICKS * self._cluster.config.tick_ns)

    def _settle(self) -> None:
        """Wait for a leader, and until all observers have a current source."""
        self._leader()
        since_ns, observers = self._world.now_ns, self._cluster.observers.values()
        self._expect(
            "not all observers catch up",
            SETTLE_NS,
            lambda: all(one.up and claimed_ns(one) >= since_ns for one in observers),
        )

    def _leader(self) -> Member:
        """Wait for a leader that has applied its whole log."""

        def is_ready() -> bool:
            leader = self._cluster.leader()
            if leader is None:
                return False
            return leader.replica.applied_index == leader.replica.core.log.last

        self._expect("no leader is elected", SETTLE_NS, is_ready)
        leader = self._cluster.leader()
        assert leader is not None
        return leader

    def _expect(self, failure: str, budget_ns: int, condition: Callable[[], object]) -> None:
        if not self._world.wait(budget_ns, condition):
            raise self._violation(failure)

    def _violation(self, failure: str) -> Violation:
        return Violation(f"{failure}, with {self._situation}")


def _shown(process: Source) -> dict[str, Any]:
    """Return the key as a local read at this process shows it; empty if it is missing."""
    if not process.up:
        return {}
    replica = process.replica
    try:
        body = replica.store.get_body(KEY, False, False, replica.log_time.now_ns())
    except StoreError:
        return {}
    assert isinstance(body, bytes)
    node: dict[str, Any] = json.loads(body)["node"]
    return node
