"""Replicated writes per second, in kvraft and in PySyncObj with its journal on.

Each has three processes on this machine, and the same writers and value sizes, all at the leader.
kvraft's writers are HTTP clients, and its writes are synced to disk. PySyncObj's writers run in the
leader's own process, and its journal is not synced. It sends entries at once or in batches; the
faster of the two counts, case by case.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.load import run_wrk
from benchmarks.runner import (
    MissingProgram,
    Option,
    Report,
    Servers,
    first_line,
    in_rounds,
    progress,
    require,
    run_as_command,
    table,
)
from jepsen_like.cluster.members import LOCALHOST, free_ports, release_ports, wait_until

SIZE: Final = 3
NODE: Final = Path(__file__).with_name("syncobj.py")
SIDES: Final = ("kvraft", "PySyncObj")


OPTIONS: Final = {
    "pysyncobj": Option("", "Python interpreter that has PySyncObj (required)"),
    "writers": Option((1, 32, 256), "numbers of writers to measure"),
    "value-bytes": Option((100, 1_000), "value sizes in bytes"),
    "seconds": Option(1, "duration of one run in seconds"),
    "rounds": Option(3, "number of runs of each case"),
}


class Case(NamedTuple):
    writers: int
    value_bytes: int


def syncobj_writes_per_s(
    python: str, case: Case, seconds: int, directory: Path, batch: bool
) -> float:
    """Start a PySyncObj cluster, and return the write rate that its leader measured."""
    ports = free_ports(SIZE)
    addresses = [f"{LOCALHOST}:{port}" for port in ports]
    result = directory / "result"
    words = ["--result", str(result), "--seconds", str(seconds), "--writers", str(case.writers)]
    words += ["--value-bytes", str(case.value_bytes), *(["--batch"] if batch else [])]
    nodes: list[subprocess.Popen[bytes]] = []

    def measured() -> bool:
        assert all(node.poll() is None for node in nodes), (directory / "log").read_text()
        return result.exists()

    try:
        with (directory / "log").open("wb") as log:
            for own in addresses:
                data = directory / own
                data.mkdir()
                others = [address for address in addresses if address != own]
                # -P: the modules beside this one are not for that environment
                command = [python, "-P", str(NODE), own, *others, "--data", str(data), *words]
                nodes.append(subprocess.Popen(command, stdout=log, stderr=log))
        wait_until("PySyncObj has written", measured)
    finally:
        for node in nodes:
            node.kill()
            node.wait()
        release_ports(ports)
    seen = json.loads(result.read_text())
    if seen["failed"]:
        progress(f"PySyncObj refused {seen['failed']} writes")
    return float(seen["writes_per_s"])


def better_of_both(python: str, case: Case, seconds: int, directory: str) -> float:
    """PySyncObj with entries sent at once, and in batches."""
    found = []
    for batch in (False, True):
        with tempfile.TemporaryDirectory(prefix="bench-syncobj-", dir=directory) as place:
            found.append(syncobj_writes_per_s(python, case, seconds, Path(place), batch))
    return max(found)


def sample(
    options: argparse.Namespace, servers: Servers, side: str
) -> Iterator[tuple[Case, float]]:
    """Writes per second of one side, for each case."""
    cases = [Case(writers, size) for size in options.value_bytes for writers in options.writers]
    if side == "PySyncObj":
        for case in cases:
            yield case, better_of_both(options.pysyncobj, case, options.seconds, options.dir)
        return
    with servers.loaded("kvraft", SIZE) as cluster:
        for case in cases:
            url = cluster.leader().client_url
            seen = run_wrk(url, "put", case.writers, options.seconds, value_bytes=case.value_bytes)
            yield case, seen.per_s


def run(options: argparse.Namespace, servers: Servers) -> Report:
    version = first_line(options.pysyncobj, "-c", "import pysyncobj as p; print(p.version.VERSION)")
    if not version:
        raise MissingProgram("PySyncObj is missing; `make bench ARGS=replicated` installs it")
    require(servers, "wrk")
    samples = in_rounds(SIDES, options.rounds, partial(sample, options, servers))
    rows = []
    for case, sides in samples.items():
        ours, theirs = (statistics.median(sides[side]) for side in SIDES)
        rows.append((*map(str, case), f"{ours:.0f}", f"{theirs:.0f}", f"{ours / theirs:.1f}"))
    shown = table(("writers", "bytes", "kvraft writes/s", "PySyncObj writes/s", "ratio"), rows, 0)
    rates = [{**case._asdict(), **sides} for case, sides in samples.items()]
    return Report(
        f"Three processes each, PySyncObj {version}.\n\n{shown}",
        {"pysyncobj": version, "writes_per_s": rates},
    )


if __name__ == "__main__":
    run_as_command(__file__)
