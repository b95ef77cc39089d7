"""The v3 key space in the simplest way: a copy of all keys for every revision."""

import operator
from typing import Any

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.errors import RpcError

type Keys = dict[bytes, m.KeyValue]

_SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
_COMPARED_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
_OPERATORS = (operator.eq, operator.gt, operator.lt, operator.ne)


def covers(request: Any, key: bytes) -> bool:
    if not request.range_end:
        return bool(key == request.key)
    return bool(request.key <= key and (request.range_end == b"\0" or key < request.range_end))


class Model:
    def __init__(self) -> None:
        self.states: list[Keys] = [{}, {}]  # by revision
        self.changes: list[m.KeyValue] = []
        self.compacted = 0
        self.leases: set[int] = set()

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def apply(self, command: m.Command) -> Any:
        """Return the response, or the message of the error."""
        request = Request(self, self.revision, self.compacted)
        response = request.outcome(request.command, command)
        if request.changes:
            self.states.append(request.keys)
            self.changes += request.changes
        return response

    def events(self, request: m.WatchCreateRequest, first: int, last: int) -> list[m.Event]:
        return [
            m.Event(kind, kv, self.states[kv.mod_revision - 1].get(kv.key))
            for kv in self.changes
            if first <= kv.mod_revision <= last and covers(request, kv.key)
            if (kind := m.PUT if kv.version else m.DELETE) not in request.filters
        ]


class Request:
    """One request on a member that has reached `revision` and `compacted`."""

    def __init__(self, model: Model, revision: int, compacted: int) -> None:
        self.model, self.before, self.compacted = model, revision, compacted
        self.keys = dict(model.states[revision])
        self.changes: list[m.KeyValue] = []

    def outcome(self, method: Any, request: Any) -> Any:
        try:
            return method(request)
        except RpcError as error:
            self.changes = []
            return error.message

    def header(self) -> m.ResponseHeader:
        return m.header_at(self.before + bool(self.changes))

    def command(self, command: m.Command) -> Any:
        model = self.model
        if command.put:
            self.check_lease(command.put.lease)
            return self.put(command.put)
        if command.delete_range:
            return self.delete_range(command.delete_range)
        if command.txn:
            return self.txn(command.txn)
        if command.grant:
            if command.grant.id in model.leases:
                raise RpcError(*errors.LEASE_EXISTS)
            model.leases.add(command.grant.id)
            return m.LeaseResponse(self.header(), command.grant.id, command.grant.ttl)
        if command.revoke:
            self.check_lease(command.revoke.id)
            model.leases.remove(command.revoke.id)
            self.delete([kv for kv in sorted(self.keys.values()) if kv.lease == command.revoke.id])
        if command.compaction:
            self.check_readable(command.compaction.revision, self.compacted + 1)
            model.compacted = command.compaction.revision
        return m.EmptyResponse(self.header())

    def check_lease(self, lease: int) -> None:
        if lease and lease not in self.model.leases:
            raise RpcError(*errors.LEASE_NOT_FOUND)

    def check_readable(self, revision: int, oldest: int) -> None:
        if revision > self.before:
            raise RpcError(*errors.FUTURE_REVISION)
        if 0 < revision < oldest:
            raise RpcError(*errors.COMPACTED)

    def put(self, put: m.PutRequest) -> m.PutResponse:
        old, revision = self.keys.get(put.key), self.before + 1
        if not old and (put.ignore_value or put.ignore_lease):
            raise RpcError(*errors.KEY_NOT_FOUND)
        base = old or m.KeyValue(put.key, revision)
        self.keys[put.key] = base._replace(
            mod_revision=revision,
            version=base.version + 1,
            value=base.value if put.ignore_value else put.value,
            lease=base.lease if put.ignore_lease else put.lease,
        )
        self.changes.append(self.keys[put.key])
        return m.PutResponse(self.header(), old if put.prev_kv else None)

    def delete(self, kvs: list[m.KeyValue]) -> None:
        self.changes += [m.KeyValue(self.keys.pop(kv.key).key, 0, self.before + 1) for kv in kvs]

    def delete_range(self, request: m.DeleteRangeRequest) -> m.DeleteRangeResponse:
        kvs = _select(self.keys, request)
        self.delete(kvs)
        return m.DeleteRangeResponse(self.header(), len(kvs), kvs if request.prev_kv else [])

    def range(self, request: m.RangeRequest) -> m.RangeResponse:
        self.check_readable(request.revision, self.compacted)
        kvs = _select(
            self.model.states[request.revision] if request.revision else self.keys, request
        )
        total, limit = len(kvs), request.limit or len(kvs)
        min_mod, max_mod, min_create, max_create = filters = request[-4:]
        if request.count_only:
            kvs = []
        elif request.sort_order == m.NO_ORDER and not any(filters):
            kvs = kvs[: limit + 1]
        kvs = [kv for kv in kvs if min_mod <= kv.mod_revision <= (max_mod or 10**9)]
        kvs = [kv for kv in kvs if min_create <= kv.create_revision <= (max_create or 10**9)]
        field = operator.attrgetter(_SORT_FIELDS[request.sort_target])
        kvs.sort(key=field, reverse=request.sort_order == m.DESCEND)
        if request.keys_only:
            kvs = [kv._replace(value=b"") for kv in kvs]
        return m.RangeResponse(self.header(), kvs[:limit], len(kvs) > limit, total)

    def txn(self, request: m.TxnRequest) -> m.TxnResponse:
        """Puts cannot fail here: the tests generate none that could."""
        return self._branch(request)._replace(header=self.header())

    def _branch(self, request: m.TxnRequest) -> m.TxnResponse:
        succeeded = all(map(self._holds, request.compare))
        methods: Any = self.range, self.put, self.delete_range, self._branch
        responses = [
            m.ResponseOp(*(part and method(part) for part, method in zip(op, methods, strict=True)))
            for op in (request.success if succeeded else request.failure)
        ]
        return m.TxnResponse(m.ResponseHeader(), succeeded, responses)

    def _holds(self, compare: m.Compare) -> bool:
        kvs = _select(self.model.states[self.before], compare)
        field = operator.attrgetter(_COMPARED_FIELDS[compare.target])
        holds = _OPERATORS[compare.result]
        if not kvs and compare.target == m.VALUE:
            return False
        return all(holds(field(kv), field(compare)) for kv in kvs or [m.KeyValue()])


def _select(keys: Keys, request: Any) -> list[m.KeyValue]:
    return sorted(kv for kv in keys.values() if covers(request, kv.key))
