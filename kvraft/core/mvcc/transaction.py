"""Executes validated Range, Put, DeleteRange and Txn requests on a key space.

Invariants: everything that can fail is checked before the first change; all changes of one
transaction get the same revision, and become visible when its owner commits that revision. The
changes never depend on whether a response is built, or on its size.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final

from kvraft.core.mvcc import errors, messages, slices
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.index import PAGE_KEYS, interval_end
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    KeysOnly,
    KeyValue,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    ResponseOp,
    TxnRequest,
    TxnResponse,
    header_at,
    without_value,
)
from kvraft.core.mvcc.slices import BATCH, Meter, Steps
from kvraft.lib.protobuf import new_message

# The estimated time to append one record. The current slice of work is charged this time for each
# deleted key, and twice this time for each operation of a Txn.
WRITE_COST_US: Final = 4
# The most records that the ranges of one Txn may return, unless the store is larger. They take
# 32 MB here, and about 400 MB as JSON.
MAX_TXN_RECORDS: Final = 4_000_000

_SORT_FIELDS: Final = ("key", "version", "create_revision", "mod_revision", "value")
_SORT_KEYS: Final = [itemgetter(KeyValue._fields.index(name)) for name in _SORT_FIELDS]
# `_read` returns all records if it gets this value as `wanted`.
_ALL: Final = -1
_ABSENT: Final = KeyValue()


class Transaction:
    """The reads and writes of one request. Its reads see its own earlier writes."""

    def __init__(
        self, keyspace: KeySpace, leases: Container[int], meter: Meter, *, responds: bool = True
    ) -> None:
        """Without `responds` no client waits on this member, so reads are skipped."""
        # Reads see this revision by default. The transaction's first change advances it by one.
        self.revision = keyspace.revision
        # Typed as Any so that compiled code keeps one int object, which all records share.
        self._write_revision: Any = keyspace.revision + 1
        self._keyspace = keyspace
        self._index = keyspace.index
        self._leases = leases
        self._meter = meter
        self._responds = responds
        self._put_response: ResponseOp | None = None
        self._results: list[list[KeyValue]] = []  # the records of each range
        self._result_count = 0  # the total number of those records
        # If `is_too_large` is set, the response of `txn` is incomplete and must not be sent.
        self.is_too_large = False
        self.on_result: Callable[[int], None] | None = None
        """Gets the number of records of each range of a Txn. May raise if nothing is written."""

    # --- Range -----------------------------------------------------------------------------

    def get(self, request: RangeRequest) -> RangeResponse:
        """Read one key at a revision that the caller has checked."""
        self._keyspace.ranges += 1
        revision = request.revision if request.revision > 0 else self.revision
        record = self._index.get(request.key, revision)
        kvs = []
        if record is not None and not request.count_only and _passes_filters(record, request):
            kvs.append(without_value(record) if request.keys_only else record)
        header, more, total = header_at(self.revision), False, 0 if record is None else 1
        return new_message(RangeResponse, (header, kvs, more, total))

    def range(self, request: RangeRequest) -> Steps[RangeResponse]:
        """Read at a revision that the caller has checked."""
        if not request.range_end:
            return self.get(request)
        self._keyspace.ranges += 1
        revision = request.revision if request.revision > 0 else self.revision
        limit = request.limit if request.limit > 0 else 0
        filtered = bool(
            request.min_mod_revision
            or request.max_mod_revision
            or request.min_create_revision
            or request.max_create_revision
        )
        descending = request.sort_order == messages.DESCEND
        needs_sort = descending or request.sort_target != messages.BY_KEY
        # As in etcd, a sort target without a sort order sorts only the first keys.
        needs_all = (
            filtered or not limit or (needs_sort and request.sort_order != messages.NO_ORDER)
        )
        wanted = 0 if request.count_only else _ALL if needs_all else limit + 1
        end = interval_end(request.key, request.range_end)
        records, total = yield from self._read(request.key, end, revision, wanted)
        if filtered:
            records = yield from self._filter(records, request)
        more = 0 < limit < len(records)
        if needs_sort:
            key = _SORT_KEYS[request.sort_target]
            records = yield from slices.sort(records, key, descending, limit or len(records))
        elif more:
            del records[limit:]
        self._results.append(records)
        kvs = KeysOnly(records) if request.keys_only else records
        return RangeResponse(header_at(self.revision), kvs, more, total)

    def _read(
        self, start: bytes, end: bytes | None, revision: int, wanted: int
    ) -> Steps[tuple[list[KeyValue], int]]:
        """Return the first `wanted` records of an interval, or _ALL, and its number of keys."""
        records: list[KeyValue] = []
        if wanted:
            for page, low, high in self._index.spans(start, end, BATCH):
                records += page.records(low, high, revision)
                if self._meter.spend(high - low + 2):
                    yield
                if 0 < wanted <= len(records):
                    break
            else:
                return records, len(records)
            start = records[-1].key + b"\0"
        total = len(records)
        for page, low, high in self._index.spans(start, end, PAGE_KEYS):
            count = page.known_count(low, high, revision)
            total += page.count(low, high, revision) if count < 0 else count
            if self._meter.spend(high - low + 2 if count < 0 else 2):
                yield
        return records[:wanted], total

    def _filter(self, records: list[KeyValue], request: RangeRequest) -> Steps[list[KeyValue]]:
        kept = []
        for record in records:
            if _passes_filters(record, request):
                kept.append(record)
            if self._meter.spend(1):
                yield
        return kept

    # --- Put and DeleteRange ---------------------------------------------------------------

    def check_lease(self, request: PutRequest) -> None:
        """Raise RpcError if a put names a lease that does not exist."""
        if request.lease and request.lease not in self._leases:
            raise RpcError(*errors.LEASE_NOT_FOUND)

    def check_existence(self, request: PutRequest) -> None:
        """Raise RpcError if a put keeps the value or lease of a key that does not exist."""
        needs_key = request.ignore_value or request.ignore_lease
        if needs_key and self._index.get(request.key, self.revision) is None:
            raise RpcError(*errors.KEY_NOT_FOUND)

    def put(self, request: PutRequest) -> PutResponse:
        """Write a key. The request must have passed `check_lease` and `check_existence`."""
        old = self._write(request)
        return PutResponse(header_at(self.revision), prev_kv=old if request.prev_kv else None)

    def _write(self, request: PutRequest) -> KeyValue | None:
        """Add the record of a put, and return the one that it replaces."""
        self._keyspace.puts += 1
        self.revision = self._write_revision
        key, value, lease, version = request.key, request.value, request.lease, 1
        create_revision = mod_revision = self._write_revision
        old = self._index.get(key, self.revision)
        if old is not None:
            key, create_revision, version = old.key, old.create_revision, old.version + 1
            value = old.value if request.ignore_value else value
            lease = old.lease if request.ignore_lease else lease
        fields = (key, create_revision, mod_revision, version, value, lease)
        self._keyspace.append(new_message(KeyValue, fields))
        return old

    def _put_in_txn(self, request: PutRequest) -> ResponseOp:
        """All puts without `prev_kv` share one response."""
        if request.prev_kv and self._responds:
            return ResponseOp(response_put=self.put(request))
        shared = self._put_response
        if shared is None:
            shared = self._put_response = ResponseOp(response_put=self.put(request))
        else:
            self._write(request)
        return shared

    def delete_range(self, request: DeleteRangeRequest) -> Steps[DeleteRangeResponse]:
        """Add a tombstone for each key of an interval; without keys, the revision stays."""
        self._keyspace.deletes += 1
        deleted = 0
        previous: list[KeyValue] = []
        end = interval_end(request.key, request.range_end)
        for page, low, high in self._index.spans(request.key, end, BATCH):
            records = page.records(low, high, self.revision)
            # The index finds its own key objects without a search. The record of a recreated key
            # holds a different object.
            is_whole = len(records) == high - low
            for key in page.keys[low:high] if is_whole else [each.key for each in records]:
                self._delete(key)
            deleted += len(records)
            if request.prev_kv and self._responds:
                previous += records
            if self._meter.spend(high - low + 2 + WRITE_COST_US * len(records)):
                yield
        return DeleteRangeResponse(header_at(self.revision), deleted, previous)

    def delete_lease_keys(self, lease_id: int) -> Steps[None]:
        """Delete the keys of a lease, in key order."""
        while lease_id in self._keyspace.lease_keys:
            keys = self._keyspace.lease_keys[lease_id].after(b"", BATCH)
            for key in keys:
                self._delete(key)
            if self._meter.spend(WRITE_COST_US * len(keys)):
                yield

    def _delete(self, key: bytes) -> None:
        self.revision = mod_revision = self._write_revision
        create_revision = version = lease = 0
        fields = (key, create_revision, mod_revision, version, b"", lease)
        self._keyspace.append(new_message(KeyValue, fields))

    # --- Txn -------------------------------------------------------------------------------

    def txn(self, request: TxnRequest) -> Steps[TxnResponse]:
        """Compare, check the operations of the chosen branches, and then execute them in order.

        Raises RpcError before any change. Afterwards, the caller must look at `is_too_large`.
        """
        outcomes: list[bool] = []
        taken: list[RequestOp] = []
        # A compaction may be applied while a read-only transaction compares.
        compacted = self._keyspace.compacted
        yield from self._choose_path(request, outcomes, taken)
        for op in taken:
            if op.request_put is not None:
                self.check_existence(op.request_put)
                self.check_lease(op.request_put)
        for op in taken:
            if op.request_range is not None:
                if op.request_range.revision > self.revision:
                    raise RpcError(*errors.FUTURE_REVISION)
                if 0 < op.request_range.revision < compacted:
                    raise RpcError(*errors.COMPACTED)
        self._keyspace.txns += 1
        succeeded, responses = yield from self._execute(request, iter(outcomes))
        if self.is_too_large:
            yield from self._release_results()
        return TxnResponse(header_at(self.revision), succeeded, responses)

    def _choose_path(
        self, request: TxnRequest, outcomes: list[bool], taken: list[RequestOp]
    ) -> Steps[None]:
        """Evaluate all compares, nested ones too, on the state before the transaction.

        Appends to `outcomes` whether each Txn on the path succeeds, outer ones first, and to
        `taken` the other operations on that path.
        """
        succeeded = yield from self._compare_all(request.compare)
        outcomes.append(succeeded)
        for op in request.success if succeeded else request.failure:
            if op.request_txn is None:
                taken.append(op)
            else:
                yield from self._choose_path(op.request_txn, outcomes, taken)

    def _compare_all(self, compares: Sequence[Compare]) -> Steps[bool]:
        for compare in compares:
            if not compare.range_end and (only := self._index.get(compare.key, self.revision)):
                if not _holds(compare, only):
                    return False
                continue
            found = False
            end = interval_end(compare.key, compare.range_end)
            for page, low, high in self._index.spans(compare.key, end, BATCH):
                for record in page.records(low, high, self.revision):
                    found = True
                    if not _holds(compare, record):
                        return False
                if self._meter.spend(2 * (high - low + 1)):
                    yield
            if not found and (compare.target == messages.VALUE or not _holds(compare, _ABSENT)):
                return False
        return True

    def _execute(
        self, request: TxnRequest, outcomes: Iterator[bool]
    ) -> Steps[tuple[bool, list[ResponseOp]]]:
        """Follow the `outcomes` of `_choose_path`; return this Txn's, and its responses."""
        succeeded = next(outcomes)
        responses = []
        for op in request.success if succeeded else request.failure:
            if op.request_put is not None:
                responses.append(self._put_in_txn(op.request_put))
            elif op.request_delete_range is not None:
                deleted = yield from self.delete_range(op.request_delete_range)
                responses.append(ResponseOp(response_delete_range=deleted))
            elif op.request_txn is not None:
                nested = yield from self._execute(op.request_txn, outcomes)
                responses.append(ResponseOp(response_txn=TxnResponse(ResponseHeader(), *nested)))
            elif op.request_range is not None and self._responds:
                read = yield from self.range(op.request_range)
                responses.append(ResponseOp(response_range=read))
                self._count_result(len(read.kvs))
            if self._meter.spend(2 * WRITE_COST_US):
                yield
        return succeeded, responses

    def _count_result(self, count: int) -> None:
        """A Txn can ask for the same keys thousands of times; beyond the limit, reads stop."""
        self._result_count += count
        if self._result_count > max(MAX_TXN_RECORDS, 2 * self._keyspace.record_count):
            self.is_too_large = True
            self._responds = False
        elif self.on_result is not None:
            self.on_result(count)

    def _release_results(self) -> Steps[None]:
        for records in self._results:
            while records:
                del records[-8 * BATCH :]
                if self._meter.spend(BATCH):
                    yield


def record_count(response: object) -> int:
    """Return the number of records in the lists of a response."""
    if isinstance(response, RangeResponse):
        return len(response.kvs)
    if isinstance(response, DeleteRangeResponse):
        return len(response.prev_kvs)
    if isinstance(response, TxnResponse):
        return sum(record_count(each) for op in response.responses for each in op if each)
    return 0


def _passes_filters(record: KeyValue, request: RangeRequest) -> bool:
    mod, create = record.mod_revision, record.create_revision
    return (
        mod >= request.min_mod_revision
        and create >= request.min_create_revision
        and (not request.max_mod_revision or mod <= request.max_mod_revision)
        and (not request.max_create_revision or create <= request.max_create_revision)
    )


def _holds(compare: Compare, record: KeyValue) -> bool:
    """An unknown target compares as equal, and an unknown result holds, as in etcd."""
    order = _order(compare, record)
    if compare.result == messages.EQUAL:
        return order == 0
    if compare.result == messages.GREATER:
        return order > 0
    if compare.result == messages.LESS:
        return order < 0
    return compare.result != messages.NOT_EQUAL or order != 0


def _order(compare: Compare, record: KeyValue) -> int:
    """Return a number with the sign of the record's target minus the compare's operand."""
    target = compare.target
    if target == messages.MOD:
        return record.mod_revision - compare.mod_revision
    if target == messages.CREATE:
        return record.create_revision - compare.create_revision
    if target == messages.VERSION:
        return record.version - compare.version
    if target == messages.LEASE:
        return record.lease - compare.lease
    if target == messages.VALUE and record.value != compare.value:
        return 1 if record.value > compare.value else -1
    return 0
