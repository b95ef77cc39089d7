"""Checks that each seed of the simulator has one trace on both builds: `make same-traces`.

`python -m tests.support.traces print` runs on the compiled build. Its output is piped into
`python -m tests.support.traces compare`, which runs the same seeds on the plain build.
"""

import argparse
import sys
from collections.abc import Iterator

from jepsen_like.options import run_seeds
from jepsen_like.sim.run import prepared_run
from kvraft.lib.versions import BUILD

SEEDS = range(1001, 1011)  # `make sim-nightly` checks that they pass


def trace(seed: int, v3: bool) -> str:
    result = prepared_run(seed, v3=v3).execute()
    outcome = "failed" if result.failure else "passed"
    counts = sorted([*result.counts.items(), *result.faults.items()])
    return f"{outcome}, {result.events} events, fingerprint {result.fingerprint}, {counts}"


def traces() -> Iterator[tuple[str, str]]:
    """Yield the flags that repeat each run, and its trace."""
    for v3 in (False, True):
        found = run_seeds(lambda seed, v3=v3: trace(seed, v3), SEEDS, jobs=1)
        for seed, text in zip(SEEDS, found, strict=True):
            yield f"--seed {seed}{' --v3' if v3 else ''}", text


def compare(lines: Iterator[str]) -> int:
    builds = BUILD, next(lines, "missing")
    if builds != ("plain", "compiled"):
        print("expected a plain and a compiled build, but they are {} and {}".format(*builds))
        return 1
    runs = differences = 0
    for flags, plain in traces():
        compiled = next(lines, "missing")
        runs += 1
        if compiled != plain:
            differences += 1
            print(f"sim {flags} differs:\n    plain:    {plain}\n    compiled: {compiled}")
    print(f"{runs} runs, {differences} failed")
    return int(differences > 0)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.traces")
    parser.add_argument("command", choices=("print", "compare"))
    if parser.parse_args(arguments).command == "compare":
        return compare(line.rstrip("\n") for line in sys.stdin)
    print(BUILD, flush=True)
    for _, text in traces():
        print(text, flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
