"""Processes that take turns holding one lock of the client library.

They are killed and paused like daemons. No process may consider the lock held after another has
acquired it, and later holders have greater fencing indexes. A killed or paused holder blocks the
others no longer than the lock's TTL.
"""

import asyncio
import re
import sys
from collections.abc import Iterable
from typing import Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.daemon import Daemon, retire
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.lock_holder import HOLD, TAKE
from jepsen_like.workloads.workload import BEGIN_S, Context

PROGRAM: Final = (sys.executable, "-m", "jepsen_like.workloads.lock_holder")
KINDS: Final = ("async", "async", "sync")
LOCK: Final = "jepsen"
TTL_S: Final = 5
FREE_S: Final = 2 * TTL_S  # time limit for acquiring the lock after the last fault
POLL_S: Final = 0.1
_LINE: Final = re.compile(rf"^({TAKE}|{HOLD}) (\d+) (\d+)$", re.MULTILINE)


class HolderLine(NamedTuple):
    at_ns: int
    kind: str
    who: str
    fence: int


def parse_lines(who: str, text: str) -> list[HolderLine]:
    return [HolderLine(int(at), kind, who, int(fence)) for kind, at, fence in _LINE.findall(text)]


def check_holders(lines: Iterable[HolderLine]) -> list[str]:
    """Check that no two holders overlapped, and that fencing indexes increased."""
    problems = []
    newest: HolderLine | None = None
    for line in sorted(lines):
        if line.kind == TAKE:
            if newest is not None and line.fence <= newest.fence:
                problems.append(f"{line} came after {newest}")
            newest = line
        elif newest is not None and line.fence < newest.fence:
            late_s = (line.at_ns - newest.at_ns) / 1e9
            problems.append(f"{line.who} still held the lock {late_s:.3f} s after {newest}")
    return problems


class ClientLocks:
    name = "locks"

    def __init__(self, context: Context) -> None:
        cluster = context.cluster
        self._programs = [
            Daemon(
                self.name,
                f"holder{number}",
                (*PROGRAM, kind, LOCK, str(TTL_S), *cluster.client_urls()),
                cluster.directory / f"holder{number}.log",
            )
            for number, kind in enumerate(KINDS)
        ]
        cluster.daemons += self._programs
        self._problems: list[str] = []

    async def run(self, stopped: asyncio.Event) -> None:
        for program in self._programs:
            program.start()
        deadline = Deadline(BEGIN_S, POLL_S)
        while len({line.who for line in self._lines()}) < len(KINDS):
            await deadline.wait("some processes never acquire the lock")
        for program in self._programs:
            program.active = True
        await stopped.wait()

    async def finish(self) -> None:
        """Wait until a process acquires the lock once more."""
        before = max(line.fence for line in self._lines())
        deadline = Deadline(FREE_S, POLL_S)
        try:
            while max(line.fence for line in self._lines()) == before:
                await deadline.wait("no process acquires the lock after all faults ended")
        except Violation as violation:
            self._problems.append(str(violation))
        await retire(self._programs)

    def check(self) -> CheckResult:
        lines = self._lines()
        taken = sum(line.kind == TAKE for line in lines)
        text = (
            f"acquired {taken} times by {len(KINDS)} processes, confirmed as held "
            f"{len(lines) - taken} times"
        )
        return CheckResult.from_problems(self._problems + check_holders(lines), text, taken)

    def _lines(self) -> list[HolderLine]:
        return [
            line
            for program in self._programs
            if program.log_file.exists()
            for line in parse_lines(program.name, program.log_file.read_text(errors="replace"))
        ]
