"""Steps that many faults share: choosing victims, waiting for the cluster, and healing.

Victims are chosen at the moment of injection, since the membership and the leader change.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.faults.fault import FaultContext
lazy from jepsen_like.cluster.process_cluster import ProcessCluster

PROGRESS_S: Final = 30.0  # ten elections on a loaded machine; beyond it the cluster hangs
REACH_S: Final = 15.0  # until a process that was started listens to its harness
END_S: Final = 15.0
KILLED: Final = -9
STORM_TERMS: Final = 6  # allows for split votes; an election storm far exceeds it
REQUEST_TIMEOUT_S: Final = 1.0
TERM_S: Final = 3.0  # a member that does not report its term in time is not compared
CATCH_UP_S: Final = 30.0


async def until(what: str, reached: Callable[[], bool], limit_s: float) -> None:
    """Wait for a condition. Raises Violation on timeout."""
    deadline = Deadline(limit_s)
    while not reached():
        await deadline.wait(f"not yet: {what}")


async def wait_for_writes(
    context: FaultContext, writes: int = 1, limit_s: float = PROGRESS_S
) -> None:
    """Wait for more acknowledged writes. Raises Violation on timeout."""
    goal = context.acknowledged + writes
    await until(f"{writes} acknowledged writes", lambda: context.acknowledged >= goal, limit_s)


async def call_harness(
    context: FaultContext, number: int, call: Callable[[], Awaitable[None]]
) -> bool:
    """Call the harness inside a member, retrying while the member starts.

    Returns False if the member has exited or exits meanwhile. Raises Violation if the harness never
    listens, or if the exit was unexpected.
    """
    deadline = Deadline(REACH_S)
    while True:
        context.cluster.check_alive()
        if number not in context.cluster.running():
            return False
        try:
            await call()
        except (FileNotFoundError, ConnectionRefusedError) as error:
            await deadline.wait(f"cannot reach a member's control socket: {error}")
        except ConnectionResetError, BrokenPipeError, asyncio.IncompleteReadError:
            return False
        else:
            return True


async def wait_for_end(
    context: FaultContext, number: int, statuses: tuple[int, ...], within_s: float
) -> None:
    """Wait for an expected exit. Raises Violation on timeout or an unexpected status."""
    status = await context.cluster.ended(number, within_s)
    member = context.cluster.member(number)
    if status is None:
        raise Violation(f"{member.name} did not exit within {within_s:.0f} s:\n{member.log_tail()}")
    if status not in statuses:
        raise Violation(
            f"{member.name} exited with status {status}, expected one of "
            f"{statuses}:\n{member.log_tail()}"
        )


async def wait_until_serving(context: FaultContext, number: int) -> None:
    """Wait until a member serves requests and has a leader. Raises Violation on timeout."""
    member = context.cluster.member(number)
    deadline = Deadline(PROGRESS_S)
    while True:
        context.cluster.check_alive()  # which starts one again that joined too early
        with contextlib.suppress(OSError, LookupError, TypeError, AssertionError):
            if await asyncio.to_thread(member.ready):
                return
        await deadline.wait(lambda: f"{member.name} is not serving:\n{member.log_tail()}")


async def wait_until_all_vote(cluster: ProcessCluster) -> None:
    """Wait until all added members are voters. Raises Violation on timeout.

    Until then the cluster tolerates fewer faults than its size suggests.
    """
    deadline = Deadline(PROGRESS_S)
    while cluster.joining and not await _count_all(cluster):
        cluster.check_alive()
        await deadline.wait("the added members were not promoted to voters")
    cluster.joining.clear()


async def _count_all(cluster: ProcessCluster) -> bool:
    """True if all members report that all are voters; a server without the metric counts."""
    responses = await cluster.get_all(cluster.numbers(), "/metrics", REQUEST_TIMEOUT_S)
    return responses is not None and all(
        response.metric("kvraft_voters") in (cluster.size, None) for response in responses
    )


async def a_leader(context: FaultContext) -> int:
    """The leader, or any member if none claims to be the leader."""
    leader = await context.cluster.leader()
    return leader if leader in context.cluster.numbers() else context.cluster.pick(context.rng)


async def leader_or_any(context: FaultContext) -> int:
    """The leader half of the time, else any member."""
    if context.rng.random() < 0.5:
        return await a_leader(context)
    return context.cluster.pick(context.rng)


async def store_index(cluster: ProcessCluster, number: int) -> int:
    """The store index of a member's local state; 0 if it does not respond."""
    return await _header(cluster, number, "x-etcd-index", REQUEST_TIMEOUT_S)


async def _header(cluster: ProcessCluster, number: int, name: str, timeout_s: float) -> int:
    response = await cluster.get(number, "/v2/keys/", timeout_s)
    return 0 if response is None else int(response.headers.get(name, "0"))


async def catch_up(cluster: ProcessCluster, number: int) -> int:
    """Wait until a member has reached the index that others are at now; which that is.

    Raises Violation if it never does.
    """
    goal = max([await store_index(cluster, other) for other in cluster.numbers()])
    deadline = Deadline(CATCH_UP_S)
    while await store_index(cluster, number) < goal:
        cluster.check_alive()
        await deadline.wait(f"{cluster.member(number).name} does not catch up to index {goal}")
    return goal


async def highest_term(context: FaultContext) -> int:
    """The highest term that a member of the cluster knows of."""
    cluster = context.cluster
    return max([await _header(cluster, n, "x-raft-term", TERM_S) for n in cluster.numbers()])


def check_no_storm(before: int, after: int, cause: str) -> None:
    """Raises Violation if there was election after election between these two terms."""
    if after - before > STORM_TERMS:
        raise Violation(f"{after - before} terms because of {cause}")


async def start_again(context: FaultContext, numbers: list[int], spread_s: float = 1.0) -> None:
    """Start members that are down, in any order, at different moments."""
    context.rng.shuffle(numbers)
    for number in numbers:
        await asyncio.sleep(context.rng.uniform(0.0, spread_s) ** 2)
        if number not in context.cluster.running():
            context.cluster.start([number])


async def heal(context: FaultContext) -> None:
    """Undo every active fault of links, clocks, disks and failpoints; safe at any time."""
    cluster = context.cluster
    if cluster.network is not None:
        await asyncio.to_thread(cluster.network.heal)
    if cluster.clocks is not None:
        cluster.clocks.heal()
    if cluster.disks is not None:
        cluster.disks.heal()
    if cluster.config.harnessed:
        await disarm(context)


async def disarm(context: FaultContext) -> None:
    """Disarm all failpoints, and repair all disks."""
    for number in context.cluster.running():
        control = context.cluster.control(number)
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            await control.disarm()
            await control.disk(sync_delay_s=0.0, failing_syncs=0, full=False, short_writes=False)


type Victims = Callable[[FaultContext], Awaitable[list[int]]]


async def one(context: FaultContext) -> list[int]:
    return [context.cluster.pick(context.rng)]


async def leader(context: FaultContext) -> list[int]:
    return [await a_leader(context)]


async def majority(context: FaultContext) -> list[int]:
    """The smallest majority of the members."""
    return context.rng.sample(context.cluster.numbers(), context.cluster.size // 2 + 1)


async def everybody(context: FaultContext) -> list[int]:
    return context.cluster.numbers()


async def anybody(context: FaultContext) -> list[int]:
    chosen: Victims = context.rng.choice((one, leader, majority, everybody))
    return await chosen(context)
