"""The defects of etcd that the v3 workload finds. Each is tolerated only where it occurs."""

from dataclasses import replace
from typing import Final

from jepsen_like.check.v3_history import ALL_KEYS, V3History, Watch
from jepsen_like.workloads.v3 import Defect
from kvraft.core.mvcc.events import RESPONSE_REVISIONS
from kvraft.core.mvcc.messages import WatchResponse, header_at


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


def _without_stale_progress(history: V3History) -> V3History:
    """A lagging member reports its own revision as progress to a watch that starts later."""

    def is_stale(watch: Watch, response: WatchResponse) -> bool:
        assert response.header is not None
        is_behind = response.header.revision + 1 < watch.request.start_revision
        return response.watch_id == -1 and is_behind

    watches = [
        replace(watch, responses=[one for one in watch.responses if not is_stale(watch, one[1])])
        for watch in history.watches
    ]
    return replace(history, watches=watches)


def _without_headers_of_cut_responses(history: V3History) -> V3History:
    """A response ends after 1,000 revisions, but its header has the newest one."""

    def corrected(response: WatchResponse) -> WatchResponse:
        revisions = [event.kv.mod_revision for event in response.events if event.kv]
        assert response.header is not None
        is_cut = revisions and response.header.revision - revisions[0] >= RESPONSE_REVISIONS
        return response._replace(header=header_at(revisions[-1])) if is_cut else response

    watches = [
        replace(watch, responses=[(at_ns, corrected(one)) for at_ns, one in watch.responses])
        for watch in history.watches
    ]
    return replace(history, watches=watches)


def _without_renewals(history: V3History) -> V3History:
    """Renewals bypass the log, so a stalled leader can lose them or revoke a renewed lease.

    See https://github.com/etcd-io/etcd/issues/15247. The TTL of the grant is still checked.
    """
    return replace(history, calls=[one for one in history.calls if one.method != "LeaseKeepAlive"])


# Of etcd 3.4.23.
DEFECTS: Final[dict[str, Defect]] = {
    "early progress notification": _without_progress,
    "deletion lost in compaction": _without_watches_from_compactions,
    "header ahead of events": _without_headers_of_cut_responses,
    "lost lease renewal": _without_renewals,
}
# Of etcd 3.5.16, which has fixed the first two.
DEFECTS_35: Final[dict[str, Defect]] = {
    "stale progress notification": _without_stale_progress,
    "header ahead of events": _without_headers_of_cut_responses,
    "lost lease renewal": _without_renewals,
}
