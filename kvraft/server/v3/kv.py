"""The KV and Lease services. Writes go through the log, and lease renewals to the leader."""

import asyncio
import math
import secrets
from collections.abc import Sequence
from functools import partial
from time import perf_counter
from typing import Final

from kvraft.core.mvcc import errors, validation
from kvraft.core.mvcc.errors import Code, RpcError, Status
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
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.renewals import LeaseOutcome, LeaseReply
from kvraft.lib.protobuf import Message, new_message
from kvraft.server.v3.backend import Backend, unavailable
from kvraft.server.v3.call import Call, Read, RequestStream, Write
from kvraft.server.v3.member_backend import MemberBackend

# At most this many lease renewals of one stream are sent to the leader in one request. An observer
# uses the same limit for the renewals that it forwards.
MAX_PIPELINED_RENEWALS: Final = 256
RENEWAL_COST_US: Final = 2  # of forwarding one renewal
RENEWAL_BYTES: Final = 200  # its ID and its response, until that is encoded
# A renewal that arrives at least this long after the stream's last response counts as periodic, and
# so as not urgent. A busy member may delay it until the next tick, to batch it with others.
PERIODIC_RENEWAL_S: Final = 0.5
# A range of up to this many keys can be read at once, without a task. A response with more records
# is encoded in slices, which needs a task anyway.
SHORT_RANGE_KEYS: Final = 64
# A compaction with `physical` set checks at this interval whether the old revisions have been
# freed. The interval is 20% of the default tick.
TRIM_POLL_S: Final = 0.02
# As in etcd, a lease's TTL is at least this many election timeouts. A shorter lease could expire
# during an election.
MIN_TTL_ELECTIONS: Final = 1.5

_TIMED_OUT: Final = Unavailable(errors.TIMED_OUT.message, definite=False)


def pipeline_depth(call: Call) -> int:
    """Return how many renewals a stream may take now. Its method counts them with `Call.hold`."""
    return 1 if call.backend.port.response_buffers.is_under_pressure() else MAX_PIPELINED_RENEWALS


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
        # A Txn without ranges is linearizable, so that its compares are not stale.
        is_serializable = serializable and all(serializable)
        return Read(not is_serializable, partial(self._compute_txn, request, call))

    def read_only_txn(self, request: TxnRequest, call: Call) -> Read:
        """Serve a Txn of which the caller knows that it has only ranges."""
        read = self.txn(request, call)
        assert read is not None, "an observer forwards a Txn that writes"
        return read

    async def leases(self, _: EmptyRequest, call: Call) -> Steps[LeaseLeasesResponse]:
        """Serve LeaseLeases, linearizably."""
        await self._backend.read_barrier()
        return self._backend.store.list_leases(call.caller)


class _Renewal:
    """A pending renewal, and its callback; cheaper than a future or a bound method."""

    def __init__(self, call: Call) -> None:
        self.outcome: LeaseOutcome | None = None
        self._call = call

    def __call__(self, outcome: LeaseOutcome) -> None:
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

    async def time_to_live(
        self, request: LeaseTimeToLiveRequest, call: Call
    ) -> Steps[LeaseTimeToLiveResponse]:
        """Serve LeaseTimeToLive, linearizably; the TTL of a lease that does not exist is -1."""
        backend = self._backend
        query = backend.query_leases([request.id])
        await backend.read_barrier()
        leader_ttl_s = _reply_of(await query).ttls_s[0]
        return backend.store.time_to_live(request, backend.now_ns(), call.caller, leader_ttl_s)

    async def keep_alive(self, requests: RequestStream[LeaseRef], call: Call) -> None:
        """Serve LeaseKeepAlive: respond in order, with TTL 0 for a lease that has ended."""
        backend, responded_s = self._backend, math.inf
        while True:
            if backend.port.budget.full:
                await backend.wait_for_turn(call.share)
            lease_ids, rejection = self._take_lease_ids(requests, call)
            if lease_ids:
                call.require_open()
                caller, renewal = call.caller, _Renewal(call)
                if backend.store.auth.is_enabled:
                    # Reject an unknown user on this member, before the renewal causes work at the
                    # leader.
                    backend.store.auth.user_of(caller)
                may_wait = backend.port.loop.time() - responded_s >= PERIODIC_RENEWAL_S
                backend.member.renew_leases(
                    lease_ids, caller.name, caller.password_revision, renewal, may_wait=may_wait
                )
                while (outcome := renewal.outcome) is None:
                    await call.wait()
                if outcome == _TIMED_OUT and not backend.has_leader():
                    # Some clients give up their leadership only on this text of etcd.
                    raise RpcError(*errors.NO_LEADER)
                reply = _reply_of(outcome)
                await call.send_all(self._responses(lease_ids, reply.ttls_s))
                responded_s = backend.port.loop.time()
                if reply.error_code:
                    raise RpcError(Code(reply.error_code), reply.error_message.decode())
            if rejection is not None:
                raise RpcError(rejection.code, rejection.message)
            if not lease_ids:
                if call.input_ended:
                    return
                await call.wait()

    def _take_lease_ids(
        self, requests: RequestStream[LeaseRef], call: Call
    ) -> tuple[list[int], Status | None]:
        """Take the requests that have arrived, up to an invalid one or the iteration's budget."""
        budget, depth = self._backend.port.budget, pipeline_depth(call)
        lease_ids: list[int] = []
        rejection: Status | None = None
        try:
            while (request := requests.poll()) is not None:
                lease_ids.append(request.id)
                lease_ids += call.take_lease_ids(depth - len(lease_ids))
                if budget.full or len(lease_ids) == depth:
                    break
        except RpcError as error:
            rejection = Status(error.code, error.message)
        budget.spend(RENEWAL_COST_US * len(lease_ids))
        call.hold(RENEWAL_BYTES * len(lease_ids))
        return lease_ids, rejection

    def _responses(self, lease_ids: list[int], ttls_s: Sequence[int]) -> list[Message]:
        header = self._backend.local_header()
        return [
            new_message(LeaseResponse, (header, lease_id, ttl_s))
            for lease_id, ttl_s in zip(lease_ids, ttls_s, strict=False)
        ]


def _reply_of(outcome: LeaseOutcome) -> LeaseReply:
    if isinstance(outcome, Unavailable):
        raise unavailable(outcome)
    return outcome
