"""`python -m tests.support.search MINUTES` runs everything random with new seeds: `make search`.

Each part is a target of the Makefile that takes SEED and MINUTES. The remaining time is divided
again before each part. Unlike a tier, a search is not a gate: it never resumes, and only a finding
fails it.

The random tests and the simulators of clusters spend half of their time on the compiled build. The
soak and the fault matrix always run compiled members.
"""

import argparse
import random
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from time import monotonic
from typing import NamedTuple

from jepsen_like.options import positive
from tests.support import runner
from tests.support.runner import FAILED, NOT_RUN, Result

AGAIN_LINE = re.compile(r"^\s*again: (.*)", re.MULTILINE)
REPEAT_S = 60.0  # a part that ends with less of its share left passes that time on


class Part(NamedTuple):
    target: str
    share: int
    least_s: float = 0.0
    """The shortest useful run on two cores."""


# The simulators come last because they stop within seconds, and so absorb the others' overruns.
PARTS = (
    Part("test-timed", 5, 90),
    Part("test-compiled-timed", 5, 60),
    Part("fuzz-timed", 6, 120),
    Part("soak-timed", 10, 180),
    Part("jepsen-timed", 18, 30),
    Part("sim-layers-timed", 4),
    Part("sim-v3-timed", 3),
    Part("sim-v3-compiled-timed", 3),
    Part("sim-timed", 3),
    Part("sim-compiled-timed", 3),
)


def search(seconds: float, directory: Path) -> Iterator[tuple[str, Result, list[str]]]:
    """Yield the name and the result of each run, with the commands that reproduce its findings."""
    ends_s = monotonic() + seconds
    for number, part in enumerate(PARTS):
        left_s = ends_s - monotonic()
        if left_s <= 2 * part.least_s:  # no part may take most of the time of the later ones
            yield part.target, Result(NOT_RUN, detail="too little time; raise MINUTES"), []
            continue
        share = part.share / sum(later.share for later in PARTS[number:])
        part_s = max(part.least_s, left_s * share)
        part_ends_s = monotonic() + part_s
        while True:
            name, result, findings = run_once(part.target, part_s, directory)
            yield name, result, findings
            part_s = part_ends_s - monotonic()
            if findings or part_s < max(part.least_s, REPEAT_S):
                break


def run_once(target: str, seconds: float, directory: Path) -> tuple[str, Result, list[str]]:
    seed = random.SystemRandom().randrange(1 << 32)
    variables = f"SEED={seed}", f"MINUTES={max(seconds / 60, 0.01):.2f}"
    command, log = " ".join(["make", target, *variables]), directory / f"{target}-{seed}.log"
    print(f"=== search: {command}", flush=True)
    result = runner.run_part(target, log, *variables)
    findings = []
    if result.outcome == FAILED:
        findings = AGAIN_LINE.findall(log.read_text(errors="replace")) or [command]
    return f"{target} {variables[0]}", result, findings


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.search")
    parser.add_argument("minutes", type=positive, help="total duration of the search")
    options = parser.parse_args(arguments)
    directory = Path("build/search")
    directory.mkdir(parents=True, exist_ok=True)
    results, findings, status = {}, [], 0
    try:
        for name, result, commands in search(60 * options.minutes, directory):
            results[name] = result
            findings += commands
    except KeyboardInterrupt:
        status = runner.INTERRUPTED
    print(f"\n{runner.table(results, [])}")
    if findings:
        print("To reproduce the findings:", *findings, sep="\n    ")
    found = {0: "no findings", 1: "1 finding"}.get(len(findings), f"{len(findings)} findings")
    print(f"make search: {'interrupted, ' if status else ''}{found}")
    return status or int(bool(findings))


if __name__ == "__main__":
    sys.exit(main())
