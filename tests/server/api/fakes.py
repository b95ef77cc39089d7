"""A member without a cluster: the real store, and every proposal applied at once."""

import time
from collections.abc import Callable, Iterator

from kvraft.core.replica.outcomes import (
    Authorizer,
    ChangeDone,
    ChangeOutcome,
    MemberChange,
    MemberInfo,
    Unavailable,
)
from kvraft.core.store.errors import StoreError
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.server.api.request_metrics import HttpMetrics
from kvraft.server.api.service import BarrierDone, WriteDone

MEMBER = MemberInfo(0x7924593A81A969FD, "default", ("http://127.0.0.1:1",), ("http://127.0.0.1:2",))


class FakeDiagnostics:
    """Returns fixed diagnostics."""

    def __init__(self) -> None:
        self.levels: list[str] = []

    def explain_delay(self, began_s: float, ended_s: float, local: bool) -> str:
        return "local" if local else "cluster"

    def metrics(self, http: HttpMetrics, done: Callable[[bytes], None]) -> None:
        done(b"connections %d\n" % http.connections)

    def variables(self) -> dict[str, object]:
        return {"raft.status": {"id": "1"}, "cmdline": ["kvraft", "<x>"]}

    def set_log_level(self, level: str) -> bool:
        self.levels.append(level)
        return level.upper() in ("INFO", "DEBUG")


class FakeBackup:
    """A backup of given parts."""

    def __init__(self, index: int, parts: list[bytes]) -> None:
        self.etcd_index = index
        self.raft_index = 17
        self.raft_term = 3
        self.file_name = "x.backup"
        self.closed = 0
        self.taken = 0
        self._parts = parts

    def on_evict(self, abort: Callable[[], None]) -> None:
        self.evict = abort

    def parts(self) -> Iterator[Callable[[], bytes]]:
        for part in self._parts:
            self.taken += 1
            yield part[:].strip

    def close(self) -> None:
        self.closed += 1


class FakeService:
    """A single-member service that commits without consensus."""

    def __init__(self, clock: Callable[[], int] = time.time_ns) -> None:
        self.store = Store()
        self.diagnostics = FakeDiagnostics()
        self.cluster_id_hex = b"7e27652122e8b2ae"
        self.applied_index = 4
        self.applied_term = 2
        self.cluster_version: str | None = "2.3.0"
        self.clock = clock
        self.ready = True
        self.healthy = True
        self.write_rejection_reason = ""
        self.is_learner = False
        self.awaits_vote = False
        self.leads = True
        self.unavailable: Unavailable | None = None
        self.held: list[tuple[Request, WriteDone]] | None = None
        self.held_barriers: list[BarrierDone] | None = None
        self.backups: list[FakeBackup] = []
        self.backup_parts = [b"head", b"x" * 100_000, b"end"]
        self.changes: list[MemberChange] = []
        self.change_outcome: ChangeOutcome = None
        self.record(b"/0/members/7924593a81a969fd/raftAttributes", create=True)
        self.record(b"/0/members/7924593a81a969fd/attributes")
        self.record(b"/0/version")

    def record(self, name: bytes, create: bool = False) -> None:
        """Write one of the server's own records."""
        self.store.apply(Request(Op.PUT_RECORD, name, b"{}", directory=create))

    def now_ns(self) -> int:
        return self.clock()

    def propose(
        self, request: Request, done: WriteDone, authorizer: Authorizer | None = None
    ) -> None:
        if self.unavailable is not None:
            done(self.unavailable)
        elif self.held is not None:
            self.held.append((request, done))
        else:
            self.commit(request, done)

    def commit(self, request: Request, done: WriteDone) -> None:
        """Apply a request, complete it, and wake the watchers."""
        store = self.store
        if request.ttl_seconds is not None:
            self.sync()
        self.applied_index += 1
        try:
            event = store.apply(request)
        except StoreError as error:
            done(error)
        else:
            assert event is not None
            done(event)
        self.wake()

    def release(self) -> None:
        """Commit the held requests."""
        held, self.held = self.held or [], None
        for request, done in held:
            self.commit(request, done)

    def sync(self) -> None:
        """Advance log time and expire due keys."""
        self.applied_index += 1
        self.store.apply(Request(Op.SYNC, b"", time_ns=self.clock()))
        self.wake()

    def wake(self) -> None:
        for watcher in self.store.take_woken():
            owner = watcher.owner
            if owner is not None:
                owner.watch_ready(watcher)

    def read_barrier(self, done: BarrierDone) -> None:
        if self.held_barriers is not None:
            self.held_barriers.append(done)
        else:
            done(self.unavailable)

    def members(self) -> list[MemberInfo]:
        return [MEMBER]

    def change_membership(
        self, change: MemberChange, done: ChangeDone, authorizer: Authorizer | None = None
    ) -> None:
        self.changes.append(change)
        done(self.change_outcome)

    def leader(self) -> MemberInfo | None:
        return MEMBER if self.leads else None

    def confirm_quorum(self, done: Callable[[bool], None]) -> None:
        done(self.healthy)

    def self_stats(self) -> dict[str, object]:
        return {"name": MEMBER.name, "id": f"{MEMBER.id:x}", "state": "StateLeader"}

    def leader_stats(self) -> dict[str, object] | None:
        return {"leader": f"{MEMBER.id:x}", "followers": {}} if self.leads else None

    def observer_stats(self) -> dict[str, object]:
        return {"observers": [], "more": 0}

    def begin_backup(self, *, passwords: bool = True, v3_users: bool = True) -> FakeBackup:
        self.backup_passwords = passwords
        self.backups.append(FakeBackup(self.store.index, self.backup_parts))
        return self.backups[-1]

    def accepting(self) -> bool:
        return self.ready
