"""The KV and Lease services. Writes and lease renewals go through the log; reads do not."""

from __future__ import annotations

import asyncio
import math
import secrets
from typing import Any, Final

from kvraft.core.mvcc import errors, validation
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.leases import MAX_TTL_S
from kvraft.core.mvcc.messages import (
    Command,
    CompactionRequest,
    DeleteRangeRequest,
    DeleteRangeResponse,
    EmptyRequest,
    EmptyResponse,
    LeaseGrantRequest,
    LeaseLeasesResponse,
    LeaseRef,
    LeaseResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
)
from kvraft.core.mvcc.slices import Steps
from kvraft.server.v3.backend import Backend, response_of
from kvraft.server.v3.call import Call

MAX_PIPELINED_RENEWALS: Final = 256  # of one stream that share a batch of the log
TRIM_POLL_S: Final = 0.02  # while a physical compaction waits; a fifth of the default tick
MIN_TTL_ELECTIONS: Final = 1.5  # as etcd: a shorter lease could not be renewed across an election


class KvService:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._command = backend.command()
        self._idle_streams: set[Call] = set()  # of LeaseKeepAlive

    async def range(self, request: RangeRequest) -> Steps[RangeResponse]:
        validation.validate_range(request)
        if not request.serializable:
            await self._backend.read_barrier()
        return self._read(request)

    def _read(self, request: RangeRequest | TxnRequest) -> Steps[Any]:
        """Looks up the store only when the job starts: a snapshot may replace it until then."""
        store = self._backend.store
        if isinstance(request, RangeRequest):
            return (yield from store.range(request))
        return (yield from store.read_only_txn(request))

    async def put(self, request: PutRequest) -> PutResponse:
        response: PutResponse = await self._backend.propose(self.put_command(request))
        return response

    def put_command(self, request: PutRequest) -> Command:
        validation.validate_put(request)
        return Command(self._command.quota_bytes, self._command.proposer, request)

    async def delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        validation.validate_delete_range(request)
        command = self._command._replace(delete_range=request)
        response: DeleteRangeResponse = await self._backend.propose(command)
        return response

    async def txn(self, request: TxnRequest) -> TxnResponse | Steps[TxnResponse]:
        validation.validate_txn(request, self._backend.config.max_txn_ops)
        serializable = []
        for op in validation.all_operations(request):
            if op.request_range is None:
                command = self._command._replace(txn=request)
                response: TxnResponse = await self._backend.propose(command)
                return response
            serializable.append(op.request_range.serializable)
        if not (serializable and all(serializable)):  # compares alone must not be stale either
            await self._backend.read_barrier()
        return self._read(request)

    async def compact(self, request: CompactionRequest) -> EmptyResponse:
        backend = self._backend
        response: EmptyResponse = await backend.propose(self._command._replace(compaction=request))
        while request.physical:
            if backend.store.keyspace.is_trimmed(request.revision):
                break
            await asyncio.sleep(TRIM_POLL_S)
        return response

    # --- leases ----------------------------------------------------------------------------

    async def grant(self, request: LeaseGrantRequest) -> LeaseResponse:
        if request.ttl > MAX_TTL_S:
            raise RpcError(*errors.TTL_TOO_LARGE)
        ttl_s = max(request.ttl, math.ceil(MIN_TTL_ELECTIONS * self._backend.election_s))
        grant = LeaseGrantRequest(ttl_s, request.id or secrets.randbits(62) + 1)
        response: LeaseResponse = await self._backend.propose(self._command._replace(grant=grant))
        return response

    async def revoke(self, request: LeaseRef) -> EmptyResponse:
        command = self._command._replace(revoke=request)
        response: EmptyResponse = await self._backend.propose(command)
        return response

    async def keep_alive(self, call: Call) -> None:
        while True:
            renewals: list[asyncio.Future[Any]] = []
            while len(renewals) < MAX_PIPELINED_RENEWALS and (request := call.poll()) is not None:
                renewals.append(self._backend.submit(self._command._replace(keep_alive=request)))
            for renewal in renewals:
                await call.send(response_of(await renewal))
            if not renewals:
                if call.input_ended:
                    return
                await self._wait_for_renewal(call)

    async def _wait_for_renewal(self, call: Call) -> None:
        self._idle_streams.add(call)
        try:
            await call.wait()
        finally:
            self._idle_streams.remove(call)
        self._backend.check_unprotected()

    async def wake_all(self) -> None:
        for call in list(self._idle_streams):
            call.wake()
            await asyncio.sleep(0)

    async def time_to_live(self, request: LeaseTimeToLiveRequest) -> Steps[LeaseTimeToLiveResponse]:
        await self._backend.read_barrier()
        return self._backend.store.time_to_live(request, self._backend.member.now_ns())

    async def leases(self, _: EmptyRequest) -> Steps[LeaseLeasesResponse]:
        await self._backend.read_barrier()
        return self._backend.store.list_leases()
