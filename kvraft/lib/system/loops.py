"""What differs between the event loops of Linux, macOS and Windows.

Our own loops are selector loops everywhere. But on Windows, a client or a node may also run on the
application's default loop, the proactor, which cannot tell when a socket is readable.
"""

import asyncio
import contextlib
import selectors
import signal
import socket
import threading
import time
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, Protocol, TextIO

lazy import uvloop

from kvraft.lib.system import READABLE, WINDOWS, new_poller, select_sockets

# On a console, Ctrl-C looks like EOF until its signal arrives. EOF is reported this much later, so
# that the signal is handled first.
_INTERRUPT_DELAY_S: Final = 0.5
# Windows' proactor event loop has no `add_reader`, so sockets are polled at this interval. It is
# short because a new connection waits for the next poll.
_READER_POLL_S: Final = 0.01
_ACCEPTS_PER_POLL: Final = 64  # about a millisecond of work
_reader_timers: Final[dict[int, asyncio.TimerHandle]] = {}  # by socket


class _WindowsSelector(selectors.SelectSelector):
    """The default selector fails with more than 512 sockets, and takes its event loop down."""

    def _select(
        self, readers: set[int], writers: set[int], _: object, timeout_s: float | None
    ) -> tuple[list[int], list[int], list[int]]:
        return *select_sockets(list(readers), list(writers), timeout_s), []


def new_selector() -> selectors.BaseSelector:
    """Return the best selector for an `asyncio.SelectorEventLoop`."""
    return _WindowsSelector() if WINDOWS else selectors.DefaultSelector()


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return the best event loop of this system: uvloop's, if that is installed."""
    try:
        return uvloop.new_event_loop()
    except ImportError:
        return asyncio.SelectorEventLoop(new_selector())


def add_reader(
    loop: asyncio.AbstractEventLoop, sock: socket.socket, read: Callable[..., object], *args: object
) -> None:
    """Like `loop.add_reader`. On the proactor, a timer checks the socket."""
    if not (WINDOWS and isinstance(loop, BaseProactorEventLoop)):
        loop.add_reader(sock, read, *args)
        return
    poller = new_poller()
    poller.register(sock.fileno(), READABLE)

    def check() -> None:
        _reader_timers[sock.fileno()] = loop.call_later(_READER_POLL_S, check)
        if poller.poll(0):
            read(*args)

    remove_reader(loop, sock)
    _reader_timers[sock.fileno()] = loop.call_later(0, check)


def remove_reader(loop: asyncio.AbstractEventLoop, sock: socket.socket) -> None:
    """Undo `add_reader`, before the socket is closed; also stops a server from accepting."""
    if not (WINDOWS and isinstance(loop, BaseProactorEventLoop)):
        loop.remove_reader(sock)
    elif timer := _reader_timers.pop(sock.fileno(), None):
        timer.cancel()


def deliver_bytes(transport: asyncio.BaseTransport) -> None:
    """Make a new transport pass `bytes` to its protocols; the proactor's may pass a `bytearray`.

    Converting in each protocol would slow down all other systems.
    """
    if WINDOWS and (deliver := getattr(transport, "_data_received", None)):
        vars(transport)["_data_received"] = lambda data, size: deliver(bytes(data or b""), size)


class Server(Protocol):
    """What is needed of an `asyncio.Server`."""

    @property
    def sockets(self) -> tuple[socket.socket, ...]: ...

    def close(self) -> None: ...


async def create_server(
    loop: asyncio.AbstractEventLoop,
    factory: Callable[[], asyncio.BaseProtocol],
    sock: socket.socket,
    backlog: int,
) -> Server:
    """Like `loop.create_server`, for a socket that already listens."""
    if WINDOWS and isinstance(loop, BaseProactorEventLoop):
        return _ProactorServer(loop, factory, sock)
    server = await loop.create_server(factory, sock=sock, backlog=backlog)
    return _SocketServer(loop, sock) if isinstance(loop, asyncio.BaseEventLoop) else server


class _SocketServer:
    """Closes only the listening socket, so that each accepted connection still gets its protocol.

    A closed `asyncio.Server` neither serves nor closes the connections that it has just accepted.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, sock: socket.socket) -> None:
        self._loop = loop
        self.sockets: tuple[socket.socket, ...] = (sock,)

    def close(self) -> None:
        for sock in self.sockets:
            remove_reader(self._loop, sock)
            sock.close()
        self.sockets = ()


class _ProactorServer(_SocketServer):
    """Accepts without the proactor's own server.

    That one stops permanently if a client resets its connection early, and binds its socket to the
    loop in such a way that a duplicate cannot be served again after a pause.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        factory: Callable[[], asyncio.BaseProtocol],
        sock: socket.socket,
    ) -> None:
        super().__init__(loop, sock)
        self._factory = factory
        self._starting: set[asyncio.Task[None]] = set()  # the loop holds tasks only weakly
        sock.setblocking(False)
        add_reader(loop, sock, self._accept, sock)

    def _accept(self, sock: socket.socket) -> None:
        # `accept` raises once no connection is waiting. After any other error, the next poll
        # retries.
        with contextlib.suppress(OSError):
            for _ in range(_ACCEPTS_PER_POLL):
                task = self._loop.create_task(self._serve(sock.accept()[0]))
                self._starting.add(task)
                task.add_done_callback(self._starting.discard)

    async def _serve(self, sock: socket.socket) -> None:
        try:
            transport, _ = await self._loop.connect_accepted_socket(self._factory, sock)
        except OSError:  # the client has already gone
            sock.close()
        else:
            deliver_bytes(transport)


@contextlib.contextmanager
def handling_signals(
    loop: asyncio.AbstractEventLoop, numbers: Iterable[signal.Signals], handle: Callable[[], object]
) -> Iterator[None]:
    """Call `handle` on the loop for each of these signals, until the block ends."""
    with contextlib.ExitStack() as stack:
        for number in numbers:
            if WINDOWS:
                stack.callback(signal.signal, number, signal.getsignal(number))
            else:
                stack.callback(loop.remove_signal_handler, number)
            on_signal(loop, number, handle)
        yield


def on_signal(
    loop: asyncio.AbstractEventLoop, number: signal.Signals, handle: Callable[[], object]
) -> None:
    """Call `handle` on the loop whenever the signal arrives. Call this in the main thread."""
    if not WINDOWS:
        loop.add_signal_handler(number, handle)
        return
    signal.signal(number, lambda *_: loop.is_closed() or loop.call_soon_threadsafe(handle))


def read_console(stdin: TextIO, on_line: Callable[[str], None], on_eof: Callable[[], None]) -> None:
    """Pass the lines of a Windows console to the running loop, which cannot poll a console."""
    loop = asyncio.get_running_loop()
    # Python aborts at exit if a thread is waiting in a buffered stream.
    raw = getattr(stdin.buffer, "raw", stdin.buffer)

    def read() -> None:
        with contextlib.suppress(OSError, RuntimeError):  # the console or the loop is closed
            while line := raw.readline():
                loop.call_soon_threadsafe(on_line, line.decode("utf-8", "replace").rstrip("\r\n"))
            time.sleep(_INTERRUPT_DELAY_S)
            loop.call_soon_threadsafe(on_eof)

    threading.Thread(target=read, name="console", daemon=True).start()


async def wait_until_done(*futures: asyncio.Future[Any], timeout_s: float | None = None) -> None:
    """Wait until one of the futures is done, as `asyncio.wait` does, but more cheaply.

    That function also leaves reference cycles if the waiting task is cancelled (gh-152569).
    """
    loop = asyncio.get_running_loop()
    woken: asyncio.Future[None] = loop.create_future()

    def wake(_: object = None) -> None:
        if not woken.done():
            woken.set_result(None)

    timer = None if timeout_s is None else loop.call_later(timeout_s, wake)
    for future in futures:
        future.add_done_callback(wake)
    try:
        await woken
    finally:
        for future in futures:
            future.remove_done_callback(wake)
        if timer is not None:
            timer.cancel()
