"""Rows 9 to 11: disks that fail, write short, fill up or are slow.

A failed sync must stop the process, with a message and a nonzero status: the disk's content is
unknown from then on, so nothing may be acknowledged. A member must survive a full disk: writes are
rejected, it reports its status, and it recovers when there is space again. It serves reads unless
it sends its clients to other members.
"""

import asyncio
import errno
import os
from functools import partial
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster import strace
from jepsen_like.cluster.config import HARNESSED, ClusterConfig, DiskMode
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.steps import Victims, everybody, leader, one

FAILED: Final = 1
"""The exit status of a process whose disk has failed."""
SMALL: Final = ClusterConfig(disk=DiskMode.SMALL, flags=("--snapshot-count=100",))
READ_S: Final = 5.0
SENDS_AWAY: Final = "sending clients to other members"


async def fail_call(context: FaultContext, point: str = "") -> None:
    """A disk call returns an input/output error: at this failpoint, or else the next sync."""
    number = await steps.leader_or_any(context)
    context.cluster.expected_exits[number] = "a failing disk"
    control = context.cluster.control(number)
    if point:
        arm = partial(control.arm, point, "error", context.rng.randint(1, 3))
    else:
        arm = partial(control.disk, failing_syncs=1)
    await steps.call_harness(context, number, arm)
    await _ends_and_returns(context, number)


async def fail_system_call(context: FaultContext) -> None:
    """Fail a sync with `strace`, on a member that runs without the harness."""
    cluster = context.cluster
    number = cluster.pick(context.rng)
    cluster.expected_exits[number] = "a failing sync"
    with strace.injected(cluster.member(number).pid, "fdatasync", "error=EIO:when=1"):
        await _ends_and_returns(context, number)


async def _ends_and_returns(context: FaultContext, number: int) -> None:
    """The process must exit and log the reason. Then it is restarted."""
    await steps.wait_for_end(context, number, (FAILED,), steps.END_S)
    member = context.cluster.member(number)
    if os.strerror(errno.EIO).lower() not in member.log_tail().lower():
        raise Violation(f"{member.name} exited without logging the cause:\n{member.log_tail()}")
    await steps.start_again(context, [number])
    await steps.wait_for_writes(context)


async def slow_down(context: FaultContext, victims: Victims) -> None:
    """Delay every sync; no member may exit."""
    delay_s = 0.1 * 100 ** context.rng.random()
    context.note(f"each sync takes {delay_s:.1f} s")
    await _disturb(context, await victims(context), delay_s)


async def write_short(context: FaultContext) -> None:
    """Make all disks perform short writes; no member may exit."""
    await _disturb(context, context.cluster.numbers(), 0.0)


async def _disturb(context: FaultContext, numbers: list[int], delay_s: float) -> None:
    before = await steps.highest_term(context)
    for number in numbers:
        disk = context.cluster.control(number).disk
        how = partial(disk, sync_delay_s=delay_s, short_writes=not delay_s)
        await steps.call_harness(context, number, how)
    await asyncio.sleep(min(5.0, context.rng.uniform(1.0, 2.0) + delay_s))
    if not delay_s or _is_minority(context, numbers):
        await steps.wait_for_writes(context)
    await steps.heal(context)
    await steps.wait_for_writes(context)
    after = await steps.highest_term(context)
    steps.check_no_storm(before, after, "misbehaving disks")  # heartbeats continue


async def run_full(context: FaultContext, victims: Victims) -> None:
    """There is no space any more, then there is again: on small file systems, or lossy disks."""
    numbers, disks = await victims(context), context.cluster.disks
    for number in numbers:
        if disks is not None:
            await asyncio.to_thread(disks.fill, number)
        else:
            await steps.call_harness(
                context, number, partial(context.cluster.control(number).disk, full=True)
            )
    minority = _is_minority(context, numbers)
    # While all disks are full nearly every outcome is unknown, which proves little.
    await asyncio.sleep(context.rng.uniform(0.5, 3.0 if minority else 1.0))
    for number in numbers:
        await _still_reads(context, number)
    if minority:
        await steps.wait_for_writes(context)
    await steps.heal(context)
    await steps.wait_for_writes(context)


def _is_minority(context: FaultContext, numbers: list[int]) -> bool:
    """True if the other members form a quorum without these."""
    return len(numbers) <= (context.cluster.size - 1) // 2


async def _still_reads(context: FaultContext, number: int) -> None:
    member = context.cluster.member(number)
    try:
        response = await asyncio.to_thread(member.call, "GET", "/v2/keys/", None, READ_S)
    except OSError as error:
        log = member.log_file.read_text(errors="replace")
        if not (isinstance(error, ConnectionError) and SENDS_AWAY in log):
            raise Violation(f"{member.name} serves no reads on a full disk: {error}") from error
        response = await asyncio.to_thread(member.call, "GET", "/v2/stats/self", None, READ_S)
    if response.status != 200:
        raise Violation(f"{member.name} reads on a full disk: {response}")


def _failing(name: str, point: str) -> Fault:
    return Fault(name, 9, partial(fail_call, point=point), 1, HARNESSED)


FAULTS: Final = (
    _failing("sync fails", ""),
    _failing("write to the log fails", "before log write"),
    _failing("sync of a directory fails", "before directory sync"),
    _failing("sync of a snapshot fails", "before snapshot sync"),
    Fault("sync fails in the system call", 9, fail_system_call, needs=("strace",)),
    Fault("short writes", 9, write_short, 1, HARNESSED),
    Fault("disk of one is full", 10, partial(run_full, victims=one), 1, HARNESSED),
    Fault("all disks are full", 10, partial(run_full, victims=everybody), 1, HARNESSED),
    Fault("file system of one is full", 10, partial(run_full, victims=one), 1, SMALL),
    Fault("file systems of all are full", 10, partial(run_full, victims=everybody), 1, SMALL),
    Fault("slow sync of one", 11, partial(slow_down, victims=one), 1, HARNESSED),
    Fault("slow sync of the leader", 11, partial(slow_down, victims=leader), 3, HARNESSED),
    Fault("slow sync of all", 11, partial(slow_down, victims=everybody), 1, HARNESSED),
)
