"""Blocking wrappers for asyncio objects, for applications without an event loop.

A `Portal` passes calls to an event loop in another thread, which `background_loop.py` runs:

    portal = Portal()
    portal.call(client.get, "/a")           # runs the coroutine there, waits for it here
    for event in portal.iterate(watch): ...
    portal.close()

A `SyncProxy` gives an object in that thread a blocking interface:

    class SyncAuth(SyncProxy[Auth]):
        users = blocking(Auth.users)

Any thread may call, several at a time, including a thread that runs its own event loop, which then
blocks. Ctrl-C cancels the call that is being waited for. The thread runs as long as a proxy or
iterator refers to the portal. A portal does not survive a fork: threads are not copied, and the
child gets a clear error.
"""

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial, wraps
from typing import (
    Any,
    Concatenate,
    NoReturn,
    Self,
    overload,
)

from kvraft.client.background_loop import BackgroundLoop
from kvraft.lib.system.loops import wait_until_done

_END = sentinel("_END")


class Portal:
    """Runs coroutines in a thread of its own, which starts with the first call."""

    def __init__(self, name: str = "kvraft-portal") -> None:
        self._loop = BackgroundLoop(name)
        # At exit the loop closes itself, later than a finalizer would.
        weakref.finalize(self, self._loop.abandon).atexit = False

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "cannot pickle a client, a node or one of their locks, watches and mappings; "
            "pass the URL, and create a client in the other process"
        )

    @overload
    def call[**P, T](
        self, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...

    @overload
    def call[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T: ...

    def call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a plain or asynchronous function in the portal's thread, and return its result.

        Raises the function's exception. Raises RuntimeError if the portal is closed, belongs to the
        parent of this process, or is called from its own thread, which would deadlock.
        """
        return self._loop.call(partial(function, *args, **kwargs))

    def call_if_open(self, function: Callable[[], object]) -> None:
        """Like `call`, but do nothing if the portal is closed or was inherited through a fork.

        For releasing resources: `close` has released them already, and a child process owns none.
        """
        try:
            self.call(function)
        except RuntimeError:
            if not (self.closed or self._loop.forked):
                raise

    def submit[**P, T](
        self, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> Future[T]:
        """Schedule a call without waiting; `asyncio.wrap_future` makes the result awaitable."""
        future: Future[T] = Future()
        self._loop.submit(partial(function, *args, **kwargs), future)
        return future

    def iterate[T](self, iterator: AsyncIterator[T]) -> Iteration[T]:
        """Wrap an asynchronous iterator in a blocking one; items are fetched on demand."""
        return Iteration(self, iterator)

    def on_close(self, function: Callable[[], Awaitable[None]]) -> None:
        """Register a coroutine function for `close` to run; the last one registered runs first.

        The callbacks run in the portal's thread, and not at all if that thread never started.
        """
        self._loop.close_callbacks.append(function)

    def on_abandon(self, function: Callable[[], None]) -> None:
        """Register a function to run first if garbage collection or exit closes the portal.

        It runs in an arbitrary thread.
        """
        self._loop.abandon_callbacks.append(function)

    def close(self) -> None:
        """Run the close callbacks, cancel the pending calls, and stop the thread.

        May be called more than once, and from any thread.
        """
        self._loop.close()

    @property
    def closed(self) -> bool:
        """Whether `close` has been called; further calls then raise RuntimeError."""
        return self._loop.closed


class Iteration[T]:
    """A blocking iterator over the events of a watch, or over any other asynchronous iterator.

    As a context manager, it closes the underlying iterator on exit.
    """

    def __init__(self, portal: Portal, iterator: AsyncIterator[T]) -> None:
        self._portal = portal
        self._iterator = iterator
        self._fetch_task: asyncio.Task[object] | None = None
        self._closed = False
        # Items that arrived together cross between the threads together, which costs far less.
        self._arrived: deque[T] = deque()

    def __repr__(self) -> str:
        return f"<Iteration of {self._iterator!r}>"

    @property
    def problem(self) -> str:
        """The error that currently blocks a watch; empty if there is none. See `Watch.problem`."""
        return getattr(self._iterator, "problem", "")

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout_s: float | None = None) -> T:
        """Wait for the next item. Raises TimeoutError, and StopIteration at the end."""
        if self._closed:
            raise StopIteration
        if self._arrived and self._is_open():
            with suppress(IndexError):  # another thread has taken it
                return self._arrived.popleft()
        item = self._portal.call(self._fetch_next, timeout_s)
        if item is _END:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        enter = getattr(self._iterator, "__aenter__", None)
        if enter is not None:
            self._portal.call(enter)
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """End the iteration; a thread that is blocked in `next` gets StopIteration."""
        if not self._closed:
            self._portal.call_if_open(self._aclose)
        self._closed = True

    def _is_open(self) -> bool:
        ended = getattr(self._iterator, "_closed", False)
        return not (ended or self._portal.closed or self._portal._loop.forked)

    async def _fetch_next(self, timeout_s: float | None) -> T | _END:
        if self._fetch_task is not None and self._fetch_task.cancelling():
            await wait_until_done(self._fetch_task)  # its caller was interrupted
        if self._fetch_task is not None:
            raise RuntimeError("another thread is already waiting for the next item")
        if self._is_open():
            with suppress(IndexError):  # they may have arrived during another thread's call
                return self._arrived.popleft()
        self._fetch_task = asyncio.current_task()
        try:
            async with asyncio.timeout(timeout_s):
                item = await anext(self._iterator)
            if take := getattr(self._iterator, "_take_arrived", None):
                self._arrived.extend(iter(take, None))
            return item
        except StopAsyncIteration:
            return _END
        except asyncio.CancelledError:
            if self._closed:
                return _END
            raise
        finally:
            self._fetch_task = None

    async def _aclose(self) -> None:
        self._closed = True
        task = self._fetch_task
        if task is not None:
            task.cancel()
            await wait_until_done(task)
        close = getattr(self._iterator, "aclose", None)
        if close is not None:
            await close()


class SyncProxy[T]:
    """Wraps an object in a portal's thread; subclasses define their methods with `blocking`."""

    def __init__(self, portal: Portal, wrapped: T) -> None:
        self._portal = portal
        self._wrapped = wrapped

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._wrapped!r}>"


@overload
def blocking[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]: ...


@overload
def blocking[**P, T](
    method: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[Any, P], T]: ...


def blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make a `SyncProxy` method that calls the wrapped object's method of that name, and waits.

    The result has the signature and docstring of `method`, which may belong to a base class.
    """
    name = method.__name__

    @wraps(method)
    def wait(proxy: SyncProxy[Any], /, *args: Any, **kwargs: Any) -> Any:
        return proxy._portal.call(getattr(proxy._wrapped, name), *args, **kwargs)

    return wait


class PortalOwner:
    """Adds `close` and `with` to an object that owns a portal, and thus a background thread.

    If `close` is never called, the portal closes when it is garbage collected, or at exit.
    """

    _close_action: Callable[[], object]

    def _own_portal(self, portal: Portal) -> None:
        self._close_action = portal.close

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Release all resources and stop the thread. May be called repeatedly, from any thread."""
        self._close_action()
