"""What the comparisons with a real etcd share: both servers on the same disk with the same flags.

Knows the servers by their command line only. Also says on which machine the figures were taken,
since they mean nothing without it.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster

# 2.3's default; later versions keep ten times as many entries in memory, which would be no fair
# comparison of memory.
FLAGS: Final = ("--snapshot-count", "10000")
# With a million keys etcd would spend its time on snapshots; this is the default of 3.4.
FLAGS_MANY_KEYS: Final = ("--snapshot-count", "100000")
SETTLE_S: Final = 1.0  # elections, first snapshots and the loader's last writes are over
SYNC_SAMPLES: Final = 50
MISSING: Final = 2
"""The exit status where a program that is needed is not installed."""


class Servers(NamedTuple):
    """The two start commands, by the name in the table."""

    commands: dict[str, tuple[str, ...]]
    directory: str
    flags: tuple[str, ...] = FLAGS

    @contextlib.contextmanager
    def prepared(self, server: str, size: int) -> Iterator[Cluster]:
        """Members on an empty directory, not started yet; it is removed afterwards."""
        with (
            tempfile.TemporaryDirectory(prefix=f"bench-{server}-", dir=self.directory) as path,
            Cluster(self.commands[server], size, Path(path)) as cluster,
        ):
            for member in cluster.members:
                member.extra_flags = self.flags
            yield cluster

    @contextlib.contextmanager
    def cluster(self, server: str, size: int) -> Iterator[Cluster]:
        """A running cluster on an empty directory, which is removed afterwards."""
        with self.prepared(server, size) as cluster:
            yield cluster.start()


def in_turn(servers: Sequence[str], number: int) -> list[str]:
    """The order within one round: A B, then B A, so that no server is always the first."""
    return list(servers) if number % 2 == 0 else list(reversed(servers))


def middles(samples: Sequence[tuple[float, ...]]) -> tuple[float, ...]:
    """The median of each figure, but the sum of the failures, which come last."""
    *figures, failed = zip(*samples, strict=True)
    return (*map(statistics.median, figures), sum(failed))


def add_server_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kvraft", default=shlex.join(KVRAFT), help="how to start kvraft")
    parser.add_argument("--etcd", default=shlex.join(ETCD), help="how to start etcd")
    parser.add_argument("--dir", default="/var/tmp", help="data goes here (default: /var/tmp)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write all figures there")


def add_scale_options(parser: argparse.ArgumentParser, scales: Mapping[str, Sequence[int]]) -> None:
    """One option for each scale along which something is measured; no value leaves it out."""
    for name, usual in scales.items():
        shown = " ".join(map(str, usual))
        parser.add_argument(
            f"--{name}", type=int, nargs="*", default=usual, help=f"default: {shown}"
        )


def servers_of(options: argparse.Namespace) -> Servers:
    commands = {"kvraft": options.kvraft, "etcd": options.etcd}
    return Servers({name: tuple(shlex.split(c)) for name, c in commands.items()}, options.dir)


def lacks_programs(servers: Servers, *, wrk: bool = False) -> bool:
    """Whether something has to be installed first; says what."""
    packages = {servers.commands["etcd"][0]: "etcd-server"} | ({"wrk": "wrk"} if wrk else {})
    missing = {program: name for program, name in packages.items() if not shutil.which(program)}
    for program, package in missing.items():
        print(f"{program} is missing; on Debian: apt-get install {package}", file=sys.stderr)
    return bool(missing)


def progress(text: str) -> None:
    print(f"... {text}", file=sys.stderr, flush=True)


def machine(servers: Servers) -> dict[str, str]:
    """The figures depend on these, beside the servers' code."""
    etcd = first_line(servers.commands["etcd"][0], "--version")
    return {
        "date": time.strftime("%Y-%m-%d"),
        "cores": str(os.cpu_count()),
        "python": python_of(servers.commands["kvraft"]),
        "etcd": etcd.rpartition(" ")[2],
        "kvraft": first_line("git", "describe", "--always", "--dirty"),
        "fdatasync": f"{sync_ms(servers.directory):.2f} ms",
    }


def python_of(kvraft: Sequence[str]) -> str:
    """The version of Python that runs it, with its build."""
    said = subprocess.run([*kvraft, "--version"], capture_output=True, text=True, check=False)
    lines = said.stdout.splitlines()
    python = next((line for line in lines if line.startswith("Python")), "").split()[-1:]
    build = next((line for line in lines if line.endswith(" build)")), "").partition("(")[2][:-1]
    return ", ".join((*python, build))


def first_line(*command: str) -> str:
    """Of what a program prints; empty where there is no such program."""
    with contextlib.suppress(OSError):
        run = subprocess.run(command, capture_output=True, text=True, check=False)
        return run.stdout.partition("\n")[0]
    return ""


def sync_ms(directory: str) -> float:
    """The time of one small append and fdatasync on this disk: the floor under a lone write."""
    took = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(SYNC_SAMPLES):
            file.write(b"x" * 200)
            file.flush()
            start = time.perf_counter()
            os.fdatasync(file.fileno())
            took.append(time.perf_counter() - start)
    return 1000 * statistics.median(took)
