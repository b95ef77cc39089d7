"""Where a watch resumes, and which events it shows. Pure; shared by the library and kvraftctl.

**Indices.** `seen_index` is the index up to which everything has been delivered; an event at or
below it is a duplicate, and is dropped. `resume_index` is where the next request starts. It runs
ahead of `seen_index` while a watch is idle, so that 1000 changes to other keys do not push it out
of the history. It advances to the index in a poll's headers once all past events have arrived. That
index is the responding member's own, so a lagging member does no harm.

**Past events.** A member names the last one in `REPLAY_HEADER`, because silence may also be a
stalled connection. etcd does not. There, `POLL_IDLE_S` of silence between events has to count as
the end of the past events; otherwise every idle watch would leave the history.

**Lost history.** A new cluster ID, or a linearizable index below `resume_index`, shows that the
store has been replaced.
"""

from typing import Final

# A poll counts as idle after this long without data. This is also the shortest interval between
# regular checks of an idle watch.
POLL_IDLE_S: Final = 5
# An idle poll is reopened once the store is this many events ahead of the watch's resume index.
# That advances the resume index, so that it stays within the server's event history.
RENEW_POLL_LAG: Final = 250
# A poll that lags further is not renewed: a server keeps only 1,000 events, so the new poll might
# find its index cleared.
RENEW_POLL_MAX_LAG: Final = 800

_INDEX_WENT_BACK: Final = "the store's index went back"
_CLUSTER_CHANGED: Final = "the cluster id changed"
# The reason of a `Resync` begins with one of these if the store was restored or has started empty.
LOST_HISTORY: Final = (_INDEX_WENT_BACK, _CLUSTER_CHANGED)

REMOVING: Final = frozenset(("delete", "compareAndDelete", "expire"))
"""The actions that remove a key, and everything below it."""


class Position:
    """How far a watch has come in the history of one store."""

    __slots__ = ("_cluster_id", "resume_index", "seen_index")

    def __init__(self, index: int) -> None:
        self.seen_index = self.resume_index = index
        self._cluster_id = ""

    def restart(self, index: int) -> None:
        """Continue after this index, at which the state is known."""
        self.seen_index = self.resume_index = index

    def take_event(self, index: int) -> bool:
        """Advance to an event; False if it is a duplicate."""
        if index <= self.seen_index:
            return False
        self.seen_index = index
        self.resume_index = max(self.resume_index, index)
        return True

    def take_idle_poll(self, index: int, replay_index: int) -> bool:
        """Advance to the index in a poll's headers; False if a past event is still to arrive."""
        if self.seen_index < replay_index:
            return False
        self.resume_index = max(self.resume_index, index)
        return True

    def needs_renewal(self, store_index: int) -> bool:
        """Whether an idle watch should send a new poll, whose headers will advance it."""
        return RENEW_POLL_LAG <= store_index - self.resume_index < RENEW_POLL_MAX_LAG

    def check_index(self, store_index: int) -> str:
        """Return how this linearizable index shows a lost history; empty if it does not."""
        if store_index < self.resume_index:
            return f"{_INDEX_WENT_BACK} from {self.resume_index} to {store_index}"
        return ""

    def check_cluster_id(self, cluster_id: str) -> str:
        """Adopt a response's ID, and return how it shows a lost history; empty if it does not."""
        previous, self._cluster_id = self._cluster_id, cluster_id or self._cluster_id
        if previous and previous != self._cluster_id:
            return f"{_CLUSTER_CHANGED} from {previous} to {cluster_id}"
        return ""


class EventFilter:
    """Drops the events that a watch must not show, though some servers send them.

    From their history, etcd 2.3 and 3.4 also return events of hidden keys, and of keys that merely
    share a prefix. A live watch shows neither, so a resumed watch must not show them either.
    (etcd-2.3.8.md, sections 9, 10 and 15.)
    """

    __slots__ = ("_child_prefix", "_key", "_recursive")

    def __init__(self, key: str, recursive: bool) -> None:
        """`key` must be normalized, as by `clean_key`."""
        self._key = key.rstrip("/") or "/"
        self._child_prefix = "/" if self._key == "/" else f"{self._key}/"
        self._recursive = recursive

    def wants(self, action: str, key: str) -> bool:
        """Whether an event changes the watched key, one below it, or removes a directory above."""
        if key == self._key:
            return True
        if self._recursive and key.startswith(self._child_prefix):
            return not any(
                part.startswith("_") for part in key[len(self._child_prefix) :].split("/")
            )
        above = key == "/" or self._key.startswith(f"{key}/")
        return above and action in REMOVING
