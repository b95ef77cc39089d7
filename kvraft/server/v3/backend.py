"""What the methods of the v3 API need from a member or an observer, as coroutines.

All of them raise RpcError. Long work runs through `run`, within the port's budget per event loop
iteration.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, cast

from kvraft.core.ids import format_id
from kvraft.core.mvcc import errors
from kvraft.core.mvcc.auth import Token
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import (
    ANONYMOUS,
    Caller,
    Command,
    EmptyResponse,
    PutRequest,
    ResponseHeader,
    TokenUse,
    TxnRequest,
    WatchResponse,
    header_at,
)
from kvraft.core.mvcc.slices import Steps, advance, collect
from kvraft.core.replica import replica as causes
from kvraft.core.replica.outcomes import Unavailable
from kvraft.lib import protobuf
from kvraft.server.http.scheduling import Share

if TYPE_CHECKING:
    from kvraft.core.mvcc.store import MvccStore
    from kvraft.core.replica.reads import Barrier
    from kvraft.core.replica.replica import Replica
    from kvraft.server.bootstrap.settings import V3Config
    from kvraft.server.http.port import Port
    from kvraft.server.runtime.member import Member

MESSAGE_OVERHEAD_BYTES: Final = 512 << 10  # a message may exceed a write's limit by it, as in etcd
MIN_MESSAGE_FIELDS: Final = 8000  # decoded in 15 ms; a transaction without nesting has 2,500
MIN_TXN_FIELDS: Final = 40_000  # 64 nested transactions of 64 puts in both branches have 33,000
FIELDS_PER_TXN_OP: Final = 20  # a compare and two operations; applies if --max-txn-ops is raised
MAX_LONG_JOBS: Final = 8  # reads of several slices at once; each holds its response in memory
MEASURED_WEIGHT: Final = 2.5  # a margin on measured work: 4 ms of it use up an iteration's budget
WAKEUP_COST_US: Final = 100  # a waiting call continues: about 50 per iteration
MAX_ENABLE_WAIT_S: Final = 4.0  # for members that have not started; etcdctl gives up after 5 s
START_POLL_S: Final = 0.002  # while calls wait for the start, for at most the request timeout
TOKEN_SLACK: Final = 0.1  # of its TTL: how much longer a token lives, and how often it is renewed

_UNKNOWN_TOKEN: Final = Caller("", -1)

T = TypeVar("T")


class Host(Protocol):
    """What members and observers have in common."""

    @property
    def cluster_id(self) -> int: ...
    @property
    def member_id(self) -> int: ...
    def accepting(self) -> bool: ...
    def now_ns(self) -> int: ...
    def fail(self, error: BaseException) -> None: ...
    def read_barrier(self, done: Barrier) -> None: ...


class Upstream(Protocol):
    """The members behind an observer."""

    def has_leader(self) -> bool:
        """Whether a leader has recently confirmed the copy."""

    def rejection(self) -> RpcError | None:
        """Return the error that ends all calls, if the copy must not be used."""

    def adapt(self, name: str, paths: str, method: Any) -> Any:
        """Return a `Method` that forwards the calls that are not served here; see `api._Row`."""

    async def renew_token(self, token: bytes) -> None:
        """Have a member renew a token."""


class Backend:
    """One member, or an observer if `upstream` is given, seen from the v3 API."""

    def __init__(
        self,
        member: Host,
        replica: Replica,
        port: Port,
        config: V3Config,
        upstream: Upstream | None,
    ) -> None:
        self.member = member
        self.upstream = upstream
        self.replica = replica
        self.port = port
        self.config = config
        self.max_message_bytes = config.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self.max_fields = max(MIN_MESSAGE_FIELDS, FIELDS_PER_TXN_OP * config.max_txn_ops)
        self.timeout_s = replica.settings.request_timeout_ms / 1000
        self.election_s = replica.settings.election_ticks * replica.settings.tick_ms / 1000
        self.call_count = 0
        self._renewing: set[bytes] = set()  # tokens
        self._long_jobs = asyncio.Semaphore(MAX_LONG_JOBS)
        self._header = b""  # the last one that was encoded, as a field of a response
        self._header_revision = self._header_term = -1
        self._watch_response: object = None  # the last one with that header, and its encoding
        self._watch_message = b""

    @property
    def raft_member(self) -> Member:
        """The host, for the calls that an observer forwards."""
        assert self.upstream is None
        return cast("Member", self.member)

    @property
    def store(self) -> MvccStore:
        """The local store; a snapshot may replace it, so it must not be kept."""
        store = self.replica.store.v3
        assert store is not None, "calls are admitted only once v3 is enabled"
        return store

    def max_fields_of(self, request: Any) -> int:
        """Return how many fields a request of this class may have."""
        return max(self.max_fields, MIN_TXN_FIELDS) if request is TxnRequest else self.max_fields

    def header(self, revision: int) -> ResponseHeader:
        member = self.member
        fields = (member.cluster_id, member.member_id, revision, self.replica.core.term)
        return protobuf.new_message(ResponseHeader, fields)

    def encode_if_small(self, response: tuple[Any, ...]) -> bytes:
        """Return a response as a gRPC message with a complete header; empty if it is large."""
        header: ResponseHeader = response[0]
        term = self.replica.core.term
        if header.revision != self._header_revision or term != self._header_term:
            self._header_revision, self._header_term = header.revision, term
            only_header = protobuf.new_message(EmptyResponse, (self.header(header.revision),))
            self._header, self._watch_response = protobuf.encode(only_header), None
        is_watch = type(response) is WatchResponse
        if is_watch and response == self._watch_response:
            return self._watch_message
        rest = protobuf.encode_if_small(response, 1)
        if rest is None:
            return b""
        message = message_prefix(len(self._header) + len(rest)) + self._header + rest
        if is_watch:
            self._watch_response, self._watch_message = response, message
        return message

    def local_header(self) -> ResponseHeader:
        return header_at(self.store.keyspace.revision)

    # --- admission -------------------------------------------------------------------------

    def is_started(self) -> bool:
        """True if v3 is enabled, and this member has caught up after its start."""
        return self.replica.store.v3 is not None and self.member.accepting()

    def has_leader(self) -> bool:
        upstream = self.upstream
        return self.replica.core.leader != 0 if upstream is None else upstream.has_leader()

    def rejection(self) -> RpcError | None:
        return None if self.upstream is None else self.upstream.rejection()

    async def wait_until_started(self) -> None:
        loop = self.port.loop
        began_s = loop.time()
        while not self.is_started():
            waited_s = loop.time() - began_s
            lacking = self.replica.members_without_v3() if self.replica.store.v3 is None else []
            members = self.replica.members
            others = [members[id_] for id_ in lacking if id_ != self.member.member_id]
            # A member that has published its URLs without v3 will not change by itself.
            hopeless = any(other.client_urls for other in others) and waited_s > self.election_s
            if others and (hopeless or waited_s > min(MAX_ENABLE_WAIT_S, self.timeout_s)):
                names = ", ".join(other.name or format_id(other.id) for other in others)
                raise RpcError(
                    Code.FAILED_PRECONDITION if hopeless else Code.UNAVAILABLE,
                    "kvraft: the v3 API takes effect once all members run with --enable-v3; "
                    f"start these with that flag, or remove them with "
                    f"`kvraftctl member remove`: {names}",
                )
            if waited_s > self.timeout_s:
                raise RpcError(*errors.TIMED_OUT)
            await asyncio.sleep(max(START_POLL_S, waited_s / 10))

    # --- auth ------------------------------------------------------------------------------

    def known_caller(self, token: bytes, common_name: str) -> Caller | None:
        """Identify a client from the local store; None if that may be too old to do it."""
        auth = self.store.auth
        if token:
            record = self.renew_token(token, 1.0)
            return None if record is None else record.caller
        if auth.is_enabled and common_name not in auth.users:
            return None
        return Caller(common_name) if common_name else ANONYMOUS

    async def identify(self, token: bytes, common_name: str) -> Caller:
        """Return who a client is. The permission checks reject one that is not a user."""
        caller = self.known_caller(token, common_name)
        if caller is None:
            await self.catch_up()
            caller = self.known_caller(token, common_name)
        return caller or (_UNKNOWN_TOKEN if token else Caller(common_name))

    def renew_token(self, token: bytes, share: float) -> Token | None:
        """Return a token unless it has expired, and renew it if less than this share of its TTL
        is left. Renewals go through the log, so that a token is valid on all members.
        """
        record = self.store.auth.tokens.get(self._digest(token))
        left_ns = 0 if record is None else record.deadline_ns - self.member.now_ns()
        if record is None or left_ns <= 0:
            return None
        if left_ns < share * self.config.token_ttl_s * 1e9 and token not in self._renewing:
            with suppress(RpcError):  # its user has changed, so the call fails anyway
                if self.upstream is None:
                    renewal = self.submit(self._token_command(token, record.caller, is_new=False))
                else:
                    self.store.rights(record.caller)
                    renewal = self.port.loop.create_task(self.upstream.renew_token(token))
                renewal.add_done_callback(lambda _: self._renewing.remove(token))
                self._renewing.add(token)
        return record

    async def add_token(self, token: bytes, caller: Caller) -> None:
        await self.propose(self._token_command(token, caller, is_new=True))

    def _token_command(self, token: bytes, caller: Caller, *, is_new: bool) -> Command:
        lifetime_ns = int(self.config.token_ttl_s * (1 + TOKEN_SLACK) * 1e9)
        use = TokenUse(self._digest(token), lifetime_ns, is_new)
        return self.command(caller)._replace(token=use)

    def _digest(self, token: bytes) -> bytes:
        """Includes the cluster ID, so that no cluster created from a backup accepts its tokens."""
        return sha256(b"%x %b" % (self.member.cluster_id, token)).digest()[:16]

    async def require_root(self, caller: Caller) -> None:
        """Check a request that needs no quorum; a denial is checked again once up to date."""
        with suppress(RpcError):
            self.store.rights(caller).require_root()
            return
        await self.catch_up()
        self.store.rights(caller).require_root()

    async def catch_up(self) -> None:
        """Apply what has been committed, unless there is no leader to confirm it."""
        if self.has_leader():
            await self.read_barrier()

    # --- the log ---------------------------------------------------------------------------

    def command(
        self, caller: Caller, put: PutRequest | None = None, txn: TxnRequest | None = None
    ) -> Command:
        """Return a command of a caller. Only users can write to the log while auth is enabled."""
        auth = self.store.auth
        if auth.is_enabled:
            auth.user_of(caller)
        quota_bytes, proposer = self.config.quota_bytes, self.member.member_id
        if caller.name:
            return Command(quota_bytes, proposer, put, txn=txn, caller=caller)
        return Command(quota_bytes, proposer, put, None, txn)

    def submit(self, command: Command) -> asyncio.Future[Any]:
        """Propose a command; the future's result is for `response_of`."""
        outcome: asyncio.Future[Any] = self.port.loop.create_future()
        self.submit_with(command, partial(complete, outcome))
        return outcome

    def submit_with(self, command: Command, done: Callable[[Any], None]) -> None:
        payload = protobuf.encode(command)
        if len(payload) > self.config.max_request_bytes:
            raise RpcError(*errors.REQUEST_TOO_LARGE)
        timed = not (command.grant is None and command.keep_alive is None and command.token is None)
        self.raft_member.submit_v3(payload, done, timed=timed)

    async def propose(self, command: Command) -> Any:
        """Replicate and apply a command, and return its response."""
        return response_of(await self.submit(command))

    async def read_barrier(self) -> None:
        """Wait until the local store is fresh enough for a linearizable read."""
        outcome: asyncio.Future[Any] = self.port.loop.create_future()
        self.member.read_barrier(partial(complete, outcome))
        failure = await outcome
        if failure is not None:
            raise unavailable(failure)

    # --- long work -------------------------------------------------------------------------

    async def run(self, steps: Steps[T], share: Share | None = None) -> T:
        """Run the slices of a job, pausing whenever the iteration's budget is spent."""
        slots: list[asyncio.Semaphore] = []  # that it holds, since it is a long job
        results: list[T] = []
        slices = collect(steps, results)
        try:
            while True:
                if self.port.budget.full:
                    await self.wait_for_turn(None if slots else share)
                began_s = perf_counter()
                try:
                    advance(slices)
                finally:
                    self.charge(began_s)
                if results:
                    return results[0]
                if not slots:
                    for slot in (share.long_jobs, self._long_jobs) if share else (self._long_jobs,):
                        await slot.acquire()
                        slots.append(slot)
        finally:
            for slot in slots:
                slot.release()
            if not results:
                steps.close()

    def would_queue_long_job(self, share: Share | None) -> bool:
        return self._long_jobs.locked() or (share is not None and share.long_jobs.locked())

    def charge(self, began_s: float) -> None:
        """Count the time since this reading of `perf_counter` against the iteration's budget."""
        self.port.budget.spend(int((perf_counter() - began_s) * 1e6 * MEASURED_WEIGHT))

    async def wait_for_turn(self, share: Share | None = None) -> None:
        if share is not None and self.port.budget.full:
            async with share.turns:
                await self.wait_for_turn()
        enqueue = self.port.budget.later
        while self.port.budget.full:
            turn: asyncio.Future[Any] = self.port.loop.create_future()
            enqueue(partial(self._give_turn, turn))
            await turn
            enqueue = self.port.budget.retry

    def _give_turn(self, turn: asyncio.Future[Any]) -> None:
        self.port.budget.spend(WAKEUP_COST_US)
        complete(turn, None)


def message_prefix(size: int) -> bytes:
    """Return what precedes a gRPC message: a flag that it is not compressed, and its size."""
    return size.to_bytes(5, "big")


def response_of(outcome: Any) -> Any:
    """Return the response in the outcome of a proposal, or raise its error."""
    if type(outcome) is Unavailable:
        raise unavailable(outcome)
    response = outcome.result
    if type(response) is RpcError:
        # A new one: the traceback of this one would refer to the frames that refer to it.
        raise RpcError(response.code, response.message)
    return response


def complete(future: asyncio.Future[Any], outcome: Any) -> None:
    if not future.done():  # else the call was canceled
        future.set_result(outcome)


def unavailable(outcome: Unavailable) -> RpcError:
    cause = outcome[0]
    exhausted = cause in (causes.OVERLOADED, causes.DISK_FULL)
    return RpcError(Code.RESOURCE_EXHAUSTED if exhausted else Code.UNAVAILABLE, cause)
