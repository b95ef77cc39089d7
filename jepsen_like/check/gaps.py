"""Finds the violations that can be proven although no watcher saw some indexes.

An unseen index may hold a write of unknown outcome or an expiry, so the model of the whole history
may be wrong. But such a change affects only its own key and what lies above and below it, and only
from that index on. Everything else is replayed and compared as usual. Watches are compared with
each other, which needs no model.
"""

import copy
import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from jepsen_like.base import Violation
from jepsen_like.check.coverage import ReceivedEvent
from jepsen_like.check.explain import Explanation, previous_of, value_of
from jepsen_like.check.history import ANY_INDEX, Evidence, Operation, Outcome, Watch
from jepsen_like.check.model import Change, Model, Node
from jepsen_like.check.replay import check_final_state, replay
from jepsen_like.check.responses import check_reads
from jepsen_like.check.watches import ChangeIndex, ancestors, check_watch


class _Doubts:
    """The keys that an unseen change may have affected, each with the first such index."""

    def __init__(self) -> None:
        self._at: dict[bytes, int] = {}
        self._below: dict[bytes, int] = {}

    def add(self, path: bytes, index: int) -> None:
        self._at[path] = min(index, self._at.get(path, index))
        for above in ancestors(path):
            self._below[above] = min(index, self._below.get(above, index))

    def certain(self, path: bytes, index: int = ANY_INDEX - 1) -> bool:
        """Whether the state of `path` at `index` is independent of all unseen changes."""
        since = [self._at.get(one, ANY_INDEX) for one in (path, *ancestors(path))]
        return index < min(self._below.get(path, ANY_INDEX), *since)


def check_despite_gaps(evidence: Evidence, explanation: Explanation, unseen: Sequence[int]) -> None:
    """Raise Violation for what no change at the `unseen` indexes (ascending) can explain."""
    _check_watches_agree(evidence.watches)
    _check_previous_nodes(explanation.coverage.events)
    doubts = _doubts(explanation, unseen)
    part = copy.copy(explanation)
    part.operations = [
        operation
        for operation in explanation.operations
        if doubts.certain(_path(operation), operation.index)
    ]
    part.by_index = {i: o for i, o in part.by_index.items() if doubts.certain(_path(o), i)}
    part.expiries = {i: seen for i, seen in part.expiries.items() if doubts.certain(seen.key, i)}
    model = replay(part)
    check_reads(part.operations, model)
    for final in evidence.finals:
        check_final_state(model, final.document, [final.root], doubts.certain)


def _path(operation: Operation) -> bytes:
    return operation.node_path if operation.request is None else operation.request.path


def _doubts(explanation: Explanation, unseen: Sequence[int]) -> _Doubts:
    writes = [one for one in explanation.operations if one.request is not None]
    done = sorted((one.ended_ns, one.index) for one in writes if one.outcome is Outcome.OK)
    highest = [0, *itertools.accumulate((index for _, index in done), max)]
    doubts = _Doubts()
    for write in writes:
        assert write.request is not None
        if write.outcome in (Outcome.UNKNOWN, Outcome.PENDING):
            # It follows all writes that were acknowledged before it was sent.
            after = highest[bisect_left(done, (write.invoked_ns, 0))]
        elif write.outcome is Outcome.OK and write.request.ttl_seconds is not None:
            after = write.index
        else:
            continue
        if (place := bisect_right(unseen, after)) < len(unseen):
            doubts.add(write.request.path, unseen[place])
    # A change of a doubtful key is left out of the replay, so all keys below it become doubtful.
    changes = {index: _path(write) for index, write in explanation.by_index.items()}
    changes |= {index: seen.key for index, seen in explanation.expiries.items()}
    for index, path in sorted(changes.items()):
        if not doubts.certain(path, index):
            doubts.add(path, index)
    return doubts


def _check_watches_agree(watches: Sequence[Watch]) -> None:
    """Check each watch against the events that any watch has received."""
    events = {event.index: event for watch in watches for event in watch.events}
    changes = ChangeIndex(
        Change(index, one.action, one.path, None, Node(one.previous, 0, 0, 0), frozenset(), False)
        for index, one in sorted(events.items())
    )
    for watch in map(copy.copy, watches):
        # The keys of a deleted directory are unknown, so treat all events as if they came from the
        # member's history.
        watch.recalled_index = ANY_INDEX
        check_watch(watch, Model(), changes)


def _check_previous_nodes(events: dict[int, ReceivedEvent]) -> None:
    """An event's previous file is no older than its key's last event, and agrees with that."""
    last: dict[bytes, ReceivedEvent] = {}
    for index, seen in sorted(events.items()):
        value, modified = previous_of(seen.document) or (None, 0)
        before, last[seen.key] = last.get(seen.key), seen
        if value is None or before is None:
            continue
        differs = modified == before.change_index and value != value_of(before.document["node"])
        if differs or not before.change_index <= modified < index:
            raise Violation(f"wrong previous node in {seen.text!r}, after {before.text!r}")
