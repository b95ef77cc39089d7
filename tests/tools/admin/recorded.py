"""A cluster of replicas in virtual time, with real data directories."""

from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.storage import Identity, Storage
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.server.bootstrap import replica_builder
from kvraft.server.bootstrap.replay import summarize_store
from tests.core.mvcc.drive import encode
from tests.core.replica.replicas import Cluster, Completion, infos
from tests.server.directories import UnsyncedFiles

BEGIN = datetime(2020, 1, 1, tzinfo=UTC)


class RecordedCluster(Cluster):
    """Member 1 leads at first, and has its directory at `path`; `others` are those of the next.

    With `digests`, it notes the digest after each entry.
    """

    def __init__(
        self, path: Path, count=1, machines=None, *, digests=False, others=(), **changes
    ) -> None:
        self.path = path
        self.paths = dict(enumerate((path, *others), 1))
        self.digests: dict[int, bytes] | None = {} if digests else None
        self._stores = {}  # by the index of a snapshot: a function that loads it
        entries, state = replica_builder.initial_entries(infos(count))
        self.storages = {
            number: Storage.create(
                UnsyncedFiles(), str(each), Identity(number, 9), entries, state, segment_bytes=2000
            )
            for number, each in self.paths.items()
        }
        super().__init__(count, machines, **changes)
        self.elect(1)

    @property
    def storage(self) -> Storage:
        return self.storages[1]

    def close(self) -> None:
        for storage in self.storages.values():
            storage.close()

    def _build(self, *arguments):
        if not hasattr(self, "replicas"):
            self.clock.jump(int(BEGIN.timestamp()) * 10**9 - self.clock.wall_ns())
        return super()._build(*arguments)

    def _do(self, work, number, replica) -> None:
        storage = self.storages.get(number)
        if storage is None:
            return super()._do(work, number, replica)
        if (persist := work.persist) is not None:
            if persist.snapshot is not None:
                writer = storage.snapshot_writer(persist.snapshot)
                for chunk in self.snapshots[persist.snapshot.index].snapshot().chunks(100):
                    writer.write(chunk)
                writer.seal()
                storage.adopt_received(persist.snapshot)
            storage.save(persist.hard_state, persist.entries, True)
        committed, work.committed = work.committed, []
        super()._do(work, number, replica)
        for entry in committed:
            replica.apply([entry])
            if replica.applied_index < entry.index:
                break
            if self.digests is not None:
                self.digests[entry.index] = summarize_store(replica.store).digest
        return None

    def _deliver(self, frames) -> None:
        for frame in frames:
            if type(frame) is InstallSnapshot:  # each receiver needs its own store
                self.snapshots[frame.meta.index] = self._stores[frame.meta.index]()
            super()._deliver([frame])

    def snapshot(self, number=1) -> int:
        """Take a snapshot on a member, and return its index."""
        job = self[number].snapshots.begin()
        chunks = list(job.chunks)
        self._stores[job.meta.index] = partial(Store.restore, chunks)
        if storage := self.storages.get(number):
            writer = storage.snapshot_writer(job.meta)
            for chunk in chunks:
                writer.write(chunk)
            writer.commit()
        self[number].snapshots.done(job.meta)
        return job.meta.index

    def reopen(self, number: int) -> None:
        """Restart a member from its directory."""
        self.storages[number].close()
        storage, recovered = Storage.open(
            UnsyncedFiles(), str(self.paths[number]), segment_bytes=2000
        )
        store = Store()
        if (meta := recovered.snapshot) is not None:
            self._stores[meta.index] = partial(Store.restore, list(storage.read_snapshot(meta)))
            store = self._stores[meta.index]()
        self.storages[number] = storage
        self.incarnation += 1
        self.replicas[number] = self._build(number, self[number].settings, recovered, store)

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
