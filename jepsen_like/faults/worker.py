"""Row 30: a worker machine reboots. It has a proxy, a registered service, and watches a setting.

The registration has a TTL and is refreshed while the machine runs. All requests go through the
proxy, so the worker knows nothing of the members. Clients that watch the registrations must receive
exactly one expiry when the machine dies, and one registration when it is back.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.deadline import end_tasks
from jepsen_like.cluster.members import Proxy, release_ports
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from kvraft.client.client import Client
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.client.model import Resync

TTL_S: Final = 3
REFRESH_S: Final = 0.5
QUIET_S: Final = 1.0
NEWS_S: Final = 15.0
SERVICES_KEY: Final = "/worlds/services"
SERVICE_KEY: Final = f"{SERVICES_KEY}/web/worker1"
SETTING_KEY: Final = "/worlds/settings/colour"


class Worker:
    """A machine with a proxy and a client. A reboot loses everything in its memory."""

    def __init__(self, proxy: Proxy) -> None:
        self.setting = ""
        """The setting's value as seen since the last boot."""
        self._proxy = proxy
        self._tasks: list[asyncio.Task[None]] = []

    def boot(self) -> None:
        self.setting = ""
        self._proxy.start()
        self._tasks = [asyncio.create_task(self._work())]

    async def die(self) -> None:
        """Lose the power, if it has any."""
        await end_tasks(self._tasks)
        if self._proxy.process is not None:
            await asyncio.to_thread(self._proxy.kill)

    async def _work(self) -> None:
        async with Client(self._proxy.client_url) as client, asyncio.TaskGroup() as group:
            group.create_task(self._announce(client))
            group.create_task(self._follow(client))

    async def _announce(self, client: Client) -> None:
        """Register once, and again only after an expiry: a refresh causes no event."""
        known = False
        while True:
            try:
                if known:
                    await client.refresh(SERVICE_KEY, TTL_S)
                else:
                    await client.set(SERVICE_KEY, "10.0.0.7:80", ttl=TTL_S)
                    known = True
            except KeyNotFound:
                known = False
            except ClientError:
                pass
            await asyncio.sleep(REFRESH_S)

    async def _follow(self, client: Client) -> None:
        async with client.watch(SETTING_KEY, initial=True) as changes:
            async for change in changes:
                node = change.node
                self.setting = "" if node is None else node.value or ""


async def _dependent(url: str, after_index: int, reported: list[str]) -> None:
    """Watch the registrations at one member, and record the action of each event."""
    async with (
        Client(url) as client,
        client.watch(SERVICES_KEY, recursive=True, after_index=after_index) as changes,
    ):
        async for change in changes:
            reported.append("lost" if isinstance(change, Resync) else change.action)


async def _until(what: str, reached: Callable[[], bool]) -> None:
    await steps.until(what, reached, NEWS_S)


async def _reboot(context: FaultContext) -> None:
    cluster = context.cluster
    urls = cluster.client_urls()
    reported: list[list[str]] = [[] for _ in urls]

    async def all_received(*expected: str) -> None:
        """Wait until all dependents have received these actions, and no others."""

        def reached() -> bool:
            for actions in reported:
                if actions != list(expected[: len(actions)]):
                    raise Violation(f"told {actions}, not {expected}")
            return all(len(actions) == len(expected) for actions in reported)

        await _until(f"every server returns {expected}", reached)

    proxy = Proxy(cluster.directory, cluster.initial_cluster(), name="worker-proxy")
    worker = Worker(proxy)
    tasks: list[asyncio.Task[None]] = []
    async with Client(urls) as operator:
        try:
            begin = (await operator.set(SETTING_KEY, "red")).node.modified_index
            for url, actions in zip(urls, reported, strict=True):
                tasks.append(asyncio.create_task(_dependent(url, begin, actions)))
            worker.boot()
            await _until("the worker is running", lambda: worker.setting == "red")
            await all_received("set")
            await asyncio.sleep(TTL_S + QUIET_S)  # longer than an announcement lasts by itself
            await all_received("set")
            await worker.die()
            context.note("the worker is dead; its registration never lapsed")
            await operator.set(SETTING_KEY, "green")
            await all_received("set", "expire")
            worker.boot()
            await _until("the worker is running again", lambda: worker.setting == "green")
            await all_received("set", "expire", "set")
            await operator.set(SETTING_KEY, "blue")
            await _until("the worker receives the setting", lambda: worker.setting == "blue")
            await asyncio.sleep(QUIET_S)
            await all_received("set", "expire", "set")
            context.note(
                "the worker is back, is registered once, and has the settings written during its "
                "outage"
            )
            await worker.die()
            await all_received("set", "expire", "set", "expire")  # the next injection starts clean
        finally:
            await worker.die()
            release_ports(proxy.ports[:1])
            await end_tasks(tasks)


FAULTS: Final = (Fault("reboot a worker behind a proxy", 30, _reboot, 3),)
