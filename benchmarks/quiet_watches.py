"""The share of a core that quiet watches cost the member that serves them all.

Each watch has a client of its own.
"""

import argparse
import asyncio
from typing import Final

from benchmarks.runner import Option, Report, Servers, table
from jepsen_like.cluster.members import Member, raise_file_limit
from kvraft.client.client import Client
from kvraft.client.watcher import IDLE_CHECK_MAX_S

OPTIONS: Final = {"watches": Option(1000, "number of watches")}


async def added_share(member: Member, watches: int) -> float:
    async def share(seconds: float) -> float:
        before_s = member.cpu_seconds()
        await asyncio.sleep(seconds)
        return (member.cpu_seconds() - before_s) / seconds

    async def watch(number: int) -> None:
        # Real clients do not start together.
        await asyncio.sleep(number * IDLE_CHECK_MAX_S / watches)
        async with Client(member.client_url) as client:
            await client.wait(f"/quiet/{number}")

    idle = await share(IDLE_CHECK_MAX_S)
    tasks = [asyncio.create_task(watch(number)) for number in range(watches)]
    await asyncio.sleep(2.5 * IDLE_CHECK_MAX_S)  # until the intervals have grown
    watched = await share(2 * IDLE_CHECK_MAX_S)
    assert not any(task.done() for task in tasks)
    return watched - idle


def run(options: argparse.Namespace, servers: Servers) -> Report:
    raise_file_limit()
    with servers.cluster("kvraft", 3) as cluster:
        share = asyncio.run(added_share(cluster.leader(), options.watches))
    text = table(("Watches", "Share of a core"), [(str(options.watches), f"{share:.1%}")], 1)
    return Report(text, {"share": share})
