"""The keys of the cluster of `kvraft dev`, as a client of all its members sees them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.client.errors import ClientError
from kvraft.client.model import Resync
from kvraft.lib.quoting import visible

if TYPE_CHECKING:
    from kvraft.client.client import Client
    from kvraft.client.model import Result, WatchEvent
    from kvraft.client.operations import Watching
    from kvraft.testing.control import AsyncCluster

Notify = Callable[[str], Awaitable[None]]
TIMEOUT_S: Final = 5.0
"""For an operation, and for a watch to begin: the next command waits."""
SEEN_KEYS: Final = 1000
"""More are hard to find by completion."""


class CommandResult(NamedTuple):
    """The answer to a command: a text for people, and facts for programs."""

    text: str
    fields: Mapping[str, object] | None = None
    """None: it was refused, or failed; the text says why."""


class KeyCommands:
    """Reads, writes, and one watch; connects with the first of them."""

    def __init__(self, cluster: AsyncCluster, notify: Notify | None) -> None:
        """`notify` is given the events of the watch, one a line; None: there can be no watch."""
        self._cluster = cluster
        self._notify = notify
        self._shared: Client | None = None
        self._watch: Watching | None = None
        self._watch_task: asyncio.Task[None] | None = None
        self.seen: list[str] = []
        """Keys that were shown or written here, the last first; for completion."""

    async def get(self, key: str) -> CommandResult:
        result = await self._client().get(key)
        if result.node.dir:
            return CommandResult(f'{result.key} is a directory; "ls {result.key}" lists it.')
        return self._describe_key(result)

    async def set(self, key: str, value: str, ttl: int | None) -> CommandResult:
        """Set a key; with a TTL, for so many seconds."""
        return self._describe_key(await self._client().set(key, value, ttl=ttl))

    async def ls(self, key: str) -> CommandResult:
        """All keys below one, in order; directories end with a slash."""
        top = (await self._client().get(key, recursive=True, sorted=True)).node
        keys = [node.key + "/" * node.dir for node in top.walk() if node is not top or not node.dir]
        self._remember(*keys)
        return CommandResult(
            "\n".join(map(visible, keys)) or f"{top.key} is empty.", {"keys": keys}
        )

    async def watch(self, key: str | None) -> CommandResult:
        """Report all changes at a key and below it from now on; None: no more."""
        if self._notify is None:
            return CommandResult("watch is for terminals: programs watch at one of the URLs")
        watched = self._watch is not None
        await self._unwatch()
        if key is None:
            return CommandResult(
                "It tells of no changes any more." if watched else "Nothing is watched.", {}
            )
        watch = self._client().watch(key, recursive=True)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                self._watch = await watch.__aenter__()
        except TimeoutError:
            return CommandResult("No member could say from where on: is there a majority?")
        self._watch_task = asyncio.create_task(self._follow(self._watch, self._notify))
        return CommandResult(
            f'It tells of changes at {key} and below; "watch" alone ends that.', {}
        )

    async def close(self) -> None:
        await self._unwatch()
        if self._shared is not None:
            await self._shared.close()

    def _client(self) -> Client:
        if self._shared is None:
            self._shared = self._cluster.client(timeout_s=TIMEOUT_S)
        return self._shared

    async def _unwatch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None and self._watch_task is not None:
            await watch.aclose()
            self._watch_task.cancel()  # it may wait until the present command has its answer
            await asyncio.wait((self._watch_task,))

    async def _follow(self, watch: Watching, notify: Notify) -> None:
        try:
            async for event in watch:
                if not isinstance(event, Resync):
                    self._remember(event.key)
                await notify(_describe(event))
        except ClientError as error:
            await notify(f"The watch has ended: {error}")

    def _remember(self, *keys: str) -> None:
        self.seen = list(dict.fromkeys((*keys, *self.seen)))[:SEEN_KEYS]

    def _describe_key(self, result: Result) -> CommandResult:
        node = result.node
        self._remember(node.key)
        fields = {"key": node.key, "value": node.value, "modified_index": node.modified_index}
        return CommandResult(visible(node.value or ""), fields)


def _describe(event: WatchEvent | Resync) -> str:
    if isinstance(event, Resync):
        return f"[events were lost] {event.reason}"
    value = "" if event.value is None else f" {event.value}"
    return visible(f"[{event.action}] {event.key}{value}")
