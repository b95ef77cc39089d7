"""Process faults: members are killed (SIGKILL), paused (SIGSTOP), kept down, or upgraded.

A kill at a random moment usually hits an idle member. So most kills are delayed until a write is in
flight, because only then can data be lost.
"""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults import steps
from jepsen_like.faults.fault import WITH_KVRAFTCTL, Fault, FaultContext, Inject
from jepsen_like.faults.steps import Victims, everybody, leader, majority, one

PENDING_SHARE: Final = 10 / 11  # kills are 10 times more likely during a write
PENDING_LIMIT_S: Final = 0.5
PENDING_POLL_S: Final = 0.001
DOWN_S: Final = 1.5  # maximum downtime of a killed member
PAUSE_S: Final = (1.0, 30.0)
IN_FLIGHT_S: Final = 1.0  # time for responses sent before a kill to arrive
WITHOUT_MAJORITY_S: Final = 3.0


def restore(cluster: ProcessCluster) -> None:
    """Start and resume all members, observers and daemons; removed members are left alone."""
    for number in list(cluster.paused):
        cluster.resume(number)
    running = set(cluster.running())
    cluster.start(number for number in cluster.servers() if number not in running)
    restore_daemons(cluster)


def restore_daemons(cluster: ProcessCluster) -> None:
    """Start and resume all daemons that should be running."""
    for daemon in cluster.daemons:
        daemon.resume()
        if daemon.active and not daemon.running and not daemon.leaving:
            daemon.start()


async def kill(context: FaultContext, numbers: list[int]) -> None:
    """Kill the members simultaneously, and restart them one at a time."""
    if context.rng.random() < PENDING_SHARE:
        await a_write_is_pending(context)
    await context.cluster.kill(numbers)
    context.note(f"killed {names(numbers)}")
    context.rng.shuffle(numbers)
    for number in numbers:
        await asyncio.sleep(DOWN_S * context.rng.random() ** 2)
        context.cluster.start([number])


async def a_write_is_pending(context: FaultContext) -> None:
    """Wait briefly for a write to be in flight; there may be no member that accepts one."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + PENDING_LIMIT_S
    while not context.pending:
        if loop.time() > deadline_s:
            return
        await asyncio.sleep(PENDING_POLL_S)


async def pause(context: FaultContext, numbers: list[int]) -> None:
    """Pause the members for 1 to 30 seconds; short pauses are more likely."""
    shortest_s, longest_s = PAUSE_S
    longest_s = max(shortest_s, min(longest_s, context.left_s))
    seconds = shortest_s * (longest_s / shortest_s) ** context.rng.random()
    for number in numbers:
        context.cluster.pause(number)
    context.note(f"paused {names(numbers)} for {seconds:.1f} s")
    await asyncio.sleep(seconds)
    for number in numbers:
        context.cluster.resume(number)


def names(numbers: Iterable[int]) -> str:
    """The names of the members, as in their logs."""
    return ", ".join(f"m{number + 1}" for number in sorted(numbers))


def on(victims: Victims, inject: Callable[[FaultContext, list[int]], Awaitable[None]]) -> Inject:
    """Inject a fault into the members that `victims` chooses at that moment."""

    async def act(context: FaultContext) -> None:
        await inject(context, await victims(context))

    return act


async def _kill_again(context: FaultContext) -> None:
    """Kill a member, and kill it again while it restarts."""
    number = context.cluster.pick(context.rng)
    for _ in range(context.rng.randint(2, 4)):
        await kill(context, [number])
        await asyncio.sleep(context.rng.uniform(0.05, 1.0))


async def _without_majority(context: FaultContext) -> None:
    """Without a quorum no write is acknowledged, but the survivors still serve local reads."""
    cluster = context.cluster
    numbers = await majority(context)
    await cluster.kill(numbers)
    context.note(f"killed {names(numbers)}, a majority, for {WITHOUT_MAJORITY_S:.0f} s")
    await asyncio.sleep(IN_FLIGHT_S)
    before = context.acknowledged
    await asyncio.sleep(WITHOUT_MAJORITY_S)
    for number in set(cluster.numbers()).difference(numbers):
        if not await steps.store_index(cluster, number):
            raise Violation(f"{names([number])} does not serve local reads without a quorum")
    if context.acknowledged > before:
        raise Violation(
            f"{context.acknowledged - before} writes were acknowledged without a quorum"
        )
    cluster.start(numbers)
    await steps.wait_for_writes(context)


async def _anything(context: FaultContext) -> None:
    """Inject a random process fault, most often the kill of one member."""
    acts = list(SHARES) if context.cluster.size > 1 else list(SHARES_ALONE)
    shares = [SHARES[act] for act in acts]
    await context.rng.choices(acts, shares)[0](context)


_kill_one, _kill_leader = on(one, kill), on(leader, kill)
_kill_majority, _kill_all = on(majority, kill), on(everybody, kill)
_pause_one, _pause_leader = on(one, pause), on(leader, pause)

SHARES: Final[dict[Inject, int]] = {
    _kill_one: 25,
    _kill_leader: 22,
    _kill_majority: 12,
    _kill_all: 12,
    _kill_again: 12,
    _pause_one: 8,
    _pause_leader: 9,
}
SHARES_ALONE: Final = (_kill_one, _kill_again, _pause_one)
ANYTHING: Final = Fault("kill and pause random members", 1, _anything)


# --- rows 18 and 19: absence --------------------------------------------------------------------
# A member is down until the others have discarded the entries it needs. It then catches up from a
# snapshot, which includes the membership and the event history, and perhaps from a second one.

# Harnessed members keep few entries after a snapshot; other members keep 5000.
SNAPSHOTTING: Final = ClusterConfig(harnessed=True, flags=("--snapshot-count=50",))
ENOUGH_WRITES: Final = 400  # enough for several snapshots and a log compaction
AWAY_LIMIT_S: Final = 60.0


async def away(context: FaultContext, writes: int) -> int:
    """Kill a member, restart it after `writes` writes, and return its number."""
    number = context.cluster.pick(context.rng)
    await context.cluster.kill([number])
    context.note(f"{names([number])} is down for {writes} writes")
    await steps.wait_for_writes(context, writes, AWAY_LIMIT_S)
    context.cluster.start([number])
    return number


async def _long_absence(context: FaultContext) -> None:
    await away(context, ENOUGH_WRITES)


async def _two_absences(context: FaultContext) -> None:
    """Take a member down twice, so that it receives a second snapshot while it installs the first.

    The member is also killed in between.
    """
    number = await away(context, ENOUGH_WRITES)
    await asyncio.sleep(context.rng.uniform(0.0, 1.5))
    await kill(context, [number])
    await steps.wait_for_writes(context, context.rng.choice((50, 100, 200)), AWAY_LIMIT_S)


# --- row 28: mixed versions ---------------------------------------------------------------------
# Half of the members start on the previous release. They are upgraded in turn, gracefully or by a
# kill, until one old member is left. Meanwhile members are killed and paused, so each kind leads.

UPGRADE_SHARE: Final = 0.4
STOPPED: Final = (0, -signal.SIGTERM)


async def _mix_versions(context: FaultContext) -> None:
    old = sorted(context.cluster.programs)
    if len(old) > 1 and context.rng.random() < UPGRADE_SHARE:
        await _upgrade(context, context.rng.choice(old))
    else:
        await ANYTHING.inject(context)


async def stop(context: FaultContext, number: int) -> None:
    """Stop a member gracefully; a leader transfers leadership first. Raises Violation."""
    context.cluster.expected_exits[number] = "it was asked to stop"
    os.kill(context.cluster.member(number).pid, signal.SIGTERM)
    await steps.wait_for_end(context, number, STOPPED, steps.END_S)


async def finish_upgrade(context: FaultContext) -> None:
    """Upgrade the remaining members, because only those of one release compare their digests."""
    for number in sorted(context.cluster.programs.keys() & context.cluster.numbers()):
        await _upgrade(context, number)


async def _stop_or_kill(context: FaultContext, number: int) -> None:
    if context.rng.random() < 0.5:
        await context.cluster.kill([number])
    else:
        await stop(context, number)


async def _upgrade(context: FaultContext, number: int) -> None:
    cluster = context.cluster
    await _stop_or_kill(context, number)
    cluster.install(number)
    context.note(f"upgraded {names([number])}")
    cluster.start([number])
    await steps.wait_until_serving(context, number)


# --- row 24: kvraftctl's watches ----------------------------------------------------------------

WATCH_COMMANDS: Final = ClusterConfig(workloads=("watch-commands",))
FREEZE_S: Final = 22.0  # longer than a watch may stay with a frozen member


async def _rolling_restart(context: FaultContext) -> None:
    """Restart each member in turn, gracefully or by a kill."""
    cluster = context.cluster
    for number in context.rng.sample(cluster.numbers(), cluster.size):
        await _stop_or_kill(context, number)
        context.note(f"restarted {names([number])}")
        cluster.start([number])
        await steps.wait_until_serving(context, number)


async def _freeze(context: FaultContext, numbers: list[int]) -> None:
    for number in numbers:
        context.cluster.pause(number)
    context.note(f"paused {names(numbers)} for {FREEZE_S:.0f} s")
    await asyncio.sleep(FREEZE_S)


FAULTS: Final = (
    Fault("kill one", 1, _kill_one),
    Fault("kill the leader", 1, _kill_leader, 3),
    Fault("kill a majority", 1, _kill_majority, 3),
    Fault("kill all", 1, _kill_all, 3),
    Fault("lose quorum temporarily", 1, _without_majority, 3),
    Fault("kill one repeatedly", 3, _kill_again),
    Fault("pause one", 4, _pause_one),
    Fault("pause the leader", 4, _pause_leader, 3),
    Fault("pause under kvraftctl", 4, _pause_leader, 3, ClusterConfig(workloads=WITH_KVRAFTCTL)),
    Fault("pause a majority", 4, on(majority, pause), 3),
    ANYTHING,
    Fault(
        "kill and pause under watch consumers",
        24,
        _anything,
        3,
        ClusterConfig(workloads=("consumers",)),
    ),
    Fault("rolling restart under kvraftctl watch", 24, _rolling_restart, 3, WATCH_COMMANDS),
    Fault("freeze one under kvraftctl watch", 24, on(one, _freeze), 3, WATCH_COMMANDS),
    Fault("long outage", 18, _long_absence, 3, SNAPSHOTTING),
    Fault("consecutive snapshots", 19, _two_absences, 3, SNAPSHOTTING),
    Fault("mixed versions", 28, _mix_versions, 3, ClusterConfig(released=True)),
)
