"""Commands per second of an embedded state machine, optionally beside a second build.

The machine is a counter, so nearly all the work is kvraft's. Each build runs in its own process.
They take short turns, because a shared CPU changes its speed by more than two builds differ.
"""

from __future__ import annotations

import argparse
import asyncio
import decimal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import kvraft
from benchmarks.runner import (
    Option,
    Report,
    Servers,
    builds_of,
    in_rounds,
    progress,
    run_as_command,
    table,
    worker_command,
)

OPTIONS: Final = {
    "baseline": Option("", "directory of a second build of kvraft, which is also measured"),
    "rounds": Option(7, "number of runs of each row, each in new processes"),
    "turns": Option(40, "number of turns of each build in a run"),
}
TURN_S: Final = 0.05


class Row(NamedTuple):
    writers: int
    nodes: int = 1
    on_disk: bool = False
    sets_decimal: bool = False


ROWS: Final = {
    "on disk, 1 writer": Row(1, on_disk=True),
    "on disk, 256 writers": Row(256, on_disk=True),
    "in memory, 1 writer": Row(1),
    "in memory, 256 writers": Row(256),
    "in memory, 256 writers, decimal settings": Row(256, sets_decimal=True),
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


async def commands_per_s(node: kvraft.Node[Counter], writers: int) -> float:
    before, began_s = node.state_machine.total, time.perf_counter()

    async def write() -> None:
        await node.submit(b"1")
        while time.perf_counter() < began_s + TURN_S:
            await node.submit(b"1")

    await asyncio.gather(*(write() for _ in range(writers)))
    return (node.state_machine.total - before) / (time.perf_counter() - began_s)


async def take_turns(name: str, directory: str) -> None:
    """In a build's process: take a turn for each line of standard input, and print its rate."""
    row = ROWS[name]
    if row.sets_decimal:
        decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    async with AsyncExitStack() as stack:
        if row.nodes == 1:
            node = kvraft.Node(directory if row.on_disk else None, state_machine=Counter)
            await stack.enter_async_context(node)
        else:
            cluster = kvraft.Cluster(row.nodes, sockets=False, state_machine=Counter, tick_ms=100)
            node = (await stack.enter_async_context(cluster)).leader()
        while await asyncio.to_thread(sys.stdin.readline):
            print(await commands_per_s(node, row.writers), flush=True)


def work(name: str, directory: str) -> None:
    asyncio.run(take_turns(name, directory))


def measure(name: str, builds: dict[str, Path], turns: int, directory: str) -> dict[str, float]:
    """Return each build's mean rate in one run of a row."""
    workers: dict[str, subprocess.Popen[str]] = {}

    def turn(side: str) -> Iterator[tuple[str, float]]:
        worker = workers[side]
        assert worker.stdout is not None
        print(file=worker.stdin, flush=True)
        yield name, float(worker.stdout.readline())

    with ExitStack() as stack:
        for side, build in builds.items():
            data = tempfile.TemporaryDirectory(prefix="bench-machine-", dir=directory)
            worker = subprocess.Popen(
                worker_command(build, "machine_submit", name, stack.enter_context(data)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            workers[side] = stack.enter_context(worker)
        # The first turn is a warm-up, during which the other process may still be starting.
        rates = in_rounds(builds, 1 + turns, turn, quiet=True)[name]
    return {side: statistics.mean(each[1:]) for side, each in rates.items()}


def run(options: argparse.Namespace, servers: Servers) -> Report:
    builds = builds_of(options)
    samples, rows = {}, []
    for name in ROWS:
        progress(name)
        runs = samples[name] = [
            measure(name, builds, options.turns, servers.directory) for _ in range(options.rounds)
        ]
        cells = [f"{statistics.median(each[side] for each in runs):.0f}" for side in builds]
        if options.baseline:
            ratios = [each["kvraft"] / each["baseline"] for each in runs]
            cells += [f"{summary(ratios):.3f}" for summary in (statistics.median, min, max)]
        rows.append((name, *cells))
    ratio_columns = ("median ratio", "lowest", "highest") if options.baseline else ()
    shown = table(("row", *builds, *ratio_columns), rows, 1)
    return Report(f"Commands per second.\n\n{shown}", {"commands_per_s": samples})


if __name__ == "__main__":
    run_as_command(__file__)
