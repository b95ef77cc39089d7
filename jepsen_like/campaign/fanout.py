"""`python -m jepsen_like fanout`: tens of thousands of watchers on observers under faults.

Three members and a tree of twelve observers are killed, paused and partitioned at random, during a
few changes per second. Watchers connect to observers only. When its connection ends or falls
silent, a watcher resumes elsewhere with `waitIndex`, as any client does. In the end each must have
received every change of its directory, once and in order.
"""

import argparse
import sys
import time
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.campaign import experiment
from jepsen_like.campaign.plan import SIZES
from jepsen_like.campaign.testrun import Job, TestRun
from jepsen_like.cluster.connection import Connection, NotSentError
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.members import raise_file_limit
from jepsen_like.faults import observers
from jepsen_like.faults.fault import Fault, Mix
from jepsen_like.options import NO_VERDICT, natural, positive
from jepsen_like.workloads.fanout.load import FanoutWorkload

MINUTES: Final = 10.0
WATCHERS: Final = 20_000
OBSERVERS: Final = 12
START_S: Final = 120.0  # for processes to load, and watchers to return
RECONNECTED_SHARE: Final = 0.9  # of all watchers, before the next injection
MAX_OBSERVERS: Final = 2  # observers at each process: half of twelve find no place at three members


class FanoutRun(TestRun):
    """A test run whose only workload is the watchers."""

    def __init__(self, job: Job, directory: Path, watchers: int) -> None:
        self._watchers = watchers
        super().__init__(job, directory)

    def add_workloads(self) -> None:
        self.fanout = self.load.add("crowd", partial(FanoutWorkload, watchers=self._watchers))

    def status(self) -> str:
        return f", {self.fanout.open} watching, {self.fanout.events} events"

    def figures(self) -> dict[str, object]:
        injected = sum(one.until_s > one.at_s for one in self.fault_context.injections)
        return {"faults injected": injected, **self.fanout.figures}

    async def execute(self) -> None:
        try:
            await super().execute()
        finally:
            await self.fanout.close()

    async def inject_faults(self) -> None:
        """See `TestRun.inject_faults`; their time begins when all watchers are there."""
        await self.fanout.opened.wait()
        self.began_ns = time.monotonic_ns()
        self.fault_context.begin(self.job.seconds)
        await super().inject_faults()

    async def inject(self) -> None:
        """Inject one fault, and wait until all members listen and most watchers have reconnected.

        So the machine sets the pace: a kill sends thousands of watchers to other observers, and the
        next fault must not hit them while they reconnect.
        """
        await super().inject()
        deadline = Deadline(START_S)
        for number in self.cluster.numbers():
            while not await self._listens(number):
                await deadline.wait(f"member {number + 1} is not listening")
        reports = self.fanout.reports + 2  # the first may predate the fault
        while (
            self.fanout.reports < reports
            or self.fanout.open < RECONNECTED_SHARE * self.fanout.watchers
        ):
            await deadline.wait(f"only {self.fanout.open} watchers are connected")

    async def _listens(self, number: int) -> bool:
        try:
            connection = await Connection.open(self.cluster.address(number))
        except NotSentError:
            return False
        connection.close()
        return True


def add_arguments(parser: argparse.ArgumentParser) -> None:
    examples = {"fanout --minutes 1 --watchers 2000 --observers 4": "a short trial run"}
    experiment.add_arguments(parser, __doc__ or "", examples)
    add = parser.add_argument
    add(
        "--minutes",
        type=positive,
        default=MINUTES,
        help="duration of the faults in minutes (default: 10)",
    )
    add("--members", type=int, choices=SIZES[1:], default=3, help="number of members (default: 3)")
    add(
        "--observers",
        type=natural,
        default=OBSERVERS,
        help=f"number of observers (default: {OBSERVERS})",
    )
    add(
        "--watchers",
        type=natural,
        default=WATCHERS,
        help=f"total number of watchers (default: {WATCHERS})",
    )


def run(options: argparse.Namespace) -> int:
    raise_file_limit()
    faults = with_observers(observers.FAULTS, options.observers)
    if reason := faults[0].missing():
        print(f"cannot run on this machine: {reason}", file=sys.stderr)
        return NO_VERDICT
    print(
        f"{options.watchers} watchers at {options.observers} observers of "
        f"{options.members} members, {options.minutes:g} minutes of faults",
        flush=True,
    )
    mix = Mix("members and observers", observers.ROW, faults)
    job = Job(mix, options.members, options.seed, options.minutes * 60)
    make = partial(FanoutRun, watchers=options.watchers)
    one = partial(experiment.run_job, make, job, "kvraft", keep=options.keep)
    return experiment.status(experiment.run_all([one], options))


def with_observers(faults: Iterable[Fault], count: int) -> tuple[Fault, ...]:
    """The same faults, in a cluster with `count` observers."""
    return tuple(
        replace(
            fault,
            config=fault.config._replace(
                observers=count, flags=(f"--max-observers={MAX_OBSERVERS}",)
            ),
        )
        for fault in faults
    )
