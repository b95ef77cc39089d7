"""An event loop in an operating system thread, and blocking calls into it; see `loopthread`.

Invariant: a caller never holds a lock that the loop or another call needs. A signal handler or a
finalizer can therefore interrupt one call at any point and make another.

Under gevent the loop still gets a real thread. As a greenlet it would mark the application's thread
as running asyncio, which Django rejects, and it could not refresh locks during a computation.
"""

import _thread
import asyncio
import atexit
import itertools
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future, InvalidStateError
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib import import_module
from importlib.machinery import BuiltinImporter, ModuleSpec
from importlib.util import module_from_spec
from inspect import isawaitable
from typing import Any, Final

from kvraft.client.errors import fork_error_text, reject_fork
from kvraft.lib.system import loops


class BackgroundLoop:
    """An event loop in its own thread, which starts with the first call and exits at `close`."""

    def __init__(self, name: str) -> None:
        self.closed = False
        self.close_callbacks: list[Callable[[], Awaitable[None]]] = []
        self.abandon_callbacks: list[Callable[[], None]] = []
        self._name = name
        # `_pid` is the process that started the thread. It is used to detect a fork.
        self._pid = 0
        # Concurrent first calls each start a thread. Only the first one listed here keeps running.
        self._loop_threads: list[tuple[asyncio.AbstractEventLoop, threading.Thread]] = []
        # The futures in `_pending` are cancelled when the thread exits.
        self._pending: set[Future[Any]] = set()
        self._stop = asyncio.Event()
        self._exited = False
        self._close_counter = itertools.count()

    @property
    def forked(self) -> bool:
        """Whether the thread belongs to a parent of this process."""
        return bool(fork_error_text(self._pid))

    def call(self, function: Callable[[], object]) -> Any:
        """Run a function in the loop and wait for it. An interrupted wait cancels the function."""
        future: Future[Any] = Future()
        try:
            submit_and_wait(future, partial(self.submit, function, future))
        except BaseException:
            if future in self._pending:
                self._call_soon(future.cancel)
            raise
        try:
            return future.result()
        except CancelledError:
            if self.closed:
                raise RuntimeError("this client or node was closed") from None
            raise

    def submit(self, function: Callable[[], object], future: Future[Any]) -> None:
        """Run a function in the loop; `future` gets the result. Raises RuntimeError."""
        reject_fork(self._pid)
        if _AtExit.closing or sys.is_finalizing():
            raise RuntimeError(
                "this client or node is closed because the interpreter is shutting down; "
                "use it in an atexit handler at the latest"
            )
        if self._in_loop_thread():
            raise RuntimeError(
                "cannot use a client or node in its own callback: the call would deadlock"
            )
        if not self._loop_threads and not self.closed:
            self._start()
        future.add_done_callback(self._pending.discard)
        # Added before the check: a later `close` then finds the future and cancels it.
        self._pending.add(future)
        if self.closed:
            self._pending.discard(future)
            raise RuntimeError("this client or node is closed")
        self._call_soon(
            lambda: asyncio.create_task(self._execute(function, future), eager_start=True)
        )

    def close(self) -> None:
        """Run the `close_callbacks`, cancel all calls, and wait for the thread to exit."""
        # The thread does not exist in a forked child, and no longer runs during finalization.
        if self.forked or sys.is_finalizing():
            return
        self.closed = True
        if not self._loop_threads:
            return
        self._call_soon(self._stop.set)
        if self._in_loop_thread():
            return
        exited: Future[None] = Future()

        def register() -> None:
            self._pending.add(exited)
            if self._exited:
                exited.cancel()

        submit_and_wait(exited, register)
        # Only one caller joins: a signal handler could interrupt a join that holds its lock.
        if next(self._close_counter) == 0 and _gevent() is None:
            self._loop_threads[0][1].join()

    def abandon(self) -> None:
        """Close a loop that the application has not closed, after the `abandon_callbacks`."""
        if not self.closed:
            for function in self.abandon_callbacks:
                function()
        self.close()

    def _in_loop_thread(self) -> bool:
        return bool(self._loop_threads) and asyncio._get_running_loop() is self._loop_threads[0][0]

    def _call_soon(self, callback: Callable[[], object]) -> None:
        if self._loop_threads and not self.forked:
            # If the loop is already closed, its exiting thread cancels the pending calls.
            with suppress(RuntimeError):
                self._loop_threads[0][0].call_soon_threadsafe(callback)

    def _cancel(self, task: asyncio.Task[None]) -> None:
        # An interrupted caller's next call must find its last one cancelled.
        if self._in_loop_thread():
            task.cancel()
        else:
            self._call_soon(task.cancel)

    def _start(self) -> None:
        self._pid = os.getpid()
        ready: Future[None] = Future()
        # `Thread.start` takes a lock that every new thread needs, so the caller must not run it.
        target = self._run if _gevent() else self._launch
        submit_and_wait(
            ready, partial(unpatched_thread_function("start_new_thread"), target, (ready,))
        )
        ready.result()

    # --- in the thread ------------------------------------------------------------------

    def _launch(self, ready: Future[None]) -> None:
        try:
            threading.Thread(target=self._run, args=(ready,), name=self._name, daemon=True).start()
        except RuntimeError as error:
            ready.set_exception(error)

    def _run(self, ready: Future[None]) -> None:
        thread = threading.current_thread()
        try:
            # On exit the runner cancels all other tasks and waits for them.
            with asyncio.Runner(loop_factory=lambda: _Loop(loops.new_selector())) as runner:
                runner.run(self._serve(ready))
        except BaseException as error:
            if ready.done():
                raise
            ready.set_exception(error)
        finally:
            if gevent := _gevent():
                # Let gevent's event loop (the hub) of this thread finish before it is destroyed.
                # Other clients may be waiting for name lookups that run in it.
                gevent.get_hub().join()
                gevent.get_hub().destroy()
            if self._loop_threads and self._loop_threads[0][1] is thread:
                _RUNNING_LOOPS.discard(self)
                self._exited = True
                for future in self._pending.copy():
                    future.cancel()

    async def _serve(self, ready: Future[None]) -> None:
        self._loop_threads.append((asyncio.get_running_loop(), threading.current_thread()))
        _RUNNING_LOOPS.add(self)
        ready.set_result(None)
        if not self._in_loop_thread():
            return
        if not self.closed:
            await self._stop.wait()
        async with AsyncExitStack() as stack:
            for function in self.close_callbacks:
                stack.push_async_callback(function)

    async def _execute(self, function: Callable[[], object], future: Future[Any]) -> None:
        task = asyncio.current_task()
        assert task is not None
        running = True
        # Not `future.cancelled()`: it takes the future's lock, which the woken caller may hold.
        future.add_done_callback(lambda _: self._cancel(task) if running else None)
        deliver: Callable[[], object]
        try:
            outcome = function()
            deliver = partial(future.set_result, await outcome if isawaitable(outcome) else outcome)
        except asyncio.CancelledError:
            deliver = future.cancel
        except BaseException as error:
            deliver = partial(future.set_exception, error)
        running = False
        with suppress(InvalidStateError):  # the caller has cancelled the future
            deliver()


class _Loop(asyncio.SelectorEventLoop):
    """Keeps real time, and runs executor jobs itself where thread pools do not work.

    Python shuts all pools down once the main thread has ended. Under gevent their workers would be
    greenlets of this thread, which the main thread cannot join at exit.
    """

    # From a private copy of the module, which no test has patched. With a frozen clock, a call
    # would never retry or time out.
    time = staticmethod(module_from_spec(ModuleSpec("time", BuiltinImporter())).monotonic)

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        if _gevent() is None:
            with suppress(RuntimeError):
                return super().run_in_executor(executor, func, *args)

        async def inline() -> Any:
            return func(*args)

        return self.create_task(inline())


def _gevent() -> Any:
    """The gevent package if it has patched this process, otherwise None."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.is_module_patched("socket") else None


def unpatched_thread_function(name: str) -> Any:
    """Return a function of `_thread`, without gevent's patches."""
    gevent = _gevent()
    return gevent.monkey.get_original("_thread", name) if gevent else getattr(_thread, name)


def submit_and_wait(future: Future[Any], submit: Callable[[], object]) -> None:
    """Call `submit`, which passes the future to another thread, and wait until it is done.

    `Future.result` would take the future's lock. A signal handler that interrupted it there would
    block the loop, and with it the handler's own call.
    """
    gevent = _gevent()
    hub = gevent and gevent.get_hub()
    if gevent and gevent.getcurrent() is not hub:
        finished = import_module("gevent.event").Event()
        future.add_done_callback(lambda _: hub.loop.run_callback_threadsafe(finished.set))
        # gevent raises LoopExit if it has nothing to wait for, so give it a dummy event source.
        with hub.loop.async_() as keep_alive:
            keep_alive.start(lambda: None)
            submit()
            finished.wait()
        return
    # gevent runs signal handlers in its hub, which cannot yield and has to block the thread.
    done = unpatched_thread_function("allocate_lock")()
    done.acquire()
    future.add_done_callback(lambda _: done.release())
    submit()
    done.acquire()


class _AtExit:
    """Closes the remaining loops after the last atexit handler, so that handlers can use them.

    Handlers run in reverse order of registration, and the application's may be older than this
    one. But Python drops its references to the handlers only after all have run.
    """

    closing = False
    _called = False

    def __call__(self) -> None:
        self._called = True

    def __del__(self) -> None:
        if self._called:
            _AtExit.closing = True
            for loop in _RUNNING_LOOPS.copy():
                loop.abandon()


_RUNNING_LOOPS: Final[set[BackgroundLoop]] = set()
atexit.register(_AtExit())
