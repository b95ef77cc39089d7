"""``make replicated``: replicated writes a second, kvraft beside PySyncObj with its journal on.

    python -m benchmarks.replicated --pysyncobj PYTHON [--writers 1 32 256] [--value-bytes 100 1000]

Three processes each on this machine, as many writers with values of the same size, all at the
leader. kvraft's are clients that come over HTTP, and its writes are synced to the disk;
PySyncObj's live in the leader's own process, and its journal is left to the kernel. It sends
entries at once or in batches; what counts is the faster of both, case by case.
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.load import KEYS, load_keys, run_wrk
from benchmarks.report import aligned
from benchmarks.runner import (
    MISSING,
    SETTLE_S,
    add_server_options,
    first_line,
    in_turn,
    progress,
    servers_of,
)
from jepsen_like.cluster.members import LOCALHOST, Cluster, free_ports, release_ports, wait_until

SIZE: Final = 3
WRITERS: Final = (1, 32, 256)
VALUE_BYTES: Final = (100, 1_000)
NODE: Final = Path(__file__).with_name("syncobj.py")
SIDES: Final = ("kvraft", "PySyncObj")


class Case(NamedTuple):
    writers: int
    value_bytes: int


def syncobj_writes_per_s(
    python: str, case: Case, seconds: int, directory: Path, batch: bool
) -> float:
    """A new cluster of PySyncObj; what its leader counted."""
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


def kvraft_writes_per_s(cluster: Cluster, case: Case, seconds: int) -> float:
    url = cluster.leader().client_url
    seen = run_wrk(url, "put", case.writers, seconds, value_bytes=case.value_bytes)
    return (seen.requests - seen.failed) / seen.seconds


def measure(
    options: argparse.Namespace, cases: Sequence[Case]
) -> dict[Case, dict[str, list[float]]]:
    """Writes a second of each case and side, one figure for each round."""
    servers = servers_of(options)
    found: dict[Case, dict[str, list[float]]] = {case: {s: [] for s in SIDES} for case in cases}
    for number in range(options.rounds):
        for side in in_turn(SIDES, number):
            progress(f"round {number + 1} of {options.rounds}: {side}")
            if side == "kvraft":
                with servers.cluster("kvraft", SIZE) as cluster:
                    load_keys(cluster.leader().client_url, KEYS)
                    time.sleep(SETTLE_S)
                    for case in cases:
                        rate = kvraft_writes_per_s(cluster, case, options.seconds)
                        found[case][side].append(rate)
                continue
            for case in cases:
                rate = better_of_both(options.pysyncobj, case, options.seconds, options.dir)
                found[case][side].append(rate)
    return found


def table(found: dict[Case, dict[str, list[float]]]) -> str:
    rows = []
    for case, sides in found.items():
        ours, theirs = (statistics.median(sides[side]) for side in SIDES)
        figures = f"{ours:.0f}", f"{theirs:.0f}", f"{ours / theirs:.1f}"
        rows.append((str(case.writers), str(case.value_bytes), *figures))
    head = ("writers", "bytes", "kvraft writes/s", "PySyncObj writes/s", "ratio")
    return "\n".join(aligned([head, *rows], left=0))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.replicated",
        description="Replicated writes a second, beside PySyncObj.",
    )
    parser.add_argument(
        "--pysyncobj", required=True, metavar="PYTHON", help="the Python that has PySyncObj"
    )
    parser.add_argument("--writers", type=int, nargs="+", default=WRITERS, help="default: 1 32 256")
    parser.add_argument(
        "--value-bytes", type=int, nargs="+", default=VALUE_BYTES, help="default: 100 1000"
    )
    parser.add_argument("--seconds", type=int, default=1, help="length of one run (default: 1)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each case (default: 3)")
    add_server_options(parser)
    options = parser.parse_args(arguments)
    version = first_line(options.pysyncobj, "-c", "import pysyncobj as p; print(p.version.VERSION)")
    if not version or shutil.which("wrk") is None:
        print("wrk or PySyncObj is missing; `make replicated` installs the latter", file=sys.stderr)
        return MISSING
    cases = [Case(w, size) for size in options.value_bytes for w in options.writers]
    found = measure(options, cases)
    if options.json:
        rates: list[dict[str, Any]] = [{**c._asdict(), **sides} for c, sides in found.items()]
        record = {"pysyncobj": version, "writes_per_s": rates}
        options.json.write_text(json.dumps(record, indent=1) + "\n")
    print(f"Three processes each, PySyncObj {version}.\n\n{table(found)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
