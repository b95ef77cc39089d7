"""The progress phase: a minority stays faulty for a long time, while writes continue.

The property: while a majority is healthy and connected, writes commit, v2 keys and v3 leases
expire, and the queues of all members stay bounded. A faulty leader gets a successor, and a healthy
one stays. A leader also stays after one slow sync, and if all disks are slow, even if its own is
the slowest. Slow disks also elect a leader (`slow_elections.py`). If the cluster is idle before the
fault, a key still expires on time, and a leader with a hung disk still gets a successor.

The phase follows the checks of the history. It restarts the members with Raft's default settings,
and with byte limits so small that the writes during the fault exceed them several times. With
`MIXED_FAULTS`, members with a server's settings keep running, and only availability is checked.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.ttls import EARLY_NS, drift_ns, late_limit_ns
from jepsen_like.sim.availability import expect_writes
from jepsen_like.sim.config import MIXED_FAULTS, SimConfig
from jepsen_like.sim.excuses import Excuse
from jepsen_like.sim.slow_elections import ALL_RESTARTED, LEADER_KILLED, SlowElection
from kvraft.core.mvcc.auth import ROOT
from kvraft.core.mvcc.messages import (
    ALARM_DEACTIVATE,
    AlarmRequest,
    Caller,
    Command,
    LeaseGrantRequest,
)
from kvraft.core.raft import limits
from kvraft.core.raft.quorum import majority
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.request import Op, Request
from kvraft.lib import protobuf
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.member import Member

DEFAULTS: Final = SimConfig()
VALUE_BYTES: Final = 500  # of one write per tick
APPEND_BYTES: Final = 2000
INFLIGHT_BYTES: Final = 8000
UNCOMMITTED_BYTES: Final = 32_000
WINDOW_BYTES: Final = INFLIGHT_BYTES + APPEND_BYTES  # the last append may overfill it
HELD_MESSAGES: Final = 30
# A queue may have this many extra messages or disk jobs. A leak of one per tick would add six times
# as many.
QUEUE_MARGIN: Final = 50

# Durations in election timeouts.
FAULT_TIMEOUTS: Final = 30
SUCCESSOR_TIMEOUTS: Final = {"hung disk": 3, "slow disk": 20, "pause": 10, "partition": 10}
SLOW_SYNC_TIMEOUTS: Final = (0.1, 0.5, 1.0, 3.0)
SLOWEST_SYNC_TIMEOUTS: Final = ((5.5, 0.85), (12.0, 1.4))  # of the leader, and of the others
# A single slow sync lasts this long. A much longer sync would count as a hung disk.
ONE_SYNC_TIMEOUTS: Final = 1.5
# With `MIXED_FAULTS`, each member of the minority has one or two of these.
LASTING_FAULTS: Final = (
    *SUCCESSOR_TIMEOUTS, "full disk", "cut link", "slow network", "crash loop", "flapping network",
    "stutter",
)  # fmt: skip
DELAY_TIMEOUTS: Final = (0.2, 0.45, 0.8)

TTL_S: Final = 1
TTL_NS: Final = TTL_S * SECOND_NS
# Converging can take long, because observers try their sources in turn, with pauses.
SETTLE_NS: Final = 60 * SECOND_NS
TTL_KEY: Final = b"/progress/ttl"
LEASE_ID: Final = 1 << 40  # beyond those of the workload

IDLE_RESTART: Final = "an idle cluster and a restart"
IDLE_CLOCK_BEHIND: Final = "an idle cluster and a clock that is behind"
IDLE_CLOCK_CHANGE: Final = "an idle cluster and a clock change"
IDLE_HUNG_DISK: Final = "an idle cluster and a hung disk"
IDLE_FAULTS: Final = (IDLE_RESTART, IDLE_CLOCK_BEHIND, IDLE_CLOCK_CHANGE, IDLE_HUNG_DISK)
IDLE_TTL_S: Final = 40
IDLE_S: Final = (15, 22)
# No member publishes the smaller step, so only an idle cluster's timestamps record it.
IDLE_STEPS_NS: Final = (3 * SECOND_NS // 4, 10 * SECOND_NS)
# By docs/operations/failures.md, this much time before a full outage may not count either.
IDLE_STAMP_NS: Final = 5 * SECOND_NS


class ProgressCheck:
    """Runs the phase on a cluster whose members and observers have converged."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = cluster.world.rng("progress")
        self._healthy: list[Member] = []
        self._situation = "no fault"
        self._stopped = False
        self._value_bytes = VALUE_BYTES
        self._first_leader = self._first_term = 0

    def run(self) -> None:
        """Check the configured fault. The cluster needs a voter to spare. Raises Violation."""
        cluster = self._cluster
        voters = self._leader().replica.core.membership.voters
        self._healthy = [one for one in cluster.running() if one.number in voters]
        spare = len(self._healthy) - majority(len(voters))
        fault = cluster.config.progress_fault
        if fault != MIXED_FAULTS or not cluster.config.is_like_a_server():
            self._restart()
        if fault == MIXED_FAULTS:
            self._check_mixed_faults(self._rng.randint(1, spare))
        elif fault in (LEADER_KILLED, ALL_RESTARTED):
            self._situation = fault
            SlowElection(cluster, self._healthy).run(fault, spare)
        elif fault in IDLE_FAULTS:
            self._situation = fault
            self._check_after_idle_time(fault)
        else:
            self._check_under_writes(fault, spare)
        self._world.faults[f"progress with {self._situation}"] += 1
        self._stopped = True
        cluster.heal(cluster.healed)
        self._settle()
        cluster.check_converged()

    def _check_under_writes(self, fault: str, spare: int) -> None:
        self._first_leader, self._first_term = self._leader().number, self._term()
        self._write_steadily()
        self._disarm_alarms()
        self._start_ttls(SETTLE_NS)
        with patch.object(limits, "MAX_HELD_MESSAGES", HELD_MESSAGES):
            if fault in SUCCESSOR_TIMEOUTS:
                self._check_minority(fault, self._rng.randint(1, spare))
            else:
                self._check_stable_leader(fault)

    def _restart(self) -> None:
        cluster = self._cluster
        cluster.config = cluster.config._replace(
            election_ticks=DEFAULTS.election_ticks, request_timeout_ms=DEFAULTS.request_timeout_ms,
            mixed_check_quorum=(True,), disk_bytes_per_s=0, max_append_bytes=APPEND_BYTES,
            max_inflight_bytes=INFLIGHT_BYTES, max_uncommitted_bytes=UNCOMMITTED_BYTES,
        )  # fmt: skip
        members = cluster.running()
        for member in members:
            member.kill()
        for member in members:
            member.start()
        self._settle()

    def _settle(self) -> None:
        """Wait until all processes have the whole log, and no write is pending."""
        cluster = self._cluster

        def settled() -> bool:
            if not cluster.converged() or any(one.replica.proposals for one in cluster.running()):
                return False
            core = self._leader().replica.core
            return core.commit == core.log.last and cluster.observers_caught_up()

        self._expect("the cluster does not converge", SETTLE_NS, settled)

    # --- faults -------------------------------------------------------------------------

    def _check_minority(self, fault: str, size: int) -> None:
        """Inject `fault` into one member, and any fault into the rest of the minority."""
        config, world, rng = self._cluster.config, self._world, self._rng
        term, at_leader = self._term(), config.progress_at_leader
        faulty = self._choose_minority(size)
        self._situation = f"a {fault} at {'the leader' if at_leader else 'a follower'}"
        for member in faulty:
            self._inject(
                member, fault if member is faulty[0] else rng.choice([*SUCCESSOR_TIMEOUTS])
            )
        ends_ns = world.now_ns + FAULT_TIMEOUTS * config.election_ns
        successor_ns = SUCCESSOR_TIMEOUTS[fault] * config.election_ns
        self._expect(
            "no healthy member leads", successor_ns, lambda: self._cluster.leader() in self._healthy
        )
        if at_leader:
            term = self._term()
        # By docs/v3.md, the election may delay the first lease by one TTL plus one second.
        late_ns = TTL_NS + SECOND_NS if at_leader else late_limit_ns(config.tick_ns)
        while world.now_ns < ends_ns:
            self._expect_expiry(late_ns)
            self._start_ttls(config.election_ns)
            late_ns = late_limit_ns(config.tick_ns)
        self._check_term(term)

    def _choose_minority(self, size: int) -> list[Member]:
        leader = self._leader()
        faulty = self._rng.sample([one for one in self._healthy if one is not leader], size)
        if self._cluster.config.progress_at_leader:
            faulty[0] = leader
        self._healthy = [one for one in self._healthy if one not in faulty]
        return faulty

    def _check_mixed_faults(self, size: int) -> None:
        """Whatever a minority suffers from, the others must keep acknowledging writes."""
        cluster, world, rng = self._cluster, self._world, self._rng
        self._situation = MIXED_FAULTS
        self._use_default_window()
        mixes = {}
        for member in self._choose_minority(size):
            mixes[member.number] = faults = rng.sample(LASTING_FAULTS, rng.choice((1, 2, 2)))
            # Exception "a leader with two faults" in docs/guarantees.md: it does not resign.
            if member is cluster.leader() and set(faults) == {"hung disk", "cut link"}:
                world.excuses.add(Excuse.LEADER_WITH_TWO_FAULTS)
                faults.pop()
            for fault in faults:
                self._inject(member, fault)
        ends_ns = world.now_ns + FAULT_TIMEOUTS * cluster.config.election_ns
        while world.now_ns < ends_ns:
            expect_writes(cluster, self._healthy, f"with the faults {mixes}")
            world.run_until(world.now_ns + rng.randint(0, cluster.config.election_ns))

    def _use_default_window(self) -> None:
        """Assumption "catches up" in docs/guarantees.md: the links are faster than the writes.

        On a slow network, a window of two appends is not. No flag gives a server such a window.
        """
        cluster, count = self._cluster, DEFAULTS.max_inflight_appends
        cluster.config = cluster.config._replace(max_inflight_appends=count)
        for member in cluster.running():
            core = member.replica.core
            core.settings = core.settings._replace(max_inflight_appends=count)
            for progress in core.progress.values():
                progress.max_count = count

    def _inject(self, member: Member, fault: str) -> None:
        cluster, rng = self._cluster, self._rng
        network, others = cluster.network, set(cluster.members) - {member.number}
        self._world.note("member", member.number, "has a", fault)
        if fault == "hung disk":
            member.disk_hung = True
        elif fault == "slow disk":
            member.sync_delay_ns = self._slow_sync_ns()
        elif fault == "pause":
            member.pause()
        elif fault == "full disk":
            member.disk.full = True
        elif fault == "slow network":
            delay_ns = int(rng.choice(DELAY_TIMEOUTS) * cluster.config.election_ns)
            network.slow[member.number] = (delay_ns, delay_ns // 3)
        elif fault == "crash loop":
            self._alternate(member.kill, member.start, 3.0, 0.3)
        elif fault == "stutter":
            self._alternate(member.pause, member.resume, 0.8, 0.8)
        elif fault == "flapping network":
            cut, heal = (
                partial(change, {member.number}, others, into=True, out=True)
                for change in (network.partition, network.heal_partition)
            )
            self._alternate(cut, heal, 0.9, 1.5)
        else:
            into, out = rng.choice(((True, True), (True, False), (False, True)))
            if fault == "cut link":
                others = {rng.choice(self._healthy).number}
            network.partition({member.number}, others, into=into, out=out)

    def _alternate(
        self, first: Callable[[], None], second: Callable[[], None], *timeouts: float
    ) -> None:
        """Call two functions in turn, each after a pause of up to so many election timeouts."""

        def call() -> None:
            if not self._stopped:
                first()
                self._alternate(second, first, *reversed(timeouts))

        pause_ns = self._rng.uniform(0.1, 1) * timeouts[0] * self._cluster.config.election_ns
        self._world.after(int(pause_ns), call)

    def _slow_sync_ns(self) -> int:
        return int(self._rng.choice(SLOW_SYNC_TIMEOUTS) * self._cluster.config.election_ns)

    def _check_stable_leader(self, fault: str) -> None:
        """No other member would be a better leader."""
        world, election_ns = self._world, self._cluster.config.election_ns
        leader = self._leader()
        term, self._situation = self._term(), fault
        if fault == "one slow sync":
            leader.disk_hung = True
            world.run_until(world.now_ns + int(ONE_SYNC_TIMEOUTS * election_ns))
            leader.disk_hung = False
        elif fault == "the slowest disk at the leader":
            # Tiny values keep the writes during one sync within the small limits.
            self._value_bytes = 1
            own, others = self._rng.choice(SLOWEST_SYNC_TIMEOUTS)
            for member in self._cluster.running():
                member.log_sync_ns = int((own if member is leader else others) * election_ns)
        else:
            delay_ns = self._slow_sync_ns()
            for member in self._cluster.running():
                member.sync_delay_ns, member.slow_disk_ns = delay_ns, delay_ns // 2
        world.run_until(world.now_ns + FAULT_TIMEOUTS * election_ns)
        self._check_term(term)

    def _check_after_idle_time(self, fault: str) -> None:
        """Leave one key with a TTL alone, inject the fault, and check when the key expires."""
        cluster, world = self._cluster, self._world
        began_ns, ttl_ns = world.now_ns, IDLE_TTL_S * SECOND_NS
        self._commit(SETTLE_NS, Request(Op.SET, TTL_KEY, b"v", ttl_seconds=IDLE_TTL_S))
        due_ns = world.now_ns + ttl_ns
        world.run_until(world.now_ns + self._rng.randint(*(s * SECOND_NS for s in IDLE_S)))
        outage_ns, stamped_ns = 0, world.now_ns
        if fault == IDLE_HUNG_DISK:
            leader = self._leader()
            self._healthy.remove(leader)
            self._inject(leader, "hung disk")
            timeouts = SUCCESSOR_TIMEOUTS["hung disk"] + 1
            budget_ns = IDLE_STAMP_NS + timeouts * cluster.config.election_ns
            self._expect(
                "no healthy member leads", budget_ns, lambda: cluster.leader() in self._healthy
            )
        else:
            outage_ns = self._restart_when_idle(fault)
            stamped_ns = world.now_ns - outage_ns - SECOND_NS
            outage_ns += IDLE_STAMP_NS

        def expired() -> bool:
            return not any(member.replica.store.has_ttls() for member in self._healthy)

        late_ns = outage_ns + late_limit_ns(cluster.config.tick_ns) + drift_ns(ttl_ns)
        self._expect("a key does not expire", due_ns + late_ns - world.now_ns, expired)
        early_ns = began_ns + ttl_ns - world.now_ns
        # The idle stamps have recorded all earlier changes of the clocks.
        if not cluster.excuses_expiry(early_ns - EARLY_NS - drift_ns(ttl_ns), stamped_ns):
            raise Violation(f"a key expires {early_ns / SECOND_NS:.1f} s early, with {fault}")

    def _restart_when_idle(self, fault: str) -> int:
        """Restart all members, and return how long the cluster was down."""
        world, members = self._world, self._cluster.running()
        step_ns = self._rng.choice(IDLE_STEPS_NS)
        for member in members:
            if fault == IDLE_RESTART:
                # The snapshot replaces the entries with the last timestamp.
                member.deliver(member.incarnation, member.take_snapshot_now)
            elif fault == IDLE_CLOCK_CHANGE:
                member.clock.wall_offset_ns += step_ns
        # A restart expires keys by a changed clock unless a timestamp has recorded the change.
        pause_ns = IDLE_STAMP_NS if fault == IDLE_CLOCK_CHANGE else 0
        world.run_until(world.now_ns + pause_ns + SECOND_NS)
        if fault == IDLE_CLOCK_BEHIND:
            for member in members:
                member.clock.wall_offset_ns -= 3600 * SECOND_NS
        began_ns = world.now_ns
        self._restart()
        return world.now_ns - began_ns

    # --- clients ------------------------------------------------------------------------

    def _write_steadily(self) -> None:
        """Write at any member, also a faulty one. The writes only extend the log."""
        if self._stopped:
            return
        self._world.after(self._cluster.config.tick_ns, self._write_steadily)
        member = self._rng.choice(self._cluster.running())
        request = Request(Op.CREATE, b"/progress/load", b"v" * self._value_bytes)
        member.deliver(member.incarnation, partial(member.replica.propose, request, lambda _: None))
        for member in self._cluster.running():
            self._check_queues(member)

    def _disarm_alarms(self) -> None:
        """The workload may have left the v3 store at its quota."""
        v3 = self._leader().replica.store.v3
        for alarm in [*v3.alarms] if v3 is not None else []:
            self._commit(SETTLE_NS, _command(alarm=AlarmRequest(ALARM_DEACTIVATE, *alarm)))

    def _start_ttls(self, budget_ns: int) -> None:
        self._commit(budget_ns, Request(Op.SET, TTL_KEY, b"v", ttl_seconds=TTL_S))
        if self._leader().replica.store.v3 is not None:
            self._commit(budget_ns, _command(grant=LeaseGrantRequest(TTL_S, LEASE_ID)))

    def _commit(self, budget_ns: int, write: Request | Command) -> None:
        """Have a healthy member acknowledge a write."""
        member = self._rng.choice(self._healthy)
        outcomes: list[Any] = []

        def submit() -> None:
            if isinstance(write, Request):
                member.replica.propose(write, outcomes.append)
            else:
                member.replica.submit_v3(protobuf.encode(write), outcomes.append, timed=True)

        member.deliver(member.incarnation, submit)
        self._expect(f"member {member.number} acknowledges no write", budget_ns, outcomes.__len__)
        result = getattr(outcomes[0], "result", outcomes[0])
        if isinstance(result, Unavailable | Exception):
            raise Violation(f"a write fails with {self._situation}: {result!r}")

    # --- checks -------------------------------------------------------------------------

    def _expect_expiry(self, late_ns: int) -> None:
        def expired(member: Member) -> bool:
            store = member.replica.store
            return not (store.has_ttls() or (store.v3 and store.v3.leases.by_id))

        failure, budget_ns = "a key or lease does not expire", TTL_NS + drift_ns(TTL_NS) + late_ns
        self._expect(failure, budget_ns, lambda: expired(self._leader()))
        # The followers learn the commit index with the next heartbeat at the latest.
        budget_ns = 2 * self._cluster.config.tick_ns
        self._expect(failure, budget_ns, lambda: all(map(expired, self._healthy)))

    def _check_queues(self, member: Member) -> None:
        """A member may hold its own proposals, and one window from each leader."""
        core = member.replica.core
        max_unwritten = WINDOW_BYTES * (1 + self._term() - self._first_term)
        if member.number == self._first_leader or core.leader == member.number:
            max_unwritten += UNCOMMITTED_BYTES
        max_held = limits.MAX_HELD_MESSAGES + QUEUE_MARGIN
        unwritten = core.log.offset(core.log.last) - core.log.offset(core.log.durable)
        inflight = max((one.inflight_bytes for one in core.progress.values()), default=0)
        for what, size, limit in (
            ("unwritten bytes", unwritten, max_unwritten),
            ("bytes in flight", inflight, WINDOW_BYTES),
            ("pending messages", len(core.messages_after_persist), max_held),
            ("pending log writes", len(member.wal_queue.jobs), QUEUE_MARGIN),
        ):
            if size > limit:
                raise Violation(f"member {member.number} has {size} {what}, with {self._situation}")

    def _check_term(self, term: int) -> None:
        if (latest := self._term()) != term:
            raise Violation(f"leadership flaps with {self._situation}: terms {term} to {latest}")

    def _expect(self, failure: str, budget_ns: int, condition: Callable[[], object]) -> None:
        if not self._world.wait(budget_ns, condition):
            raise Violation(
                f"{failure} within {budget_ns / SECOND_NS:.1f} s, with {self._situation}"
            )

    def _term(self) -> int:
        return max(member.replica.core.term for member in self._healthy)

    def _leader(self) -> Member:
        leader = self._cluster.leader()
        if leader is None:
            raise Violation(f"the cluster has lost its leader, with {self._situation}")
        return leader


def _command(**request: Any) -> Command:
    return Command(DEFAULTS.v3_quota_bytes, caller=Caller(ROOT), **request)
