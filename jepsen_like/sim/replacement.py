"""The last phase of a run with observers: the history is replaced while they keep running.

The checkers of the other phases assume one log, so this phase runs after them. It has its own
random stream and its own checker (`check_claim`). After each fault, all observers must become
healthy with the current history.

A replacement is a new bootstrap with the same flags, `--force-new-cluster` on an old state of a
member, or the restore of a backup. The new log is shorter than the old one, as long, or longer, and
may be compacted. A member of the old history may stay up, without a quorum.

Clients hold locks and watches meanwhile. After a forced new cluster or a restore with the defaults,
the next fencing tokens must be higher, and no watch may continue: it would miss the lost writes.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final, NamedTuple

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.sim.disk import Disk, DiskFiles
from jepsen_like.sim.excuses import Skip
from jepsen_like.sim.ledger import Ledger
from jepsen_like.sim.observer import Observer
from jepsen_like.sim.recovery import CLUSTER_ID, DATA_DIR
from jepsen_like.sim.state_comparison import LogHistory, MarkAudit, claimed_ns
from kvraft.core.mvcc.auth import ROOT
from kvraft.core.mvcc.messages import Caller, Command, PutRequest
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.storage import Identity, Recovered, Storage
from kvraft.core.storage.backups import BackupInfo
from kvraft.core.store.errors import StoreError
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.core.store.watch import Watcher
from kvraft.lib import protobuf
from kvraft.lib.limits import REVISION_BUMP
from kvraft.server.bootstrap.force_new_cluster import forced_log
from kvraft.server.bootstrap.initial_state import restore
from kvraft.server.bootstrap.replay import latest_members
from kvraft.server.bootstrap.replica_builder import NewCluster, initial_entries
from kvraft.tools.admin import new_cluster
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.member import Member
lazy from kvraft.core.replica.replica import Frame

# Each wait can be long, because observers try their sources in turn, with pauses.
BUDGET_NS: Final = 120 * SECOND_NS
# The new log is not padded if that needs more writes, because each write computes a digest.
MAX_WRITES: Final = 50
# The new log's target length differs from the old log's length by one of these numbers.
LENGTH_DIFFERENCES: Final = (-3, 0, 0, 4)

type Replace = Callable[[list[Member]], list[Member]]
"""Writes new data directories for the stopped initial members; returns those to start."""


class _Tokens(NamedTuple):
    """The fencing tokens of a v2 lock and of a v3 lock. The revision is 0 without v3."""

    v2_index: int
    v3_revision: int


class _OpenWatch(NamedTuple):
    """A v2 watch at an observer, whose connection outlasts the members."""

    observer: Observer
    incarnation: int
    watcher: Watcher


class _UncheckedLedger(Ledger):
    """Checks nothing: a replacement discards durable state on purpose."""

    def recovered(self, member: Member, recovered: Recovered) -> None:
        """Nothing is checked."""

    def sending(self, member: Member, frame: Frame) -> None:
        """Nothing is checked."""

    def step(self, member: Member) -> None:
        """Nothing is checked."""


class Replacements:
    """Runs the phase on a cluster whose members and observers have converged."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = cluster.world.rng("replacements")
        self._members = cluster.running()  # of the present history
        self._cluster_id = CLUSTER_ID
        self._writes = 0
        # The present replacement sets this if the manual promises that clients notice it.
        self._protects_clients = False

    def run(self) -> None:
        self._begin()
        kinds = {
            "bootstrap": self._bootstrap,
            "forced new cluster": self._force,
            "restore": self._restore,
        }
        for _ in range(self._cluster.config.replacements):
            kind = self._rng.choice(list(kinds))
            self._replace(kind, kinds[kind]())
            self._fill_disk_of_source()

    def restore(self) -> None:
        """Instead of `run`, restore one backup."""
        self._begin()
        self._replace("restore", self._restore())

    def _begin(self) -> None:
        cluster = self._cluster
        cluster.ledger = _UncheckedLedger()
        cluster.config = cluster.config._replace(check_core=False)
        cluster.healed = []
        leader = self._leader()
        self._begin_history().compare_digest(leader.replica.applied_index, leader.replica.store)

    def _begin_history(self) -> LogHistory:
        history = LogHistory(self._world)
        for earlier in self._cluster.histories[-1:]:
            earlier.ended_ns = self._world.now_ns
        self._cluster.histories.append(history)
        for member in self._members:
            member.comparison = history
        return history

    # --- faults -------------------------------------------------------------------------

    def _replace(self, kind: str, replace: Replace) -> None:
        cluster, rng = self._cluster, self._rng
        self._write(rng.randint(6, 12))
        tokens = self._take_locks()
        self._wait_for_observers("before a replacement")
        watches = [
            _OpenWatch(one, one.incarnation, one.replica.store.watch(b"/", True, True, 0))
            for one in cluster.observers.values()
        ]
        old_index = self._leader().replica.applied_index
        self._world.fault(f"history replaced: {kind}")
        members = set(cluster.members)
        away = {number for number in cluster.observers if rng.random() < 0.7}
        cluster.network.partition(away, members, into=True, out=True)
        leftover = self._stop_members()
        initial_members = [cluster.members[info.id] for info in cluster.initial_members]
        self._protects_clients = False
        self._members = replace([member for member in initial_members if member is not leftover])
        self._begin_history()
        cluster.marks = MarkAudit()
        for member in self._members:
            member.start()
        if self._protects_clients:
            self._check_clients(kind, tokens)
        missing = old_index + rng.choice(LENGTH_DIFFERENCES) - self._leader().replica.applied_index
        self._write(missing if missing <= MAX_WRITES else 0)  # the next log can be as long
        if rng.random() < 0.3:
            self._compact()
        cluster.network.heal_partition(away, members, into=True, out=True)
        self._wait_for_observers(f"after a replacement ({kind})")
        for observer, incarnation, watcher in watches:
            is_open = observer.incarnation == incarnation and not watcher.closed
            if is_open and self._protects_clients:
                raise Violation(f"a watch at {observer.name} stays open after a {kind}")
            observer.replica.store.unwatch(watcher)
        if leftover is not None:
            leftover.kill()
        cluster.network.heal()

    def _take_locks(self) -> _Tokens:
        """Write a key in each API; a lock's fencing token is the index or revision of its write."""
        self._write(1)
        leader = self._leader()
        if leader.replica.store.v3 is not None:
            quota_bytes = self._cluster.config.v3_quota_bytes
            command = Command(quota_bytes, put=PutRequest(b"lock"), caller=Caller(ROOT))
            self._propose(leader, Request.v3(protobuf.encode(command)))
        store = leader.replica.store
        return _Tokens(store.index, 0 if store.v3 is None else store.v3.keyspace.revision)

    def _check_clients(self, kind: str, old: _Tokens) -> None:
        """The holders of the old locks resume their watches, and other clients take the locks."""
        self._world.fault(f"locks and watches outlasted a {kind}")
        stores = [member.replica.store for member in self._members]
        problems: set[str] = set()
        if any(store.v3 is None for store in stores):
            # Data from before the activation of v3 has no revision to raise.
            old = old._replace(v3_revision=0)
        for store in stores:
            with suppress(StoreError):
                store.unwatch(store.watch(b"/", True, True, old.v2_index + 1))
                problems.add(f"a v2 watch resumes after a {kind}")
            if old.v3_revision and store.v3 is not None:
                if store.v3.keyspace.compacted <= old.v3_revision + 1:
                    problems.add(f"a v3 watch resumes after a {kind}")
        for api, before, after in zip(("v2", "v3"), old, self._take_locks(), strict=True):
            if 0 < after <= before:
                problems.add(f"a {api} fencing token goes from {before} to {after}")
        if problems:
            raise Violation("; ".join(sorted(problems)))

    def _stop_members(self) -> Member | None:
        """Kill the members. Returns the one that is only cut off from the others, if any."""
        cluster = self._cluster
        leftover = None
        if (
            len(self._members) >= 3
            and len(cluster.initial_members) >= 3
            and self._rng.random() < 0.4
        ):
            leftover = self._members[-1]
            self._world.fault("stale member survived a replacement", leftover.number)
            others = set(cluster.members) - {leftover.number}
            cluster.network.partition({leftover.number}, others, into=True, out=True)
        for member in cluster.running():
            if member is not leftover:
                member.kill()
        return leftover

    def _compact(self) -> None:
        """After a snapshot and a restart, no member has the entries that observers end with."""
        for member in self._members:
            member.deliver(member.incarnation, member.take_snapshot_now)
        self._world.run_until(self._world.now_ns + SECOND_NS)
        self._restart_members()

    def _restart_members(self) -> None:
        for member in self._members:
            member.kill()
            member.start()
        self._leader()

    def _fill_disk_of_source(self) -> None:
        """Observers must leave a source that cannot apply entries, though it is alive."""
        followed = {observer.follows() for observer in self._cluster.observers.values()}
        sources = [member for member in self._members if member.number in followed]
        if len(self._members) < 3 or not sources:
            self._world.excuses.add(Skip.FULL_DISK_AT_SOURCE)
            return
        source = self._rng.choice(sources)
        self._world.fault("disk of an observer's source filled", source.number)
        source.disk.full = True
        self._write(3)
        self._wait_for_observers("beside a member with a full disk")
        source.disk.full = False

    # --- ways to replace the history: each prepares, and returns the rest -------------------

    def _bootstrap(self) -> Replace:
        entries, state = initial_entries(self._cluster.initial_members)

        def replace(initial_members: list[Member]) -> list[Member]:
            for member in initial_members:
                identity = Identity(member.number, self._cluster_id)
                Storage.create(self._wipe(member), DATA_DIR, identity, entries, state).close()
            return initial_members

        return replace

    def _force(self) -> Replace:
        # A member that was removed before it received any entry still runs, and cannot be forced.
        member = next(one for one in self._members if one.replica.core.log.last)
        member.kill()
        old_disk = member.disk.copy()
        member.start()
        # The forced member will lead two terms later. Two restarts let the old history reach that
        # term too.
        for _ in range(self._rng.choice((0, 2))):
            self._restart_members()

        def replace(_: list[Member]) -> list[Member]:
            member.disk = old_disk
            storage, recovered = Storage.open(DiskFiles(old_disk), DATA_DIR)
            with closing(storage):
                store = restore(storage, recovered)
                # The old disk of a sole member is an older copy, which no code can recognize.
                known = [info.id for info in latest_members(recovered, store)]
                self._protects_clients = known != [member.number]
                # The member's start raises the index, because it has a state machine.
                forced = forced_log(recovered, store, (f"http://{member.name}:2380",))
                storage.save(forced.hard_state, forced.entries[len(recovered.entries) :], True)
            return [member]

        return replace

    def _restore(self) -> Replace:
        replica, infos = self._leader().replica, tuple(self._cluster.initial_members)
        meta = SnapshotMeta(replica.applied_index, replica.applied_term, replica.core.membership)
        store = Store.restore(replica.store.snapshot().chunks(SNAPSHOT_CHUNK_NODES))
        info = BackupInfo(self._cluster_id, 0, meta, None, None, "")
        backup = new_cluster.backup_of(store, info, lambda _: None)
        # Without the default, observers must notice a history whose indices they have seen.
        is_default = self._rng.random() < 0.5
        if is_default:
            backup = new_cluster.bump_revision(backup, REVISION_BUMP)

        def replace(initial_members: list[Member]) -> list[Member]:
            self._protects_clients = is_default
            self._cluster_id += 1
            for member in initial_members:
                restored = NewCluster(Identity(member.number, self._cluster_id), infos)
                new_cluster.restore(self._wipe(member), backup, restored, DATA_DIR)
            return initial_members

        return replace

    def _wipe(self, member: Member) -> DiskFiles:
        member.gone = member.lost = False
        member.disk = Disk(self._rng)
        member.disk.make_data_dir(DATA_DIR)
        return DiskFiles(member.disk)

    # --- waiting ------------------------------------------------------------------------

    def _leader(self) -> Member:
        """Wait for a leader that has applied its whole log."""

        def leaders() -> list[Member]:
            return [
                member
                for member in self._members
                if member.replica.core.role is Role.LEADER
                and member.replica.applied_index == member.replica.core.log.last
            ]

        self._wait(lambda: bool(leaders()), "no leader was elected")
        return max(leaders(), key=lambda member: member.replica.core.term)

    def _write(self, count: int) -> None:
        for _ in range(count):
            self._writes += 1
            request = Request(Op.SET, b"/history/%d" % (self._writes % 8), b"%d" % self._writes)
            self._propose(self._leader(), request)

    def _propose(self, leader: Member, request: Request) -> None:
        outcomes: list[object] = []
        leader.deliver(
            leader.incarnation, partial(leader.replica.propose, request, outcomes.append)
        )
        self._wait(partial(bool, outcomes), "a write got no outcome")

    def _wait_for_observers(self, when: str) -> None:
        since_ns, observers = self._world.now_ns, self._cluster.observers.values()

        def current() -> bool:
            return all(
                one.up and one.state.is_healthy() and claimed_ns(one) >= since_ns
                for one in observers
            )

        self._wait(current, f"not all observers became healthy {when}")

    def _wait(self, condition: Callable[[], bool], failure: str) -> None:
        if not self._world.wait(BUDGET_NS, condition):
            raise Violation(failure)
