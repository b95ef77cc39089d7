"""Calls to the host: the child process in which the clusters of a test process run (`host.py`).

A process of their own keeps the members out of reach of whatever a test patches, and their sockets
out of the test's forks. One host serves all clusters, so only the first one waits for its imports.

Calls travel over two pipes. They need no socket, clock or event loop, which tests also patch.

Invariant: a caller holds no lock, so a signal handler or finalizer may interrupt it with a call.
"""

import asyncio
import atexit
import itertools
import logging
import os
import sys
import weakref
from collections.abc import Iterable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from io import BufferedReader, FileIO
from numbers import Integral, Real
from pickle import dumps, load
from subprocess import Popen
from typing import Final, NamedTuple, NoReturn

from kvraft.client.background_loop import submit_and_wait, unpatched_thread_function
from kvraft.errors import KvraftError
from kvraft.lib import system
from kvraft.testing import _real_file_system

START: Final = "start"
CLOSE: Final = "close"
CANCEL: Final = "cancel"
GREETING: Final = b"kvraft test host\n"
"""Precedes the responses: a `sitecustomize` module may have printed into their pipe."""

_HOST_MAIN: Final = (
    "import sys; sys.path[:] = sys.argv[1:]; from kvraft.testing.host import main; main()"
)
_STANDARD_DIRECTORIES: Final = (os.path.dirname(weakref.__file__), "lib-dynload", "DLLs")
# As they are at import, which is usually before any test has patched them.
_EXECUTABLE: Final = sys.executable
_ENVIRONMENT: Final = dict(os.environ)
# The standard library comes first. Pytest prepends the tests' directory, where a `logging.py` is
# harmless only to a process that has already imported the real module.
_SEARCH_PATH: Final = sorted(
    map(os.path.abspath, sys.path),
    key=lambda entry: not entry.endswith(_STANDARD_DIRECTORIES),
)
_PACKAGE_PARENT: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))


class Request(NamedTuple):
    """Asks the host for a method's result or a property's value, or to CANCEL call `call_id`."""

    call_id: int
    cluster_id: int
    name: str
    arguments: bytes
    """Pickled separately, so that arguments that the host cannot load fail only this call."""
    log_level: int


class Response(NamedTuple):
    """The outcome of a request. Between its responses, the host sends log records."""

    call_id: int
    result: object
    error: BaseException | None


class HostExited(KvraftError):
    """The process of the test clusters has ended, and with it all of their members."""


class Host:
    """A running host. It exits once the request pipe is closed, even if this process is killed."""

    def __init__(self) -> None:
        """Start the process, without waiting for it. Raises OSError."""
        self.cluster_ids: set[int] = set()
        """The clusters that are open."""
        self.exited = False
        self.forked = False
        """Whether the host belongs to a parent of this process."""
        self._ids = itertools.count(1)
        self._pending: dict[int, Future[object]] = {}
        child_input, requests = os.pipe()
        responses, child_output = os.pipe()
        self._requests = FileIO(requests, "w")
        self._responses = FileIO(responses, "r")
        with FileIO(child_input, "r"), FileIO(child_output, "w"):
            self._process = Popen(
                [_EXECUTABLE, "-P", "-c", _HOST_MAIN, *_SEARCH_PATH, _PACKAGE_PARENT],
                stdin=child_input,
                stdout=child_output,
                env=_ENVIRONMENT,
                # In its own session, the host does not receive Ctrl-C. The tests' teardown still
                # needs the host after an interrupt.
                start_new_session=True,
            )
        unpatched_thread_function("start_new_thread")(self._receive, ())

    def new_id(self) -> int:
        """Return an unused id for a cluster or a call."""
        return next(self._ids)

    def send(self, request: Request, future: Future[object] | None = None) -> None:
        """Send a request. `future` gets its outcome, or HostExited."""
        if future is not None:
            self._pending[request.call_id] = future
        with suppress(OSError, ValueError):  # the host has exited, which `_receive` reports
            self._requests.write(dumps(request))
        if self.exited:
            self._fail_pending()

    def stop(self) -> None:
        """Let the host exit, and wait until it has."""
        self.exited = True
        self._requests.close()
        self._process.wait()

    def disown(self) -> None:
        """In a fork: close the copies of the pipes, which would keep the host alive."""
        self.forked = True
        # The host is not a child of this fork. Mark it as exited, so that Popen does not reap it.
        self._process.returncode = 0
        self._requests.close()
        self._responses.close()

    def _receive(self) -> None:
        """Deliver responses and log records until the host exits; runs in its own thread."""
        # The reader does not own the pipe, because its lock would keep a fork from closing it.
        reader = BufferedReader(FileIO(self._responses.fileno(), "r", closefd=False))
        try:
            while (line := reader.readline()) and not line.endswith(GREETING):
                pass
            with suppress(EOFError):
                while True:
                    self._deliver(load(reader))
        finally:
            self.exited = True
            self._requests.close()
            self._responses.close()
            self._fail_pending()

    def _deliver(self, message: Response | logging.LogRecord) -> None:
        if isinstance(message, logging.LogRecord):
            logger = logging.getLogger(message.name)
            if logger.isEnabledFor(message.levelno):
                # An exception in a test's log handler must not stop all clusters.
                with suppress(Exception):
                    logger.handle(message)
        elif (future := self._pending.pop(message.call_id, None)) is not None:
            with suppress(InvalidStateError):  # the caller has cancelled it
                if message.error is None:
                    future.set_result(message.result)
                else:
                    future.set_exception(message.error)

    def _fail_pending(self) -> None:
        for call_id in list(self._pending):
            error = HostExited(
                f"the process of the test servers (pid {self._process.pid}) has exited; see its "
                "standard error for the cause, and create a new server or cluster"
            )
            self._deliver(Response(call_id, None, error))


# The last host is the current one. There are several only if a host has exited, or if threads have
# raced to start a host.
_hosts: Final[list[Host]] = []


def running_host() -> Host:
    """Return the host of this process, which is started if necessary. Raises OSError."""
    if not _hosts or _hosts[-1].exited:
        with _real_file_system():
            _hosts.append(Host())
    return _hosts[-1]


@atexit.register
def _stop_idle_hosts() -> None:
    """Reap the hosts, except those with clusters, which other atexit handlers may still use."""
    for host in _hosts:
        if not host.cluster_ids:
            host.stop()


def _disown_hosts() -> None:
    while _hosts:
        _hosts.pop().disown()


system.at_fork(after_in_child=_disown_hosts)


class RemoteCluster:
    """An `AsyncCluster` in the host. It is closed at the latest when it is garbage collected.

    Calls raise the cluster's exceptions, HostExited, and RuntimeError if the cluster is closed or
    belongs to the parent of this process. Any thread may call, several at a time.
    """

    def __init__(self) -> None:
        """Reserve an id; the call START creates the cluster."""
        self._host = running_host()
        self._id = self._host.new_id()
        self._host.cluster_ids.add(self._id)
        # It does not wait: garbage collection may interrupt code whose lock a log handler needs.
        weakref.finalize(self, _abandon, self._host, self._id).atexit = False

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle a test server or cluster; pass its URL to the other process")

    def call(self, name: str, /, *args: object, **kwargs: object) -> object:
        """Call a method or read a property, and wait. An interrupted wait cancels the call."""
        request = self._request(name, args, kwargs)
        future: Future[object] = Future()
        try:
            submit_and_wait(future, partial(self._host.send, request, future))
        except BaseException:
            self._host.send(request._replace(name=CANCEL))
            raise
        return future.result()

    async def call_async(self, name: str, /, *args: object, **kwargs: object) -> object:
        """Like `call`, without blocking the caller's event loop."""
        request = self._request(name, args, kwargs)
        future: Future[object] = Future()
        outcome = asyncio.wrap_future(future)
        self._host.send(request, future)
        try:
            return await outcome
        except asyncio.CancelledError:
            self._host.send(request._replace(name=CANCEL))
            raise

    def close(self) -> None:
        """Stop the cluster, and wait for that. Does nothing the second time, or in a fork."""
        # Calls are impossible while the interpreter is finalizing: no thread receives responses.
        if not sys.is_finalizing():
            with suppress(RuntimeError, HostExited):
                self.call(CLOSE)
        self._host.cluster_ids.discard(self._id)

    def _request(self, name: str, args: tuple[object, ...], kwargs: dict[str, object]) -> Request:
        if self._host.forked:
            raise RuntimeError(
                "cannot control a test server or cluster in a fork of the process that created it; "
                "a fork can only be its client"
            )
        if self._id not in self._host.cluster_ids or sys.is_finalizing():
            raise RuntimeError("this test server or cluster is closed")
        # Always from INFO on: a test may lower the level without making another call.
        level = min(logging.getLogger("kvraft").getEffectiveLevel(), logging.INFO)
        arguments = _plain(args), {key: _plain(value) for key, value in kwargs.items()}
        return Request(self._host.new_id(), self._id, name, dumps(arguments), level)


def _plain(argument: object) -> object:
    """Make an argument picklable: a group of `partition` may be any iterable, even a generator."""
    # The host may be unable to import a subclass, such as an enum.
    if isinstance(argument, str):
        return str.__str__(argument)
    if not isinstance(argument, bool) and isinstance(argument, Real):
        return int(argument) if isinstance(argument, Integral) else float(argument)
    return tuple(map(_plain, argument)) if isinstance(argument, Iterable) else argument


def _abandon(host: Host, cluster_id: int) -> None:
    if cluster_id in host.cluster_ids:
        host.cluster_ids.discard(cluster_id)
        host.send(Request(host.new_id(), cluster_id, CLOSE, b"", logging.INFO))
