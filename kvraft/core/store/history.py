"""The last changes of the key space, for watchers that ask about the past.

Every store index has its place in the queue: changes of the server's own records (kept as None) and
refreshes take one, too, though watchers never get them. So the index of an event follows from its
position alone (etcd-2.3.8.md, section 10).

Invariant: the places are those of the indices oldest..last without a gap.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice

from kvraft.core.store.event import Event
from kvraft.core.store.limits import HISTORY_EVENTS

__all__ = ["History"]


class History:
    """A bounded queue of events."""

    __slots__ = ("append", "slots")

    def __init__(self) -> None:
        self.slots: deque[Event | None] = deque(maxlen=HISTORY_EVENTS)
        self.append = self.slots.append  # bound once: it is called for every write

    def oldest(self, last_index: int) -> int:
        """The index of the first place; one beyond the last index if there is none."""
        return last_index - len(self.slots) + 1

    def since(self, index: int, last_index: int) -> Iterator[Event]:
        """The events with this index or a later one that watchers may see."""
        skipped = max(0, index - self.oldest(last_index))
        for event in islice(self.slots, skipped, None):
            if event is not None and not event.refresh:
                yield event
