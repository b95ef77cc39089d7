"""Row 11: the syncs of one member hang, and the others must make progress meanwhile.

A healthy member must lead and acknowledge writes. A v2 key must expire, and so must a v3 lease if
the stage has v3 clients. The faulty member's memory must not grow with the writes.

If all disks are merely slow, the members must still replace a dead leader.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.check.history import Outcome
from jepsen_like.cluster import strace
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.members import Member, call
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.workloads.clients import ROOT
from kvraft.core.store.request import Op, Request

MB: Final = 1_000_000
LIMIT_S: Final = 15.0  # of each step: several times what it takes on an idle machine
POLL_S: Final = 0.1
TTL_S: Final = 2
SLOW_SYNCS_S: Final = (1.4, 2.0, 3.0)  # each is longer than the shortest election timeout
SLOW_ELECTION_S: Final = 60.0  # several split votes, and the first write
LOAD_MB: Final = 100  # in writes of 1 MB, at most one per poll
MAX_GROWTH_MB: Final = 60  # two windows of a leader, and the buffers of the messages


async def hang(context: FaultContext, *, at_leader: bool) -> None:
    """Let all syncs of the leader or a follower hang. Raises Violation without progress."""
    cluster = context.cluster
    await steps.wait_for_writes(context)
    leader = await steps.a_leader(context)
    followers = [number for number in cluster.numbers() if number != leader]
    number = leader if at_leader else context.rng.choice(followers)
    faulty = cluster.member(number)
    healthy = context.rng.choice([other for other in followers if other != number])
    before = await steps.highest_term(context)

    async def healthy_member_leads() -> bool:
        return await cluster.leader() not in (None, number)

    with strace.delayed_syncs(faulty.pid, strace.HUNG_S):
        await _expect("no healthy member leads", healthy_member_leads)
        await _check_key_expires(context, healthy)
        if "--enable-v3" in faulty.extra_flags:
            await _check_lease_expires(cluster.member(healthy))
        await _check_memory(context, faulty, cluster.member(healthy))
        await steps.wait_for_writes(context, limit_s=LIMIT_S)
    await steps.catch_up(cluster, number)
    steps.check_no_storm(before, await steps.highest_term(context), "a hung disk")


async def elect_on_slow_disks(context: FaultContext) -> None:
    """Slow down all syncs, unequally, and kill the leader. Raises Violation without progress."""
    cluster = context.cluster
    await steps.wait_for_writes(context)
    leader = await steps.a_leader(context)
    before = await steps.highest_term(context)
    survivors = [number for number in cluster.numbers() if number != leader]
    client, deadline = context.new_client(), Deadline(SLOW_ELECTION_S, POLL_S)
    with contextlib.ExitStack() as delays:
        for number in survivors:
            delay_s = context.rng.choice(SLOW_SYNCS_S)
            context.note(f"each sync of {cluster.member(number).name} takes {delay_s} s")
            delays.enter_context(strace.delayed_syncs(cluster.member(number).pid, delay_s))
        await cluster.kill([leader])
        while (successor := await cluster.leader()) not in survivors:
            await deadline.wait("slow disks elect no leader")
        assert successor is not None
        # The clients time out sooner than these disks commit, so a write is seen by its effect.
        path = ROOT + b"/slow-disks/%d" % time.time_ns()
        while True:
            client.pin_to(successor)
            await client.write(Request(Op.SET, path, client.value()))
            response = await cluster.get(successor, f"/v2/keys{path.decode()}", LIMIT_S)
            if response is not None and response.status == 200:
                break
            await deadline.wait("no write commits on slow disks")
        steps.check_no_storm(before, await steps.highest_term(context), "slow disks")
    await steps.start_again(context, [leader])
    await steps.wait_for_writes(context)


async def _expect(failure: str, attempt: Callable[[], Awaitable[bool]]) -> None:
    deadline = Deadline(LIMIT_S, POLL_S)
    while True:
        with contextlib.suppress(OSError):
            if await attempt():
                return
        await deadline.wait(f"{failure} while a disk hangs")


async def _check_key_expires(context: FaultContext, healthy: int) -> None:
    client, path = context.new_client(), ROOT + b"/hung-disk"

    async def written() -> bool:
        client.pin_to(healthy)
        request = Request(Op.SET, path, client.value(), ttl_seconds=TTL_S)
        return (await client.write(request)).outcome is Outcome.OK

    async def expired() -> bool:
        client.pin_to(healthy)
        return (await client.read(path)).outcome is Outcome.REFUSED

    await _expect("no write is acknowledged", written)
    await _expect("a key does not expire", expired)


async def _check_lease_expires(member: Member) -> None:
    """The lease has no keys, so it is not part of the v3 history."""
    lease = {"ID": time.time_ns()}

    async def ttl_s(path: str, **request: Any) -> int:
        post = partial(call, member.client_url, "POST", f"/v3/lease/{path}", document=request)
        response = await asyncio.to_thread(post)
        return int(response.body.get("TTL", 0)) if response.status == 200 else 0

    async def granted() -> bool:
        lease["ID"] += 1  # an attempt with an unknown outcome may have taken the last one
        return await ttl_s("grant", TTL=TTL_S, **lease) > 0

    async def expired() -> bool:
        return await ttl_s("timetolive", **lease) == -1

    await _expect("no lease is granted", granted)
    await _expect("a lease does not expire", expired)


async def _check_memory(context: FaultContext, faulty: Member, healthy: Member) -> None:
    """The writes fail their comparison, so they extend the log, but not the history."""
    form = {"value": "v" * MB, "prevExist": "true"}

    async def committed() -> bool:
        response = await asyncio.to_thread(healthy.call, "PUT", "/v2/keys/missing", form)
        return response.status == 404

    before = faulty.resident_bytes()
    for _ in range(LOAD_MB):
        await asyncio.gather(_expect("no large write commits", committed), asyncio.sleep(POLL_S))
    growth_mb = (faulty.resident_bytes() - before) // MB
    text = f"{faulty.name} grew by {growth_mb} MB during {LOAD_MB} MB of writes"
    context.note(text)
    if growth_mb > MAX_GROWTH_MB:
        raise Violation(f"{text} while its disk hung")


FAULTS: Final = (
    Fault("disk of the leader hangs", 11, partial(hang, at_leader=True), 3, needs=("strace",)),
    Fault("disk of a follower hangs", 11, partial(hang, at_leader=False), 3, needs=("strace",)),
    Fault("leader killed on slow disks", 11, elect_on_slow_disks, 3, needs=("strace",)),
)
