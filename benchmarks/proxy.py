"""How fast requests are through a proxy: kvraft's beside etcd's, in front of the same member.

    python -m benchmarks.proxy [--rounds 5] [--seconds 3] [--json FILE]

One member of kvraft runs, and both proxies before it. Each round loads kvraft's proxy, etcd's and
the member itself, the next one in reverse; what is printed is the median over the rounds. Processor
time is that of the process that is asked.

For quiet moments. Exit status 1 if kvraft's proxy serves fewer requests than etcd's.
"""

from __future__ import annotations

import argparse
import json
import platform
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.load import KEYS, load_keys, run_wrk
from benchmarks.report import aligned
from benchmarks.runner import MISSING, SETTLE_S, Servers, in_turn, lacks_programs, middles, progress
from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, Member, Proxy

CONNECTIONS: Final = 32
KINDS: Final = {"get": "GET", "put": "PUT"}
OURS, THEIRS, DIRECT = "kvraft's proxy", "etcd's proxy", "no proxy"


class Sample(NamedTuple):
    """One run, or the medians of several."""

    requests_per_s: float
    cpu_ms: float
    """For one request."""
    failed: int


def load(asked: Member, kind: str, seconds: int) -> Sample:
    before_s = asked.cpu_seconds()
    seen = run_wrk(asked.client_url, kind, CONNECTIONS, seconds)
    cpu_s = asked.cpu_seconds() - before_s
    done = seen.requests - seen.failed
    return Sample(done / seen.seconds, 1000 * cpu_s / max(1, seen.requests), seen.failed)


def measure(directory: Path, rounds: int, seconds: int) -> dict[str, dict[str, Sample]]:
    """Medians by kind of request and by what was asked."""
    with Cluster(KVRAFT, 1, directory) as cluster:
        member = cluster.start().members[0]
        load_keys(member.client_url, KEYS)
        asked: dict[str, Member] = {
            name: Proxy(directory, member.initial_cluster, command=command, name=f"proxy-{number}")
            for number, (name, command) in enumerate({OURS: KVRAFT, THEIRS: ETCD}.items())
        }
        try:
            for proxy in asked.values():
                proxy.start()
                proxy.wait_ready()
            asked[DIRECT] = member
            time.sleep(SETTLE_S)
            return {kind: alternating(asked, kind, rounds, seconds) for kind in KINDS}
        finally:
            for proxy in asked.values():
                if proxy is not member and proxy.process is not None:
                    proxy.kill()


def alternating(
    asked: dict[str, Member], kind: str, rounds: int, seconds: int
) -> dict[str, Sample]:
    samples: dict[str, list[Sample]] = {name: [] for name in asked}
    for number in range(rounds):
        for name in in_turn(list(asked), number):
            samples[name].append(load(asked[name], kind, seconds))
        shown = ", ".join(f"{name} {seen[-1].requests_per_s:.0f}" for name, seen in samples.items())
        progress(f"{KINDS[kind]}/s: {shown}")
    return {name: Sample._make(middles(seen)) for name, seen in samples.items()}


def table(found: dict[str, dict[str, Sample]]) -> str:
    rows = [("", *found["get"])]
    for kind, samples in found.items():
        name = KINDS[kind]
        rows.append((f"{name}/s", *(f"{seen.requests_per_s:.0f}" for seen in samples.values())))
        times = (f"{seen.cpu_ms:.3f} ms" for seen in samples.values())
        rows.append((f"processor time for a {name}", *times))
    return "\n".join(aligned(rows))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.proxy", description=(__doc__ or "").split("\n")[0]
    )
    parser.add_argument("--rounds", type=int, default=5, help="runs of each case (default: 5)")
    parser.add_argument("--seconds", type=int, default=3, help="length of one run (default: 3)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write all figures there")
    options = parser.parse_args(arguments)
    servers = Servers({"kvraft": KVRAFT, "etcd": ETCD}, "/var/tmp")
    if lacks_programs(servers, wrk=True):
        return MISSING
    with tempfile.TemporaryDirectory(prefix="kvraft-proxies-", dir=servers.directory) as directory:
        found = measure(Path(directory), options.rounds, options.seconds)
    print(table(found))
    if options.json is not None:
        figures = {
            kind: {name: seen._asdict() for name, seen in samples.items()}
            for kind, samples in found.items()
        }
        record = {"python": platform.python_version(), "kernel": platform.release(), **figures}
        options.json.write_text(json.dumps(record, indent=1) + "\n")
    failed = [name for samples in found.values() for name, seen in samples.items() if seen.failed]
    slower = [
        KINDS[kind]
        for kind, samples in found.items()
        if samples[OURS].requests_per_s < samples[THEIRS].requests_per_s
    ]
    for name in failed:
        print(f"requests have failed: {name}", file=sys.stderr)
    for name in slower:
        print(f"kvraft's proxy is slower than etcd's: {name}", file=sys.stderr)
    return 1 if failed or slower else 0


if __name__ == "__main__":
    sys.exit(main())
