"""Jobs per second of `client.queue` on three members, and of kazoo's on three ZooKeepers.

Each worker is a process, and its handler does nothing. The asyncio workers run on uvloop. The jobs
are put first, and the time runs from the workers' start until 1,000 are finished. Further rows vary
the workers and the waiting jobs. Finally it measures quiet watches, each with a client of its own.
Fails unless `Client` finishes twice as many jobs per second as kazoo.
"""

import argparse
import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

lazy from kazoo.client import KazooClient

from benchmarks.runner import (
    MissingProgram,
    Option,
    Report,
    Servers,
    in_rounds,
    medians,
    progress,
    table,
    worker_command,
)
from jepsen_like.cluster.members import Process, free_ports, launch, raise_file_limit, wait_until
from jepsen_like.cluster.released import ROOT
from kvraft.client.client import Client
from kvraft.client.sync import SyncClient
from kvraft.client.watcher import IDLE_CHECK_MAX_S
from kvraft.lib.system.loops import new_event_loop

ZOOKEEPER: Final = Path("/usr/share/java/zookeeper.jar")
OURS, BLOCKING, THEIRS = "Client", "SyncClient", "kazoo"
JOB: Final = "x" * 100
JOBS: Final = 1000
WORKERS: Final = 8
# Workers, and the jobs that wait while `JOBS` are finished.
FURTHER_ROWS: Final = ((1, JOBS), (32, JOBS), (WORKERS, 100), (WORKERS, 10_000))
WATCHES: Final = 1000
# A claim expires this long after its job, and that change is counted too.
TTL_S: Final = 10

OPTIONS: Final = {"rounds": Option(3, "number of runs of each case")}


@contextlib.contextmanager
def _open_queue(side: str, addresses: str, name: str) -> Iterator[tuple[Any, Callable[[], None]]]:
    """Yield a queue, and a function that finishes its next job."""
    if side != THEIRS:
        with SyncClient(addresses) as client:
            ours = client.queue(name, ttl=TTL_S)

            def finish() -> None:
                with ours.take() as job:
                    assert job.value == JOB

            client.version()
            yield ours, finish
        return
    kazoo = KazooClient(addresses)
    kazoo.start(timeout=120)
    theirs = kazoo.LockingQueue(name)

    def consume() -> None:
        assert theirs.get() == JOB.encode()
        assert theirs.consume()

    try:
        yield theirs, consume
    finally:
        kazoo.stop()
        kazoo.close()


def work(side: str, addresses: str, name: str, output: str) -> None:
    """A worker: wait for a line, and then append one byte to `output` for each job."""

    def wait_for_start() -> None:
        print("ready", flush=True)
        sys.stdin.readline()

    async def work_async(file: IO[bytes]) -> None:
        async with Client(addresses) as client:
            queue = client.queue(name, ttl=TTL_S)
            await client.version()
            wait_for_start()
            while True:
                async with queue.take() as job:
                    assert job.value == JOB
                file.write(b".")

    with open(output, "ab", 0) as file:
        if side == OURS:
            asyncio.Runner(loop_factory=new_event_loop).run(work_async(file))
        with _open_queue(side, addresses, name) as (_, finish):
            wait_for_start()
            while True:
                finish()
                file.write(b".")


def _cpu_s(processes: Sequence[Process]) -> float:
    return sum(process.cpu_seconds() for process in processes)


class Side:
    """Three running servers, and their clients' addresses."""

    def __init__(self, name: str, addresses: str, servers: Sequence[Process], place: Path) -> None:
        self.name, self.addresses, self.servers, self._place = name, addresses, servers, place

    def sample(self, workers: int, waiting: int) -> dict[str, float]:
        """Finish `JOBS` jobs. If fewer may wait, a job is put for each finished one."""
        name = f"/q{os.urandom(4).hex()}"
        output = self._place / name[1:]
        output.touch()
        with contextlib.ExitStack() as stack:
            queue, _ = stack.enter_context(_open_queue(self.name, self.addresses, name))
            first_index = self._index()
            for _ in range(waiting):
                queue.put(JOB.encode() if self.name == THEIRS else JOB)
            started = [self._start_worker(stack, name, output) for _ in range(workers)]
            pipes = [each.process for each in started if each.process]
            for pipe in pipes:
                assert pipe.stdout is not None
                pipe.stdout.readline()
            began_s, before_s = time.monotonic(), (_cpu_s(started), _cpu_s(self.servers))
            for pipe in pipes:
                assert pipe.stdin is not None
                pipe.stdin.close()
            put = waiting
            while (done := output.stat().st_size) < JOBS:
                if put < JOBS and put - done < waiting:
                    queue.put(JOB)
                    put += 1
                else:
                    time.sleep(0.005)
            figures = {
                "per_s": done / (time.monotonic() - began_s),
                "client_ms": 1000 * (_cpu_s(started) - before_s[0]) / done,
                "server_ms": 1000 * (_cpu_s(self.servers) - before_s[1]) / done,
            }
        if self.name != THEIRS and waiting <= JOBS:
            figures["changes"] = (self._index(after_claims_of=name) - first_index) / JOBS
        self._index(after_claims_of=name)
        return figures

    def _start_worker(self, stack: contextlib.ExitStack, name: str, output: Path) -> Process:
        command = worker_command(ROOT, "jobs", self.name, self.addresses, name, str(output))
        worker = Process("worker", output)
        worker.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        stack.callback(worker.process.kill)
        return worker

    def _index(self, after_claims_of: str = "") -> int:
        if self.name == THEIRS:
            return 0
        with SyncClient(self.addresses) as client:
            if after_claims_of:
                claims = f"{after_claims_of}/claims"
                wait_until("claims expire", lambda: not client.get(claims, quorum=True).node.nodes)
            return client.get("/", quorum=True).etcd_index


@contextlib.contextmanager
def zookeepers(place: Path) -> Iterator[Side]:
    """Three ZooKeepers with their defaults, which sync each write."""
    ports = free_ports(9)
    peers = "".join(f"server.{n}=127.0.0.1:{ports[3 + n]}:{ports[6 + n]}\n" for n in range(3))
    servers = []
    with contextlib.ExitStack() as stack:
        for number in range(3):
            (data := place / f"zookeeper{number}").mkdir()
            (data / "myid").write_text(str(number))
            (data / "zoo.cfg").write_text(
                f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\n"
                "admin.enableServer=false\n"
                f"clientPort={ports[number]}\nclientPortAddress=127.0.0.1\n{peers}"
            )
            main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
            server = Process(data.name, data / "log")
            with server.log_file.open("wb") as log:
                command = ["java", "-cp", str(ZOOKEEPER), main, str(data / "zoo.cfg")]
                server.process = stack.enter_context(launch(command, log, os.environ))
            stack.callback(server.process.kill)
            servers.append(server)
        yield Side(THEIRS, ",".join(f"127.0.0.1:{port}" for port in ports[:3]), servers, place)


async def quiet_watch_share(side: Side) -> float:
    """Return the share of a core that quiet watches add at the one member that serves them all."""

    async def share(seconds: float) -> float:
        before_s = side.servers[0].cpu_seconds()
        await asyncio.sleep(seconds)
        return (side.servers[0].cpu_seconds() - before_s) / seconds

    async def watch(number: int) -> None:
        # Real clients do not start together.
        await asyncio.sleep(number * IDLE_CHECK_MAX_S / WATCHES)
        async with Client(side.addresses.partition(",")[0]) as client:
            await client.wait(f"/quiet/{number}")

    idle = await share(IDLE_CHECK_MAX_S)
    tasks = [asyncio.create_task(watch(number)) for number in range(WATCHES)]
    await asyncio.sleep(2.5 * IDLE_CHECK_MAX_S)  # until the intervals have grown
    watched = await share(2 * IDLE_CHECK_MAX_S)
    assert not any(task.done() for task in tasks)
    return watched - idle


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if not ZOOKEEPER.exists():
        raise MissingProgram("ZooKeeper is missing; on Debian: apt-get install zookeeper")
    raise_file_limit()
    with (
        tempfile.TemporaryDirectory(dir=servers.directory) as place,
        servers.cluster("kvraft", 3) as cluster,
    ):
        members = [cluster.leader(), *cluster.followers()]
        ours = Side(OURS, ",".join(each.client_url for each in members), members, Path(place))
        with zookeepers(Path(place)) as theirs:
            blocking = Side(BLOCKING, ours.addresses, members, Path(place))
            sides = {THEIRS: theirs, BLOCKING: blocking, OURS: ours}
            progress("warming up")
            theirs.sample(WORKERS, JOBS)  # for the JVM's compiler
            compared = in_rounds(sides, options.rounds, partial(_compared, sides))[""]
        found = {(name, WORKERS, JOBS): medians(compared[name]) for name in sides}
        for workers, waiting in FURTHER_ROWS:
            progress(f"{workers} workers, {waiting} waiting jobs")
            found[OURS, workers, waiting] = ours.sample(workers, waiting)
        progress("quiet watches")
        quiet = asyncio.run(quiet_watch_share(ours))
    ratio = found[OURS, WORKERS, JOBS]["per_s"] / found[THEIRS, WORKERS, JOBS]["per_s"]
    header = ("Queue", "Workers", "Waiting", "Jobs/s", "Client, ms", "Servers, ms", "Changes")
    rows = [
        (
            *map(str, case),
            f"{row['per_s']:.0f}",
            *(f"{row[n]:.2f}" if n in row else "" for n in ("client_ms", "server_ms", "changes")),
        )
        for case, row in found.items()
    ]
    text = (
        f"{table(header, rows, 1)}\n\nClient finishes {ratio:.1f} times as many jobs as kazoo.\n"
        f"{WATCHES} quiet watches cost their member {quiet:.1%} of a core."
    )
    figures = {" ".join(map(str, case)): row for case, row in found.items()} | {"quiet": quiet}
    return Report(text, figures, [] if ratio >= 2 else ["less than twice kazoo's jobs per second"])


def _compared(sides: dict[str, Side], name: str) -> Iterator[tuple[str, dict[str, float]]]:
    yield "", sides[name].sample(WORKERS, JOBS)
