"""What all benchmarks share: servers, rounds, medians, tables and a description of the machine.

Both servers run on the same disk with the same flags, and are known only by their command lines.
"""

import contextlib
import json
import math
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.load import KEYS, load_keys
from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster
from jepsen_like.cluster.released import ROOT

# 2.3's default; later versions keep ten times as many entries in memory, which would be no fair
# comparison of memory.
FLAGS: Final = ("--snapshot-count", "10000")
# With many keys etcd would spend its time on snapshots; this is its default.
FLAGS_MANY_KEYS: Final = ("--snapshot-count", "100000")
SETTLE_S: Final = 1.0  # elections, first snapshots and the loader's last writes are over
SYNC_SAMPLES: Final = 50


class MissingProgram(Exception):
    """A program that the benchmark needs is not installed."""


class Option(NamedTuple):
    """A command-line option. Its default is False for a switch, None for a file, a tuple for a
    list of numbers."""

    default: object
    help: str
    choices: Sequence[str] | None = None


class Report(NamedTuple):
    """The result of a benchmark: text to print, figures for `--json`, and what has failed."""

    text: str
    figures: Mapping[str, Any]
    failures: Sequence[str] = ()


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

    @contextlib.contextmanager
    def loaded(self, server: str, size: int) -> Iterator[Cluster]:
        """A running cluster that holds `KEYS` keys and has settled."""
        with self.cluster(server, size) as cluster:
            load_keys(cluster.leader().client_url, KEYS)
            time.sleep(SETTLE_S)
            yield cluster


def worker_command(
    build: Path, benchmark: str, *arguments: str, python: str = sys.executable
) -> list[str]:
    """Return the command that calls a benchmark's function `work` with this build of kvraft."""
    # `benchmarks` is imported before the build is on the path, because a checkout has its own.
    code = (
        "import sys, benchmarks; sys.path.insert(0, sys.argv[1]);"
        f" from benchmarks.{benchmark} import work; work(*sys.argv[2:])"
    )
    return ["env", f"PYTHONPATH={ROOT}", python, "-P", "-c", code, str(build), *arguments]


def in_rounds[K, T](
    sides: Iterable[str],
    rounds: int,
    sample: Callable[[str], Iterable[tuple[K, T]]],
    *,
    quiet: bool = False,
) -> dict[K, dict[str, list[T]]]:
    """Collect samples by case and side; `sample(side)` yields one for each case.

    The order alternates, A B and then B A, so that no side always runs first.
    """
    samples: dict[K, dict[str, list[T]]] = {}
    order = list(sides)
    for number in range(1, rounds + 1):
        for side in order:
            if not quiet:
                progress(f"round {number} of {rounds}: {side}")
            for case, value in sample(side):
                samples.setdefault(case, {}).setdefault(side, []).append(value)
        order.reverse()
    return samples


def medians(samples: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """The median of each figure, except for `failed`, which is summed."""
    columns = {name: [sample[name] for sample in samples] for name in samples[0]}
    return {
        name: sum(values) if name == "failed" else statistics.median(values)
        for name, values in columns.items()
    }


def percentile(values: Sequence[float], share: float) -> float:
    """The smallest value that at least this share of all does not exceed."""
    return sorted(values)[max(0, math.ceil(share * len(values)) - 1)]


def require_etcd(servers: Servers) -> None:
    """Raise MissingProgram unless the etcd to compare with is installed."""
    command = servers.commands["etcd"]
    if command == etcd35.COMMAND and (reason := etcd35.missing()):
        raise MissingProgram(reason)
    if not shutil.which(command[0]):
        raise MissingProgram(f"{command[0]} is missing")


def progress(text: str) -> None:
    print(f"... {text}", file=sys.stderr, flush=True)


def machine(servers: Servers) -> dict[str, str]:
    """Versions and hardware that the figures depend on."""
    etcd = first_line(servers.commands["etcd"][0], "--version")
    return {
        "date": time.strftime("%Y-%m-%d"),
        "cores": str(os.cpu_count()),
        "cpu": cpu_model(),
        "python": python_of(servers.commands["kvraft"]),
        "etcd": etcd.rpartition(" ")[2],
        "kvraft": first_line("git", "describe", "--always", "--dirty"),
        "fdatasync": f"{sync_ms(servers.directory):.2f} ms",
    }


def cpu_model() -> str:
    """The CPU's name; ratios to etcd are lower on older ones."""
    with contextlib.suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return os.uname().machine


def python_of(kvraft: Sequence[str]) -> str:
    """The version of Python that runs it, with its build."""
    done = subprocess.run([*kvraft, "--version"], capture_output=True, text=True, check=False)
    lines = done.stdout.splitlines()
    python = next((line for line in lines if line.startswith("Python")), "").split()[-1:]
    build = next((line for line in lines if line.endswith(" build)")), "").partition("(")[2][:-1]
    return ", ".join((*python, build))


def first_line(*command: str) -> str:
    """The first line that a command prints; empty if the program does not exist."""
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


def describe_machine(facts: Mapping[str, str]) -> str:
    """Versions and machine in one line, without which figures mean nothing."""
    return (
        f"kvraft {facts['kvraft']} (Python {facts['python']}) against etcd {facts['etcd']}, "
        f"{facts['date']}: {facts['cores']} cores of {facts['cpu']}, fdatasync {facts['fdatasync']}"
    )


def aligned(rows: Sequence[Sequence[str]], left: int = 2) -> list[str]:
    """A Markdown table that also reads well as plain text: text on the left, then numbers."""
    widths = [max(2, *map(len, column)) for column in zip(*rows, strict=True)]  # 2: a rule
    rules = [
        f":{'-' * (width - 1)}" if number < left else f"{'-' * (width - 1)}:"
        for number, width in enumerate(widths)
    ]
    lines = []
    for cells in (rows[0], rules, *rows[1:]):
        padded = [
            cell.ljust(width) if number < left else cell.rjust(width)
            for number, (cell, width) in enumerate(zip(cells, widths, strict=True))
        ]
        lines.append(f"| {' | '.join(padded)} |")
    return lines


def table(header: Sequence[str], rows: Iterable[Sequence[str]], left: int = 2) -> str:
    return "\n".join(aligned([header, *rows], left))


def write_json(file: Path, figures: Mapping[str, Any]) -> None:
    file.write_text(json.dumps(figures, indent=1, ensure_ascii=False) + "\n", "utf-8")
