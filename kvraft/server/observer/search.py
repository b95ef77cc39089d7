"""The order in which an observer tries sources, and the detection of a replaced cluster."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

MAX_SUGGESTED: Final = 16  # alternatives that a full source may suggest
RETRY_S: Final = 0.2  # between rounds; doubles while no source responds
# After trying all sources, the observer pauses at most this long, so that it soon notices the end
# of a long outage.
MAX_RETRY_S: Final = 5


class SourceSearch:
    """Tries every known source once per round.

    A full source suggests others, which are tried in the same round. Following a source does not
    end the round: when it is lost, the next one is tried at once. With the members A, B and C:

        next() -> A    is full, and suggests its observer X    lost([X])
        next() -> B    accepts; later it becomes stale         accepted(B), lost()
        next() -> C    is down                                 lost()
        next() -> X    is down                                 lost()
        next() -> None                                         pause_s(), begin()
    """

    def __init__(self, sources: Callable[[], Sequence[str]]) -> None:
        """`sources`: the peer URLs that may be followed now, the best ones first."""
        self.url = ""  # of the source that is followed
        self.own_urls: tuple[str, ...] = ()  # where this observer can be followed
        # `followed` is true if any source has accepted the observer in this round.
        self.followed = False
        self._sources = sources
        self._untried: deque[str] = deque()
        self._tried: set[str] = set()
        self._pause_s = RETRY_S
        # The source that was followed last may be stale, so the next round tries it last.
        self._last_url = ""
        self._same_cluster: dict[str, bool | None] = {}  # by member; None: no response this round

    def begin(self) -> None:
        """Start a round over the current sources; the one that was followed last comes last."""
        self.followed = False
        self._untried = deque(sorted(self._sources(), key=lambda url: url == self._last_url))
        self._same_cluster = dict.fromkeys(self._untried)
        self._tried = set(self.own_urls)

    def next(self) -> str | None:
        """Return the next source to try; None at the end of a round."""
        while self._untried:
            url = self._untried.popleft()
            if url not in self._tried:
                self._tried.add(url)
                return url
        return None

    def record_cluster(self, url: str, *, same_cluster: bool) -> None:
        """Record whether this source has reported the observer's own cluster ID."""
        if url in self._same_cluster:
            self._same_cluster[url] = same_cluster

    def found_other_cluster(self) -> bool:
        """Whether this round found another cluster, and too few of the own members for a quorum.

        Members that are down, or left over from the old cluster, must not hide a replacement. A
        single address that another cluster has reused is not a replacement.
        """
        found = list(self._same_cluster.values())
        return False in found and 2 * found.count(True) <= len(found)

    def accepted(self, url: str) -> None:
        """Record that this source has accepted the observer."""
        self.url = self._last_url = url
        self.followed = True

    def lost(self, suggested: Sequence[str] = ()) -> None:
        """Record that the source failed or rejected this observer, and queue its alternatives."""
        self.url = ""
        self._untried.extend(suggested[:MAX_SUGGESTED])

    def pause_s(self) -> float:
        """Update the backoff, and return the seconds to wait before the next round."""
        self._pause_s = RETRY_S if self.followed else min(2 * self._pause_s, MAX_RETRY_S)
        return self._pause_s
