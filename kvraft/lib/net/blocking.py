"""Connects to the first address of a host that accepts, without an event loop.

The rule is that of `sockets`: if an address has not responded after 250 ms, the next one is tried
in parallel, so an address whose packets are dropped cannot use up the timeout. Imports very little.
"""

import socket
import time
from collections.abc import Iterator, Sequence
from itertools import chain, zip_longest
from typing import Any, Final

lazy from aiohappyeyeballs import AddrInfoType

from kvraft.lib import system

# After this delay, the next address of a host is tried in parallel (RFC 8305).
DIAL_STAGGER_S: Final = 0.25
# A cached address is due for a new lookup at this age. The time is short, so that a moved host is
# found soon.
DNS_FRESH_S: Final = 10


class NoConnection(OSError):
    """No address accepted the connection; `address` and errno are those of the first failure."""

    def __init__(self, number: int, address: tuple[Any, ...]) -> None:
        """`number` is the errno, or 0 for a timeout."""
        super().__init__(number, system.strerror(number) if number else "timed out")
        self.address = address


class _Attempts:
    """The non-blocking connection attempts that are in progress."""

    def __init__(self) -> None:
        self.open: dict[int, tuple[socket.socket, tuple[Any, ...]]] = {}
        self.failure: NoConnection | None = None
        self._poller = system.new_poller()

    def begin(self, info: AddrInfoType) -> None:
        address = info[4]
        try:
            sock = socket.socket(info[0], socket.SOCK_STREAM)
        except OSError as error:  # no IPv6 on this machine
            self._record_failure(error.errno, address)
            return
        try:
            sock.setblocking(False)
            sock.connect(address)
        except BlockingIOError:
            pass  # the attempt is in progress
        except OSError as error:
            sock.close()
            self._record_failure(error.errno, address)
            return
        self.open[sock.fileno()] = sock, address
        self._poller.register(sock.fileno(), system.WRITABLE)

    def wait_connected(self, wait_s: float | None) -> socket.socket | None:
        """Return the first socket that connects within `wait_s`; drop the attempts that fail."""
        for handle, _ in self._poller.poll(None if wait_s is None else max(0, wait_s * 1000)):
            sock, address = self.open.pop(handle)
            self._poller.unregister(handle)
            number = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if not number:
                return sock
            sock.close()
            self._record_failure(number, address)
        return None

    def close(self) -> None:
        for sock, _ in self.open.values():
            sock.close()

    def _record_failure(self, number: int | None, address: tuple[Any, ...]) -> None:
        self.failure = self.failure or NoConnection(number or 0, address)


def connect_first(addresses: Sequence[AddrInfoType], timeout_s: float | None) -> socket.socket:
    """Return a blocking socket connected to the first address that accepts. Raises NoConnection."""
    deadline_s = None if timeout_s is None else time.monotonic() + timeout_s
    untried = interleave_families(addresses)
    attempts = _Attempts()
    try:
        next_address = next(untried, None)
        while next_address or attempts.open:
            if next_address:
                attempts.begin(next_address)
                next_address = next(untried, None)
            left_s = None if deadline_s is None else deadline_s - time.monotonic()
            if left_s is not None and left_s <= 0:
                break
            if not attempts.open:
                continue
            stagger_s = DIAL_STAGGER_S if next_address else None
            waits = [limit for limit in (left_s, stagger_s) if limit is not None]
            sock = attempts.wait_connected(min(waits, default=None))
            if sock is not None:
                sock.setblocking(True)
                return sock
        if attempts.open:
            raise NoConnection(0, next(iter(attempts.open.values()))[1])
        assert attempts.failure is not None, "at least one address was tried"
        raise attempts.failure
    finally:
        attempts.close()


def interleave_families(addresses: Sequence[AddrInfoType]) -> Iterator[AddrInfoType]:
    """Interleave IPv6 and IPv4 addresses, since one family may be unreachable."""
    first = [info for info in addresses if info[0] == addresses[0][0]]
    others = [info for info in addresses if info[0] != addresses[0][0]]
    pairs = chain.from_iterable(zip_longest(first, others))
    return (info for info in pairs if info is not None)
