"""Row 20: members are added and removed while others are killed, paused or partitioned.

Each injection is one scenario: an operator changes the membership, perhaps a member fails at the
worst moment, and then the cluster must become whole: all members are up and have published their
names, removed ones have exited, and writes succeed. The cluster's size stays near the initial one.
"""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.members import free_ports
from jepsen_like.cluster.membership import RETRY_S, STEP_S, MembershipChanges, members_request
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.partition import between, network
from jepsen_like.faults.processes import names, pause, restore
from jepsen_like.faults.steps import a_leader, catch_up, wait_for_writes, wait_until_all_vote

SMALLEST: Final = 3
LARGEST: Final = 6
REJECTIONS: Final = 3
LATER_S: Final = (0.0, 0.005, 0.02, 0.05, 0.1, 0.3)
"""Delays from the start of a membership change to the fault that interrupts it."""


class Operator:
    def __init__(self, context: FaultContext) -> None:
        self.context = context
        self.cluster = context.cluster
        self.rng: random.Random = context.rng
        self.changes = MembershipChanges(context.cluster, context.rng)

    def any_member(self) -> int:
        return self.cluster.pick(self.rng)

    @contextlib.asynccontextmanager
    async def meanwhile(
        self, happens: Callable[[], Coroutine[Any, Any, None]]
    ) -> AsyncIterator[None]:
        """Let something happen a moment after the change inside has begun, maybe after its end."""

        async def later() -> None:
            await asyncio.sleep(self.rng.choice(LATER_S))
            await happens()

        task = asyncio.create_task(later())
        try:
            yield
            await task
        finally:
            task.cancel()

    async def disrupt_leader(self) -> None:
        """Kill the leader and start it again, or pause it for a while."""
        leader = await a_leader(self.context)
        if leader not in self.cluster.running():
            return
        if self.rng.random() < 0.25:
            await pause(self.context, [leader])
            return
        await self.cluster.kill([leader])
        self.context.note(f"killed {names([leader])}, the leader")
        await asyncio.sleep(self.rng.uniform(0.0, 2.0))
        self.cluster.start([leader])

    async def kill_all(self) -> None:
        """Kill all members, and start them one after the other."""
        numbers = self.cluster.running()
        await self.cluster.kill(numbers)
        self.context.note("killed all")
        self.rng.shuffle(numbers)
        for number in numbers:
            await asyncio.sleep(self.rng.uniform(0.0, 0.5))
            self.cluster.start([number])

    async def nothing(self) -> None:
        """Inject no fault during the change."""

    async def add(self) -> int:
        """Add a member, and start it."""
        number = await self.changes.added()
        self.cluster.start([number])
        self.context.note(f"added {names([number])}")
        return number

    async def remove(self, number: int) -> None:
        """Remove a member; its process has to end."""
        await self.changes.removed(number)
        self.context.note(f"removed {names([number])}")

    async def accepted(self, method: str, rest: str, body: dict[str, Any] | None) -> bool:
        """Request a change until the response is definite; return True if it was made.

        A rejection is status 500, with the reason only in the server's log, so it must repeat.
        """
        cluster = self.cluster
        deadline = Deadline(STEP_S, RETRY_S)
        last: object = None
        rejections = 0
        while rejections < REJECTIONS:
            via = self.rng.choice([n for n in cluster.running() if n in cluster.present])
            try:
                status, text = await asyncio.to_thread(
                    members_request, cluster.member(via), method, rest, body
                )
            except OSError as error:
                last = error
            else:
                last = status, text
                if status in (200, 201, 204):
                    return True
                rejections += status == 500
                if method == "POST" and status == 409:
                    return True  # by an attempt whose response was lost
            await deadline.wait(f"{method} {rest}: no definite response; last result: {last!r}")
        return False

    async def make_room_to_add(self) -> None:
        """Remove a member if there are very many."""
        if self.cluster.size >= LARGEST:
            await self.remove(self.any_member())
            await self.wait_until_whole()

    async def make_room_to_remove(self) -> None:
        """Add a member if there are very few."""
        if self.cluster.size <= SMALLEST:
            await self.add()
            await self.wait_until_whole()

    async def wait_until_whole(self) -> None:
        """Wait until the cluster is whole. Raises Violation if it does not become so."""
        cluster = self.cluster
        restore(cluster)
        deadline = Deadline(STEP_S, RETRY_S)
        goal = self.context.acknowledged + 1
        while reasons := await self._reasons_to_wait(goal):
            await deadline.wait("; ".join(reasons))
        await wait_until_all_vote(cluster)

    async def _reasons_to_wait(self, goal: int) -> list[str]:
        cluster = self.cluster
        cluster.check_alive()
        reasons = []
        staying = sorted(cluster.leaving.intersection(cluster.running()))
        if staying:
            reasons.append(f"{names(staying)} did not exit after removal")
        if self.context.acknowledged < goal:
            reasons.append("no write is acknowledged")
        listed = await self.changes.members()
        if len(listed) != cluster.size or not all(one["name"] for one in listed):
            reasons.append(f"members: {listed}")
        return reasons


WITHOUT_ONE: Final = 100  # writes that the other members must accept
NOTICED_S: Final = 3.0  # a leader detects a missing member within three election timeouts

type Scenario = Callable[[Operator], Awaitable[None]]


# --- scenarios ------------------------------------------------------------------------------


async def _add(operator: Operator) -> None:
    await operator.make_room_to_add()
    await operator.add()


async def _add_and_kill_it(operator: Operator) -> None:
    """Killed again and again while it joins, without ever losing its disk."""
    await operator.make_room_to_add()
    number = await operator.changes.added()
    for _ in range(operator.rng.randint(1, 4)):
        operator.cluster.start([number])
        await asyncio.sleep(operator.rng.uniform(0.1, 1.6))
        await operator.cluster.kill([number])
    operator.cluster.start([number])


async def _add_while_the_leader_falls(operator: Operator) -> None:
    await operator.make_room_to_add()
    number = operator.cluster.add()
    async with operator.meanwhile(operator.disrupt_leader):
        await operator.changes.add_to(number)
    operator.cluster.start([number])
    if operator.rng.random() < 0.5:
        await asyncio.sleep(operator.rng.uniform(0.2, 1.2))
        await operator.disrupt_leader()


async def _remove(operator: Operator) -> None:
    await operator.make_room_to_remove()
    await operator.remove(operator.any_member())


async def _remove_the_leader(operator: Operator) -> None:
    await operator.make_room_to_remove()
    await operator.remove(await a_leader(operator.context))


async def _remove_while_the_leader_falls(operator: Operator) -> None:
    await operator.make_room_to_remove()
    number = operator.any_member()
    if operator.rng.random() < 0.5:
        async with operator.meanwhile(operator.disrupt_leader):
            await operator.remove(number)
    else:
        await operator.remove(number)
        await operator.disrupt_leader()


async def _remove_the_absent(operator: Operator) -> None:
    """Remove a member that is down; it learns of its removal when it restarts."""
    await operator.make_room_to_remove()
    number = operator.any_member()
    await operator.cluster.kill([number])
    await operator.remove(number)
    await asyncio.sleep(operator.rng.uniform(0.0, 2.0))
    operator.cluster.start([number])


async def _remove_and_kill_it(operator: Operator) -> None:
    """Killed in its last moments, and started again later."""
    await operator.make_room_to_remove()
    number = operator.any_member()
    await operator.remove(number)
    await asyncio.sleep(operator.rng.uniform(0.0, 0.4))
    if number in operator.cluster.running():
        await operator.cluster.kill([number])
        await asyncio.sleep(operator.rng.uniform(0.0, 2.0))
        operator.cluster.start([number])


async def _remove_the_paused(operator: Operator) -> None:
    await operator.make_room_to_remove()
    number = operator.any_member()
    operator.cluster.pause(number)
    await operator.remove(number)
    await asyncio.sleep(operator.rng.uniform(0.0, 3.0))
    operator.cluster.resume(number)


async def _replace(operator: Operator) -> None:
    """Replace a member that is lost permanently. The leader may fail while the new one joins."""
    number = operator.any_member()
    await operator.cluster.kill([number])
    await wait_for_writes(operator.context, WITHOUT_ONE)
    await operator.remove(number)
    await operator.add()
    if operator.rng.random() < 0.5:
        await asyncio.sleep(operator.rng.uniform(0.0, 1.5))
        await operator.disrupt_leader()


async def _replace_the_leader(operator: Operator) -> None:
    await operator.remove(await a_leader(operator.context))
    await operator.add()


async def _replace_all(operator: Operator) -> None:
    """Replace the members one at a time, then remove leaders until one member is left."""
    size = operator.cluster.size
    for number in operator.cluster.numbers():
        await _removed(operator, number)
        await _grow(operator)
    await _grow(operator)
    while operator.cluster.size > 1:
        await _removed(operator, await a_leader(operator.context))
    while operator.cluster.size < size:
        await _grow(operator)


async def _removed(operator: Operator, number: int) -> None:
    await operator.remove(number)
    await operator.wait_until_whole()


async def _grow(operator: Operator) -> None:
    await operator.add()
    await operator.wait_until_whole()


async def _everybody_falls(operator: Operator) -> None:
    adds = operator.cluster.size < LARGEST
    number = operator.cluster.add() if adds else operator.any_member()
    async with operator.meanwhile(operator.kill_all):
        await (operator.changes.add_to(number) if adds else operator.remove(number))
    if adds:
        operator.cluster.start([number])


async def _register_new_url(operator: Operator, number: int) -> None:
    """Update a member's peer URL; the member listens there after its next start."""
    member = operator.cluster.member(number)
    target = await operator.changes.id_of(number)
    url = f"http://{member.host}:{free_ports(1)[0]}"

    def moved(members: list[dict[str, Any]]) -> bool:
        return any(one["peerURLs"] == [url] for one in members)

    await operator.changes.change("PUT", "/" + target, {"peerURLs": [url]}, moved)
    member.peer_url = url
    operator.context.note(f"updated the peer URL of {names([number])}")


async def _move(operator: Operator) -> None:
    """A member gets another peer address, and is restarted with it."""
    number = operator.any_member()
    async with operator.meanwhile(operator.rng.choice((operator.disrupt_leader, operator.nothing))):
        await _register_new_url(operator, number)
    await operator.cluster.kill([number])
    operator.cluster.start([number])


async def _move_all(operator: Operator) -> None:
    """Update the URLs of all running members, then restart one at a time, as for a move to TLS."""
    cluster = operator.cluster
    for number in cluster.numbers():
        await _register_new_url(operator, number)
    await wait_for_writes(operator.context, WITHOUT_ONE)
    for number in operator.rng.sample(cluster.numbers(), cluster.size):
        await cluster.kill([number])
        await wait_for_writes(operator.context, WITHOUT_ONE)
        cluster.start([number])
        await catch_up(cluster, number)


async def _move_while_one_is_down(operator: Operator) -> None:
    cluster = operator.cluster
    down, number = operator.rng.sample(cluster.numbers(), 2)
    await cluster.kill([down])
    await _register_new_url(operator, number)
    await wait_for_writes(operator.context, WITHOUT_ONE)
    await cluster.kill([number])
    cluster.start([down, number])


async def _never_started(operator: Operator) -> None:
    """Add members that never start, until one more could cost the quorum and is rejected."""
    cluster = operator.cluster
    urls: list[str] = []
    while True:
        total = cluster.size + len(urls)
        url = f"http://127.0.0.1:{free_ports(1)[0]}"
        if not await operator.accepted("POST", "", {"peerURLs": [url]}):
            break
        urls.append(url)
        if (total + 1) // 2 + 1 > cluster.size:
            raise Violation(
                f"{total + 1} members were accepted, of which only {cluster.size} have started"
            )
    operator.context.note(f"added {len(urls)} members that never start; the next one was rejected")
    if not urls:
        raise Violation("the first unstarted member was rejected")
    for one in await operator.changes.members():
        if one["peerURLs"][0] in urls:
            await operator.changes.remove_id(one["id"])


async def _too_few_left(operator: Operator) -> None:
    """With a bare quorum running, the removal of a running member must be rejected.

    An even-sized cluster has one more running member than its odd-sized successor needs.
    """
    cluster = operator.cluster
    if cluster.size % 2 == 0:
        await operator.remove(operator.any_member())
        await operator.wait_until_whole()
    down = operator.rng.sample(cluster.numbers(), (cluster.size - 1) // 2)
    await cluster.kill(down)
    up = [number for number in cluster.numbers() if number not in down]
    target = await operator.changes.id_of(operator.rng.choice(up))
    await asyncio.sleep(NOTICED_S)
    operator.context.note(f"{names(down)} down; trying to remove another member")
    if await operator.accepted("DELETE", f"/{target}", None):
        raise Violation(f"{target} was removed, and no quorum is left")
    cluster.start(down)


async def _during_a_partition(operator: Operator) -> None:
    """A minority, the leader in it or not, is cut off while members are changed."""
    hosts, cluster = network(operator.context), operator.cluster
    numbers = cluster.numbers()
    minority = operator.rng.sample(numbers, (len(numbers) - 1) // 2)
    rest = [number for number in numbers if number not in minority]
    await asyncio.to_thread(hosts.cut_all, between(minority, rest))
    operator.context.note(f"cut off {names(minority)}")

    async def heal_later() -> None:
        await asyncio.sleep(operator.rng.uniform(1.0, 4.0))
        await asyncio.to_thread(hosts.heal)

    async with operator.meanwhile(heal_later):
        if cluster.size >= LARGEST or (cluster.size > SMALLEST and operator.rng.random() < 0.5):
            await operator.remove(operator.any_member())
        else:
            await operator.add()


# --- faults ---------------------------------------------------------------------------------


def one_of(*scenarios: Scenario) -> Callable[[FaultContext], Awaitable[None]]:
    """Run one of these scenarios at every injection."""

    async def inject(context: FaultContext) -> None:
        operator = Operator(context)
        await context.rng.choice(scenarios)(operator)
        await operator.wait_until_whole()

    return inject


FAULTS: Final = (
    Fault("add members", 20, one_of(_add, _add_and_kill_it, _add_while_the_leader_falls), 3),
    Fault(
        "remove members",
        20,
        one_of(_remove, _remove_the_absent, _remove_and_kill_it, _remove_the_paused),
        3,
    ),
    Fault("remove the leader", 20, one_of(_remove_the_leader, _remove_while_the_leader_falls), 3),
    Fault("replace members", 20, one_of(_replace, _replace_the_leader), 3),
    Fault("replace all members", 20, one_of(_replace_all), 3, ClusterConfig(workloads=("steady",))),
    Fault("update peer URLs", 20, one_of(_move, _move_all, _move_while_one_is_down), 3),
    Fault("kill all during a change", 20, one_of(_everybody_falls), 3),
    Fault("membership change that risks quorum", 20, one_of(_never_started, _too_few_left), 3),
    Fault(
        "change members during partitions",
        20,
        one_of(_during_a_partition),
        3,
        ClusterConfig(network=NetworkMode.NAMESPACES),
    ),
)
