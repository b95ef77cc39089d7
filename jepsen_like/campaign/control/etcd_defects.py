"""The defects of etcd 3.4.23 that the v3 workload finds. They are never tolerated in kvraft."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from jepsen_like.check.v3_history import ALL_KEYS, V3History
from jepsen_like.workloads.v3 import Defect


def _without_progress(history: V3History) -> V3History:
    """etcd responds to a progress request at once, even while events are pending."""
    watches = [
        replace(watch, responses=[one for one in watch.responses if one[1].watch_id != -1])
        for watch in history.watches
    ]
    return replace(history, watches=watches)


def _without_watches_from_compactions(history: V3History) -> V3History:
    """A compaction at a revision removes the deletions in it, which a watch then misses."""
    compacted = {call.request.revision for call in history.calls if call.method == "Compact"}
    watches = [
        watch
        for watch in history.watches
        if watch.request[:2] == ALL_KEYS or watch.request.start_revision not in compacted
    ]
    return replace(history, watches=watches)


DEFECTS: Final[dict[str, Defect]] = {
    "early progress notification": _without_progress,
    "deletion lost in compaction": _without_watches_from_compactions,
}
