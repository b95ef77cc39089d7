"""The KV and Lease services. Writes and lease renewals go through the log; reads do not."""

from __future__ import annotations

import asyncio
import math
import secrets
from functools import partial
from time import perf_counter
from typing import Final

from kvraft.core.mvcc import errors, validation
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.leases import MAX_TTL_S
from kvraft.core.mvcc.messages import (
    READ,
    Caller,
    CompactionRequest,
    DeleteRangeRequest,
    EmptyRequest,
    EmptyResponse,
    LeaseGrantRequest,
    LeaseLeasesResponse,
    LeaseRef,
    LeaseResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
)
from kvraft.core.mvcc.slices import Steps, finish
from kvraft.core.mvcc.templates import RenewalTemplate
from kvraft.core.store.machine import Applied
from kvraft.lib.protobuf import Message
from kvraft.server.v3.backend import Backend
from kvraft.server.v3.call import Call, Read, RequestStream, Write
from kvraft.server.v3.member_backend import MemberBackend, Outcome, response_of

MAX_PIPELINED_RENEWALS: Final = 256  # of one stream that share a batch of the log
RENEWAL_COST_US: Final = 15  # of proposing and applying one
SHORT_RANGE_KEYS: Final = 64  # are read without a task; the response to more is never small
TRIM_POLL_S: Final = 0.02  # while a physical compaction waits; a fifth of the default tick
MIN_TTL_ELECTIONS: Final = 1.5  # as etcd: a shorter lease could not be renewed across an election


class KvReads:
    """The methods that need only the local store."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def range(self, request: RangeRequest, call: Call) -> Read:
        """Serve Range; a few keys are read without slices."""
        validation.validate_range(request)
        read = self._read_interval if request.range_end else self._get
        return Read(not request.serializable, partial(read, request, call.caller))

    def _get(self, request: RangeRequest, caller: Caller) -> RangeResponse:
        store = self._backend.store
        if store.auth.is_enabled:
            store.rights(caller).require_range(READ, request.key, b"")
        return store.get(request)

    def _read_interval(
        self, request: RangeRequest, caller: Caller
    ) -> RangeResponse | Steps[RangeResponse]:
        backend, steps = self._backend, self.read(request, caller)
        index, end = backend.store.keyspace.index, interval_end(request.key, request.range_end)
        if backend.port.budget.full or not index.is_short(request.key, end, SHORT_RANGE_KEYS):
            return steps
        began_s = perf_counter()
        response = finish(steps)
        backend.charge(began_s)
        return response

    def read(self, request: RangeRequest, caller: Caller) -> Steps[RangeResponse]:
        """Looks up the store only when the job starts: a snapshot may replace it until then."""
        store = self._backend.store
        if store.auth.is_enabled:
            store.rights(caller).require_range(READ, request.key, request.range_end)
        return (yield from store.range(request))

    def _compute_txn(self, request: TxnRequest, call: Call) -> Steps[TxnResponse]:
        store = self._backend.store
        store.rights(call.caller).require_txn(request)
        return (yield from store.read_only_txn(request, call.count_records))

    def txn(self, request: TxnRequest, call: Call) -> Read | None:
        """Validate a transaction, and serve it if it has only ranges; else return None."""
        validation.validate_txn(request, self._backend.config.max_txn_ops)
        serializable = []
        for op in validation.all_operations(request):
            if op.request_range is None:
                return None
            serializable.append(op.request_range.serializable)
        is_serializable = serializable and all(serializable)  # compares must not be stale either
        return Read(not is_serializable, partial(self._compute_txn, request, call))

    def read_only_txn(self, request: TxnRequest, call: Call) -> Read:
        """Serve a Txn of which the caller knows that it has only ranges."""
        read = self.txn(request, call)
        assert read is not None, "an observer forwards a Txn that writes"
        return read

    async def time_to_live(
        self, request: LeaseTimeToLiveRequest, call: Call
    ) -> Steps[LeaseTimeToLiveResponse]:
        """Serve LeaseTimeToLive, linearizably; the TTL of a lease that does not exist is -1."""
        await self._backend.read_barrier()
        return self._backend.store.time_to_live(request, self._backend.now_ns(), call.caller)

    async def leases(self, _: EmptyRequest, call: Call) -> Steps[LeaseLeasesResponse]:
        """Serve LeaseLeases, linearizably."""
        await self._backend.read_barrier()
        return self._backend.store.list_leases(call.caller)


class _Renewal:
    """A proposed renewal, and its callback; cheaper than a future or a bound method."""

    def __init__(self, call: Call) -> None:
        self.outcome: Outcome | None = None
        self._call = call

    def __call__(self, outcome: Outcome) -> None:
        self.outcome = outcome
        self._call.wake()


class KvWrites:
    """The methods that need a member's log. The store authorizes a command when it applies it."""

    def __init__(self, backend: MemberBackend, reads: KvReads) -> None:
        self._backend = backend
        self._reads = reads

    def put(self, request: PutRequest, call: Call) -> Write:
        """Serve Put."""
        validation.validate_put(request)
        return Write(self._backend, self._backend.command(call.caller, request))

    def delete_range(self, request: DeleteRangeRequest, call: Call) -> Write:
        """Serve DeleteRange."""
        validation.validate_delete_range(request)
        command = self._backend.command(call.caller)._replace(delete_range=request)
        return Write(self._backend, command)

    def txn(self, request: TxnRequest, call: Call) -> Write | Read:
        """Serve Txn; one that has only ranges bypasses the log."""
        read = self._reads.txn(request, call)
        if read is not None:
            return read
        return Write(self._backend, self._backend.command(call.caller, txn=request))

    async def compact(self, request: CompactionRequest, call: Call) -> EmptyResponse:
        """Serve Compact; a physical one responds once this member has freed the memory."""
        backend = self._backend
        command = backend.command(call.caller)._replace(compaction=request)
        response: EmptyResponse = await backend.propose(command)
        while request.physical:
            if backend.store.keyspace.is_trimmed(request.revision):
                break
            await asyncio.sleep(TRIM_POLL_S)
        return response

    # --- leases ----------------------------------------------------------------------------

    async def grant(self, request: LeaseGrantRequest, call: Call) -> LeaseResponse:
        """Serve LeaseGrant. It raises a TTL that is too short, and draws an id if there is none."""
        if request.ttl > MAX_TTL_S:
            raise RpcError(*errors.TTL_TOO_LARGE)
        ttl_s = max(request.ttl, math.ceil(MIN_TTL_ELECTIONS * self._backend.election_s))
        grant = LeaseGrantRequest(ttl_s, request.id or secrets.randbits(62) + 1)
        command = self._backend.command(call.caller)._replace(grant=grant)
        response: LeaseResponse = await self._backend.propose(command)
        return response

    def revoke(self, request: LeaseRef, call: Call) -> Write:
        """Serve LeaseRevoke, which deletes the lease's keys in one revision."""
        return Write(self._backend, self._backend.command(call.caller)._replace(revoke=request))

    async def keep_alive(self, requests: RequestStream[LeaseRef], call: Call) -> None:
        """Serve LeaseKeepAlive: respond in order, with TTL 0 for a lease that has ended."""
        while True:
            await self._backend.wait_for_turn(call.share)
            renewals = self._propose_renewals(requests, call)
            if not renewals:
                if call.input_ended:
                    return
                await call.wait()
            ready: list[Message] = []
            for renewal in renewals:
                if not _has_succeeded(renewal):  # the earlier ones must not wait, or fail with it
                    await call.send_all(ready)
                    ready = []
                while (outcome := renewal.outcome) is None:
                    await call.wait()
                ready.append(response_of(outcome))
            await call.send_all(ready)

    def _propose_renewals(self, requests: RequestStream[LeaseRef], call: Call) -> list[_Renewal]:
        """Propose the requests that have arrived, as far as the iteration's budget allows."""
        backend, budget = self._backend, self._backend.port.budget
        renewals: list[_Renewal] = []
        template: RenewalTemplate | None = None
        while (request := requests.poll()) is not None:
            if template is None:  # renewals need no quota; with a constant one, they all look alike
                command = backend.command(call.caller)
                template = RenewalTemplate(command._replace(quota_bytes=backend.config.quota_bytes))
            renewals.append(self._renew(template.encode(request), call))
            for data in call.take_lease_refs(MAX_PIPELINED_RENEWALS - len(renewals)):
                renewals.append(self._renew(template.wrap(data), call))
            if budget.full or len(renewals) == MAX_PIPELINED_RENEWALS:
                break
        budget.spend(RENEWAL_COST_US * len(renewals))
        return renewals

    def _renew(self, command: bytes, call: Call) -> _Renewal:
        renewal = _Renewal(call)
        self._backend.submit_encoded(command, renewal, timed=True)
        return renewal


def _has_succeeded(renewal: _Renewal) -> bool:
    return isinstance(renewal.outcome, Applied) and type(renewal.outcome.result) is not RpcError
