"""`python -m jepsen_like upgrades`: from each released package to each of today, under load.

Three members of an old package get a new one as the manual says: followers first, the leader last,
each only after the one before is healthy. Clients write all the time, and go on at the next member
when theirs is away. Nothing that was acknowledged may be lost, and no client may wait for longer
than one change of leader takes. What that takes alone is measured in the same run: the leader is
asked to stop before the upgrade, when all members are old, and after it.

The packages are built out of the commits and kept. `now` is the last commit; its package for
Debian is tried if it is in `dist`.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.campaign.report.result import Stage
from jepsen_like.campaign.runner import ProgressBar
from jepsen_like.campaign.stages import run_test, stage_directory
from jepsen_like.campaign.testrun import ELECTION_MS, Job, TestRun
from jepsen_like.check.result import Verdict, worst
from jepsen_like.cluster import packages
from jepsen_like.cluster.connection import ConnectionLostError, NotSentError, get_once
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.packages import RELEASED, TODAY, NotBuiltError, Package
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault
from jepsen_like.faults.processes import stop
from jepsen_like.options import NO_VERDICT, add_seed, output_directory, set_help
from jepsen_like.workloads.steady import Steady
from jepsen_like.workloads.workload import always

MEMBERS: Final = 3
WORKLOADS: Final = ("keys", "register", "watch")
SECONDS: Final = 20.0  # that a run takes, for the progress
HEALTHY_S: Final = 30.0
REQUEST_TIMEOUT_S: Final = 2.0
# A change of leader takes no longer than the others wait before they replace one that has died.
LONGEST_S: Final = ELECTION_MS / 1000
UPGRADE: Final = "the upgrade"
ALONE: Final = ("leader stops, all old", "leader stops, all new")
ROW: Final = "{:<17} {:<13} {:>6} {:>5} {:>14} {:>21} {:>21}"

Program = tuple[str, ...]


class UpgradeRun(TestRun):
    def __init__(self, job: Job, directory: Path, old: Program, new: Program) -> None:
        super().__init__(job, directory)
        self._new = new
        for number in self.cluster.numbers():
            self.cluster.install(number, old)
        steady = partial(Steady, longest_s=LONGEST_S)
        self.steady = self.load.add("steady", steady, may_continue=always)

    async def inject_faults(self) -> None:
        await self.steady.during(ALONE[0], self._hand_over())
        await self.steady.during(UPGRADE, self._upgrade())
        await self.steady.during(ALONE[1], self._hand_over())

    async def _hand_over(self) -> None:
        """The leader stops, and returns after the others have taken writes without it."""
        leader = await steps.a_leader(self.fault_context)
        await stop(self.fault_context, leader)
        await self.steady.all_write()
        await self._start(leader)

    async def _upgrade(self) -> None:
        """Followers first, the leader last."""
        old = set(self.cluster.numbers())
        while old:
            leader = await steps.a_leader(self.fault_context)
            number = min(old, key=lambda one: one == leader)
            old.remove(number)
            await stop(self.fault_context, number)
            self.cluster.install(number, self._new)
            await self._start(number)

    async def _start(self, number: int) -> None:
        """Start a member, and wait until it reports that it is healthy. Raises Violation."""
        self.cluster.start([number])
        deadline = Deadline(HEALTHY_S)
        while True:
            self.cluster.check_alive()
            with contextlib.suppress(NotSentError, ConnectionLostError, ValueError):
                response = await get_once(
                    self.cluster.address(number), "/health", REQUEST_TIMEOUT_S
                )
                if response.document().get("health") == "true":
                    return
            await deadline.wait(lambda: f"not healthy:\n{self.cluster.member(number).log_tail()}")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    examples = {
        "upgrades --from 1cd5379-plain --to now-plain": "one of them",
        "upgrades --to now-compiled": "from every released package to one",
    }
    set_help(parser, __doc__ or "", examples)
    for flag, every in (("--from", RELEASED), ("--to", TODAY)):
        names = [str(package) for package in every]
        text = f"{', '.join(names)} (all of them)"
        parser.add_argument(
            flag, nargs="+", choices=names, default=names, metavar="PACKAGE", help=text
        )
    add_seed(parser)


def run(options: argparse.Namespace) -> int:
    old, new = vars(options)["from"], options.to
    try:
        programs = installed([one for one in (*RELEASED, *TODAY) if str(one) in (*old, *new)])
    except NotBuiltError as error:
        print(error, file=sys.stderr)
        return NO_VERDICT
    pairs = [pair for pair in itertools.product(old, new) if programs.keys() >= {*pair}]
    print(f"seed {options.seed}")
    print(ROW.format("from", "to", "writes", "lost", "longest pause", *ALONE), flush=True)
    verdicts = []
    with output_directory("kvraft-upgrades-") as place:
        for number, pair in enumerate(pairs):
            fault = Fault(f"upgrade from {pair[0]} to {pair[1]}", 28, steps.heal, MEMBERS)
            job = Job(fault, MEMBERS, options.seed, SECONDS, workloads=WORKLOADS)
            with ProgressBar(number, len(pairs), job, sys.stderr):
                stage, figures = upgraded(job, place, [programs[name] for name in pair])
            print(ROW.format(*pair, *figures), flush=True)
            if stage.verdict != Verdict.PASSED:
                print(f"    {stage.verdict}: {stage.reason}\n    kept: {stage.kept}", flush=True)
            verdicts.append(stage.verdict)
    return worst(verdicts).exit_status


def upgraded(job: Job, place: Path, programs: Sequence[Program]) -> tuple[Stage, list[str]]:
    """One upgrade: its verdict, and the figures of its row."""
    old, new = programs
    stage, test_run = run_test(
        partial(UpgradeRun, old=old, new=new), job, stage_directory(job, place)
    )
    if test_run is None:
        return stage, ["-"] * 5
    steady = test_run.steady
    lost = "-" if test_run.shown is None else str(len(steady.lost()))
    pauses = [steady.pauses_s.get(name) for name in (UPGRADE, *ALONE)]
    texts = ["-" if pause_s is None else f"{pause_s * 1000:.0f} ms" for pause_s in pauses]
    return stage, [str(test_run.recorder.acknowledged), lost, *texts]


def installed(wanted: Sequence[Package]) -> dict[str, Program]:
    """Install the packages; return their command lines by name. Prints why one is omitted."""
    programs = {}
    for package in wanted:
        reason = packages.missing(package)
        if reason:
            print(f"{package} is left out: {reason}", flush=True)
            continue
        if sys.stderr.isatty():
            print(f"\r\x1b[Kinstalling {package}", end="", file=sys.stderr, flush=True)
        programs[str(package)] = packages.install(package)
    if sys.stderr.isatty():
        print("\r\x1b[K", end="", file=sys.stderr, flush=True)
    return programs
