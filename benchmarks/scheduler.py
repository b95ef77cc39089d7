"""CPU time that fleet's scheduler needs to plan new units, optionally beside a second build.

The units are instances of 20 services. Half of the machines have the metadata `role=web`.
"""

from __future__ import annotations

import argparse
import hashlib
import statistics
import subprocess
import time
from collections.abc import Iterator
from typing import Final

from benchmarks.runner import (
    Option,
    Report,
    Servers,
    builds_of,
    in_rounds,
    run_as_command,
    table,
    worker_command,
)
from kvraft.layers.fleet import requirements, scheduler, unit_file
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit

OPTIONS: Final = {
    "baseline": Option("", "directory of a second build of kvraft, which is also measured"),
    "machines": Option(500, "number of machines"),
    "units": Option(5000, "number of new units"),
    "rounds": Option(3, "number of runs, each in a new process"),
}
SERVICES: Final = 20
# The options of the even and of the odd services.
ROWS: Final = {
    "no constraints": ("", ""),
    "Conflicts, with sidekicks": ("Conflicts=%p@*", "MachineOf={previous}@%i.service"),
    "Avoid": ("Avoid=%p@*",) * 2,
    "metadata of half the machines": ("MachineMetadata=role=web",) * 2,
    "Conflicts, and most fit nowhere": ("Conflicts=*",) * 2,
}


def new_fleet(row: str, machines: int, units: int) -> Fleet:
    hosts = [Machine(f"{n:032x}", "", {"role": ("web", "db")[n % 2]}) for n in range(machines)]
    found = {}
    for number in range(units):
        instance, service = divmod(number, SERVICES)
        name = f"s{service}@{instance}.service"
        option = ROWS[row][service % 2].format(previous=f"s{service - 1}")
        file = unit_file.parse(f"[X-Fleet]\n{option}\n")
        found[name] = Unit(name, file, requirements.read(file, name), DesiredState.LAUNCHED)
    return Fleet(found, {host.id: host for host in hosts})


def work(machines: str, units: str) -> None:
    """In a build's process: print the CPU time and the hash of each row's plan."""
    for row in ROWS:
        fleet = new_fleet(row, int(machines), int(units))
        began_s = time.process_time()
        tasks = scheduler.plan(fleet)
        print(time.process_time() - began_s, hashlib.sha256(repr(tasks).encode()).hexdigest())


def run(options: argparse.Namespace, _servers: Servers) -> Report:
    builds = builds_of(options)
    plans: dict[str, set[str]] = {row: set() for row in ROWS}

    def sample(side: str) -> Iterator[tuple[str, float]]:
        command = worker_command(
            builds[side], "scheduler", str(options.machines), str(options.units)
        )
        lines = subprocess.check_output(command, text=True).splitlines()
        for row, (seconds, digest) in zip(ROWS, map(str.split, lines), strict=True):
            plans[row].add(digest)
            yield row, float(seconds)

    samples = in_rounds(builds, options.rounds, sample)
    rows = []
    for row, sides in samples.items():
        medians = [statistics.median(sides[side]) for side in builds]
        ratios = [medians[0] / baseline for baseline in medians[1:]]
        rows.append((row, *(f"{figure:.3f}" for figure in (*medians, *ratios))))
    shown = table(("row", *builds, *(["ratio"] if options.baseline else [])), rows, 1)
    return Report(
        f"CPU seconds for {options.units} new units on {options.machines} machines.\n\n{shown}",
        {"cpu_s": samples},
        [f"{row}: the plans differ" for row in ROWS if len(plans[row]) > 1],
    )


if __name__ == "__main__":
    run_as_command(__file__)
