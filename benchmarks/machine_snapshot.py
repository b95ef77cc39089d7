"""The longest `submit` during a large state machine's snapshot, with and without a declared copy.

One node with a data directory runs in this process. Its machine holds JSON documents of 1 kB, and
encodes a shallow copy of them in parts of 1,000. One caller submits small commands in a loop.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

import kvraft
from benchmarks.runner import Option, Report, Servers, in_rounds, run_as_command, table

OPTIONS: Final = {
    "megabytes": Option(100, "size of the state"),
    "rounds": Option(5, "number of snapshots of each machine"),
}
SNAPSHOT_COUNT: Final = 200


class Documents:
    """Starts full, since only the snapshot is measured. Commands replace a document."""

    def __init__(self, megabytes: int) -> None:
        self.documents = {f"{n:08}": f"{n:08}" * 123 for n in range(megabytes * 1000)}

    def apply(self, command: bytes, index: int) -> None:
        self.documents[command.decode()] = str(index)

    def snapshot(self) -> Iterator[bytes]:
        items = iter(self.documents.copy().items())
        while batch := dict(islice(items, 1000)):
            yield json.dumps(batch).encode() + b"\n"

    def restore(self, parts: Iterable[bytes]) -> None:
        self.documents = {}
        for line in b"".join(parts).splitlines():
            self.documents.update(json.loads(line))


class DeclaredDocuments(Documents):
    kvraft_snapshot_is_copy = True


MACHINES: Final = {"default": Documents, "declared copy": DeclaredDocuments}


async def longest_submit_ms(machine: Documents, directory: Path) -> float:
    """Submit commands until the first snapshot is on the disk."""
    longest_s = 0.0
    async with kvraft.Node(directory, state_machine=machine, snapshot_count=SNAPSHOT_COUNT) as node:
        while not any((directory / "member/snap").glob("*.snap")):
            began_s = time.perf_counter()
            await node.submit(b"key")
            longest_s = max(longest_s, time.perf_counter() - began_s)
    return longest_s * 1000


def run(options: argparse.Namespace, servers: Servers) -> Report:
    def sample(name: str) -> Iterator[tuple[str, float]]:
        machine = MACHINES[name](options.megabytes)
        with tempfile.TemporaryDirectory(prefix="bench-machine-", dir=servers.directory) as path:
            yield "longest", asyncio.run(longest_submit_ms(machine, Path(path)))

    samples = in_rounds(MACHINES, options.rounds, sample)["longest"]
    rows = [
        (name, f"{statistics.median(each):.0f}", f"{max(each):.0f}")
        for name, each in samples.items()
    ]
    shown = table(("machine", "median ms", "worst ms"), rows)
    return Report(
        f"The longest submit during a snapshot of {options.megabytes} MB.\n\n{shown}",
        {"longest_submit_ms": samples},
    )


if __name__ == "__main__":
    run_as_command(__file__)
