"""The Lock and Election services, which follow the recipes of etcd's `concurrency` package.

A contender creates `<name>/<lease id in hex>` on its lease. The key with the lowest create revision
wins, and every other contender waits for the deletion of the key before its own. So these calls
exclude clients that run the same recipe themselves, such as `etcdctl lock`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvraft.core.mvcc import messages, validation
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import (
    Compare,
    DeleteRangeRequest,
    EmptyResponse,
    KeyValue,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
    header_at,
)
from kvraft.server.v3.messages import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    LockResponse,
    ProclaimRequest,
    UnlockRequest,
)

if TYPE_CHECKING:
    from kvraft.server.v3.backend import Backend
    from kvraft.server.v3.call import Call
    from kvraft.server.v3.kv import KvService
    from kvraft.server.v3.watch import WatchService

DEFAULT_TTL_S: Final = 60  # of the lease that a call without one gets, as in etcd

_RECIPE_OPS: Final = 3  # the largest transaction here; --max-txn-ops limits only those of clients
_NO_LEADER: Final = Code.UNKNOWN, "election: no leader"
_NOT_LEADER: Final = Code.UNKNOWN, "election: not leader"
_NO_LEADER_KEY: Final = Code.UNKNOWN, '"leader" field must be provided'
_SESSION_EXPIRED: Final = Code.UNKNOWN, "mutex: session is expired"


class ConcurrencyService:
    def __init__(self, backend: Backend, kv: KvService, watches: WatchService) -> None:
        self._backend = backend
        self._kv = kv
        self._watches = watches

    async def lock(self, request: CampaignRequest) -> LockResponse:
        header, leader = await self._acquire(request, sets_value=False)
        return LockResponse(header, leader.key)

    async def unlock(self, request: UnlockRequest) -> EmptyResponse:
        return EmptyResponse((await self._kv.delete_range(DeleteRangeRequest(request.key))).header)

    async def campaign(self, request: CampaignRequest) -> CampaignResponse:
        return CampaignResponse(*await self._acquire(request, sets_value=True))

    async def proclaim(self, request: ProclaimRequest) -> EmptyResponse:
        leader = _leader_of(request)
        put = RequestOp(request_put=PutRequest(leader.key, request.value, leader.lease))
        response = await self._write(TxnRequest([_created_at(leader.key, leader.rev)], [put]))
        if not response.succeeded:
            raise RpcError(*_NOT_LEADER)
        return EmptyResponse(response.header)

    async def resign(self, request: ProclaimRequest) -> EmptyResponse:
        leader = _leader_of(request)
        return EmptyResponse((await self._write(_release(leader.key, leader.rev))).header)

    async def leader(self, request: LeaderRequest) -> LeaderResponse:
        response = await self._read(_first_contender(request.name))
        if not response.kvs:
            raise RpcError(*_NO_LEADER)
        return LeaderResponse(response.header, response.kvs[0])

    async def observe(self, call: Call) -> None:
        """Send every value of every leader, reading the key space at each revision that matters."""
        first = _first_contender((await call.receive()).name)
        response = await self._read(first)
        assert response.header is not None
        revision = response.header.revision
        sent: KeyValue | None = None
        while True:
            if response.kvs and response.kvs[0] != sent:
                sent = response.kvs[0]
                await call.send(LeaderResponse(header_at(revision), sent))
            watched = (response.kvs[0].key, b"") if response.kvs else (first.key, first.range_end)
            change = await self._watches.wait_for_event(WatchCreateRequest(*watched, revision + 1))
            if change.events and change.events[0].kv is not None:
                revision = change.events[0].kv.mod_revision
            elif not change.compact_revision:
                raise RpcError(Code.RESOURCE_EXHAUSTED, change.cancel_reason)
            revision = max(revision, self._backend.store.keyspace.compacted)
            response = await self._read(first._replace(revision=revision, serializable=True))

    async def _acquire(
        self, request: CampaignRequest, *, sets_value: bool
    ) -> tuple[ResponseHeader | None, LeaderKey]:
        lease = request.lease or (await self._kv.grant(LeaseGrantRequest(DEFAULT_TTL_S))).id
        key = b"%b/%x" % (request.name, lease)
        put = RequestOp(request_put=PutRequest(key, request.value if sets_value else b"", lease))
        get = RequestOp(RangeRequest(key))
        differs = Compare(messages.NOT_EQUAL, messages.VALUE, key, value=request.value)
        update = [RequestOp(request_txn=TxnRequest([differs], [put]))] if sets_value else []
        join = TxnRequest([_created_at(key, 0)], [put, get], [*update, get])
        created = 0
        try:
            read = (await self._write(join)).responses[-1].response_range
            assert read is not None
            created = read.kvs[0].create_revision
            header = await self._wait_until_first(request.name, key, created)
        except (RpcError, asyncio.CancelledError) as error:
            if created or isinstance(error, asyncio.CancelledError):
                self._withdraw(key, created)
            raise
        return header, LeaderKey(request.name, key, created, lease)

    def _withdraw(self, key: bytes, created: int) -> None:
        """Delete the key of a call that has failed; if that fails too, its lease does it."""
        delete = TxnRequest(success=[RequestOp(request_delete_range=DeleteRangeRequest(key))])
        command = self._backend.command()._replace(
            txn=_release(key, created) if created else delete
        )
        with suppress(RpcError):
            self._backend.submit(command).cancel()  # only the wait for its outcome

    async def _wait_until_first(
        self, name: bytes, key: bytes, created: int
    ) -> ResponseHeader | None:
        before = _first_contender(name)._replace(
            sort_order=messages.DESCEND, max_create_revision=created, limit=2
        )
        while True:
            response = await self._read(before)
            assert response.header is not None
            if not response.kvs or response.kvs[0].key != key:
                raise RpcError(*_SESSION_EXPIRED)
            if len(response.kvs) == 1:
                return response.header
            deletion = WatchCreateRequest(
                response.kvs[1].key, b"", response.header.revision + 1, filters=[messages.PUT]
            )
            change = await self._watches.wait_for_event(deletion)
            if change.cancel_reason:
                raise RpcError(Code.RESOURCE_EXHAUSTED, change.cancel_reason)

    async def _read(self, request: RangeRequest) -> RangeResponse:
        return await self._backend.run(await self._kv.range(request))

    async def _write(self, request: TxnRequest) -> TxnResponse:
        validation.validate_txn(request, _RECIPE_OPS)
        command = self._backend.command()._replace(txn=request)
        response: TxnResponse = await self._backend.propose(command)
        return response


def _leader_of(request: ProclaimRequest) -> LeaderKey:
    if request.leader is None:
        raise RpcError(*_NO_LEADER_KEY)
    return request.leader


def _created_at(key: bytes, revision: int) -> Compare:
    return Compare(messages.EQUAL, messages.CREATE, key, create_revision=revision)


def _release(key: bytes, created: int) -> TxnRequest:
    delete = RequestOp(request_delete_range=DeleteRangeRequest(key))
    return TxnRequest([_created_at(key, created)], [delete])


def _first_contender(name: bytes) -> RangeRequest:
    return RangeRequest(
        name + b"/", name + b"0", 1, sort_order=messages.ASCEND, sort_target=messages.BY_CREATE
    )
