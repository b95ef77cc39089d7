"""Resolves host names in background threads, and caches the addresses for all clients.

The system's resolver cannot be interrupted, and takes 5 s or more for each name while the first
name server is dead. So lookups do not count towards connect timeouts, and all clients share one
lookup per name. Old addresses stay in use while the name servers fail, but not after NXDOMAIN: the
address may belong to another host by then (RFC 8767). A client that cannot connect calls
`mark_stale`, because the host may have moved. While a host stays down or unknown, its clients retry
many times a second; after a burst, they share one lookup per second.

`DNS_CACHE` serves all threads and event loops of the process.
"""

import asyncio
import copy
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, NamedTuple

lazy from aiohappyeyeballs import AddrInfoType

from kvraft.lib import system
from kvraft.lib.net.blocking import DNS_FRESH_S
from kvraft.lib.net.lookup import is_no_such_host
from kvraft.lib.system import loops

# A caller waits this long for a refresh, and then uses the old result. A working name server
# responds within milliseconds.
DNS_REFRESH_WAIT_S: Final = 0.25
# An old result stays usable for this long, to bridge an outage of the name servers.
MAX_STALE_S: Final = 86400
# The cache holds at most this many names, at about 500 bytes each. A cluster uses far fewer names.
MAX_CACHED_NAMES: Final = 1024
# This limits the concurrent lookups. Each lookup occupies a thread, possibly for 5 s or more.
MAX_LOOKUP_THREADS: Final = 16
# In the long run, one name is looked up at most once per interval, because each lookup may query
# every search domain.
LOOKUP_INTERVAL_S: Final = 1
# A burst of this many lookups ignores the interval, so that a restarted host's new address is found
# quickly.
LOOKUP_BURST: Final = 10

type Addresses = list[AddrInfoType]
type Resolve = Callable[[str], Addresses]
"""Returns the addresses of a host name, with any port. Blocks; raises OSError."""


def resolve_with_system(host: str, port: int = 0) -> Addresses:
    """Call getaddrinfo, which uses the hosts file and search list. Blocks; raises OSError."""
    try:
        return list(socket.getaddrinfo(host or None, port, type=socket.SOCK_STREAM))
    except UnicodeError as error:
        # The name has a label that is empty or too long.
        raise socket.gaierror(socket.EAI_NONAME, str(error)) from None


class _CacheEntry(NamedTuple):
    addresses: Addresses
    resolved_at_s: float
    stale: bool = False


class _LastLookup(NamedTuple):
    found: Addresses | OSError
    allowed_at_s: float  # earliest time of the next lookup


class DnsCache:
    """The addresses of host names, and the lookups in progress."""

    def __init__(
        self, resolve: Resolve = resolve_with_system, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._resolve = resolve
        self._now_s = now_s
        self._entries: dict[str, _CacheEntry] = {}
        self._last_lookups: dict[str, _LastLookup] = {}
        self.forget_threads()

    def forget_threads(self) -> None:
        """Start without running lookups; a fork inherits them, but not their threads."""
        self._lock = threading.Lock()
        self._running: dict[str, Future[Addresses | OSError]] = {}  # not finished yet
        self._waiting: deque[str] = deque()  # running lookups that have no thread yet
        self._threads = 0

    async def addresses(self, host: str, port: int) -> Addresses:
        """The addresses of a host. Raises OSError if it has none."""
        cached = _parse_ip_literal(host) or self._fresh_addresses(host)
        if cached is None:
            cached = await self._refresh(host)
        return [(*info[:4], (_with_zone(info[4]), port, *info[4][2:])) for info in cached]

    async def prepare(self, host: str) -> None:
        """Resolve a name before a timeout starts, so that the lookup does not count towards it.

        Errors are ignored here: they are reported when the host is dialed.
        """
        try:
            await self.addresses(host, 0)
        except OSError:
            return

    def mark_stale(self, host: str) -> None:
        """Note that no address was reachable: the name is looked up again before its next use."""
        with self._lock:
            if cached := self._entries.get(host):
                self._entries[host] = cached._replace(stale=True)

    def _fresh_addresses(self, host: str) -> Addresses | None:
        cached = self._entries.get(host)
        if cached is None or cached.stale or self._now_s() - cached.resolved_at_s >= DNS_FRESH_S:
            return None
        return cached.addresses

    async def _refresh(self, host: str) -> Addresses:
        """Look a name up; fall back to the cached addresses if the lookup is slow or fails."""
        cached = self._entries.get(host)
        if cached is not None and self._now_s() - cached.resolved_at_s >= MAX_STALE_S:
            cached = None
        future = asyncio.wrap_future(self._start_lookup(host))
        try:
            limit_s = None if cached is None else DNS_REFRESH_WAIT_S
            await loops.wait_until_done(future, timeout_s=limit_s)
            found = future.result() if future.done() else None
        finally:
            # Detach from the lookup, because this event loop may be closed before the thread
            # finishes.
            future.cancel()
        if isinstance(found, list):
            return found
        if cached is not None and not is_no_such_host(found):
            return cached.addresses
        assert found is not None, "without a cached result, the lookup is awaited"
        raise found

    # --- the threads ----------------------------------------------------------------------

    def _start_lookup(self, host: str) -> Future[Addresses | OSError]:
        """The running lookup of this name, or a new one; the last one if there were too many."""
        with self._lock:
            if host in self._running:
                return self._running[host]
            future: Future[Addresses | OSError] = Future()
            if (fresh := self._fresh_addresses(host)) is not None:  # a lookup has just finished
                future.set_result(fresh)
                return future
            last = self._last_lookups.get(host)
            if last is not None and self._now_s() < last.allowed_at_s:
                # Each caller gets a copy, because raising an error adds frames to its traceback.
                future.set_result(copy.copy(last.found))
                return future
            self._running[host] = future
            # A running future cannot be cancelled, so no waiter can cancel the lookup for the
            # others.
            future.set_running_or_notify_cancel()
            self._waiting.append(host)
            if self._threads >= MAX_LOOKUP_THREADS:
                return future
            self._threads += 1
        # Outside the lock: under gevent the worker runs in this thread, before `start` returns.
        try:
            # A daemon thread, so that a dead name server does not delay process exit.
            threading.Thread(target=self._run_lookups, name="names", daemon=True).start()
        except RuntimeError:
            # At the limit on threads, or in an exiting interpreter, do the lookup here.
            self._run_lookups()
        return future

    def _run_lookups(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._threads -= 1
                    return
                host = self._waiting.popleft()
            found = self._try_resolve(host)
            with self._lock:
                future = self._running.pop(host)
                self._count_lookup(host, found)
                if isinstance(found, list):
                    self._store(host, found)
                elif is_no_such_host(found):
                    self._entries.pop(host, None)
            future.set_result(found)

    def _try_resolve(self, host: str) -> Addresses | OSError:
        try:
            return self._resolve(host)
        except OSError as error:
            # The traceback's frames would refer to the error, and form a reference cycle.
            return error.with_traceback(None)

    def _count_lookup(self, host: str, found: Addresses | OSError) -> None:
        at_s = self._now_s() - (LOOKUP_BURST - 1) * LOOKUP_INTERVAL_S
        if (last := self._last_lookups.pop(host, None)) is not None:
            at_s = max(at_s, last.allowed_at_s)
        self._last_lookups[host] = _LastLookup(copy.copy(found), at_s + LOOKUP_INTERVAL_S)
        if len(self._last_lookups) > MAX_CACHED_NAMES:
            del self._last_lookups[next(iter(self._last_lookups))]

    def _store(self, host: str, found: Addresses) -> None:
        self._entries.pop(host, None)
        self._entries[host] = _CacheEntry(found, self._now_s())
        if len(self._entries) > MAX_CACHED_NAMES:
            # The first entry is the name that was resolved longest ago.
            del self._entries[next(iter(self._entries))]


DNS_CACHE: Final = DnsCache()
"""The cache of this process."""
system.at_fork(after_in_child=DNS_CACHE.forget_threads)


def _with_zone(address: tuple[Any, ...]) -> str:
    """Return the IP address with its `%zone`, since event loops drop a separate scope id."""
    host = str(address[0])
    return f"{host}%{address[3]}" if len(address) > 3 and address[3] and "%" not in host else host


def _parse_ip_literal(host: str) -> Addresses | None:
    """Return the address info of an IP literal; None for a host name."""
    try:
        return list(
            socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        )
    except OSError, UnicodeError:
        return None
