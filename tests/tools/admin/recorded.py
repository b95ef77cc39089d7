"""A cluster of replicas in virtual time, whose member 1 has a real data directory."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

from kvraft.core.storage import Identity, Storage
from kvraft.core.store.request import Op, Request
from kvraft.server.bootstrap import replica_builder
from kvraft.server.bootstrap.replay import summarize_store
from tests.core.mvcc.drive import encode
from tests.core.replica.replicas import Cluster, Completion, infos
from tests.server.runtime.test_wal_retention import UnsyncedFiles

BEGIN = datetime(2020, 1, 1, tzinfo=UTC)


class RecordedCluster(Cluster):
    """Member 1 leads at first. With `digests`, it notes its digest after each entry."""

    def __init__(self, path: Path, count=1, machines=None, *, digests=False, **changes) -> None:
        self.path = path
        self.digests: dict[int, bytes] | None = {} if digests else None
        entries, state = replica_builder.initial_entries(infos(count))
        self.storage = Storage.create(
            UnsyncedFiles(), str(path), Identity(1, 9), entries, state, segment_bytes=2000
        )
        super().__init__(count, machines, **changes)
        self.elect(1)

    def _build(self, *arguments):
        self.clock.jump(int(BEGIN.timestamp()) * 10**9 - self.clock.wall_ns())
        return super()._build(*arguments)

    def _do(self, work, number, replica) -> None:
        if number != 1:
            return super()._do(work, number, replica)
        if (persist := work.persist) is not None:
            if persist.snapshot is not None:
                writer = self.storage.snapshot_writer(persist.snapshot)
                for chunk in self.snapshots[persist.snapshot.index].snapshot().chunks(100):
                    writer.write(chunk)
                writer.seal()
                self.storage.adopt_received(persist.snapshot)
            self.storage.save(persist.hard_state, persist.entries, True)
        committed, work.committed = work.committed, []
        super()._do(work, number, replica)
        for entry in committed:
            replica.apply([entry])
            if replica.applied_index < entry.index:
                break
            if self.digests is not None:
                self.digests[entry.index] = summarize_store(replica.store).digest
        return None

    def snapshot(self) -> int:
        """Take a snapshot on member 1, and return its index."""
        job = self[1].snapshots.begin()
        writer = self.storage.snapshot_writer(job.meta)
        for chunk in job.chunks:
            writer.write(chunk)
        writer.commit()
        self[1].snapshots.done(job.meta)
        return job.meta.index

    def request(self, request: Request) -> int:
        """Apply a request, and return the raft index after it."""
        self[1].propose(request, Completion())
        self.settle()
        return self[1].applied_index

    def v2(self, op: Op, path: bytes, value: bytes = b"", **fields) -> int:
        return self.request(Request(op, path, value, **fields))

    def v3(self, **command) -> int:
        return self.request(Request.v3(encode(**command), timed="grant" in command))

    def now(self) -> str:
        return datetime.fromtimestamp(self.clock.wall_ns() / 1e9, UTC).isoformat()
