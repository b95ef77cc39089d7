"""Whole members in this process: real driver, sockets and files, with a disk that can misbehave."""

import asyncio
import contextlib
import errno
import os
import re
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from jepsen_like.cluster.members import free_ports
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.replica import Replica, ReplicaSettings
from kvraft.core.storage import PosixFiles
from kvraft.core.storage.wal import WAL_SEGMENT_BYTES
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request
from kvraft.embedded.startup import bootstrap_data, open_storage
from kvraft.lib.clock import Clock
from kvraft.lib.http.guards import Guards
from kvraft.server.api.request_metrics import HttpMetrics
from kvraft.server.bootstrap.addresses import ListenGroup, bind_all
from kvraft.server.bootstrap.settings import V3Config
from kvraft.server.running_member import MemberConfig, RunningMember, bound_url
from kvraft.server.runtime.disk_queue import ThreadQueue
from kvraft.server.runtime.member import Member
from tests.support.loops import until

# With this tick, the first leader lasts even if the machine stalls. Initial members also campaign
# one tick apart, so with a short tick several could campaign at once.
STEADY_TICK_MS = 200
SHORT_TICK_MS = 20  # for tests that wait for many ticks
ELECTION_TICKS = 15


class FaultyFiles(PosixFiles):
    """The real disk. Writes fail for paths that contain `full`, and syncs for `broken`, if set."""

    def __init__(self) -> None:
        self.full = ""
        self.broken = ""
        self.reason = errno.EIO  # the error with which a sync fails
        self.syncing = threading.Event()
        self.syncing.set()
        self._paths: dict[int, str] = {}

    def create(self, path: str) -> int:
        self._check_space(path)
        handle = super().create(path)
        self._paths[handle] = path
        return handle

    def write(self, handle: int, data: bytes) -> int:
        self._check_space(self._paths[handle])
        return os.write(handle, data)

    def sync(self, handle: int) -> None:
        self.syncing.wait()
        if self.broken and self.broken in self._paths[handle]:
            raise OSError(self.reason, os.strerror(self.reason))
        os.fdatasync(handle)

    def rename(self, old: str, new: str) -> None:
        super().rename(old, new)
        for handle, path in self._paths.items():
            if path == old:
                self._paths[handle] = new

    def _check_space(self, path: str) -> None:
        if self.full and self.full in path:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class Running:
    """One member of a `Cluster`, with methods to start, stop, write and read."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.data_dir = str(cluster.directory / name)
        self.files = FaultyFiles()
        self.fatal: list[BaseException] = []
        self.url = ""  # for clients; only with `enable_v3`
        self.member: Member
        self.replica: Replica
        self.running: RunningMember

    async def start(self) -> None:
        cluster = self.cluster
        config = MemberConfig(
            cluster.settings._replace(name=self.name),
            Guards(),
            ui="off",
            max_snapshots=5,
            max_wals=5,
            make_queue=ThreadQueue,
            make_log_queue=cluster.make_log_queue,
            log_clock=cluster.log_clock,
            v3=cluster.v3,
        )
        initial = bootstrap_data(cluster.urls, "test", self.name)
        opened = open_storage(self.files, self.data_dir, initial, WAL_SEGMENT_BYTES)
        (peers,) = await bind_all(ListenGroup(cluster.urls[self.name]))
        client_urls = ("http://127.0.0.1:0",) if config.replica.enable_v3 else ()
        (clients,) = await bind_all(ListenGroup(client_urls))
        self.url = bound_url(clients) or ""
        self.running = RunningMember(
            config, opened, peers, clients, on_fatal=self.fatal.append, on_removed=lambda: None
        )
        self.member, self.replica = self.running.member, self.running.replica
        await self.running.start()
        self.running.campaign()

    async def stop(self) -> None:
        self.files.syncing.set()
        await self.running.stop()

    @property
    def leads(self) -> bool:
        return self.running.status().is_leader

    def propose(self, key: str, value: bytes = b"v") -> asyncio.Future[Any]:
        """A write; the future has its outcome."""
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.member.propose(Request(Op.SET, b"/" + key.encode(), value), future.set_result)
        return future

    async def put(self, key: str, value: bytes = b"v") -> None:
        """A write that must succeed; it waits for a leader."""
        outcome = await self.propose(key, value)
        assert isinstance(outcome, Event), outcome

    async def read(self) -> Unavailable | None:
        """A linearizable read's barrier."""
        future: asyncio.Future[Unavailable | None] = asyncio.get_running_loop().create_future()
        self.member.read_barrier(future.set_result)
        return await future

    def value(self, key: str) -> bytes:
        node: Any = self.replica.store.get(b"/" + key.encode())
        value: bytes = node.value
        return value


class Cluster:
    """The initial members of a cluster, on free ports of this machine."""

    def __init__(
        self, size: int, directory: Path, log_clock: Clock | None = None, **changes: Any
    ) -> None:
        self.directory = directory
        self.log_clock = log_clock
        self.v3: V3Config = changes.pop("v3", V3Config())
        self.make_log_queue = changes.pop("make_log_queue", ThreadQueue)
        self.settings = ReplicaSettings(
            name="",
            client_urls=("http://127.0.0.1:1",),
            tick_ms=STEADY_TICK_MS,
            election_ticks=ELECTION_TICKS,
            request_timeout_ms=7000,
            snapshot_count=10_000,
            snapshot_keep_entries=5000,
            cluster_version="2.3.0",
        )._replace(**changes)
        ports = free_ports(size)
        self.urls = {f"m{n}": (f"http://127.0.0.1:{port}",) for n, port in enumerate(ports, 1)}
        self.members = [Running(self, name) for name in self.urls]

    async def leader(self) -> Running:
        """Wait for a leader that has committed in the highest term, and return it.

        On a busy machine the initial campaigns overlap, and a later one deposes the first winner.
        """

        def is_established(member: Running) -> bool:
            core = member.replica.core
            term = max(other.replica.core.term for other in self.members)
            return member.leads and core.log.term_at(core.commit) == term

        await until(lambda: any(map(is_established, self.members)))
        return next(filter(is_established, self.members))

    def others(self, member: Running) -> list[Running]:
        return [other for other in self.members if other is not member]

    async def leave_behind(self) -> tuple[Running, Running]:
        """The leader, and a member that was stopped before the leader wrote a lot."""
        leader = await self.leader()
        await self.settled()
        lagging = self.others(leader)[0]
        await lagging.stop()
        for number in range(60):
            await leader.put(f"{number}")
        return leader, lagging

    async def settled(self) -> None:
        """Wait until all members have applied the whole log, and check that their stores match."""

        def same() -> bool:
            applied = {member.replica.applied_index for member in self.members}
            lasts = {member.running.status().last_index for member in self.members}
            return len(applied) == 1 and applied == lasts

        await until(same)
        digests = {member.replica.store.digest() for member in self.members}
        assert len(digests) == 1


@contextlib.asynccontextmanager
async def running(
    size: int, directory: Path, log_clock: Clock | None = None, **changes: Any
) -> AsyncIterator[Cluster]:
    """A cluster whose members have all been started; all are stopped on exit."""
    cluster = Cluster(size, directory, log_clock, **changes)
    started: list[Running] = []
    try:
        for member in cluster.members:
            await member.start()
            started.append(member)
        yield cluster
    finally:
        await asyncio.gather(*(member.stop() for member in started))
        await asyncio.sleep(0.005)  # sockets are closed one event loop iteration later


async def scrape(member: Running, metrics: HttpMetrics | None = None) -> str:
    made: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    member.member.diagnostics.metrics(metrics or HttpMetrics(), made.set_result)
    return (await made).decode()


def shown(text: str) -> dict[str, tuple[str, tuple[str, ...], list[float]]]:
    """The type, labels and buckets of each exposed metric."""
    names = {}
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE):
        samples = re.findall(rf"^{name}(?:_bucket|_sum|_count)?(?:\{{(.*)\}})? ", text, re.M)
        labels = {label for sample in samples for label in re.findall(r"(\w+)=", sample)} - {"le"}
        bounds = {float(le) for sample in samples for le in re.findall(r'le="([^"]*)"', sample)}
        names[name] = kind, tuple(sorted(labels)), sorted(bounds - {float("inf")})
    return names


def value(text: str, name: str) -> float:
    (found,) = re.findall(rf"^{re.escape(name)} (\S+)$", text, re.MULTILINE)
    return float(found)


def snapshot_files(member: Running) -> list[str]:
    return sorted(path.name for path in Path(member.data_dir, "member", "snap").iterdir())
