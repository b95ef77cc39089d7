"""Reports the state of the process to systemd, with the protocol of sd_notify(3).

Used by `daemon.py`. Messages (ready, reloading, stopping) go to the socket in `$NOTIFY_SOCKET`, if
that is set. If `$WATCHDOG_USEC` is set, the event loop sends a keepalive at half that interval, so
that systemd restarts a process whose loop is stuck. While the socket is full, which happens during
boot, messages are queued without blocking the loop.
"""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Mapping
from typing import Final

from kvraft.lib.program.logs import logger

# If the socket is full, a send is retried after this delay, so that systemd can catch up.
NOTIFY_RETRY_S: Final = 0.05

_MICROSECONDS: Final = 1_000_000
_SOCKET_FULL_ERRNOS: Final = frozenset((errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM))

_log = logger("etcdmain")


class Notifier:
    """The connection to systemd, if it has started this process."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._socket: socket.socket | None = None
        path = environ.get("NOTIFY_SOCKET", "")
        if path:
            try:
                self._socket = _connect(path)
            except OSError as error:
                _log.error("failed to notify systemd for readiness: %s", error)
        self.watchdog_s = _watchdog_s(environ) if self._socket is not None else None
        self._status = ""
        self._timer: asyncio.TimerHandle | None = None
        # `_unsent` holds only the newest message of each kind, in the order in which they were
        # queued.
        self._unsent: dict[str, str] = {}
        self._retry: asyncio.TimerHandle | None = None

    @property
    def connected(self) -> bool:
        """Whether systemd listens."""
        return self._socket is not None

    def ready(self) -> None:
        """Report that startup or a reload is complete."""
        self._send("READY=1")

    def stopping(self) -> None:
        self._send("STOPPING=1")

    def reloading(self) -> None:
        """Report that a reload has begun; `ready` must follow."""
        self._send(f"RELOADING=1\nMONOTONIC_USEC={time.monotonic_ns() // 1000}")

    def status(self, text: str) -> None:
        """Set the line that `systemctl status` shows; an unchanged line is not sent again."""
        if text != self._status:
            self._status = text
            self._send("STATUS=" + text.replace("\n", " "))

    def still_starting(self, seconds: float) -> None:
        """Extend the startup timeout to this many seconds from now."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * _MICROSECONDS)}")

    def start_watchdog(self) -> None:
        """Send keepalives from the running loop, if systemd expects them."""
        if self.watchdog_s is not None:
            self._send("WATCHDOG=1")
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self.watchdog_s / 2, self.start_watchdog)

    def close(self) -> None:
        """Stop all messages."""
        if self._timer is not None:
            self._timer.cancel()
        if self._retry is not None:
            self._retry.cancel()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _send(self, text: str) -> None:
        """Queue a message, and send it as soon as the socket has room."""
        kind = text.partition("=")[0]
        self._unsent.pop(kind, None)
        self._unsent[kind] = text
        if self._retry is None:
            self._flush()

    def _flush(self) -> None:
        self._retry = None
        while self._unsent and self._socket is not None:
            kind, text = next(iter(self._unsent.items()))
            try:
                self._socket.send(text.encode())
            except OSError as error:
                if error.errno in _SOCKET_FULL_ERRNOS:
                    loop = asyncio.get_running_loop()
                    self._retry = loop.call_later(NOTIFY_RETRY_S, self._flush)
                    return
                _log.warning("could not notify systemd (%s): %s", text, error)
            del self._unsent[kind]


def report_ready(path: str) -> None:
    """Report readiness without an event loop, and wait while the socket is full. Raises OSError."""
    with _connect(path) as sock:
        sock.setblocking(True)
        sock.send(b"READY=1")


def _connect(path: str) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        # `@` represents the zero byte of an abstract socket name.
        sock.connect("\0" + path[1:] if path.startswith("@") else path)
    except OSError:
        sock.close()
        raise
    return sock


def _watchdog_s(environ: Mapping[str, str]) -> float | None:
    """The watchdog timeout; None if systemd expects no keepalives from this process."""
    if environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    text = environ.get("WATCHDOG_USEC", "")
    if not text.isascii() or not text.isdigit() or int(text) == 0:
        return None
    return int(text) / _MICROSECONDS
