"""The rules of failover: which endpoint comes next, and what may be retried.

Pure: time and randomness are passed in.

**Choice.** A client starts with a random endpoint, so that clients spread, and stays with one that
responds: its reads are monotonic, and its connection is warm. An endpoint that failed is skipped
with exponential backoff; if all have failed, the one whose backoff ends first is tried first.

An endpoint that *hangs* comes last until each other endpoint has failed. Neither time nor a success
clears that: a member with a hung disk still serves local reads, and trying a write there would cost
its whole timeout and leave its outcome unknown.

**Retries** depend on whether the server may have executed the request:

    | Failure | Read | Change |
    |---|---|---|
    | no connection: refused, no route, name unknown, TLS | next endpoint | next endpoint |
    | connected, but timed out before sending | next endpoint | next endpoint |
    | sent, then closed, reset, cut off or timed out | next endpoint | OutcomeUnknown |
    | response: nothing was done (overload, full disk) | next endpoint | next endpoint |
    | response: timeout, or a proxy failed | next endpoint | OutcomeUnknown |
    | rejected (key exists, compare failed, not allowed ...) | raised | raised |

After all endpoints have failed, there are a few more rounds with pauses in between. Then a read
raises ReadFailed, and a change that no server accepted raises DidNotHappen.

**A change whose outcome is unknown is never retried, compare-and-swap included.** If the first
attempt succeeded, the retry would raise CompareFailed, and the caller would conclude that another
client changed the key. Only the application can find out: read with `quorum=True`, and compare.
The recipes exempt their own refreshes and releases; see `dispatch.hedging`.
"""

import random
from collections.abc import Iterable, Sequence
from typing import Final
from urllib.parse import urlsplit

from kvraft.lib.go.url import with_scheme

# After its first failure, an endpoint is tried after the others for this long (its backoff). The
# time doubles with each consecutive failure, and is randomly shortened by up to 50%.
BACKOFF_MIN_S: Final = 0.5
# The backoff of an endpoint that keeps failing stops growing at this value.
BACKOFF_MAX_S: Final = 30
# Without `attempt_timeout_s`, a read's time is divided among the endpoints. Each gets at least this
# long if enough time remains, because a quorum read can need that much.
# A write divides its time in the same way while it is queued, but not once it is sent.
MIN_ATTEMPT_BUDGET_S: Final = 0.5


def normalize_url(text: str) -> str:
    """Strip an endpoint's trailing slash, and add `http://` if it has no scheme.

    Raises ValueError for anything but http and https, and for credentials in the URL, which would
    end up in logs.
    """
    try:
        return _normalize(text)
    except ValueError:
        if "@" not in text:
            raise
    # A password with "/" or "#" is parsed as a port or a fragment, which other errors would quote.
    raise ValueError(
        f"the endpoint {text.rpartition('@')[2]!r} must not contain credentials; "
        "pass them as username and password"
    )


def _normalize(text: str) -> str:
    malformed = f"the endpoint {text!r} is not of the form http://host:port"
    try:
        parts = urlsplit(with_scheme(text))
        # Reading `port` raises ValueError if the port is invalid.
        _ = parts.port
    except ValueError as error:
        raise ValueError(f"{malformed}: {error}") from None
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"the endpoint {text!r} must use http or https")
    if not parts.hostname or parts.query or parts.fragment or "@" in parts.netloc:
        raise ValueError(malformed)
    return f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}"


def origin_of(url: str) -> tuple[str, str, int]:
    """Return the scheme, host and port of a URL."""
    parts = urlsplit(url)
    default = 443 if parts.scheme == "https" else 80
    return parts.scheme, (parts.hostname or "").lower(), parts.port or default


class _Backoff:
    __slots__ = ("failures", "backoff_until_s", "behind")

    def __init__(self) -> None:
        self.failures = 0
        self.backoff_until_s = 0.0
        # If this endpoint has hung, `behind` has the other endpoints that have not failed since
        # then. Calls try those endpoints first.
        self.behind: set[str] = set()


class Endpoints:
    """The endpoints of one client in the order of its preference."""

    def __init__(self, urls: Iterable[str], rng: random.Random) -> None:
        """Raises ValueError if a URL is malformed or there is none."""
        self._rng = rng
        self._states: dict[str, _Backoff] = {}
        self._order: list[str] = []
        self.replace(urls)
        rng.shuffle(self._order)

    @property
    def urls(self) -> list[str]:
        """All endpoints, starting with the one that is tried next."""
        return list(self._order)

    def replace(self, urls: Iterable[str]) -> None:
        """Replace the list. Endpoints that stay keep their order and their failures."""
        urls = list(urls)
        # A comma splits a password. Reject the part with the "@" before an error quotes the other.
        for url in urls:
            if "@" in url:
                normalize_url(url)

        normalized = list(dict.fromkeys(normalize_url(url) for url in urls))
        if not normalized:
            raise ValueError("at least one endpoint is required")
        added = [url for url in normalized if url not in self._states]
        self._rng.shuffle(added)
        self._order = [url for url in self._order if url in normalized] + added
        self._states = {url: self._states.get(url) or _Backoff() for url in self._order}
        for state in self._states.values():
            state.behind.intersection_update(normalized)

    def candidates(self, now_s: float) -> list[str]:
        """Return all endpoints, in the order in which one call tries them."""
        states = self._states
        return sorted(
            self._order,
            key=lambda url: (len(states[url].behind), max(states[url].backoff_until_s, now_s)),
        )

    def is_hung(self, url: str) -> bool:
        return url in self._states and bool(self._states[url].behind)

    def succeeded(self, url: str) -> None:
        """Clear the endpoint's backoff, and prefer it from now on, unless it hangs."""
        state = self._states.get(url)
        if state is not None and not state.behind:
            state.failures = 0
            state.backoff_until_s = 0.0
            if self._order[0] != url:
                self._order.remove(url)
                self._order.insert(0, url)

    def failed(self, url: str, now_s: float) -> None:
        """Back off from the endpoint, exponentially longer with each consecutive failure."""
        state = self._states.get(url)
        if state is not None:
            backoff_s = min(BACKOFF_MIN_S * 2.0**state.failures, BACKOFF_MAX_S)
            state.failures = min(state.failures + 1, 16)
            state.backoff_until_s = now_s + backoff_s * (0.5 + self._rng.random() / 2)
        for other in self._states.values():
            other.behind.discard(url)

    def hung(self, url: str, now_s: float) -> None:
        """Record a failure, and put the endpoint last."""
        self.failed(url, now_s)
        if url in self._states:
            self._order.remove(url)
            self._states[url].behind = set(self._order)
            self._order.append(url)


def attempt_budget_s(
    remaining_s: float, untried: int, changes: bool, attempt_timeout_s: float | None
) -> float:
    """Return how much of a call's remaining time one attempt may use.

    A read leaves time for the untried endpoints, so that a hanging one does not use up all of it. A
    write that was sent is not retried anywhere else, so it gets all the time.
    """
    if attempt_timeout_s is not None:
        return min(attempt_timeout_s, remaining_s)
    if changes or untried <= 1:
        return remaining_s
    return min(remaining_s, max(remaining_s / untried, MIN_ATTEMPT_BUDGET_S))


def format_failures(problems: Sequence[tuple[str, str]]) -> str:
    """Join the (URL, message) pairs of failed attempts into one message, without duplicates."""
    if not problems:
        return "timed out before any endpoint was tried"
    return "; ".join(f"{url}: {text}" for url, text in dict.fromkeys(problems))
