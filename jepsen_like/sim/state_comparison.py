"""Checks that members and observers that applied the same entries have the same state.

Every event is compared as clients see it: the first member's with the model, the others' with the
first. Log time, counters and the application's state machine are compared after every batch. The
digest of the whole store is compared every so many entries, at a CHECK, and after a restore.

`check_claim` checks an observer's claim to have all entries that were committed some time ago, also
across a replacement of the history. Its state must be that of a history that was current at that
time or later, at a high enough index. Stores are compared by digest, independently of the log
checksum under test.
"""

import json
from bisect import bisect_right
from itertools import islice
from operator import attrgetter
from typing import Any, Final

from jepsen_like.base import MILLISECOND_NS, SECOND_NS, Violation
from jepsen_like.check.model import Change, Node
from kvraft.core.store.marks import Marks, contradict
from kvraft.core.store.stats import LOGGED_COUNTERS
lazy from jepsen_like.check.committed_log import CommittedLog, Tally
lazy from jepsen_like.sim.observer import Observer
lazy from jepsen_like.sim.v3_audit import V3Audit
lazy from jepsen_like.sim.world import World
lazy from kvraft.core.raft.entry import Entry
lazy from kvraft.core.replica.digests import CheckFrame
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.core.store.node import EventNode
lazy from kvraft.core.store.store import Store

_counters = attrgetter(*LOGGED_COUNTERS)
type Summary = tuple[object, ...]


class ReferenceStates:
    def __init__(self, v3: V3Audit | None = None) -> None:
        self.v3 = v3
        self.events: dict[int, tuple[int, bytes]] = {}  # store index -> who showed it, what
        self.summaries: dict[int, tuple[int, Summary]] = {}  # log index -> the same


class MarkAudit:
    """Checks that the members of one history never contradict each other.

    A peer keeps the marks of a handshake, so marks are also compared with all earlier ones.
    """

    def __init__(self) -> None:
        # A higher commit index only adds contradictions, so the highest stands for the others.
        self._commits: dict[tuple[bytes, ...], int] = {}

    def check(self, number: int, marks: Marks) -> None:
        if marks.log_index <= self._commits.get(marks.values, 0):
            return
        for values, commit in self._commits.items():
            if contradict(marks, earlier := Marks(commit, values)):
                raise Violation(f"false history mismatch at member {number}: {marks} and {earlier}")
        self._commits[marks.values] = marks.log_index


class StateComparison:
    """Compares one member's state with the reference; also listens to its replica's checks."""

    def __init__(self, number: int, reference: ReferenceStates, agreed: CommittedLog) -> None:
        self._number = number
        self._reference = reference
        self._agreed = agreed

    def received(self, frame: CheckFrame) -> None:
        """No reports are sent here: each digest is compared where it was taken."""

    def leader_changed(self) -> None:
        """No reports are waited for here."""

    def reached(self, number: int, at: int, store: Store) -> None:
        """A CHECK is applied at this very moment."""
        self.compare_digest(at, store)

    def compare_digest(self, applied: int, store: Store) -> None:
        self._agreed.digest(self._number, applied, store.digest())

    def apply(
        self, replica: Replica, committed: list[Entry], every: int, tally: Tally | None = None
    ) -> None:
        """Apply entries to a replica and compare the results; compare the digest at each multiple
        of `every`. An observer has no state machine, so no `tally`, and never applies an entry
        first.
        """
        if tally is None and committed[-1].index > len(self._agreed.entries):
            raise Violation(
                f"observer {self._number} shows log index {committed[-1].index}, but no member has "
                f"applied more than {len(self._agreed.entries)}"
            )
        v3 = self._reference.v3
        while committed:
            left = every - replica.applied_index % every
            # The v3 audit must see the effect of each new entry separately.
            if v3 is not None:
                left = min(left, v3.index + 1 - replica.applied_index)
            batch, committed = committed[:left], committed[left:]
            self._apply_some(replica, batch, tally)
            if not replica.applied_index % every:
                self.compare_digest(replica.applied_index, replica.store)
            if replica.applied_index < batch[-1].index:
                # The replica stopped within a v3 command, which is delivered again.
                return
            if v3 is not None:
                v3.applied(self._number, replica)

    def _apply_some(self, replica: Replica, committed: list[Entry], tally: Tally | None) -> None:
        agreed, before = self._agreed, replica.store.index
        agreed.observe(self._number, replica.applied_index, committed, replica.core.term)
        replica.apply(committed)
        agreed.store_index(self._number, replica.applied_index, replica.store.index)
        self.compare_batch(before, replica.applied_index, replica.store, tally)
        voters, learners = replica.core.membership
        if sorted(voters + learners) != list(replica.members):
            raise Violation(
                f"member {self._number} counts {voters} and {learners}, but its records name "
                f"{list(replica.members)}"
            )

    def compare_batch(self, before: int, applied: int, store: Store, tally: Tally | None) -> None:
        """Compare the events since store index `before`, and the resulting state."""
        events = self._reference.events
        latest = list(islice(reversed(store.history.slots), store.index - before))
        for index, event in enumerate(reversed(latest), store.index - len(latest) + 1):
            if event is None:
                continue
            body = event.body()
            if index not in events:
                ends_ns = _expiration_ns(event.node), _expiration_ns(event.prev)
                check_event(body, ends_ns, self._agreed.model.changes[index - 1])
            who, reference = events.setdefault(index, (self._number, body))
            if reference != body:
                raise Violation(
                    f"at store index {index} members {who} and {self._number} saw different "
                    f"events: {reference!r} and {body!r}"
                )
        sizes = store.keys_bytes, store.history.size_bytes
        summary: Summary = (store.index, store.now_ns, _counters(store.stats), sizes)
        if tally is None:
            who, other = self._reference.summaries.get(applied, (self._number, summary))
            other = other[: len(summary)]
        else:
            summary = (*summary, tally.state)
            who, other = self._reference.summaries.setdefault(applied, (self._number, summary))
        if other != summary:
            raise Violation(
                f"at log index {applied} members {who} and {self._number} differ: {other} and "
                f"{summary}"
            )


def _expiration_ns(node: EventNode | None) -> int:
    return 0 if node is None else node.expiration_ns


def check_event(body: bytes, ends_ns: tuple[int, int], change: Change) -> None:
    """Compare an event with the model: members that run the same code make the same mistakes.

    `body` has expiration times in another format, so `ends_ns` gives those of the node and the
    previous node, 0 for none. Raises Violation.
    """
    document = json.loads(body)
    shown = (
        document["action"],
        document["node"]["key"].encode(),
        _model_node(document["node"], ends_ns[0]),
        _model_node(document.get("prevNode"), ends_ns[1]),
    )
    node, previous = change.node, change.previous
    if node is None:
        assert previous is not None, "only an existing key can be removed"
        node = Node(None, previous.created, change.index, 0)
    if shown != (change.action, change.path, node, previous):
        raise Violation(f"store index {change.index} shows {body!r}, the model has {change}")


def _model_node(shown: dict[str, Any] | None, expiration_ns: int) -> Node | None:
    if shown is None:
        return None
    value = shown["value"].encode() if "value" in shown else None
    return Node(value, shown["createdIndex"], shown["modifiedIndex"], expiration_ns)


# At each level of observers, two clocks may drift apart by 1% for several seconds.
DRIFT_NS: Final = 200 * MILLISECOND_NS


class LogHistory(StateComparison):
    """One history of the cluster: the digest at each index, and when it was first applied."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.began_ns = world.now_ns
        self.ended_ns: int | None = None
        self.digests: dict[int, bytes] = {}
        self._applied_ns: dict[int, int] = {}

    def apply(
        self, replica: Replica, committed: list[Entry], every: int, tally: Tally | None = None
    ) -> None:
        for entry in committed:
            replica.apply([entry])
            if replica.applied_index < entry.index:
                return
            self.compare_digest(entry.index, replica.store)

    def compare_digest(self, applied: int, store: Store) -> None:
        if applied not in self.digests:
            self.digests[applied] = store.digest()
            self._applied_ns[applied] = self._world.now_ns

    def committed_at(self, time_ns: int) -> int:
        indices = (index for index, at_ns in self._applied_ns.items() if at_ns <= time_ns)
        return max(indices, default=0)


def claimed_ns(observer: Observer) -> int:
    """The time up to which the observer claims to have everything, less the error of clocks."""
    behind_ns = int(observer.state.staleness_s() * SECOND_NS)
    return observer.world.now_ns - behind_ns - behind_ns // 100 - DRIFT_NS


def check_claim(observer: Observer) -> None:
    """Raise Violation unless the observer has a prefix of the log, and is as current as it claims.

    Until the first replacement, `StateComparison` checks the prefix entry by entry.
    """
    if not observer.state.confirmed:
        return
    cluster, applied = observer.cluster, observer.replica.applied_index
    time_ns = claimed_ns(observer)
    claim = f"observer {observer.name} claims to be {observer.state.staleness_s():.2f} s behind"
    if not cluster.histories:
        committed = bisect_right(cluster.agreed.entries, time_ns, key=lambda entry: entry.at_ns)
    else:
        digest = observer.state.digest()
        matching = [
            history.committed_at(time_ns)
            for history in cluster.histories
            if history.digests.get(applied) == digest
            and (history.ended_ns is None or history.ended_ns >= time_ns)
        ]
        if not matching:
            raise Violation(
                f"{claim}, but its log up to {applied} is not a prefix of the cluster's"
            )
        committed = min(matching)
    if applied < committed:
        raise Violation(f"{claim}, but is at index {applied}, and {committed} was committed before")
