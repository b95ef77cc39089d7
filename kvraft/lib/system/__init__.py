"""What differs between Linux, macOS and Windows. Other modules never read `sys.platform`.

The client, `kvraftctl`, the fixtures, members in memory and `kvraft dev` run on all three, so they
get from here whatever one of the systems lacks. Other features start by calling `unix_only` or
`linux_only`, and may then use that system's calls directly.

`loops`, `signals`, `cpu_timer` and `heap` have what needs asyncio, `signal` or ctypes, which would
slow down the start of every `kvraftctl` command. `forks` keeps descriptors out of forked children.
The package is never compiled, since mypyc would keep only the branches of the system that it runs
on.
"""

import contextlib
import errno
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from typing import Final, Protocol, TextIO

if sys.platform == "win32":
    import ctypes
    import msvcrt
else:
    import fcntl
    import resource
    import termios

LINUX: Final[bool] = sys.platform == "linux"
MACOS: Final[bool] = sys.platform == "darwin"
WINDOWS: Final[bool] = sys.platform == "win32"


def unix_only(feature: str, advice: str = "use WSL or a Linux container") -> str:
    """Return the error message for a feature that Windows lacks; empty on other systems."""
    return f"{feature} is not supported on Windows; {advice}" if WINDOWS else ""


def linux_only(feature: str) -> str:
    """Return the error message for a feature that needs Linux; empty on Linux."""
    return "" if LINUX else f"{feature} needs Linux; use a Linux container or virtual machine"


def exit_if(problem: str) -> None:
    """Exit with status 1 if `unix_only` or `linux_only` has returned a message."""
    if problem:
        sys.exit(problem)


def machine() -> str:
    """Return the processor architecture, such as `x86_64`."""
    return os.environ.get("PROCESSOR_ARCHITECTURE", "").lower() if WINDOWS else os.uname().machine


def boot_time() -> float:
    """Seconds on a monotonic clock that includes suspended time, where the system has one.

    On Linux and macOS, `time.monotonic` stops while a laptop or a virtual machine is suspended, and
    the servers' clocks do not.
    """
    if LINUX:
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.clock_gettime(time.CLOCK_MONOTONIC) if MACOS else time.monotonic()


# --- processes ---------------------------------------------------------------------------

NO_LIMIT: Final = sys.maxsize
# macOS may reject a soft descriptor limit above this value, whatever the hard limit is.
_MACOS_OPEN_MAX: Final = 10240


def at_fork(*, after_in_child: Callable[[], object]) -> None:
    """Call a function in the child after each fork; Windows never forks."""
    if not WINDOWS:
        os.register_at_fork(after_in_child=after_in_child)


def child_environ() -> dict[bytes, bytes]:
    """Return the variables for a child, without the LC_CTYPE that Python sets in the C locale."""
    environ = {os.fsencode(name): os.fsencode(value) for name, value in os.environ.items()}
    with contextlib.suppress(OSError), open("/proc/self/environ", "rb") as file:
        entries = (entry.partition(b"=") for entry in file.read().split(b"\0"))
        environ.pop(b"LC_CTYPE", None)
        environ |= {name: value for name, _, value in entries if name == b"LC_CTYPE"}
    return environ


def command_line(
    words: list[bytes], environment: dict[bytes, bytes]
) -> tuple[list[bytes], dict[bytes, bytes]] | tuple[list[str], dict[str, str]]:
    """Return arguments and variables for `subprocess`; Windows takes only text."""
    if not WINDOWS:
        return words, environment
    arguments = [word.decode(errors="replace") for word in words]
    variables = {os.fsdecode(key): raw.decode(errors="replace") for key, raw in environment.items()}
    return arguments, variables


def descriptor_limit() -> int:
    """Return how many files and sockets this process may have open, or NO_LIMIT."""
    if WINDOWS:
        return NO_LIMIT
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return NO_LIMIT if soft == resource.RLIM_INFINITY else soft


def raise_descriptor_limit(wanted: int) -> None:
    """Raise `descriptor_limit` towards `wanted`, as far as the system allows."""
    if WINDOWS:
        return
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    for limit in (wanted, min(wanted, _MACOS_OPEN_MAX)):
        if descriptor_limit() < limit:
            with contextlib.suppress(OSError, ValueError):  # the present limit may be sufficient
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def peak_memory_bytes() -> int:
    """Return the largest resident size of this process so far; 0 on Windows."""
    if WINDOWS:
        return 0
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if MACOS else 1024)


# --- files and consoles ------------------------------------------------------------------

_LOCK_RETRY_S: Final = 0.01
_ENABLE_ECHO_INPUT: Final = 4  # a mode of a Windows console

if sys.platform == "darwin":

    def sync_file(handle: int) -> None:
        """Flush a file or directory through the drive's cache, which `fsync` omits on macOS."""
        try:
            fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
            # Some file systems, such as network mounts, do not support F_FULLFSYNC.
            os.fsync(handle)

else:

    def sync_file(handle: int) -> None:
        """Flush a file or directory to stable storage."""
        os.fsync(handle)


sync_data: Final[Callable[[int], None]] = sync_file if MACOS or WINDOWS else os.fdatasync
"""Like `sync_file`, but may omit timestamps. On Linux it has no Python wrapper."""


def send_queue_bytes(descriptor: int) -> int:
    """Return how much of a socket's output its peer has not acknowledged; 0 if that is unknown."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError):  # the socket may be closed
            size = fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4))
            return int.from_bytes(size, sys.byteorder)
    return 0


def start_writeback(handle: int, offset: int, size: int) -> None:
    """Begin to flush a part of a file that was just written. Only a later sync reports errors."""
    if sys.platform == "linux":
        # Python lacks sync_file_range. This advice also starts the writes, and keeps dirty pages.
        with contextlib.suppress(OSError):
            os.posix_fadvise(handle, offset, size, os.POSIX_FADV_DONTNEED)


def mark_in_use(handle: int) -> None:
    """Take the kind of lock that etcd checks before it changes a file, if the system has it."""
    if sys.platform == "linux":
        # The locked byte is far beyond the end, because some file systems enforce locks on readers.
        lock = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 1 << 40, 1, 0)
        with contextlib.suppress(OSError):
            fcntl.fcntl(handle, fcntl.F_OFD_SETLK, lock)


if sys.platform == "win32":

    def try_lock(handle: int) -> None:
        """Lock an open file exclusively. Raises BlockingIOError if it is locked."""
        try:
            msvcrt.locking(handle, msvcrt.LK_NBLCK, 1)
        except OSError as error:
            if error.errno not in (errno.EACCES, 0):  # Wine sets no errno
                raise
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None

    def unlock(handle: int) -> None:
        """Release the lock of an open file."""
        msvcrt.locking(handle, msvcrt.LK_UNLCK, 1)

    @contextlib.contextmanager
    def locked(handle: int) -> Iterator[None]:
        """Wait for the exclusive lock of an open file, and hold it until the block ends."""
        # This polls, because the blocking lock call of Windows gives up after ten seconds.
        while True:
            with contextlib.suppress(BlockingIOError):
                try_lock(handle)
                break
            time.sleep(_LOCK_RETRY_S)
        try:
            yield
        finally:
            unlock(handle)

    def is_terminal(stream: TextIO) -> bool:
        """Whether the stream is a console; `isatty` is also true of NUL."""
        return stream.isatty() and _console_mode(stream.fileno()) is not None

    @contextlib.contextmanager
    def without_echo(handle: int, *, by_key: bool = False) -> Iterator[None]:
        """Turn off the echo of a console until the block ends; input stays line by line."""
        before = _console_mode(handle) or 0
        _set_console_mode(handle, before & ~_ENABLE_ECHO_INPUT)
        try:
            yield
        finally:
            _set_console_mode(handle, before)

    def _console_mode(handle: int) -> int | None:
        console, mode = ctypes.c_void_p(msvcrt.get_osfhandle(handle)), ctypes.c_ulong()
        found = ctypes.windll.kernel32.GetConsoleMode(console, ctypes.byref(mode))
        return mode.value if found else None

    def _set_console_mode(handle: int, mode: int) -> None:
        ctypes.windll.kernel32.SetConsoleMode(ctypes.c_void_p(msvcrt.get_osfhandle(handle)), mode)

else:

    def try_lock(handle: int) -> None:
        """Lock an open file exclusively. Raises BlockingIOError if it is locked."""
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def unlock(handle: int) -> None:
        """Release the lock of an open file, which closing it would leave to a forked child."""
        fcntl.flock(handle, fcntl.LOCK_UN)

    @contextlib.contextmanager
    def locked(handle: int) -> Iterator[None]:
        """Wait for the exclusive lock of an open file, and hold it until the block ends."""
        # Unlike `lockf`, `flock` also excludes other threads of this process.
        fcntl.flock(handle, fcntl.LOCK_EX)
        try:
            yield
        finally:
            unlock(handle)

    def is_terminal(stream: TextIO) -> bool:
        """Whether the stream is a terminal."""
        return stream.isatty()

    @contextlib.contextmanager
    def without_echo(handle: int, *, by_key: bool = False) -> Iterator[None]:
        """Turn off the echo of a terminal until the block ends.

        `by_key` also turns off line buffering, and Ctrl-Z, which would leave the terminal so.
        """
        before = termios.tcgetattr(handle)
        quiet = termios.tcgetattr(handle)
        quiet[3] &= ~termios.ECHO
        if by_key:
            quiet[3] &= ~termios.ICANON
            quiet[6][termios.VSUSP] = b"\0"
        try:
            # what was typed ahead may have been meant for the prompt
            termios.tcsetattr(handle, termios.TCSADRAIN, quiet)
            yield
        finally:
            termios.tcsetattr(handle, termios.TCSADRAIN, before)


# --- sockets -----------------------------------------------------------------------------

CAN_RESERVE_PORTS: Final = LINUX
"""Whether a server can listen on a port to which an idle socket is bound, with `reuse_address`."""
READABLE: Final[int] = getattr(select, "POLLIN", 1)
WRITABLE: Final[int] = getattr(select, "POLLOUT", 4)
# By default, TCP keepalive probes start after this much idle time and repeat at this interval.
# They let a client that waits for a response, as in a watch, detect a dead machine.
TCP_PROBE_S: Final = 15
# By default, a connection is closed after this many unacknowledged probes in a row.
TCP_PROBES: Final = 2
# One call of `select` gets at most this many sockets per list, safely below the limit of 512 on
# Windows.
_SELECT_MAX_SOCKETS: Final = 500
# `select_sockets` cannot block if it needs several calls of `select`. If no socket is ready, it
# sleeps this long to avoid a busy loop.
_SELECT_TURN_S: Final = 0.001
# The texts of Linux. macOS words some differently, and Windows calls them all "Unknown error".
_SOCKET_ERRORS: Final = {
    errno.EADDRINUSE: "Address already in use",
    errno.EADDRNOTAVAIL: "Cannot assign requested address",
    errno.EAFNOSUPPORT: "Address family not supported by protocol",
    errno.ECONNABORTED: "Software caused connection abort",
    errno.ECONNREFUSED: "Connection refused",
    errno.ECONNRESET: "Connection reset by peer",
    errno.EHOSTUNREACH: "No route to host",
    errno.ENETUNREACH: "Network is unreachable",
    errno.ETIMEDOUT: "Connection timed out",
}
# The proactor reports these as Windows error codes, for which `errno` is just EINVAL.
_ERRNO_BY_WINERROR: Final = {
    64: errno.ECONNRESET,
    121: errno.ETIMEDOUT,
    1225: errno.ECONNREFUSED,
    1231: errno.ENETUNREACH,
    1232: errno.EHOSTUNREACH,
    1236: errno.ECONNABORTED,
}


def strerror(number: int) -> str:
    """Like `os.strerror`, with the same texts for the errors of sockets on every system."""
    return _SOCKET_ERRORS.get(number) or os.strerror(number)


def socket_errno(error: OSError) -> int | None:
    """Return the errno of a failed socket call, whichever event loop made it."""
    return _ERRNO_BY_WINERROR.get(getattr(error, "winerror", 0), error.errno)


def reuse_address(sock: socket.socket) -> None:
    """Let a socket bind a port that still has connections of an earlier listener.

    Windows always allows that. Its SO_REUSEADDR would also take a port from a running listener.
    """
    if not WINDOWS:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def enable_keepalive(
    sock: socket.socket,
    probe_s: int = TCP_PROBE_S,
    probes: int = TCP_PROBES,
    unacknowledged_ms: int = 0,
) -> None:
    """Make the kernel probe an idle connection, and close it if the other machine is silent.

    The other kernel replies, so a paused or slow process keeps its connection. `unacknowledged_ms`
    limits how long data or probes may stay unacknowledged. A 0 keeps the kernel's default.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", probe_s),
        ("TCP_KEEPINTVL", probe_s),
        ("TCP_KEEPCNT", probes),
    ):
        if value and hasattr(socket, name):  # Linux has all of them
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    if unacknowledged_ms and LINUX:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, unacknowledged_ms)


def peer_has_closed(sock: socket.socket) -> bool:
    """Whether the other side is known to have closed, even if its data is still unread."""
    if WINDOWS:
        return False
    poller = select.poll()
    poller.register(sock, getattr(select, "POLLRDHUP", select.POLLHUP))  # only Linux has POLLRDHUP
    return bool(poller.poll(0))


class Poller(Protocol):
    """The interface of `select.poll`, for sockets that wait to be READABLE or WRITABLE."""

    def register(self, handle: int, events: int, /) -> None: ...

    def unregister(self, handle: int, /) -> None: ...

    def poll(self, timeout_ms: float | None, /) -> list[tuple[int, int]]:
        """Return the sockets that are ready or have failed, each with its events."""


def new_poller() -> Poller:
    """Return a poller that has no descriptor of its own, and so needs no closing."""
    return _SelectPoller() if WINDOWS else select.poll()


class _SelectPoller:
    """A `Poller` on `select`, for any number of sockets."""

    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, handle: int, events: int, /) -> None:
        self._events[handle] = events

    def unregister(self, handle: int, /) -> None:
        del self._events[handle]

    def poll(self, timeout_ms: float | None, /) -> list[tuple[int, int]]:
        readers = [handle for handle, events in self._events.items() if events & READABLE]
        writers = [handle for handle, events in self._events.items() if events & WRITABLE]
        try:
            readable, writable = select_sockets(readers, writers, timeout_ms and timeout_ms / 1000)
        except OSError:
            # `select` fails on a closed socket, whereas `poll` reports it as an event. To imitate
            # `poll`, report all sockets as ready.
            return list(self._events.items())
        return [(one, READABLE) for one in readable] + [(one, WRITABLE) for one in writable]


def select_sockets(
    readers: list[int], writers: list[int], timeout_s: float | None
) -> tuple[list[int], list[int]]:
    """Return the readable and the writable sockets. With many sockets it may return early."""
    starts = range(0, max(len(readers), len(writers)), _SELECT_MAX_SOCKETS)
    readable: list[int] = []
    writable: set[int] = set()
    for start in starts:
        part = slice(start, start + _SELECT_MAX_SOCKETS)
        # Windows reports a failed connection attempt only in the third list.
        can_read, can_write, failed = select.select(
            readers[part], writers[part], writers[part], timeout_s if len(starts) == 1 else 0
        )
        readable += can_read
        writable.update(can_write, failed)
    if len(starts) > 1 and not (readable or writable or timeout_s == 0):
        time.sleep(_SELECT_TURN_S)
    return readable, list(writable)
