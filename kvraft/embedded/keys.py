"""Reads and writes the keys of a member in this process, with the same results as over HTTP.

The base class of `Node`. `KeyMethods` validates the arguments of a write and builds a request;
`_perform` passes it to the handlers of the v2 API. The application calls its own member, so there
is no authentication or authorization.
"""

import asyncio
from abc import abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any

from kvraft.client import requests
from kvraft.client.codec import KEYS
from kvraft.client.errors import (
    ClientError,
    DidNotHappen,
    EtcdError,
    ReadFailed,
    etcd_error,
    reject_fork,
)
from kvraft.client.key_methods import KeyMethods
from kvraft.client.model import Result
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.errors import StoreError
from kvraft.core.store.path import clean
from kvraft.embedded.errors import yields_before_retry
from kvraft.embedded.values import decode_text, nodes_of, read_tree
from kvraft.embedded.watch import NodeWatch
from kvraft.server.api.errors import RAFT_INTERNAL, STORE_ERRORS, ErrorCode
from kvraft.server.api.params import BadParameters, parse_params
from kvraft.server.http.target import decode_path
lazy from kvraft.core.store.event import Event
lazy from kvraft.server.running_member import RunningMember
lazy from kvraft.server.runtime.member import Member

_KEYS_PREFIX_LENGTH = len(KEYS)


class DirectKeys(KeyMethods):
    """Implements `get`, `watch` and, through `_perform`, all writes."""

    def __init__(self) -> None:
        self.watches: set[NodeWatch] = set()  # notified when the node stops
        self.held_watches: set[NodeWatch] = set()  # begin once the member has caught up
        # In a child that was forked while the node was active, this is the parent's PID. Otherwise
        # it is 0.
        self._parent_pid = 0
        self._loop: asyncio.AbstractEventLoop | None = None  # of the latest start
        self._waiting_calls: set[Callable[[Unavailable], None]] = set()  # see `_wait_for`

    async def _wait_for[T](
        self, done: asyncio.Future[T], deliver: Callable[[Unavailable], None]
    ) -> T:
        """Wait until the member calls `deliver`. A failed node calls it too, because an interrupt
        may have come after the member forgot the request, and before it delivered the outcome.
        """
        self._waiting_calls.add(deliver)
        try:
            return await done
        finally:
            self._waiting_calls.discard(deliver)

    def _reject_fork(self) -> None:
        reject_fork(self._parent_pid)

    def _member_on_this_loop(self) -> RunningMember:
        """Return `running_member` for a call that waits: the member cannot wake another loop."""
        running = self.running_member
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError(
                "cannot use this Node here: it belongs to the event loop that started it; "
                "call it from that loop, as in an `async def` handler, or use SyncNode"
            )
        return running

    @property
    @abstractmethod
    def running_member(self) -> RunningMember:
        """The member of the current start. Raises NodeStopped."""

    @abstractmethod
    def unavailable(self, outcome: Unavailable) -> ClientError:
        """Build the error for a write that the cluster did not complete."""

    @yields_before_retry
    async def get(
        self,
        key: str,
        *,
        recursive: bool = False,
        sorted: bool = False,  # noqa: A002
        quorum: bool = False,
    ) -> Result:
        """Read a key, or a directory with its children (`recursive`: with all descendants).

        Without `quorum` this is a local read, which may be stale; with it, a linearizable read.
        Raises KeyNotFound, NotADirectory, ReadFailed.
        """
        path = clean(requests.clean_key(key).encode("utf-8", "surrogateescape"))
        await self._wait_caught_up(ReadFailed)
        if quorum:
            await self._read_barrier()
        member = self.running_member.member
        index = member.store.index
        term, applied = member.applied_term, member.applied_index
        try:
            tree = await read_tree(member.store, path, recursive, sorted, member.now_ns())
        except StoreError as error:
            raise _store_error(error) from None
        return Result("get", tree, None, index, applied, term)

    def watch(
        self,
        key: str,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        initial: bool = False,
    ) -> NodeWatch:
        """Watch the changes of a key, or with `recursive` of everything below it.

        Returns an asynchronous iterator of WatchEvent and Resync that is also a context manager,
        like `Client.watch`. It raises NodeStopped while the node is stopped, and resumes at the
        same index after a restart. A new watch begins once the node has caught up after its start.
        """
        return NodeWatch(self, key, recursive=recursive, after_index=after_index, initial=initial)

    # --- changes ------------------------------------------------------------------------

    @yields_before_retry
    async def _perform(self, request: requests.Request) -> Result:
        await self._wait_caught_up(DidNotHappen)
        running = self._member_on_this_loop()
        target, _, query = request.target.partition("?")
        path = decode_path(target[_KEYS_PREFIX_LENGTH:].encode("ascii"))
        assert path is not None, "the client quoted this path"
        method = request.method
        try:
            params = parse_params(query.encode("ascii"), request.body or b"", method.encode())
        except BadParameters as bad:
            raise _client_error(bad.code, bad.cause, 0) from None
        pending = _WriteHandler(running.member, self.unavailable)
        keys = running.client_port.keys
        handler = {"PUT": keys.put, "POST": keys.post, "DELETE": keys.delete}[method]
        handler(clean(path), params, pending)
        return await self._wait_for(pending.result, pending.on_write)

    async def _wait_caught_up(self, kind: type[ClientError]) -> None:
        """Wait until the member has caught up after its start. Raises `kind` if it does not."""
        if not self.running_member.member.accepting():
            waiting = _StartupWaiter(kind)
            self._member_on_this_loop().client_port.startup.hold(waiting.resume, waiting)
            await waiting.done
            _ = self.running_member  # raises if the member has stopped meanwhile
        self._resume_held_watches()

    def _resume_held_watches(self) -> None:
        """Begin them before the startup queue does, or they could miss the caller's next write."""
        if self.held_watches and asyncio.get_running_loop() is self._loop:
            for watch in list(self.held_watches):
                watch.resume()

    async def _read_barrier(self) -> None:
        """Wait until everything that was written before is applied here. Raises ReadFailed."""
        done: asyncio.Future[Unavailable | None] = asyncio.get_running_loop().create_future()
        deliver = partial(set_result_if_pending, done)
        self._member_on_this_loop().member.read_barrier(deliver)
        problem = await self._wait_for(done, deliver)
        if problem is not None:
            raise ReadFailed(problem.cause)
        self._resume_held_watches()


class _StartupWaiter:
    """An operation that waits for the member to catch up."""

    def __init__(self, kind: type[ClientError]) -> None:
        self._kind = kind
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def resume(self) -> None:
        set_result_if_pending(self.done, None)

    def on_error(self, code: ErrorCode, cause: bytes, index: int) -> None:
        if not self.done.done():
            self.done.set_exception(self._kind(decode_text(cause)))


class _WriteHandler:
    """Turns the outcome of one write into a future; implements `api.keys.ResultHandler`."""

    __slots__ = ("_member", "_unavailable", "result")
    authorizer = None  # direct calls are not subject to permissions

    def __init__(self, member: Member, unavailable: Callable[[Unavailable], ClientError]) -> None:
        self.result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._member = member
        self._unavailable = unavailable

    def on_write(self, result: Event | StoreError | Unavailable) -> None:
        if self.result.done():
            return  # the caller was cancelled
        if isinstance(result, StoreError):
            self.result.set_exception(_store_error(result))
        elif isinstance(result, Unavailable):
            self.result.set_exception(self._unavailable(result))
        else:
            node, previous = nodes_of(result)
            member = self._member
            self.result.set_result(
                Result(
                    result.action.decode(),
                    node,
                    previous,
                    result.index,
                    member.applied_index,
                    member.applied_term,
                    result.created,
                )
            )

    on_write_no_value = on_write

    def on_error(self, code: ErrorCode, cause: bytes, index: int) -> None:
        if self.result.done():
            return
        if code is RAFT_INTERNAL:
            self.result.set_exception(DidNotHappen(decode_text(cause)))
        else:
            self.result.set_exception(_client_error(code, cause, index))

    def on_read(self, *_result: object) -> None:
        raise AssertionError("a write has no such result")

    on_listing = on_watch = on_read


def _store_error(error: StoreError) -> EtcdError:
    return _client_error(STORE_ERRORS[error.kind], error.cause, error.index)


def _client_error(code: ErrorCode, cause: bytes, index: int) -> EtcdError:
    return etcd_error(code.number, code.message, decode_text(cause), index)


def set_result_if_pending(future: asyncio.Future[Any], outcome: object) -> None:
    """Set the result, unless the caller was cancelled."""
    if not future.done():
        future.set_result(outcome)
