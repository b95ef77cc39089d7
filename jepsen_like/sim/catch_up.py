"""The catch-up phase: a member or observer returns over a slow link while writes continue.

The property: if its link is faster than the writes, one snapshot is enough, and its lag shrinks to
zero in the time that the spare throughput needs for the snapshot and the missed entries.

The phase follows the checks of the history, on a cluster without faults and with fast disks: only
the link may be the bottleneck. Its values are large, so that a transfer lasts for many writes, and
heartbeats are a negligible part of the traffic.
"""

from functools import partial
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.request import Op, Request
lazy from jepsen_like.sim.cluster import Cluster, Source
lazy from jepsen_like.sim.member import Member

KEYS: Final = 64
VALUE_BYTES: Final = 1000
WRITES_PER_S: Final = 40
WRITE_BYTES_PER_S: Final = WRITES_PER_S * VALUE_BYTES
# The link's throughput is the rate of the writes times one of these factors.
LINK_FACTORS: Final = (1.7, 2.0, 2.4)
DOWN_S: Final = (1, 2, 4)
# In this share of the runs with small log limits, the link is at first too slow for the writes.
OVERLOAD_SHARE: Final = 0.4
OVERLOAD_BYTES_PER_S: Final = WRITE_BYTES_PER_S // 10
# In this time, the backlog grows to several times the size of a snapshot.
OVERLOAD_NS: Final = 15 * SECOND_NS
# Catching up may take this multiple of the ideal time, for frame headers and repeated probes.
TIME_MARGIN: Final = 2
# Reconnecting takes extra time, because an observer tries its sources in turn.
RECONNECT_NS: Final = 5 * SECOND_NS
SETTLE_NS: Final = 10 * SECOND_NS  # until all others have the last write


class CatchUp:
    """Runs the phase on a cluster whose members and observers have converged."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = cluster.world.rng("catch-up")
        self._writes = 0
        self._stopped = False

    def run(self) -> None:
        """Check one observer, or else a follower that the cluster can spare. Raises Violation."""
        cluster, world = self._cluster, self._world
        candidates: list[Source] = [*cluster.observers.values()] or [*self._followers()]
        cluster.config = cluster.config._replace(disk_bytes_per_s=0)
        laggard = self._rng.choice(candidates)
        laggard.kill()
        self._write_steadily()
        world.run_until(world.now_ns + self._rng.choice(DOWN_S) * SECOND_NS)
        if cluster.config.small_log_limits and self._rng.random() < OVERLOAD_SHARE:
            self._overload(laggard)
        self._check(laggard)
        self._stopped = True
        cluster.network.throttled.clear()
        world.run_until(world.now_ns + SECOND_NS)
        world.run_until(world.now_ns + SETTLE_NS, self._converged)
        cluster.check_converged()

    def _followers(self) -> list[Member]:
        """The voting followers."""
        leader = self._cluster.leader()
        if leader is None:
            raise Violation("the cluster has lost its leader before the catch-up phase")
        voters = leader.replica.core.membership.voters
        running = [member for member in self._cluster.running() if member.number in voters]
        return [one for one in running if one is not leader]

    def _write_steadily(self) -> None:
        """Write at a fixed rate, without waiting for the outcomes.

        Once all keys exist the writes fail, so that they extend the log but not the snapshots.
        """
        if self._stopped:
            return
        self._world.after(SECOND_NS // WRITES_PER_S, self._write_steadily)
        leader = self._cluster.leader()
        if leader is not None:
            self._writes += 1
            value = b"%0*d" % (VALUE_BYTES, self._writes)
            request = Request(Op.CREATE, b"/steady/%d" % (self._writes % KEYS), value)
            propose = partial(leader.replica.propose, request, lambda outcome: None)
            leader.deliver(leader.incarnation, propose)

    def _overload(self, laggard: Source) -> None:
        """Run the process on a link that is too slow, until its backlog exceeds the limit."""
        network = self._cluster.network
        network.throttled[laggard.number] = OVERLOAD_BYTES_PER_S
        laggard.start()
        self._world.run_until(self._world.now_ns + OVERLOAD_NS)
        laggard.kill()
        network.heal()

    def _relays(self, laggard: Source) -> int:
        """Count the observers between a process and a member; each has a write in transit."""
        observers, chain = self._cluster.observers, [laggard.number]
        while chain[-1] in observers and len(chain) <= len(observers):
            chain.append(observers[chain[-1]].follows())
        return sum(number in observers for number in chain[1:])

    def _check(self, laggard: Source) -> None:
        cluster, world = self._cluster, self._world
        kind = "observer" if laggard.number in cluster.observers else "member"
        bytes_per_s = int(self._rng.choice(LINK_FACTORS) * WRITE_BYTES_PER_S)
        backlog_bytes = self._snapshot_bytes() + self._writes * VALUE_BYTES
        ideal_ns = backlog_bytes * SECOND_NS // (bytes_per_s - WRITE_BYTES_PER_S)
        budget_ns = TIME_MARGIN * ideal_ns + RECONNECT_NS
        cluster.network.throttled[laggard.number] = bytes_per_s
        before = laggard.received_snapshots
        world.note(kind, laggard.number, "returns over a link of", bytes_per_s, "bytes/s")
        laggard.start()

        def lag() -> int:
            missing = len(cluster.agreed.entries) - laggard.replica.applied_index
            return max(0, missing - self._relays(laggard))

        def snapshots() -> int:
            return laggard.received_snapshots - before

        world.run_until(world.now_ns + budget_ns, lambda: not lag() or snapshots() > 1)
        rates = f"its link carries {bytes_per_s} bytes/s, and clients write {WRITE_BYTES_PER_S}"
        if snapshots() > 1:
            raise Violation(f"{kind} {laggard.number} needed a second snapshot, though {rates}")
        if lag():
            raise Violation(
                f"{kind} {laggard.number} still lags by {lag()} entries after "
                f"{budget_ns / SECOND_NS:.1f} s, though {rates}"
            )
        source = "a snapshot" if snapshots() else "the log"
        world.faults[f"throttled {kind} caught up from {source}"] += 1

    def _snapshot_bytes(self) -> int:
        newest = max(self._cluster.running(), key=lambda member: member.replica.applied_index)
        return sum(map(len, newest.replica.store.snapshot().chunks(SNAPSHOT_CHUNK_NODES)))

    def _converged(self) -> bool:
        return self._cluster.converged() and self._cluster.observers_caught_up()
