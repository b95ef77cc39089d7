"""A dictionary that all clients share: a directory whose keys hold JSON, and a local copy of it.

Reads come from the copy, which a watch keeps current. A write waits until the copy shows it. If
that takes long, the watched member is probably stuck: the copy is reloaded, and the watch moves to
the member that responded.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import Awaitable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any, Final, Self

from kvraft.client.errors import (
    EXCERPT_BYTES,
    KeyExists,
    KeyNotFound,
    MappingTimeout,
    ReadFailed,
    fork_error_text,
)
from kvraft.client.model import Result, Resync, WatchEvent
from kvraft.client.operations import KeyOperations, Watching
from kvraft.client.refresher import RETRY_PAUSE_S
from kvraft.client.tree import Tree
from kvraft.client.watcher import limit_initial_read, resync_on_reconnect

# A write waits this long for the watch to bring it into the local copy. After that, the watched
# member is probably stuck, and the copy is reloaded.
WRITE_VISIBLE_TIMEOUT_S: Final = 0.5
# A load that continues past its timeout (see `_may_queue`) checks at this interval whether its
# watch reports an error, and gives up if so.
QUEUED_CHECK_S: Final = 0.25


class _LiveValues(ValuesView[Any]):
    """A view that skips the values that are deleted during an iteration."""

    _mapping: Mapping[str, Any]

    def __iter__(self) -> Iterator[Any]:
        for name in self._mapping:
            with contextlib.suppress(KeyError):
                yield self._mapping[name]

    def __contains__(self, value: object) -> bool:
        return value in iter(self)


class SharedMapping(Mapping[str, Any]):
    """A dictionary of JSON values; created by `client.mapping(directory)`.

        async with client.mapping("/settings") as settings:
            await settings.set("colour", {"r": 1})
            print(settings["colour"])

    Each read decodes a new object: to change a value, `set` it. While no server responds, reads
    return the last known values.
    """

    def __init__(
        self, operations: KeyOperations, directory: str, timeout_s: float | None = None
    ) -> None:
        self._operations = operations
        # If `_may_queue` is true, a load may exceed its timeout while its watch reports no error,
        # because the load may just be queued behind the client's other calls.
        self._may_queue = False
        self._timeout_s = timeout_s
        self._tree = Tree(directory)
        self._prefix = f"{self._tree.root.rstrip('/')}/"
        # Other threads read `_texts`, so it is updated key by key and never cleared.
        self._texts: dict[str, str] = {}
        self._updated = asyncio.Condition()
        self._reload_lock = asyncio.Lock()
        self._watch_task: asyncio.Task[None] | None = None
        # `_pid` is the process that keeps the copy current. It is used to detect a fork.
        self._pid = 0

    def __repr__(self) -> str:
        return self._describe(type(self).__name__)

    async def __aenter__(self) -> Self:
        self._follow_from(*await self._load())
        return self

    async def __aexit__(self, *error: object) -> None:
        if self._watch_task is not None and not fork_error_text(self._pid):
            self._watch_task.cancel()
            await asyncio.wait({self._watch_task})

    async def refresh(self) -> None:
        """Reload the copy, so that it shows all earlier writes of any client.

        Raises MappingTimeout; the previous copy then stays in use.
        """
        self._current_texts()
        before = self._tree.index
        state, changes = await self._load()
        assert self._watch_task is not None
        # The old watch may have overtaken the read. An index below `before` means that the store
        # was replaced.
        if self._watch_task.done() or before <= state.index < self._tree.index:
            await changes.aclose()
        else:
            self._follow_from(state, changes)

    async def set(self, name: str, value: Any) -> None:
        """Write a value, as `Client.set` does. Raises TypeError if it is not JSON.

        MappingTimeout means that the write succeeded, but the copy does not show it yet.
        """
        key, text = self._encode(name, value)
        await self._show(self._operations.set(key, text))

    async def setdefault(self, name: str, default: Any = None) -> Any:
        """Return the value, first writing `default` if there is none; atomic across clients."""
        key, text = self._encode(name, default)
        while True:
            try:
                result = await self._show(self._operations.create(key, text))
            except KeyExists:
                try:
                    result = await self._show(self._operations.get(key, quorum=True))
                except KeyNotFound:
                    continue  # another client has deleted it
            return self._decode(name, result.value or "")

    async def delete(self, name: str) -> None:
        """Delete a value, as `Client.delete` does. Raises KeyError if there is none."""
        await self._delete(name)

    async def _pop(self, name: str) -> Any:
        """Return the value that the store has deleted, which may be newer than the copy."""
        deleted = (await self._delete(name)).prev_node
        return self._decode(name, (deleted and deleted.value) or "")

    async def _delete(self, name: str) -> Result:
        try:
            return await self._show(self._operations.delete(self._key(name)))
        except KeyNotFound:
            raise KeyError(name) from None

    def __getitem__(self, name: str) -> Any:
        return self._decode(name, self._current_texts()[name])

    def __contains__(self, name: object) -> bool:
        return name in self._current_texts()

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._current_texts()))

    def __len__(self) -> int:
        return len(self._current_texts())

    def items(self) -> ItemsView[str, Any]:
        """Return a consistent snapshot of the items."""
        texts = self._current_texts().copy()
        return {name: self._decode(name, text) for name, text in texts.items()}.items()

    def values(self) -> ValuesView[Any]:
        """Return a live view of the values."""
        return _LiveValues(self)

    def _key(self, name: str) -> str:
        if not isinstance(name, str) or "/" in name or name[:1] in ("", "_") or name in (".", ".."):
            raise ValueError(
                f"invalid name {name!r}: use a string without `/` that does not begin with `_`"
            )
        return self._prefix + name

    def _encode(self, name: str, value: Any) -> tuple[str, str]:
        key = self._key(name)
        try:
            return key, json.dumps(value, allow_nan=False)
        except TypeError as error:
            raise TypeError(f"the value of {key} must be JSON: {error}") from None

    def _decode(self, name: str, text: str) -> Any:
        try:
            return json.loads(text)
        except ValueError:
            text = text[:EXCERPT_BYTES]
            raise ValueError(f"{self._prefix}{name} must be JSON, not {text!r}") from None

    def _describe(self, kind: str) -> str:
        try:
            content = repr(dict(self.items()))
        except (RuntimeError, ValueError) as error:
            content = f"({error})"
        return f"<{kind} {self._tree.root} {content}>"

    def _current_texts(self) -> dict[str, str]:
        task = self._watch_task
        # The second comparison is for other threads: `refresh` may have replaced the task.
        stopped = task is None or (task.done() and task is self._watch_task)
        if (forked := fork_error_text(self._pid)) or stopped:
            cause = task.exception() if task and task.done() and not task.cancelled() else None
            why = forked or cause or "it is not open, or its client is closed; use `async with`"
            text = f"cannot use the mapping {self._tree.root}: {why}"
            raise RuntimeError(text) from cause
        return self._texts

    async def _load(self) -> tuple[WatchEvent | Resync, Watching]:
        """Return the current state, from a linearizable read, and a watch that starts after it."""
        changes = self._operations.watch(self._tree.root, recursive=True, initial=True)
        try:
            return await self._first_change(limit_initial_read(changes)), changes
        except BaseException as error:
            await changes.aclose()
            if isinstance(error, StopAsyncIteration):
                raise RuntimeError("the client was closed") from None
            raise

    async def _first_change(self, changes: Watching) -> WatchEvent | Resync:
        """Await the first change. Raises MappingTimeout, unless `_may_queue` and nothing failed."""
        limit_s = self._timeout_s
        cause = f"no response from {self._operations!r}"
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limit_s):
                    while True:
                        try:
                            return await anext(changes)
                        except ReadFailed as error:
                            # Unlike a client's watch, a node's watch does not retry this read.
                            if limit_s is None:
                                raise
                            cause = str(error)
                        await asyncio.sleep(RETRY_PAUSE_S)
            problem = getattr(changes, "problem", None)
            if not self._may_queue or problem != "":
                raise MappingTimeout(
                    f"cannot load the mapping {self._tree.root} within {self._timeout_s} s: "
                    f"{problem or cause}"
                )
            limit_s = QUEUED_CHECK_S

    def _follow_from(self, state: WatchEvent | Resync, changes: Watching) -> None:
        self._apply_change(state)
        self._pid = os.getpid()
        previous = self._watch_task
        self._watch_task = asyncio.create_task(self._follow(changes), name=f"copy {self._prefix}")
        # The next read reports the watch's error, such as a stopped node. asyncio need not log it.
        self._watch_task.add_done_callback(lambda task: task.cancelled() or task.exception())
        if previous is not None:
            previous.cancel()

    async def _follow(self, changes: Watching) -> None:
        async with resync_on_reconnect(changes):
            async for change in changes:
                self._apply_change(change)
                async with self._updated:
                    self._updated.notify_all()

    def _apply_change(self, change: WatchEvent | Resync) -> None:
        for key in self._tree.take(change):
            name, node = key.removeprefix(self._prefix), self._tree.files.get(key)
            if node is None:
                self._texts.pop(name, None)
            elif "/" not in name:
                self._texts[name] = node.value or ""

    async def _show(self, request: Awaitable[Result]) -> Result:
        """Await a write or a linearizable read, and then wait until the copy shows its result."""
        before = self._tree.index
        result = await request
        index = result.node.modified_index
        went_back = result.etcd_index < before if result.action == "get" else index <= before
        # The store has lost data, so the index of the copy says nothing about this result.
        if went_back and self._watch_task and not self._watch_task.done():
            await self.refresh()
        await self._wait_until_shown(index)
        return result

    async def _wait_until_shown(self, index: int) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WRITE_VISIBLE_TIMEOUT_S), self._updated:
                await self._updated.wait_for(lambda: self._tree.index >= index)
        if self._tree.index < index and self._watch_task and not self._watch_task.done():
            # With the lock, one reload can serve several writes that are waiting.
            async with self._reload_lock:
                if self._tree.index < index:
                    await self.refresh()
