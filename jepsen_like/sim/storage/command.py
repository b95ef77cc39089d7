"""`python -m jepsen_like fuzz`: every corruption and every power cut on a small log."""

import argparse
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

from jepsen_like.options import PROGRAM, natural, set_help
from jepsen_like.sim.storage import corruption, cuts
from jepsen_like.sim.storage.history import RecoveryOutcome, RecoveryResult

ALL_BITS: Final = 8
MOST: Final = 256
SHOWN: Final = 10
BAR_EVERY: Final = 500


EXAMPLES: Final = {
    "fuzz": "flip every bit of every byte (two minutes)",
    "fuzz --bits 1 --most 16": "flip one bit of each byte (a few seconds)",
}


class FuzzCase(NamedTuple):
    kind: str
    name: str
    result: RecoveryResult


class Tally:
    def __init__(self) -> None:
        self.counts: Counter[tuple[str, RecoveryOutcome]] = Counter()
        self.wrong: list[str] = []

    def add(self, case: FuzzCase) -> None:
        outcome, reason = case.result
        self.counts[case.kind, outcome] += 1
        if outcome is RecoveryOutcome.WRONG:
            self.wrong.append(f"{case.kind}: {case.name}: {reason}")
        total = self.counts.total()
        if total % BAR_EVERY == 0 and sys.stderr.isatty():
            print(f"\r{total} cases, {len(self.wrong)} wrong ", end="", file=sys.stderr, flush=True)

    def lines(self) -> list[str]:
        width = max(len(kind) for kind, _ in self.counts)
        return [
            f"{count:>8}  {kind:<{width}}  {outcome}"
            for (kind, outcome), count in sorted(self.counts.items())
        ]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    what = (
        "Test recovery from every corruption of a small log, and from a power cut at every disk "
        "call."
    )
    set_help(parser, what, EXAMPLES)
    parser.add_argument(
        "--bits",
        type=int,
        default=ALL_BITS,
        choices=range(ALL_BITS + 1),
        help="number of bits to flip in each byte (default: 8)",
    )
    parser.add_argument(
        "--most",
        type=natural,
        default=MOST,
        help=f"maximum number of crash states to try per power cut (default: {MOST})",
    )
    parser.add_argument(
        "--seed",
        type=int,
        default=0,
        help="random seed for sampling bits and crash states (default: 0)",
    )


def corruptions(bits: int, seed: int) -> Iterator[FuzzCase]:
    """All corruptions with their results; `bits` bits of each byte are flipped."""
    rng = random.Random(seed)
    for stored in corruption.histories():
        for case in corruption.cases(stored, bits, rng):
            yield FuzzCase(
                case.kind, f"{stored.history}: {case.name}", corruption.check(stored, case)
            )


def power_cuts(most: int, seed: int) -> Iterator[FuzzCase]:
    """All power cuts with their results, with at most about `most` crash states for each."""
    for cut in cuts.cuts(most, random.Random(seed)):
        yield FuzzCase(cut.kind, cut.name, cuts.check(cut))


def run(options: argparse.Namespace) -> int:
    began_s = time.monotonic()
    tally = Tally()
    seed = options.seed
    for case in chain(corruptions(options.bits, seed), power_cuts(options.most, seed)):
        tally.add(case)
    if sys.stderr.isatty():
        print(file=sys.stderr)
    for line in tally.lines():
        print(line)
    for line in tally.wrong[:SHOWN]:
        print(line)
    if tally.wrong:
        print(f"again: {PROGRAM} fuzz --seed {seed} --bits {options.bits} --most {options.most}")
    seconds = time.monotonic() - began_s
    state = f"{len(tally.wrong)} WRONG" if tally.wrong else "none wrong"
    print(f"{tally.counts.total()} cases in {seconds:.0f} s, seed {options.seed}: {state}")
    return 1 if tally.wrong else 0
