"""What only the simulator can check about v3: each store's state after each entry of the log.

The first member to apply an entry shows its effect. That gives the complete history of events with
exact times, the input of `check.v3_checkers`. The size and the hash of every store must follow from
that history, and all members and observers must agree on the rest.
"""

from collections.abc import Callable
from typing import Final, NamedTuple
from zlib import crc32

from msgpack import packb

from jepsen_like.base import MILLISECOND_NS, SECOND_NS, Violation
from jepsen_like.check.ttls import drift_ns
from jepsen_like.check.v3_checkers import operations
from jepsen_like.check.v3_history import ALL_KEYS, V3History
from jepsen_like.check.v3_model import Revisions
from kvraft.core.mvcc import snapshot
from kvraft.core.mvcc.messages import (
    DELETE,
    PUT,
    AlarmMember,
    Command,
    Event,
    KeyValue,
    PutRequest,
    WatchCreateRequest,
    WatchResponse,
    header_at,
)
from kvraft.core.mvcc.slices import finish
from kvraft.core.store.request import Op
from kvraft.lib import protobuf
lazy from jepsen_like.check.committed_log import Applied, CommittedLog
lazy from jepsen_like.sim.world import World
lazy from kvraft.core.mvcc.keyspace import KeySpace
lazy from kvraft.core.mvcc.store import MvccStore
lazy from kvraft.core.replica.replica import Replica

EMPTY_BYTES, RECORD_BYTES, LEASE_BYTES = 4096, 256, 512  # what counts towards the quota
# A longer pause between two commits counts as an outage.
MAX_STEP_NS: Final = 100 * MILLISECOND_NS
# The manual lets faults delay an expiry by their own duration. They can also leave a backlog, which
# may take this long, not counting outages.
LATE_NS: Final = 2 * SECOND_NS
# etcd 3.5 reports this hash for a store without records.
EMPTY_HASH: Final = 1_084_519_789


class _Renewal(NamedTuple):
    """The last grant of a lease, or the last attempt to renew it."""

    # This is the term of the last grant or renewal in the log. A term's first successful renewal is
    # always logged, and a rejected one does not undo the time that an election has added.
    term: int
    led_ns: int
    at_ns: int
    ttl_ns: int


class V3Audit:
    def __init__(self, world: World, agreed: CommittedLog) -> None:
        self.history = V3History()
        self.revisions = Revisions()
        # The audit has seen the effect of all entries up to this index.
        self.index = 0
        self._world = world
        self._agreed = agreed
        self._watch = self.history.watch("the log", WatchCreateRequest(*ALL_KEYS, 2))
        self._summaries: dict[int, tuple[int, object]] = {}  # log index -> who showed it, what
        self._hashed: dict[int, tuple[KeySpace, int]] = {}  # by process, with the compaction
        self._compacted = 0
        self._record_bytes = 0
        self._alarms: list[AlarmMember] = []
        self._renewals: dict[int, _Renewal] = {}  # by lease
        # These leases have expired in the term of their last renewal, at this time.
        self._expiries: list[tuple[_Renewal, int]] = []
        self._open_renewals: dict[object, tuple[int, int]] = {}  # the lease, and the timeout
        # This is the total time during which leaders have been committing.
        self._led_ns = 0
        # This is the index of the last entry that a leader has applied.
        self._leader_index = 0
        self._last: Applied | None = None

    def applied(self, number: int, replica: Replica) -> None:
        """Check a replica that has applied no part of its next entry."""
        index, store = replica.applied_index, replica.store.v3
        is_first = index > self.index
        self.index = max(index, self.index)
        if store is None:
            return
        keyspace = store.keyspace
        if is_first:
            self._record(self._agreed.entries[index - 1], store)
        if replica.core.leader == number:
            self._leader_index = index
        summary = (
            keyspace.revision, keyspace.compacted, store.size_bytes, [*store.alarms],
            store.auth.revision, store.leases.clock, [*store.leases.by_id.values()],
        )  # fmt: skip
        who, other = self._summaries.setdefault(index, (number, summary))
        if other != summary:
            raise Violation(
                f"at log index {index} the v3 stores of {who} and {number} differ: {other} and "
                f"{summary}"
            )
        if self._hashed.get(number) != (keyspace, keyspace.compacted):  # or restored
            self._hashed[number] = keyspace, keyspace.compacted
            value = finish(snapshot.hash_keys(keyspace, keyspace.revision))
            self.check_hash(number, keyspace.compacted, keyspace.revision, value)

    def begin_renewal(self, lease_id: int, timeout_ns: int) -> Callable[[], None]:
        """Note a renewal, which may leave no entry. Returns what to call when it is complete."""
        key = object()
        self._open_renewals[key] = lease_id, self._world.now_ns + timeout_ns

        def end() -> None:
            self._open_renewals.pop(key, None)
            self._note_renewal(lease_id)

        return end

    def _note_renewal(self, lease_id: int) -> None:
        if (last := self._renewals.get(lease_id)) is not None:
            self._renewals[lease_id] = last._replace(led_ns=self._led_ns, at_ns=self._world.now_ns)

    def _renewed_now(self, ttl_ns: int) -> _Renewal:
        assert self._last is not None
        return _Renewal(self._last.entry.term, self._led_ns, self._world.now_ns, ttl_ns)

    def check_hash(self, number: int, compacted: int, revision: int, value: int) -> None:
        records, rows, expected = self._retained(compacted, revision), snapshot.SECTION_ROWS, 0
        for start in range(0, len(records), rows):
            expected = crc32(packb(records[start : start + rows]), expected)
        if value != (expected or EMPTY_HASH):
            raise Violation(f"{number} has a wrong hash of revisions {compacted} to {revision}")

    def _retained(self, compacted: int, revision: int) -> list[KeyValue]:
        older = [one for one in self.revisions.state(compacted) if one.mod_revision < compacted]
        return older + [one for r in self.revisions.changes[compacted : revision + 1] for one in r]

    def _record(self, applied: Applied, store: MvccStore) -> None:
        request, keyspace = applied.request, store.keyspace
        payload = request.command_bytes if request is not None and request.op == Op.V3 else b""
        command = protobuf.decode(Command, payload, len(payload), protobuf.MAX_DEPTH + 1)
        first = self.revisions.last + 1
        records = [one for batch in keyspace.changes(first, keyspace.revision) for one in batch]
        if keyspace.revision != first - (not records):
            raise Violation(f"revision {keyspace.revision} follows {first - 1}, with {records}")
        if records:
            self.revisions.append(records)
            events = [Event(PUT if one.version else DELETE, one) for one in records]
            response = WatchResponse(header_at(first), events=events)
            self._watch.responses.append((self._world.now_ns, response))
        self._check_quota(command, records, store)
        self._check_leases(applied, command, store)

    def _check_quota(self, command: Command, records: list[KeyValue], store: MvccStore) -> None:
        """Deletions are always allowed, so only their tombstones may exceed the quota."""
        free = command.quota_bytes - self._size_bytes(len(self._renewals))
        granted = len(store.leases.by_id.keys() - self._renewals.keys())
        added = LEASE_BYTES * granted + _bytes_of([one for one in records if one.version])
        if added and (added > free or self._alarms):
            raise Violation(f"{added} bytes exceed the quota: {free} free, alarms {self._alarms}")
        puts = [op for op in operations(command.txn or command.put) if isinstance(op, PutRequest)]
        wanted = (
            LEASE_BYTES
            if command.grant
            else _bytes_of([KeyValue(p.key, value=p.value) for p in puts])
        )
        disarmed = AlarmMember(*command.alarm[1:]) if command.alarm else None
        expected = [alarm for alarm in self._alarms if alarm != disarmed]
        if store.alarms != expected and (self._alarms or wanted <= max(free, 0)):
            raise Violation(f"the alarms are {store.alarms}, not {expected}: {free} bytes free")
        if bool(store.alarms) != bool(self._alarms):
            self._world.faults[f"v3 quota alarm {'raised' if store.alarms else 'disarmed'}"] += 1
        self._alarms = [*store.alarms]
        self._record_bytes += _bytes_of(records)
        if (compacted := store.keyspace.compacted) != self._compacted:
            self._compacted = compacted
            retained = self._retained(compacted, self.revisions.last)
            needed = [one for one in retained if one.version or one.mod_revision > compacted]
            self._record_bytes = _bytes_of(needed)
        if store.size_bytes != (size := self._size_bytes(len(store.leases.by_id))):
            raise Violation(f"the store counts {store.size_bytes} bytes, but holds {size}")

    def _size_bytes(self, leases: int) -> int:
        return EMPTY_BYTES + self._record_bytes + LEASE_BYTES * leases

    def _check_leases(self, applied: Applied, command: Command, store: MvccStore) -> None:
        """A lease expires while leaders commit, however often they change.

        By docs/v3.md, elections may add one TTL and a second, and frequent ones may double the sum:
        the leader stamps the time at doubling intervals, so half of a short term may not count.
        A leader that commits, but cannot apply because its own disk stalls, does not know which
        leases are due.
        """
        for key, (lease_id, timeout_ns) in list(self._open_renewals.items()):
            self._note_renewal(lease_id)
            if timeout_ns < self._world.now_ns:  # its member has crashed
                del self._open_renewals[key]
        term, last, self._last = applied.entry.term, self._last, applied
        lag_ns = applied.at_ns - self._agreed.entries[self._leader_index].at_ns
        if last is not None and last.entry.term == applied.term and lag_ns <= MAX_STEP_NS:
            self._led_ns += min(applied.at_ns - last.at_ns, MAX_STEP_NS)
        leases = store.leases.by_id
        renewed = None if command.keep_alive is None else leases.get(command.keep_alive.id)
        if renewed is not None and renewed.epoch == store.leases.clock.epoch:
            self._renewals.pop(renewed.id, None)
        if command.expire is not None and len(leases) < len(self._renewals):
            self._world.faults["v3 lease expired"] += 1
            expired = [one for id_, one in self._renewals.items() if id_ not in leases]
            self._expiries += [(one, applied.at_ns) for one in expired if one.term == applied.term]
        self._renewals = {
            id_: self._renewals.get(id_) or self._renewed_now(lease.ttl_s * SECOND_NS)
            for id_, lease in leases.items()
        }
        for id_, renewal in self._renewals.items():
            limit_ns, age_ns = renewal.ttl_ns, self._led_ns - renewal.led_ns
            if term > renewal.term:
                limit_ns += renewal.ttl_ns + SECOND_NS
            if term > renewal.term + 1:
                limit_ns *= 2
            if age_ns > limit_ns + LATE_NS:
                raise Violation(
                    f"lease {id_} of {leases[id_].ttl_s} s does not expire: leaders of the terms "
                    f"{renewal.term} to {term} have committed for {age_ns / SECOND_NS:.1f} s"
                )

    def check_expired(self, healthy_ns: int, late_ns: int) -> None:
        """All leases have expired. Those from `healthy_ns` on were at most `late_ns` late."""
        for renewal, at_ns in self._expiries:
            overdue_ns = at_ns - renewal.at_ns - renewal.ttl_ns
            if 0 <= healthy_ns <= renewal.at_ns and overdue_ns > drift_ns(renewal.ttl_ns) + late_ns:
                raise Violation(f"a lease expired {overdue_ns / SECOND_NS:.3f} s late: {renewal}")
        if self._renewals:
            raise Violation(f"leases {[*self._renewals]} do not expire in a healthy cluster")


def _bytes_of(records: list[KeyValue]) -> int:
    return sum(len(record.key) + len(record.value) + RECORD_BYTES for record in records)
