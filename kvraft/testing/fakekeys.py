"""A fake store with the operations on keys, in virtual time, with scripted faults.

For tests of code that uses `kvraft.client.operations.KeyOperations`: an application's own recipes,
caches and agents. A test of hours takes milliseconds, and is deterministic:

    async def main() -> None:
        keys = FakeKeys({3: Fault.UNANSWERED})       # the fourth request's response is lost
        await my_agent(keys, clock=now)

    run(main())                                      # both from kvraft.testing.virtual

Each operation, counted from 0, can be given a fault, which decides both what happens to the request
and what the caller learns.
"""

import asyncio
import enum
import math
from bisect import bisect_right
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from itertools import islice
from operator import itemgetter
from typing import NamedTuple, Self
from urllib.parse import parse_qsl, unquote

from kvraft.client.codec import KEYS
from kvraft.client.errors import (
    CompareFailed,
    DidNotHappen,
    DirectoryNotEmpty,
    EtcdError,
    KeyExists,
    KeyNotFound,
    OutcomeUnknown,
    ReadFailed,
    ValueRequired,
)
from kvraft.client.key_methods import KeyMethods
from kvraft.client.model import KeyNode, Result, Resync, WatchEvent
from kvraft.client.refresher import ClockOwner
from kvraft.client.requests import Request, Value, stored_key
from kvraft.client.tree import is_within
from kvraft.testing.virtual import now

LATENCY_S = 0.01
# A caller that gets no response receives an error after this long. This is also the delay of
# `Fault.SLOW`, and the interval at which a new watch retries while the server is down.
CALLER_TIMEOUT_S = 1.0
# A write with `Fault.LATE` is applied after this delay.
LATE_S = 2.5


class Fault(enum.Enum):
    """A fault of one operation.

    `REFUSED`: the request is never sent. `LOST`: it is sent, but never arrives. `UNANSWERED`: it is
    applied, but the response is lost. `LATE`: it is applied after the caller has timed out. `SLOW`:
    it succeeds after a delay.
    """

    REFUSED = "never sent; the caller gets an error"
    LOST = "sent, but never arrives"
    UNANSWERED = "applied; the response is lost"
    LATE = "applied after the caller has timed out"
    SLOW = "succeeds after a delay"


class _Node(NamedTuple):
    value: str
    created: int
    modified: int
    expires_s: float | None


class FakeKeys(KeyMethods, ClockOwner):
    """A fake store of files. Directories are implicit: one exists while it contains a file, and
    cannot be created or changed on its own.

    `faults` maps the number of an operation to its fault; while `down` is set, all operations fail.
    Locks, claims, elections and leases on this store default to the event loop's clock.
    """

    def __init__(self, faults: dict[int, Fault] | None = None) -> None:
        self.faults = faults or {}
        self.calls: list[str] = []
        self.index = 7
        self.nodes: dict[str, _Node] = {}
        self.events: list[WatchEvent] = []
        self.down = False
        self._next_expiry_s = math.inf  # no key expires before this time
        self._changed = asyncio.Event()
        self._late_tasks: set[asyncio.Task[None]] = set()
        self._deleted_files: dict[int, list[str]] = {}  # by the index of a directory's deletion
        self._clock_loop: asyncio.AbstractEventLoop | None = None

    def _ttl_clock(self) -> float:
        # A test may inspect a lock outside the loop, for example after `run` has returned.
        with suppress(RuntimeError):
            self._clock_loop = asyncio.get_running_loop()
        return 0.0 if self._clock_loop is None else self._clock_loop.time()

    # --- faults ---------------------------------------------------------------------------------

    async def _run_with_fault(
        self, name: str, action: Callable[[], Result], changes: bool = True
    ) -> Result:
        number = len(self.calls)
        self.calls.append(name)
        fault = self.faults.get(number)
        await asyncio.sleep(LATENCY_S)
        if self.down or fault is Fault.REFUSED:
            await asyncio.sleep(CALLER_TIMEOUT_S)
            raise DidNotHappen("no server") if changes else ReadFailed("no server")
        if fault in (Fault.LOST, Fault.LATE):
            if fault is Fault.LATE and changes:
                self._apply_later(action)
            await asyncio.sleep(CALLER_TIMEOUT_S)
            raise OutcomeUnknown("no response") if changes else ReadFailed("no response")
        if fault is Fault.SLOW:
            await asyncio.sleep(CALLER_TIMEOUT_S / 2)
        self.expire()
        result = action()
        if fault is Fault.UNANSWERED:
            await asyncio.sleep(CALLER_TIMEOUT_S)
            raise OutcomeUnknown("no response") if changes else ReadFailed("no response")
        if fault is Fault.SLOW:
            await asyncio.sleep(CALLER_TIMEOUT_S / 2)
        await asyncio.sleep(LATENCY_S)
        return result

    def _apply_later(self, action: Callable[[], Result]) -> None:
        async def apply_late() -> None:
            await asyncio.sleep(LATE_S)
            self.expire()
            with suppress(EtcdError):
                action()

        task = asyncio.create_task(apply_late())
        self._late_tasks.add(task)
        task.add_done_callback(self._late_tasks.discard)

    async def settle(self) -> None:
        """Wait until late requests have been applied."""
        if self._late_tasks:
            await asyncio.wait(self._late_tasks)

    # --- the store ------------------------------------------------------------------------------

    def expire(self) -> None:
        """Remove the keys whose TTL has run out."""
        now_s = now()
        if now_s < self._next_expiry_s:
            return
        ends = [(n.expires_s, key) for key, n in self.nodes.items() if n.expires_s is not None]
        self._next_expiry_s = min((end_s for end_s, _ in ends if end_s > now_s), default=math.inf)
        for _, key in sorted((end for end in ends if end[0] <= now_s), key=itemgetter(0)):
            self._remove("expire", key)

    def _schedule_expiry(self, ttl: int | None) -> float | None:
        """Return when a key with this TTL expires, and schedule that expiry."""
        if ttl is None:
            return None
        end_s = now() + ttl
        if end_s < self._next_expiry_s:
            self._next_expiry_s = end_s
            self._wake()  # watches sleep until the next expiry
        return end_s

    def keys(self, directory: str = "/") -> list[str]:
        """Return the sorted keys of all files below a directory."""
        self.expire()
        prefix = stored_key(directory).rstrip("/") + "/"
        return sorted(key for key in self.nodes if key.startswith(prefix))

    def put(self, action: str, key: str, value: Value, ttl: int | None, created: int = 0) -> Result:
        """Write a file at once, bypassing faults and latency, and record the event."""
        key = stored_key(key)
        text = value if isinstance(value, str) else value.decode()
        previous = self._find(key)
        self.index += 1
        self.nodes[key] = _Node(text, created or self.index, self.index, self._schedule_expiry(ttl))
        self.events.append(WatchEvent(action, self._get_node(key), previous, self.index))
        self._wake()
        return Result(action, self._get_node(key), previous, self.index, created=previous is None)

    def _remove(self, action: str, key: str) -> Result:
        previous = self._get_node(key)
        del self.nodes[key]
        self.index += 1
        node = KeyNode(key, None, False, previous.created_index, self.index)
        self.events.append(WatchEvent(action, node, previous, self.index))
        self._wake()
        return Result(action, node, previous, self.index)

    def _remove_dir(self, key: str) -> Result:
        """Delete a directory and its contents, with a single event."""
        names = self.tree(key).nodes
        for child in names:
            del self.nodes[child.key]
        self.index += 1
        self._deleted_files[self.index] = [child.key for child in names]
        previous = KeyNode(key, None, True, names[0].created_index, names[0].created_index)
        node = KeyNode(key, None, True, previous.created_index, self.index)
        self.events.append(WatchEvent("delete", node, previous, self.index))
        self._wake()
        return Result("delete", node, previous, self.index)

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _find(self, key: str) -> KeyNode | None:
        return self._get_node(key) if key in self.nodes else None

    def _get_node(self, key: str) -> KeyNode:
        if key not in self.nodes:
            raise KeyNotFound(100, "Key not found", key, self.index)
        node = self.nodes[key]
        ttl = None
        if node.expires_s is not None:
            # A server rounds up, but a floating-point error must not add a second.
            ttl = max(0, math.ceil(round(node.expires_s - now(), 6))) or None
        return KeyNode(key, node.value, False, node.created, node.modified, ttl)

    # --- operations -----------------------------------------------------------------------------

    def tree(self, key: str) -> KeyNode:
        """Return a file, or a directory with all files below it as its children. Takes no time."""
        key = stored_key(key)
        if key in self.nodes:
            return self._get_node(key)
        below = tuple(self._get_node(name) for name in self.keys(key))
        if not below:
            raise KeyNotFound(100, "Key not found", key, self.index)
        return KeyNode(key, None, True, nodes=below)

    async def _perform(self, request: Request) -> Result:
        path, _, query = request.target.partition("?")
        path = unquote(path.removeprefix(KEYS))
        key = stored_key(path)
        if request.method == "GET":
            return await self._run_with_fault(f"get {path}", lambda: self._read(key), changes=False)
        form = (request.body or b"").decode("ascii")
        params = dict(parse_qsl(f"{query}&{form}", keep_blank_values=True))
        if request.method == "DELETE" and params.keys() == {"dir"} and key not in self.nodes:
            # Locks do this on release. It changes nothing here, so it takes no operation number.
            self.tree(key)
            raise DirectoryNotEmpty(108, "Directory not empty", key, self.index)
        if "dir" in params:
            raise DidNotHappen("FakeKeys does not support directory operations")
        if request.method == "DELETE":
            return await self._run_with_fault(f"delete {path}", lambda: self._delete(key, params))
        if request.method == "POST":
            name = "queue"
        elif "refresh" in params:
            name = "refresh"
        elif "prevIndex" in params or "prevValue" in params:
            name = "swap"
        else:
            name = {"": "set", "false": "create", "true": "update"}[params.get("prevExist", "")]
        return await self._run_with_fault(f"{name} {path}", lambda: self._write(name, key, params))

    def _read(self, key: str) -> Result:
        return Result("get", self.tree(key), None, self.index)

    def _write(self, name: str, key: str, params: dict[str, str]) -> Result:
        value, ttl = params.get("value", ""), int(params["ttl"]) if "ttl" in params else None
        if name == "queue":
            return self.put("create", f"{key}/{self.index + 1:020}", value, ttl)
        if name == "create" and key in self.nodes:
            raise KeyExists(105, "Key already exists", key, self.index)
        if name in ("set", "create"):
            return self.put(name, key, value, ttl)
        previous = self._check_conditions(key, params)
        action = "compareAndSwap" if name == "swap" or "prevIndex" in params else "update"
        if name != "refresh":
            return self.put(action, key, value, ttl, previous.created_index)
        self.index += 1
        node = self.nodes[key]
        self.nodes[key] = node._replace(modified=self.index, expires_s=self._schedule_expiry(ttl))
        return Result(action, self._get_node(key), previous, self.index)

    def _delete(self, key: str, params: dict[str, str]) -> Result:
        if "recursive" in params and key not in self.nodes:
            return self._remove_dir(key)
        self._check_conditions(key, params)
        compares = "prevIndex" in params or "prevValue" in params
        return self._remove("compareAndDelete" if compares else "delete", key)

    def _check_conditions(self, key: str, params: dict[str, str]) -> KeyNode:
        """Return the node if it meets the request's conditions. Raises CompareFailed otherwise."""
        if params.get("prevValue") == "":
            message = "PrevValue is Required in POST form"
            raise ValueRequired(201, message, '"prevValue" cannot be empty')
        node = self._get_node(key)
        failed = [
            f"[{params[name]} != {actual}]"
            for name, actual in (("prevValue", node.value), ("prevIndex", str(node.modified_index)))
            if params.get(name, actual) != actual
        ]
        if failed:
            raise CompareFailed(101, "Compare failed", " ".join(failed), self.index)
        return node

    def watch(
        self,
        key: str,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        initial: bool = False,
    ) -> FakeWatch:
        return FakeWatch(self, key, recursive, after_index, initial)

    def next_event(self, key: str, recursive: bool, after: int) -> WatchEvent | None:
        """Return the first event above index `after` that matches a watch on `key`, or None."""
        self.expire()
        key = stored_key(key)
        first = bisect_right(self.events, after, key=lambda event: event.index)
        for event in islice(self.events, first, None):
            if event.key == key or (recursive and is_within(event.key, key)):
                return event
            # A directory's only event is its deletion, which also concerns the keys below it.
            if event.node.dir and is_within(key, event.key):
                return event
        return None

    async def wait_for_news(self) -> None:
        """Wait until the store changes, or the next key is due to expire."""
        try:
            async with asyncio.timeout_at(
                None if self._next_expiry_s == math.inf else self._next_expiry_s
            ):
                await self._changed.wait()
        except TimeoutError:
            pass


class FakeWatch:
    """A watch on `FakeKeys`. It has no faults, since the real watch hides them from its caller."""

    def __init__(
        self, keys: FakeKeys, key: str, recursive: bool, after: int | None, initial: bool
    ) -> None:
        self._keys = keys
        self._key = stored_key(key)
        self._recursive = recursive
        self._after = keys.index if after is None else after
        self._initial = initial
        self._start_index = keys.index
        self._closed = False
        self._has_reader = False

    def __aiter__(self) -> AsyncIterator[WatchEvent | Resync]:
        return self

    async def __anext__(self) -> WatchEvent | Resync:
        await asyncio.sleep(LATENCY_S)
        if self._initial and not self._closed:
            while self._keys.down:  # noqa: ASYNC110 - tests just set it
                await asyncio.sleep(CALLER_TIMEOUT_S)
            self._initial = False
            return self.resync("initial")
        while not self._closed:
            event = self._keys.next_event(self._key, self._recursive, self._after)
            if event is None:
                self._after = max(self._after, self._keys.index)
                await self._wait()
                continue
            self._after = event.index
            if self._wants(event):
                return event
        raise StopAsyncIteration

    async def _wait(self) -> None:
        self._has_reader = True
        try:
            await self._keys.wait_for_news()
        finally:
            self._has_reader = False

    def _wants(self, event: WatchEvent) -> bool:
        """A server reports a parent's deletion only if the key existed, or from its history."""
        if is_within(event.key, self._key) or event.index <= self._start_index:
            return True
        deleted = self._keys._deleted_files.get(event.index, ())
        return any(is_within(key, self._key) for key in deleted)

    def resync(self, reason: str) -> Resync:
        """Skip the pending events, and return the current state instead."""
        self._keys.expire()
        self._after = self._keys.index
        try:
            return Resync(self._keys.tree(self._key), self._after, reason)
        except KeyNotFound:
            return Resync(None, self._after, reason)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        self._closed = True
        # This wakes all watches, and reorders them. Avoid that after a cancellation, because a task
        # group cancels its tasks in a nondeterministic order.
        if self._has_reader:
            self._keys._wake()


def each_fault(calls: int) -> Iterable[tuple[int, Fault]]:
    """Return every pair of an operation number below `calls` and a fault."""
    return [(number, fault) for number in range(calls) for fault in Fault]
