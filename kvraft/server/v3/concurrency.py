"""The Lock and Election services, which follow the recipes of etcd's `concurrency` package.

A contender creates `<name>/<lease id in hex>` on its lease. The key with the lowest create revision
wins, and every other contender waits for the deletion of the key before its own. So these calls
exclude clients that run the same recipe themselves, such as `etcdctl lock`.

    key       create revision
    jobs/7a   11                holds the lock
    jobs/3c   14                waits for the deletion of jobs/7a
    jobs/5e   15                waits for the deletion of jobs/3c, and then looks again

A canceled call deletes its key, perhaps late, when its client has already won through another
member with the same lease. So, unlike in etcd, every call writes the key, and deletes it only if
that write is still the last.
"""

import asyncio
from contextlib import suppress
from typing import Final

from kvraft.core.mvcc import messages, validation
from kvraft.core.mvcc.auth import ROOT
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import (
    Caller,
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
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
from kvraft.core.mvcc.validation import validate_range
from kvraft.server.v3.member_backend import MemberBackend, Outcome, response_of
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
lazy from kvraft.server.v3.backend import Backend
lazy from kvraft.server.v3.call import Call, RequestStream
lazy from kvraft.server.v3.kv import KvReads, KvWrites
lazy from kvraft.server.v3.watch import WatchService

# As in etcd, a call that names no lease gets a new lease with this TTL.
DEFAULT_TTL_S: Final = 60

# The transactions of this module have at most this many operations per branch. They are validated
# against this limit, because --max-txn-ops applies only to clients' transactions.
_RECIPE_OPS: Final = 2
_NO_LEADER: Final = Code.UNKNOWN, "election: no leader"
_NOT_LEADER: Final = Code.UNKNOWN, "election: not leader"
_NO_LEADER_KEY: Final = Code.UNKNOWN, '"leader" field must be provided'
_SESSION_EXPIRED: Final = Code.UNKNOWN, "mutex: session is expired"


class ElectionReads:
    """The methods that report the leader of an election."""

    def __init__(self, backend: Backend, kv: KvReads, watches: WatchService) -> None:
        self._backend = backend
        self._kv = kv
        self._watches = watches

    async def leader(self, request: LeaderRequest, call: Call) -> LeaderResponse:
        """Serve Leader: return the key and value of the current leader, or fail without one."""
        response = await self.read(call, _first_contender(request.name))
        if not response.kvs:
            raise RpcError(*_NO_LEADER)
        return LeaderResponse(response.header, response.kvs[0])

    async def observe(self, requests: RequestStream[LeaderRequest], call: Call) -> None:
        """Send every value of every leader, reading the key space at each revision that matters."""
        first = _first_contender((await requests.receive()).name)
        response = await self.read(call, first)
        assert response.header is not None
        revision = response.header.revision
        sent: KeyValue | None = None
        while True:
            if response.kvs and response.kvs[0] != sent:
                sent = response.kvs[0]
                await call.send(LeaderResponse(header_at(revision), sent))
            key, end = (response.kvs[0].key, b"") if response.kvs else (first.key, first.range_end)
            watch = WatchCreateRequest(key, end, start_revision=revision + 1)
            change = await self._watches.wait_for_event(watch)
            if change.events and change.events[0].kv is not None:
                revision = change.events[0].kv.mod_revision
            elif not change.compact_revision:
                raise RpcError(Code.RESOURCE_EXHAUSTED, change.cancel_reason)
            revision = max(revision, self._backend.store.keyspace.compacted)
            response = await self.read(call, first._replace(revision=revision, serializable=True))

    async def read(self, call: Call, request: RangeRequest) -> RangeResponse:
        """Read a range with the caller's permissions."""
        validate_range(request)
        if not request.serializable:
            await self._backend.read_barrier()
        return await self._backend.run(self._kv.read(request, call.caller), is_bulk=False)


class Contenders:
    """The methods that acquire and release locks and leaderships."""

    def __init__(
        self, backend: MemberBackend, kv: KvWrites, reads: ElectionReads, watches: WatchService
    ) -> None:
        self._backend = backend
        self._kv = kv
        self._reads = reads
        self._watches = watches

    async def lock(self, request: CampaignRequest, call: Call) -> LockResponse:
        """Serve Lock: wait until the caller holds the lock, and return the key for Unlock."""
        header, leader = await self._acquire(request, call, sets_value=False)
        return LockResponse(header, leader.key)

    async def unlock(self, request: UnlockRequest, call: Call) -> EmptyResponse:
        """Serve Unlock: delete the key; it is no error if that is gone."""
        write = self._kv.delete_range(DeleteRangeRequest(request.key), call)
        deleted: DeleteRangeResponse = await self._backend.propose(write.command)
        return EmptyResponse(deleted.header)

    async def campaign(self, request: CampaignRequest, call: Call) -> CampaignResponse:
        """Serve Campaign: wait until the caller leads, and return its leader key."""
        return CampaignResponse(*await self._acquire(request, call, sets_value=True))

    async def proclaim(self, request: ProclaimRequest, call: Call) -> EmptyResponse:
        """Serve Proclaim: change the value, or fail if the leader key no longer exists."""
        leader = _leader_of(request)
        put = RequestOp(request_put=PutRequest(leader.key, request.value, leader.lease))
        response = await self._write(call, _if(_created_at(leader.key, leader.rev), put))
        if not response.succeeded:
            raise RpcError(*_NOT_LEADER)
        return EmptyResponse(response.header)

    async def resign(self, request: ProclaimRequest, call: Call) -> EmptyResponse:
        """Serve Resign: delete the leader key, unless it has been deleted or created again."""
        leader = _leader_of(request)
        response = await self._write(call, _delete_if(_created_at(leader.key, leader.rev)))
        return EmptyResponse(response.header)

    async def _acquire(
        self, request: CampaignRequest, call: Call, *, sets_value: bool
    ) -> tuple[ResponseHeader | None, LeaderKey]:
        """Join the queue of contenders, and wait until this one is first."""
        lease = request.lease or (await self._kv.grant(LeaseGrantRequest(DEFAULT_TTL_S), call)).id
        key = b"%b/%x" % (request.name, lease)
        create = RequestOp(request_put=PutRequest(key, request.value if sets_value else b"", lease))
        touch = RequestOp(request_put=PutRequest(key, lease=lease, ignore_value=True))
        get = RequestOp(request_range=RangeRequest(key))
        join = TxnRequest(
            compare=[_created_at(key, 0)],
            success=[create, get],
            failure=[create if sets_value else touch, get],
        )
        outcome = self._submit(call.caller, join)
        try:
            joined: TxnResponse = response_of(await asyncio.shield(outcome))
        except asyncio.CancelledError:
            outcome.add_done_callback(self._withdraw_if_created)
            raise
        own = _own_key(joined)
        # If the key already existed, an earlier call may hold the lock with it. A failed call then
        # deletes the key only if it has seen a predecessor, which shows that the key was waiting.
        may_withdraw = joined.succeeded
        try:
            while True:
                header, current, predecessor = await self._find_place(call, request.name, own)
                if predecessor is not None:
                    may_withdraw = True
                    await self._wait_for_deletion(predecessor, header.revision)
                elif current.mod_revision == own.mod_revision:
                    return header, LeaderKey(request.name, key, own.create_revision, lease)
                else:
                    return await self._take_back(call, request.name, own, touch)
        except RpcError, asyncio.CancelledError:
            if may_withdraw:
                self._withdraw(own)
            raise

    async def _find_place(
        self, call: Call, name: bytes, own: KeyValue
    ) -> tuple[ResponseHeader, KeyValue, KeyValue | None]:
        """Return the current state of a contender's key, and the key before it if there is one."""
        response = await self._reads.read(
            call,
            _first_contender(name)._replace(
                sort_order=messages.DESCEND, max_create_revision=own.create_revision, limit=2
            ),
        )
        assert response.header is not None
        if not response.kvs or response.kvs[0].key != own.key:
            raise RpcError(*_SESSION_EXPIRED)
        return response.header, response.kvs[0], response.kvs[1] if response.kvs[1:] else None

    async def _wait_for_deletion(self, record: KeyValue, revision: int) -> None:
        deletion = WatchCreateRequest(
            record.key, start_revision=revision + 1, filters=[messages.PUT]
        )
        change = await self._watches.wait_for_event(deletion)
        if change.cancel_reason:
            raise RpcError(Code.RESOURCE_EXHAUSTED, change.cancel_reason)

    async def _take_back(
        self, call: Call, name: bytes, own: KeyValue, touch: RequestOp
    ) -> tuple[ResponseHeader | None, LeaderKey]:
        """Write a winning key again, since another call has written it and could withdraw it."""
        response = await self._write(call, _if(_created_at(own.key, own.create_revision), touch))
        if not response.succeeded:
            raise RpcError(*_SESSION_EXPIRED)
        return response.header, LeaderKey(name, own.key, own.create_revision, own.lease)

    def _withdraw_if_created(self, outcome: asyncio.Future[Outcome]) -> None:
        with suppress(RpcError):
            joined = response_of(outcome.result())
            if joined.succeeded:
                self._withdraw(_own_key(joined))

    def _withdraw(self, own: KeyValue) -> None:
        """Delete the key of a failed call, unless another has written it; else its lease does."""
        unchanged = Compare(messages.EQUAL, messages.MOD, own.key, mod_revision=own.mod_revision)
        # As root, since the call may have failed because its user lost the permission.
        self._submit(Caller(ROOT), _delete_if(unchanged)).cancel()  # cancels only the wait

    def _submit(self, caller: Caller, request: TxnRequest) -> asyncio.Future[Outcome]:
        validation.validate_txn(request, _RECIPE_OPS)
        return self._backend.submit(self._backend.command(caller, txn=request))

    async def _write(self, call: Call, request: TxnRequest) -> TxnResponse:
        response: TxnResponse = response_of(await self._submit(call.caller, request))
        return response


def _own_key(joined: TxnResponse) -> KeyValue:
    """Return the contender's key from the response to the transaction that has written it."""
    read = joined.responses[-1].response_range
    assert read is not None
    return read.kvs[0]


def _leader_of(request: ProclaimRequest) -> LeaderKey:
    if request.leader is None:
        raise RpcError(*_NO_LEADER_KEY)
    return request.leader


def _created_at(key: bytes, revision: int) -> Compare:
    """Return a comparison of a key's create revision, which is 0 if it does not exist."""
    return Compare(messages.EQUAL, messages.CREATE, key, create_revision=revision)


def _if(compare: Compare, then: RequestOp) -> TxnRequest:
    return TxnRequest(compare=[compare], success=[then])


def _delete_if(compare: Compare) -> TxnRequest:
    return _if(compare, RequestOp(request_delete_range=DeleteRangeRequest(compare.key)))


def _first_contender(name: bytes) -> RangeRequest:
    """Return the range that finds the oldest key below `name/`."""
    return RangeRequest(
        name + b"/",
        name + b"0",
        limit=1,
        sort_order=messages.ASCEND,
        sort_target=messages.BY_CREATE,
    )
