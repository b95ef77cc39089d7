"""Commands per second of an embedded state machine.

The machine is a counter, so nearly all the work is kvraft's. Each row runs in a new process.
"""

import argparse
import asyncio
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final, NamedTuple

import kvraft
from benchmarks.runner import Option, Report, Servers, progress, table, worker_command
from jepsen_like.cluster.released import ROOT

OPTIONS: Final = {
    "seconds": Option(1.0, "duration of one run in seconds"),
    "rounds": Option(3, "number of runs of each row"),
}


class Row(NamedTuple):
    writers: int
    nodes: int = 1
    on_disk: bool = False


ROWS: Final = {
    "on disk, 1 writer": Row(1, on_disk=True),
    "on disk, 256 writers": Row(256, on_disk=True),
    "in memory, 1 writer": Row(1),
    "in memory, 256 writers": Row(256),
    "3 nodes in one process, 256 writers": Row(256, nodes=3),
}


class Counter:
    def __init__(self) -> None:
        self.total = 0

    def apply(self, command: bytes, index: int) -> int:
        self.total += int(command)
        return self.total

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.total]

    def restore(self, parts: Iterable[bytes]) -> None:
        self.total = int(b"".join(parts))


async def commands_per_s(node: kvraft.Node[Counter], writers: int, seconds: float) -> float:
    before, began_s = node.state_machine.total, time.perf_counter()

    async def write() -> None:
        await node.submit(b"1")
        while time.perf_counter() < began_s + seconds:
            await node.submit(b"1")

    await asyncio.gather(*(write() for _ in range(writers)))
    return (node.state_machine.total - before) / (time.perf_counter() - began_s)


async def measure(row: Row, directory: str, seconds: float, rounds: int) -> float:
    """Return the median rate. The first run is a warm-up."""
    async with AsyncExitStack() as stack:
        if row.nodes == 1:
            node = kvraft.Node(directory if row.on_disk else None, state_machine=Counter)
            await stack.enter_async_context(node)
        else:
            cluster = kvraft.Cluster(row.nodes, sockets=False, state_machine=Counter, tick_ms=100)
            node = (await stack.enter_async_context(cluster)).leader()
        rates = [await commands_per_s(node, row.writers, seconds) for _ in range(1 + rounds)]
    return statistics.median(rates[1:])


def work(name: str, place: str, seconds: str, rounds: str) -> None:
    with tempfile.TemporaryDirectory(prefix="bench-machine-", dir=place) as directory:
        print(asyncio.run(measure(ROWS[name], directory, float(seconds), int(rounds))))


def run(options: argparse.Namespace, servers: Servers) -> Report:
    build, rates = Path(options.build or ROOT), {}
    for name in ROWS:
        progress(name)
        arguments = name, servers.directory, str(options.seconds), str(options.rounds)
        command = worker_command(build, "machine_submit", *arguments)
        rates[name] = float(subprocess.check_output(command))
    rows = [(name, f"{rate:,.0f}") for name, rate in rates.items()]
    return Report(table(("row", "commands/s"), rows, 1), {"commands_per_s": rates})
