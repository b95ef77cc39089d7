"""Replicas in one thread: the test decides what is delivered, written, and when time passes."""

import random
from collections.abc import Callable, Mapping
from typing import Any

from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import NO_STATE, HardState, SnapshotMeta
from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.raft.ready import Persist
from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeOutcome,
    MemberChange,
    MemberInfo,
    Unavailable,
)
from kvraft.core.replica.proposals import Outcome
from kvraft.core.replica.replica import Frame, Replica, ReplicaSettings, Work
from kvraft.core.storage import Recovered
from kvraft.core.storage.wal import Identity
from kvraft.core.store.errors import StoreError
from kvraft.core.store.machine import Machine
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.lib.clock import ManualClock
from kvraft.server.bootstrap import replica_builder
from tests.core.mvcc.drive import encode

TICK_MS = 100
ELECTION_TICKS = 10
TIMEOUT_MS = 7000
TIMEOUT_TICKS = TIMEOUT_MS // TICK_MS
MS = 10**6


def infos(count: int) -> tuple[MemberInfo, ...]:
    urls = [(f"http://127.0.0.1:{2380 + number}",) for number in range(1, count + 1)]
    return tuple(MemberInfo(n, f"m{n}", url, ()) for n, url in enumerate(urls, 1))


def settings(number: int, **changes: Any) -> ReplicaSettings:
    plain = ReplicaSettings(
        name=f"m{number}",
        client_urls=(f"http://127.0.0.1:{4000 + number}",),
        tick_ms=TICK_MS,
        election_ticks=ELECTION_TICKS,
        request_timeout_ms=TIMEOUT_MS,
        snapshot_count=1000,
        snapshot_keep_entries=0,
        cluster_version="2.3.0",
    )
    return plain._replace(**changes)


class Completion:
    """Receives the outcome of `propose` or `read_barrier`; a second one is an error."""

    def __init__(self) -> None:
        self.outcomes: list[Any] = []

    def __call__(self, outcome: Outcome | ChangeOutcome) -> None:
        self.outcomes.append(outcome)
        assert len(self.outcomes) == 1, self.outcomes

    @property
    def outcome(self) -> Any:
        assert self.outcomes, "no outcome yet"
        return self.outcomes[0]

    @property
    def unavailable(self) -> Unavailable:
        assert isinstance(self.outcome, Unavailable), self.outcome
        return self.outcome


class Cluster:
    """A bootstrapped cluster. Disk writes complete immediately unless the member is in `slow`.

    `machines` maps member IDs to their state machines, if any.
    """

    def __init__(
        self, count: int, machines: Mapping[int, Machine] | None = None, **changes: Any
    ) -> None:
        self.machines = dict(machines or {})
        self.clock = ManualClock()
        self.incarnation = 100  # for members started from now on
        entries, hard_state = replica_builder.initial_entries(infos(count))
        recovered = Recovered(Identity(0, 9), hard_state, None, entries, [])
        self.replicas = {
            number: self._build(number, settings(number, **changes), recovered, Store())
            for number in range(1, count + 1)
        }
        self.drop: Callable[[Frame], bool] = lambda _: False
        self.lost: list[Frame] = []
        self.slow: set[int] = set()
        self.busy: set[int] = set()  # these apply only one slice of their entries per `settle`
        self.unwritten: dict[int, Persist] = {}
        self.snapshots: dict[int, Store] = {}
        self.settle()

    def __getitem__(self, number: int) -> Replica:
        return self.replicas[number]

    def settle(self) -> None:
        """Run all pending work without advancing time."""
        moved, has_applied = True, set()
        while moved:
            moved = False
            for number, replica in self.replicas.items():
                while (work := replica.take_work()) is not None:
                    if work.committed and number in has_applied:
                        work.committed = []
                        replica.core.redeliver()
                        if not work.send and work.persist is None:
                            break
                    elif work.committed and number in self.busy:
                        has_applied.add(number)
                    moved = True
                    self._do(work, number, replica)

    def _do(self, work: Work, number: int, replica: Replica) -> None:
        self._deliver(work.send)
        if work.persist is not None:
            assert number not in self.unwritten
            if number in self.slow:
                self.unwritten[number] = work.persist
            else:
                self._deliver(replica.persisted(work.persist))
        if work.committed:
            replica.apply(work.committed)

    def write(self, number: int) -> None:
        """Complete the pending disk write of a slow member."""
        self._deliver(self[number].persisted(self.unwritten.pop(number)))
        self.settle()

    def _deliver(self, frames: list[Any]) -> None:
        for frame in frames:
            if self.drop(frame) or frame.to not in self.replicas:
                self.lost.append(frame)
            elif type(frame) is InstallSnapshot:
                store = self.snapshots[frame.meta.index]
                self[frame.to].receive_snapshot(frame, store)
            else:
                self[frame.to].receive(frame)

    def tick(self, count: int = 1, only: set[int] | None = None) -> None:
        """Run pending work, then advance by `count` heartbeat intervals."""
        self.settle()
        for _ in range(count):
            self.clock.advance(TICK_MS * MS)
            for number, replica in self.replicas.items():
                if only is None or number in only:
                    replica.tick()
            self.settle()

    def elect(self, number: int) -> Replica:
        """Make this member the leader."""
        self[number].core.campaign()
        self.settle()
        assert self[number].core.role is Role.LEADER
        self.tick()
        return self[number]

    def isolate(self, *numbers: int) -> None:
        """Cut these members off from all others."""
        self.drop = lambda frame: (frame[0] in numbers) != (frame[1] in numbers)

    def lose(self, rng: random.Random, share: float) -> None:
        """Drop this fraction of all frames from now on."""
        self.drop = lambda _: rng.random() < share

    def heal(self) -> None:
        self.drop = lambda _: False

    def put(
        self, number: int, path: bytes, value: bytes = b"v", ttl: int | None = None
    ) -> Completion:
        """Propose a write at this member, without running any work."""
        done = Completion()
        self[number].propose(Request(Op.SET, path, value, ttl_seconds=ttl), done)
        return done

    def change(self, number: int, change: MemberChange) -> Completion:
        """Request a membership change at this member, without running any work."""
        done = Completion()
        self[number].change_membership(change, done)
        return done

    def add(self, number: int, url: str) -> Completion:
        return self.change(number, MemberChange(ChangeKind.ADD, 0, (url,)))

    def remove(self, number: int, member: int) -> Completion:
        return self.change(number, MemberChange(ChangeKind.REMOVE, member))

    def join(self, member: int, name: str, **changes: Any) -> Replica:
        """Start a member that was added: its log is empty."""
        plain = settings(9, name=name, **changes)
        recovered = Recovered(Identity(0, 9), NO_STATE, None, [], [])
        self.replicas[member] = self._build(member, plain, recovered, Store())
        self.settle()
        return self.replicas[member]

    def restart(self, number: int) -> Replica:
        """Restart a member from a snapshot of its applied state, with an empty log."""
        old = self[number]
        core = old.core
        meta = SnapshotMeta(core.applied, old.applied_term, core.membership)
        state = HardState(core.term, core.vote, core.commit)
        recovered = Recovered(Identity(0, 9), state, meta, [], [])
        self.replicas[number] = self._build(number, old.settings, recovered, old.store)
        return self.replicas[number]

    def _build(
        self, number: int, settings: ReplicaSettings, recovered: Recovered, store: Store
    ) -> Replica:
        return replica_builder.build_replica(
            settings,
            replica_builder.raft_settings(number, ELECTION_TICKS),
            random.Random(number),
            self.clock,
            self.incarnation,
            recovered,
            store,
            self.machines.get(number),
        )

    def read(self, number: int) -> Completion:
        done = Completion()
        self[number].read_barrier(done)
        return done

    def value(self, number: int, path: bytes) -> bytes | None:
        """The value at `path` in this member's store."""
        try:
            node: Any = self[number].store.get(path)
        except StoreError:
            return None
        value: bytes = node.value
        return value


def led_by_one(
    count: int = 3, machines: Mapping[int, Machine] | None = None, **changes: Any
) -> Cluster:
    """Return a cluster whose leader is member 1 and whose members have published their URLs."""
    cluster = Cluster(count, machines, **changes)
    cluster.elect(1)
    cluster.tick(2)
    return cluster


def submit(cluster: Cluster, number: int, **request: Any) -> Completion:
    done = Completion()
    timed = "grant" in request or "keep_alive" in request
    cluster[number].submit_v3(encode(**request), done, timed=timed)
    return done


def renew(
    cluster: Cluster, number: int, *lease_ids: int, user: str = "", **options: Any
) -> Completion:
    done = Completion()
    cluster[number].renewals.renew(lease_ids, user, 0, done, **options)
    return done


def assert_equal(cluster: Cluster) -> None:
    cluster.tick()
    assert len({replica.store.digest() for replica in cluster.replicas.values()}) == 1
