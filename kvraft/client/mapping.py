"""A dictionary that all clients share: a directory whose keys hold values, and a local copy of it.

Reads come from the copy, which a watch keeps current. A write waits until the copy shows it. If
that takes long, the watched member is probably stuck: the copy is reloaded, and the watch moves to
the member that responded.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Awaitable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any, Final, Self, cast
from weakref import WeakSet

from kvraft.client.errors import (
    EtcdError,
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
from kvraft.client.value_codec import JSON, Codec, describe_exception
from kvraft.client.watcher import limit_initial_read, resync_on_reconnect

# A write waits this long for the watch to bring it into the local copy. After that, the watched
# member is probably stuck, and the copy is reloaded.
WRITE_VISIBLE_TIMEOUT_S: Final = 0.5
# A load that continues past its timeout (see `_may_queue`) checks at this interval whether its
# watch reports an error, and gives up if so.
QUEUED_CHECK_S: Final = 0.25

log = logging.getLogger(__name__)


class _LiveValues(ValuesView[Any]):
    """A view that skips the values that are deleted during an iteration."""

    _mapping: Mapping[str, Any]

    def __iter__(self) -> Iterator[Any]:
        for name in self._mapping:
            with contextlib.suppress(KeyError):
                yield self._mapping[name]

    def __contains__(self, value: object) -> bool:
        return value in iter(self)


class _Changes:
    """The names that have changed since the previous item; see `SharedMapping.changes`."""

    def __init__(self, mapping: SharedMapping[Any]) -> None:
        # The text that the consumer has last seen, for each name that has changed since.
        self.seen: dict[str, str | None] = {}
        self._mapping = mapping

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> frozenset[str]:
        mapping = self._mapping
        while not self.seen:
            task = mapping._watch_task
            if task is not None and task.done() and (task.cancelled() or not task.exception()):
                raise StopAsyncIteration
            mapping._current_texts()
            await mapping._updated.wait()
        names, self.seen = frozenset(self.seen), {}
        return names


class SharedMapping[V = Any](Mapping[str, V]):
    """A dictionary that all clients share; created by `client.mapping(directory)`.

        async with client.mapping("/settings") as settings:
            await settings.set("colour", {"r": 1})
            print(settings["colour"])

    Each read decodes a new object: to change a value, `set` it. While no server responds, reads
    return the last known values. A value that does not decode is logged, and listed in `invalid`.
    Its name keeps the last valid value, or is omitted if this mapping has seen none.
    """

    def __init__(
        self,
        operations: KeyOperations,
        directory: str,
        timeout_s: float | None = None,
        codec: Codec[V] = JSON,
    ) -> None:
        self._operations = operations
        self._codec = codec
        # If `_may_queue` is true, a load may exceed its timeout while its watch reports no error,
        # because the load may just be queued behind the client's other calls.
        self._may_queue = False
        self._timeout_s = timeout_s
        self._tree = Tree(directory)
        self._prefix = f"{self._tree.root.rstrip('/')}/"
        # Other threads read `_texts`, so it is updated key by key and never cleared.
        self._texts: dict[str, str] = {}
        # The text and the error of each stored value that does not decode.
        self._invalid: dict[str, tuple[str, str]] = {}
        self._listeners: WeakSet[_Changes] = WeakSet()
        self._updated = asyncio.Event()  # see `_wake`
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

    @property
    def invalid(self) -> dict[str, str]:
        """Maps each name whose stored value does not decode to the error."""
        self._current_texts()
        return {name: error for name, (_, error) in self._invalid.copy().items()}

    def changes(self) -> AsyncIterator[frozenset[str]]:
        """Iterate over the names that are set, changed or deleted after this call.

            async for names in settings.changes():
                apply(settings)

        An item has all names that have changed since the previous one, so a slow consumer misses
        none. `await anext(settings.changes())` waits for the next change. The iteration ends when
        the mapping is closed.
        """
        self._current_texts()
        changes = _Changes(self)
        self._listeners.add(changes)
        return changes

    async def set(self, name: str, value: V) -> None:
        """Write a value, as `Client.set` does. Raises the codec's error if it is invalid.

        MappingTimeout means that the write succeeded, but the copy does not show it yet.
        """
        await self._show(self._operations.set(self._key(name), self._codec._to_text(value)))

    async def setdefault(self, name: str, default: V | None = None) -> V:
        """Return the value, first writing `default` if there is none; atomic across clients.

        An invalid value stays in the store; the result is then the last valid one, or `default`.
        """
        key, text = self._key(name), self._codec._to_text(cast("V", default))
        while True:
            try:
                result = await self._show(self._operations.create(key, text))
            except KeyExists:
                try:
                    result = await self._show(self._operations.get(key, quorum=True))
                except KeyNotFound:
                    continue  # another client has deleted it
            return self._decode_or(result.value, self._texts.get(name, text))

    async def delete(self, name: str) -> None:
        """Delete a value, as `Client.delete` does. Raises KeyError if there is none."""
        await self._delete(name)

    async def _pop(self, name: str) -> V:
        """Return the value that the store has deleted, which may be newer than the copy."""
        # A name that the copy lacks needs no request.
        known = self._current_texts()[name]
        deleted = (await self._delete(name)).prev_node
        return self._decode_or(deleted.value if deleted else None, known)

    async def _delete(self, name: str) -> Result:
        try:
            return await self._show(self._operations.delete(self._key(name)))
        except KeyNotFound:
            raise KeyError(name) from None

    def __getitem__(self, name: str) -> V:
        return self._codec.decode(self._current_texts()[name])

    def __contains__(self, name: object) -> bool:
        return name in self._current_texts()

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._current_texts()))

    def __len__(self) -> int:
        return len(self._current_texts())

    def items(self) -> ItemsView[str, V]:
        """Return a consistent snapshot of the items."""
        texts = self._current_texts().copy()
        return {name: self._codec.decode(text) for name, text in texts.items()}.items()

    def values(self) -> ValuesView[V]:
        """Return a live view of the values."""
        return _LiveValues(self)

    def _key(self, name: str) -> str:
        if not isinstance(name, str) or "/" in name or name[:1] in ("", "_") or name in (".", ".."):
            raise ValueError(
                f"invalid name {name!r}: use a string without `/` that does not begin with `_`"
            )
        return self._prefix + name

    def _decode_or(self, text: str | None, last_valid: str) -> V:
        with contextlib.suppress(Exception):
            return self._codec.decode(text or "")
        return self._codec.decode(last_valid)

    def _describe(self, kind: str) -> str:
        try:
            content = repr(dict(self.items()))
        except RuntimeError as error:
            content = f"({error})"
        return f"<{kind} {self._tree.root} {content}>"

    def _current_texts(self) -> dict[str, str]:
        task = self._watch_task
        # The second comparison is for other threads: `refresh` may have replaced the task.
        stopped = task is None or (task.done() and task is self._watch_task)
        if (forked := fork_error_text(self._pid)) or stopped:
            cause = task.exception() if task and task.done() and not task.cancelled() else None
            why = forked or "it is not open, or its client is closed; use `async with`"
            if cause and not forked:
                why = f"{cause}; open it again"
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
        loop = asyncio.get_running_loop()
        deadline_s = None if self._timeout_s is None else loop.time() + self._timeout_s
        cause, pause_s = f"no response from {self._operations!r}", 0.0
        while True:
            try:
                async with asyncio.timeout_at(deadline_s):
                    await asyncio.sleep(pause_s)
                    return await anext(changes)
            except ReadFailed as error:
                # Unlike a client's watch, a node's watch does not retry this read.
                if deadline_s is None:
                    raise
                cause, pause_s = str(error), RETRY_PAUSE_S
            except TimeoutError:
                problem = getattr(changes, "problem", None)
                if not self._may_queue or problem != "":
                    raise MappingTimeout(
                        f"cannot load the mapping {self._tree.root} within {self._timeout_s} s: "
                        f"{problem or cause}"
                    ) from None
                deadline_s = loop.time() + QUEUED_CHECK_S

    def _follow_from(self, state: WatchEvent | Resync, changes: Watching) -> None:
        self._apply_change(state)
        self._pid = os.getpid()
        previous = self._watch_task
        self._watch_task = asyncio.create_task(self._follow(changes), name=f"copy {self._prefix}")
        self._watch_task.add_done_callback(self._on_watch_end)
        if previous is not None:
            previous.cancel()

    async def _follow(self, changes: Watching) -> None:
        async with resync_on_reconnect(changes):
            async for change in changes:
                self._apply_change(change)

    def _on_watch_end(self, task: asyncio.Task[None]) -> None:
        self._wake()
        # The next read reports the watch's error, such as a stopped node. asyncio need not log it.
        if not task.cancelled() and isinstance(error := task.exception(), EtcdError):
            log.error("the mapping %s has ended: %s", self._tree.root, error)

    def _wake(self) -> None:
        """End the waits that have begun; each checks its own condition."""
        self._updated.set()
        self._updated.clear()

    def _apply_change(self, change: WatchEvent | Resync) -> None:
        for key in self._tree.take(change):
            name, node = key.removeprefix(self._prefix), self._tree.files.get(key)
            if node is None:
                self._invalid.pop(name, None)
                self._store(name, None)
            elif "/" not in name and self._validate(name, text := node.value or ""):
                self._store(name, text)
        self._wake()

    def _validate(self, name: str, text: str) -> bool:
        """Return whether a stored text decodes; if not, log it once."""
        if name in self._invalid and self._invalid[name][0] == text:
            return False
        try:
            self._codec.decode(text)
        except Exception as error:
            self._invalid[name] = text, (why := describe_exception(error))
            result = "keeping its last valid value" if name in self._texts else "omitting it"
            log.warning("cannot decode %s%s, %s: %s", self._prefix, name, result, why)
            return False
        self._invalid.pop(name, None)
        return True

    def _store(self, name: str, text: str | None) -> None:
        for listener in self._listeners:
            if listener.seen.setdefault(name, self._texts.get(name)) == text:
                del listener.seen[name]
        if text is None:
            self._texts.pop(name, None)
        else:
            self._texts[name] = text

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
            async with asyncio.timeout(WRITE_VISIBLE_TIMEOUT_S):
                while self._tree.index < index:
                    await self._updated.wait()
        if self._tree.index < index and self._watch_task and not self._watch_task.done():
            # With the lock, one reload can serve several writes that are waiting.
            async with self._reload_lock:
                if self._tree.index < index:
                    await self.refresh()
