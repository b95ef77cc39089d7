"""The endpoints that a proxy may currently use, in order of preference.

Pure: the clock is passed in, and the caller sends requests, logs and reads member lists.

Invariants: no endpoint is listed twice; none is an address of this proxy; a failed one is not
offered during the failure wait, unless a refresh comes first; unresponsive ones come after all
others.
"""

from collections.abc import Callable, Iterable
from ipaddress import ip_address
from typing import Final

from kvraft.lib.clock import Clock
from kvraft.lib.net.urls import Address, UrlError, parse_address

# The refresh interval is at least this long, so that an interval of 0 does not cause a busy loop.
MIN_REFRESH_MS: Final = 100

LONG_REFRESH_MS: Final = 30_000
"""With a refresh interval this long or longer, a proxy without endpoints retries every second."""
NO_ENDPOINTS_RETRY_MS: Final = 1000
_NS_PER_MS: Final = 1_000_000
_WILDCARDS: Final = frozenset(("", "0.0.0.0", "::"))


class Director:
    """The endpoints (client URLs of members) and their state.

    `shuffle` puts a list into random order in place, as `random.shuffle` does; `is_own` says
    whether a URL is one of this proxy's own addresses.
    """

    def __init__(
        self,
        clock: Clock,
        failure_wait_ms: int,
        refresh_interval_ms: int,
        shuffle: Callable[[list[str]], None],
        is_own: Callable[[str], bool] = lambda url: False,
    ) -> None:
        self._clock = clock
        self._failure_wait_ns = failure_wait_ms * _NS_PER_MS
        self._refresh_interval_ms = max(refresh_interval_ms, MIN_REFRESH_MS)
        self._shuffle = shuffle
        self._is_own = is_own
        self._endpoints: list[str] = []
        self._unavailable_until_ns: dict[str, int] = {}
        self._unresponsive: set[str] = set()
        self.known_urls: Callable[[], Iterable[str]] = tuple  # consulted while the list is empty

    def refresh(self, urls: Iterable[str]) -> None:
        """Replace the list of endpoints, and clear all failure marks.

        Endpoints that stay keep their order: a client's local reads, which each member serves from
        its own copy, should not jump between members without need. New ones come after them in
        random order, so that several proxies do not all choose the same member.
        """
        desired = {url for url in urls if not self._is_own(url)}
        kept = [url for url in self._endpoints if url in desired]
        added = sorted(desired.difference(kept))
        self._shuffle(added)
        self._unresponsive &= desired
        self._endpoints = sorted(kept + added, key=self._unresponsive.__contains__)
        self._unavailable_until_ns.clear()

    def available(self) -> list[str]:
        """Return the endpoints to try, in order of preference."""
        if not self._endpoints:
            self.refresh(self.known_urls())
        if not self._unavailable_until_ns:
            return list(self._endpoints)
        now_ns = self._clock.monotonic_ns()
        return [url for url in self._endpoints if self._unavailable_until_ns.get(url, 0) <= now_ns]

    def mark_failed(self, url: str) -> bool:
        """Note that a request to an endpoint failed; False if that was already known.

        Requests that were in flight when the failure wait began do not prolong it.
        """
        now_ns = self._clock.monotonic_ns()
        if url not in self._endpoints or self._unavailable_until_ns.get(url, 0) > now_ns:
            return False
        self._unavailable_until_ns[url] = now_ns + self._failure_wait_ns
        return True

    def mark_unresponsive(self, url: str) -> bool:
        """Move an endpoint that keeps requests waiting to the end; False if it was marked already.

        It stays on the list, since the others may be down or unresponsive too.
        """
        if url not in self._endpoints or url in self._unresponsive:
            return False
        self._endpoints.remove(url)
        self._endpoints.append(url)
        self._unresponsive.add(url)
        return True

    def mark_responsive(self, url: str) -> bool:
        """Note that an endpoint responds; True if it was unresponsive.

        It keeps its position, as it may lag behind those that clients have read from meanwhile.
        """
        if url not in self._unresponsive:
            return False
        self._unresponsive.remove(url)
        self._endpoints = sorted(self._endpoints, key=self._unresponsive.__contains__)
        return True

    def release_expired(self) -> list[str]:
        """Clear the failure marks whose wait has ended, and return their endpoints."""
        now_ns = self._clock.monotonic_ns()
        expired = [
            url for url, until_ns in self._unavailable_until_ns.items() if until_ns <= now_ns
        ]
        for url in expired:
            del self._unavailable_until_ns[url]
        return expired

    def refresh_after_ms(self) -> int:
        """Return the delay between the last refresh and the next one."""
        if self._refresh_interval_ms >= LONG_REFRESH_MS and not self.available():
            return NO_ENDPOINTS_RETRY_MS
        return self._refresh_interval_ms


def own_address_predicate(
    listening: Iterable[str], advertised: Iterable[str], host_names: Iterable[str]
) -> Callable[[str], bool]:
    """Return a predicate for URLs that lead to this proxy; it does not resolve names.

    `listening` and `advertised` are the proxy's client URLs, `host_names` the names of the machine.
    A loop through another name is detected by the Via header of forwarded requests.
    """
    exact = {parse_address(url) for url in (*listening, *advertised)}
    wildcard_ports = {
        address.port for address in map(parse_address, listening) if address.host in _WILDCARDS
    }
    # Other loopback addresses are left out: another server may listen on them.
    names = {name.lower() for name in host_names} | {"localhost", "127.0.0.1", "::1"}
    local_name_ports = {
        address.port for address in map(parse_address, listening) if address.host.lower() in names
    }

    def is_local_host(host: str) -> bool:
        try:
            return host.lower() in names or ip_address(host).is_loopback
        except ValueError:
            return False

    def is_own(url: str) -> bool:
        try:
            address: Address = parse_address(url)
        except UrlError:
            return False
        if address.port in wildcard_ports:
            return address in exact or is_local_host(address.host)
        return address in exact or (
            address.port in local_name_ports and address.host.lower() in names
        )

    return is_own
