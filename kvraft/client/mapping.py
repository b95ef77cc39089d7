"""A dictionary that all clients share: a directory whose keys hold values, and a local copy of it.

Reads come from the copy, which a watch keeps current. A write waits until the copy shows it. If
that takes long, the watched member is probably stuck: the copy is reloaded, and the watch moves to
the member that responded.

Only closing the mapping, or its client or node, ends the watch. After any other error, reads return
the last known values while a new watch is tried.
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
    InvalidValue,
    KeyExists,
    KeyNotFound,
    MappingTimeout,
    ReadFailed,
    fork_error_text,
)
from kvraft.client.model import KeyNode, Result, Resync, WatchEvent
from kvraft.client.operations import KeyOperations, Watching
from kvraft.client.refresher import RETRY_PAUSE_S
from kvraft.client.tree import Tree
from kvraft.client.value_codec import JSON, Codec, describe_exception
from kvraft.client.watcher import WATCH_PAUSE_MAX_S, limit_initial_read, resync_on_reconnect
lazy from kvraft.client.mapping_file import MappingFile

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
            with contextlib.suppress(KeyError, InvalidValue):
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
    Its name keeps the last valid value. If there is none, iteration omits the name, and reading it
    raises InvalidValue, even with a default.
    """

    def __init__(
        self,
        operations: KeyOperations,
        directory: str,
        timeout_s: float | None = None,
        codec: Codec[V] = JSON,
        *,
        may_queue: bool = False,
        cache_file: str | os.PathLike[str] | None = None,
    ) -> None:
        self._operations = operations
        self._codec = codec
        # If `_may_queue` is true, a load may exceed its timeout while its watch reports no error,
        # because the load may just be queued behind the client's other calls.
        self._may_queue = may_queue
        self._timeout_s = timeout_s
        self._tree = Tree(directory)
        self._prefix = f"{self._tree.root.rstrip('/')}/"
        self._file = None if cache_file is None else MappingFile(cache_file, self._tree.root)
        # Other threads read `_texts`, so it is updated key by key and never cleared.
        self._texts: dict[str, str] = {}
        # The text and the error of each stored value that does not decode.
        self._invalid: dict[str, tuple[str, str]] = {}
        self._listeners: WeakSet[_Changes] = WeakSet()
        self._updated = asyncio.Event()  # see `_wake`
        self._reload_lock = asyncio.Lock()
        self._watch_task: asyncio.Task[None] | None = None
        self._watch: Watching | None = None
        # The error that has interrupted the watch, until the store's state has been read again.
        self._interruption = ""
        self._logged_error: type[Exception] | None = None
        self._is_from_file = False
        # `_pid` is the process that keeps the copy current. It is used to detect a fork.
        self._pid = 0

    def __repr__(self) -> str:
        return self._describe(type(self).__name__)

    async def __aenter__(self) -> Self:
        if self._file is None:
            self._follow_from(*await self._load())
        else:
            await self._open_with(self._file)
        return self

    async def __aexit__(self, *error: object) -> None:
        if self._watch_task is not None and not fork_error_text(self._pid):
            self._watch_task.cancel()
            await asyncio.wait({self._watch_task})
            if self._file is not None:
                await self._file.flush()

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

    @property
    def stale(self) -> str:
        """Why the values may be outdated; empty while the mapping follows the store.

        The cause is an outage or a rejected password. A hung member is noticed within 20 s.
        """
        self._current_texts()
        why: str = getattr(self._watch, "problem", "") or self._interruption
        if self._file is not None and self._is_from_file:
            return f"the values are from {self._file.path}: {why}"
        return why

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

        An invalid value stays in the store; the result is then the last valid one. If there is
        none, it raises InvalidValue.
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
            return self._decode_or(name, result.value or "", self._texts.get(name))

    async def delete(self, name: str) -> None:
        """Delete a value, as `Client.delete` does. Raises KeyError if there is none."""
        await self._delete(name)

    async def _pop(self, name: str) -> V:
        """Return the value that the store has deleted, which may be newer than the copy."""
        # A name that the copy lacks needs no request.
        known = self._valid_text(name)
        deleted = (await self._delete(name)).prev_node
        return self._decode_or(name, (deleted and deleted.value) or "", known)

    async def _delete(self, name: str) -> Result:
        try:
            return await self._show(self._operations.delete(self._key(name)))
        except KeyNotFound:
            raise KeyError(name) from None

    def __getitem__(self, name: str) -> V:
        return self._codec.decode(self._valid_text(name))

    def __contains__(self, name: object) -> bool:
        # An invalid name counts, or a caller that tests first would use its own default.
        texts = self._current_texts()
        return name in self._invalid or name in texts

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

    def _valid_text(self, name: str) -> str:
        """Return the last valid text of a name. Raises KeyError or InvalidValue."""
        texts = self._current_texts()
        # For other threads: a corrected name enters `_texts` before it leaves `_invalid`.
        invalid = self._invalid.get(name)
        if invalid is not None and name not in texts:
            raise InvalidValue(f"cannot decode {self._prefix}{name}: {invalid[1]}")
        return texts[name]

    def _decode_or(self, name: str, text: str, last_valid: str | None) -> V:
        try:
            return self._codec.decode(text)
        except Exception as error:
            if last_valid is None:
                why = describe_exception(error)
                raise InvalidValue(f"cannot decode {self._prefix}{name}: {why}") from error
        return self._codec.decode(last_valid)

    def _decode_error(self, text: str) -> str:
        """Return why a text does not decode; empty if it does."""
        try:
            self._codec.decode(text)
        except Exception as error:
            return describe_exception(error)
        return ""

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

    async def _open_with(self, file: MappingFile) -> None:
        """Open from the store, or from the file if the store does not respond."""
        saved = await file.load()
        try:
            state, changes = await self._load()
        except ReadFailed as error:
            if saved is None:
                raise
            log.warning("opening the mapping %s from %s: %s", self._tree.root, file.path, error)
            self._apply_saved(saved)
            self._is_from_file, self._interruption = True, str(error)
            self._start_following(self._new_watch())
            return
        # The file has the last valid value of a name that is now invalid in the store.
        texts = (saved or {}).items()
        self._apply_saved({name: text for name, text in texts if not self._decode_error(text)})
        self._follow_from(state, changes)
        try:
            await file.flush()
        except BaseException:
            # `__aexit__` is not called if `__aenter__` raises.
            await self.__aexit__()
            raise

    def _apply_saved(self, texts: dict[str, str]) -> None:
        """Fill the copy as if the store had these texts at index 0."""
        nodes = tuple(KeyNode(self._prefix + name, text) for name, text in texts.items())
        self._apply_change(Resync(KeyNode(self._tree.root, dir=True, nodes=nodes), 0, "file"))

    def _new_watch(self) -> Watching:
        return self._operations.watch(self._tree.root, recursive=True, initial=True)

    async def _load(self) -> tuple[WatchEvent | Resync, Watching]:
        """Return the current state, from a linearizable read, and a watch that starts after it."""
        changes = self._new_watch()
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
        self._receive(state)
        self._start_following(changes)

    def _start_following(self, changes: Watching) -> None:
        self._watch = changes
        self._pid = os.getpid()
        previous = self._watch_task
        self._watch_task = asyncio.create_task(self._follow(changes), name=f"copy {self._prefix}")
        self._watch_task.add_done_callback(self._on_watch_end)
        if previous is not None:
            previous.cancel()

    async def _follow(self, changes: Watching) -> None:
        pause_s = 0.0
        while True:
            try:
                async with resync_on_reconnect(changes):
                    if pause_s:
                        await asyncio.sleep(pause_s)
                    async for change in changes:
                        self._receive(change)
                return
            except (EtcdError, ReadFailed) as error:
                if type(error) is not self._logged_error:
                    log.error(
                        "cannot update the mapping %s; will retry: %s", self._tree.root, error
                    )
                    self._logged_error = type(error)
                self._interruption = str(error)
            # The pause grows, because each wrong password costs the server a slow hash.
            pause_s = min(2 * pause_s or RETRY_PAUSE_S, WATCH_PAUSE_MAX_S)
            changes = self._watch = self._new_watch()

    def _receive(self, change: WatchEvent | Resync) -> None:
        """Apply a change that comes from the store."""
        self._apply_change(change)
        if self._interruption:
            # A warning, too: a reader who saw the interruption needs this line.
            log.warning("the mapping %s is current again", self._tree.root)
            self._is_from_file, self._interruption, self._logged_error = False, "", None
        if self._file is not None:
            # A name without a valid value keeps its invalid text, so that reading it still raises.
            self._file.save({name: text for name, (text, _) in self._invalid.items()} | self._texts)

    def _on_watch_end(self, task: asyncio.Task[None]) -> None:
        self._wake()
        # The next read reports the watch's error, such as a stopped node. asyncio need not log it.
        if not task.cancelled():
            task.exception()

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
                self._invalid.pop(name, None)
        self._wake()

    def _validate(self, name: str, text: str) -> bool:
        """Return whether a stored text decodes; if not, log it once."""
        if name in self._invalid and self._invalid[name][0] == text:
            return False
        if why := self._decode_error(text):
            self._invalid[name] = text, why
            result = "keeping its last valid value" if name in self._texts else "so reads will fail"
            log.warning("cannot decode %s%s, %s: %s", self._prefix, name, result, why)
        return not why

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
