"""Run time of one `kvraftctl get` or `set`, from fork to exit, compared with Debian's etcdctl.

Each command runs repeatedly as a new process against one member, including the endpoint sync.
Bytecode is compiled first, as an installation does. Fails if kvraftctl's median exceeds the budget.
On a busy machine only the CPU time is meaningful.
"""

from __future__ import annotations

import argparse
import compileall
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.runner import (
    Option,
    Report,
    Servers,
    medians,
    run_as_command,
    table,
)

PACKAGES: Final = [Path(__file__).parent.parent / name for name in ("kvraft", "kvraft_cli")]
SCRIPT: Final = str(Path(sys.executable).with_name("kvraftctl"))
COMMANDS: Final = {"get": ("get", "/x"), "set": ("set", "/x", "1")}


OPTIONS: Final = {
    "runs": Option(20, "number of runs of each command"),
    "budget-ms": Option(60.0, "fail if the median of kvraftctl exceeds this many milliseconds"),
    "dir": Option(tempfile.gettempdir(), "directory for the member's data"),
}


def run_once(words: Sequence[str], environment: dict[str, str]) -> dict[str, float]:
    """Run a command to its end; raises CalledProcessError if it fails."""
    begin = time.perf_counter()
    process = subprocess.Popen(words, env=environment, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    wall_ms = (time.perf_counter() - begin) * 1e3
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, list(words))
    return {"wall_ms": wall_ms, "cpu_ms": (usage.ru_utime + usage.ru_stime) * 1e3}


def measure(program: str, url: str, runs: int) -> dict[str, list[dict[str, float]]]:
    """Samples of each command; the first run, which fills caches, is left out."""
    environment = os.environ | {"ETCDCTL_ENDPOINTS": url, "ETCDCTL_API": "2"}
    samples = {}
    for name, words in reversed(COMMANDS.items()):
        run_once([program, *words], environment)
        samples[name] = [run_once([program, *words], environment) for _ in range(runs)]
    return samples


def run(options: argparse.Namespace, servers: Servers) -> Report:
    for package in PACKAGES:
        compileall.compile_dir(str(package), quiet=1)
    with servers.cluster("kvraft", 1) as cluster:
        found = {
            Path(program).name: measure(program, cluster.members[0].client_url, options.runs)
            for program in (SCRIPT, shutil.which("etcdctl"))
            if program
        }
    rows = []
    for program, commands in found.items():
        for name, samples in commands.items():
            median, fastest = medians(samples), min(sample["wall_ms"] for sample in samples)
            times = median["wall_ms"], fastest, median["cpu_ms"]
            rows.append((program, name, *(f"{ms:.1f} ms" for ms in times)))
    slowest_ms = max(medians(samples)["wall_ms"] for samples in found["kvraftctl"].values())
    failures = [f"above the budget of {options.budget_ms:g} ms"] * (slowest_ms > options.budget_ms)
    header = ("program", "command", "median", "fastest", "processor")
    return Report(table(header, rows), found, failures)


if __name__ == "__main__":
    run_as_command(__file__)
