"""An independent model of the v3 key space. It shares only the message types with the product."""

import operator
from bisect import bisect_right, insort
from typing import Any, Final

from kvraft.core.mvcc.messages import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    KeyValue,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)

_RELATIONS: Final = (operator.eq, operator.gt, operator.lt, operator.ne)
_TARGETS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
_MOD_REVISION: Final = operator.attrgetter("mod_revision")


def covers(request: Any, key: bytes) -> bool:
    """True if the key lies within the `key` and `range_end` of a request."""
    if not request.range_end:
        return bool(key == request.key)
    return bool(request.key <= key and (request.range_end == b"\0" or key < request.range_end))


class Revisions:
    """Every revision of the key space; nothing is compacted."""

    def __init__(self) -> None:
        # The list is indexed by revision, and an empty store is at revision 1.
        self.changes: list[list[KeyValue]] = [[], []]
        self.keys: list[bytes] = []  # sorted
        self._versions: dict[bytes, list[KeyValue]] = {}

    @property
    def last(self) -> int:
        return len(self.changes) - 1

    def append(self, records: list[KeyValue]) -> None:
        self.changes.append(records)
        for record in records:
            if record.key not in self._versions:
                insort(self.keys, record.key)
            self._versions.setdefault(record.key, []).append(record)

    def get(self, key: bytes, revision: int) -> KeyValue | None:
        versions = self._versions.get(key, [])
        at = bisect_right(versions, revision, key=_MOD_REVISION)
        return versions[at - 1] if at and versions[at - 1].version else None

    def state(self, revision: int) -> list[KeyValue]:
        return [record for key in self.keys if (record := self.get(key, revision))]


class Execution:
    """One request, executed on the state at a revision. Its response has no headers."""

    def __init__(self, revisions: Revisions, revision: int, request: Any) -> None:
        self._revisions = revisions
        self._before = revision
        self._written: dict[bytes, KeyValue] = {}
        self.changes: list[KeyValue] = []
        self.response = self._execute(request)

    def _execute(self, request: Any) -> Any:
        if isinstance(request, RangeRequest):
            return self._range(request)
        if isinstance(request, PutRequest):
            return self._put(request)
        if isinstance(request, DeleteRangeRequest):
            deleted = self._select(request)
            for record in deleted:
                self._write(KeyValue(record.key, mod_revision=self._before + 1))
            return DeleteRangeResponse(None, len(deleted), deleted if request.prev_kv else [])
        assert isinstance(request, TxnRequest), request
        succeeded = all(map(self._holds, request.compare))
        responses = [
            ResponseOp(*(None if inner is None else self._execute(inner) for inner in op))
            for op in (request.success if succeeded else request.failure)
        ]
        return TxnResponse(None, succeeded, responses)

    def _select(self, request: Any, revision: int = 0) -> list[KeyValue]:
        """The records in a request's interval: at a revision, or with the writes so far."""
        written = {} if revision else self._written
        keys = sorted({*self._revisions.keys, *written}) if request.range_end else [request.key]
        found = (
            written.get(key) or self._revisions.get(key, revision or self._before)
            for key in keys
            if covers(request, key)
        )
        return [record for record in found if record and record.version]

    def _range(self, request: RangeRequest) -> RangeResponse:
        records = self._select(request, request.revision)
        if request.count_only:
            return RangeResponse(total=len(records))
        shown = records[: request.limit or None]
        if request.keys_only:
            shown = [record._replace(value=b"") for record in shown]
        return RangeResponse(None, shown, len(shown) < len(records), len(records))

    def _put(self, request: PutRequest) -> PutResponse:
        key, revision = request.key, self._before + 1
        old = next(iter(self._select(RangeRequest(key))), None)
        created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        self._write(KeyValue(key, created, revision, version, request.value, request.lease))
        return PutResponse(None, old if request.prev_kv else None)

    def _write(self, record: KeyValue) -> None:
        self._written[record.key] = record
        self.changes.append(record)

    def _holds(self, compare: Compare) -> bool:
        target, relation = _TARGETS[compare.target], _RELATIONS[compare.result]
        records = self._select(compare, self._before)  # also in a nested transaction
        if not records and target == "value":
            return False
        operand = getattr(compare, target)
        return all(relation(getattr(one, target), operand) for one in records or [KeyValue()])
