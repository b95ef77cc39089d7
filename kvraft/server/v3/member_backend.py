"""The v3 API's view of a member, which can propose commands to the log. Methods raise RpcError."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvraft.core.auth.permission import SWITCH_BIT
from kvraft.core.mvcc import errors
from kvraft.core.mvcc.auth import ROOT
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import Caller, Command, PutRequest, TokenUse, TxnRequest
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.renewals import LeaseOutcome
from kvraft.core.replica.replica import LOADING
from kvraft.core.replica.staleness import MISMATCHES
from kvraft.core.store.machine import Applied
from kvraft.lib import protobuf
from kvraft.server.v3.backend import V2_ADMINISTRATOR, Backend, complete, unavailable

if TYPE_CHECKING:
    from kvraft.core.replica.reads import Barrier
    from kvraft.core.replica.replica import Replica
    from kvraft.core.store.request import Request
    from kvraft.server.api.client_port import ClientPort
    from kvraft.server.bootstrap.settings import V3Config
    from kvraft.server.runtime.member import Member

# A token stays valid for its TTL plus this share of it. So a token in constant use is renewed
# through the log only once per this share of its TTL, not on every call.
TOKEN_SLACK: Final = 0.1

type Outcome = Applied | Unavailable
"""What became of a proposed command; see `response_of`."""


class MemberBackend(Backend):
    """The backend of a member."""

    def __init__(
        self, member: Member, replica: Replica, port: ClientPort, config: V3Config
    ) -> None:
        super().__init__(replica, port, config)
        self.member = member

    def cluster_id(self) -> int:
        """See `Backend.cluster_id`."""
        return self.member.cluster_id

    def is_accepting(self) -> bool:
        """See `Backend.is_accepting`."""
        return self.member.accepting()

    def has_leader(self) -> bool:
        """See `Backend.has_leader`."""
        return self.replica.core.leader != 0

    def rejection(self) -> RpcError | None:
        """Return an error while the member loads a snapshot."""
        return RpcError(Code.UNAVAILABLE, LOADING) if self.replica.readiness.is_loading else None

    def key_rejection(self) -> RpcError | None:
        """See `Backend.key_rejection`."""
        reason = self.member.rejection_reason
        return RpcError(Code.UNAVAILABLE, f"kvraft: {reason}") if reason else None

    def is_apart(self) -> bool:
        """See `Backend.is_apart`."""
        return self.member.rejection_reason in MISMATCHES

    def start_read_barrier(self, done: Barrier) -> None:
        """See `Backend.start_read_barrier`."""
        self.member.read_barrier(done)

    # --- the log ---------------------------------------------------------------------------

    def command(
        self, caller: Caller, put: PutRequest | None = None, txn: TxnRequest | None = None
    ) -> Command:
        """Return a command of a caller. Only users can write to the log while auth is enabled.

        While the API is closed, only v2 administrators can, and the member itself, as root.
        """
        auth = self.store.auth
        if auth.is_enabled:
            auth.user_of(caller)
        elif self.is_closed() and caller != V2_ADMINISTRATOR and caller.name != ROOT:
            raise RpcError(*errors.CLOSED_BY_V2)
        quota_bytes, proposer = self.replica.v3_quota_bytes(self.config.quota_bytes), self.member_id
        if caller.name:
            return Command(quota_bytes, proposer, put, txn=txn, caller=caller)
        return Command(quota_bytes, proposer, put, None, txn)

    def submit(self, command: Command) -> asyncio.Future[Outcome]:
        """Propose a command; the future's result is for `response_of`."""
        outcome: asyncio.Future[Outcome] = self.port.loop.create_future()
        self.submit_with(command, partial(complete, outcome))
        return outcome

    def submit_with(self, command: Command, done: Callable[[Outcome], None]) -> None:
        """Propose a command, and call `done` exactly once with its outcome.

        If the command is too large, this raises RpcError instead.
        """
        payload = protobuf.encode(command)
        if len(payload) > self.config.max_request_bytes:
            raise RpcError(*errors.REQUEST_TOO_LARGE)
        timed = command.grant is not None or command.token is not None
        may_close = self.port.access.enable_v2 is None and not self.replica.store.has_any_auth()
        authorizer = _OpenApiAuthorizer(self, done) if may_close else None
        self.member.submit_v3(payload, done, authorizer, timed=timed)

    async def propose(self, command: Command) -> Any:
        """Replicate and apply a command, and return its response."""
        return response_of(await self.submit(command))

    def query_leases(self, lease_ids: list[int]) -> asyncio.Future[LeaseOutcome]:
        """Ask the leader for the remaining TTLs of leases; see `Renewals.query`."""
        outcome: asyncio.Future[LeaseOutcome] = self.port.loop.create_future()
        self.member.query_leases(lease_ids, partial(complete, outcome))
        return outcome

    # --- tokens ----------------------------------------------------------------------------

    async def add_token(self, token: bytes, caller: Caller) -> None:
        """Make a new token identify this caller on all members."""
        await self.propose(self._token_command(token, caller, is_new=True))

    def _token_command(self, token: bytes, caller: Caller, *, is_new: bool) -> Command:
        lifetime_ns = int(self.config.token_ttl_s * (1 + TOKEN_SLACK) * 1e9)
        use = TokenUse(self._digest(token), lifetime_ns, is_new)
        return self.command(caller)._replace(token=use)

    def _start_token_renewal(self, token: bytes, caller: Caller) -> asyncio.Future[Any]:
        return self.submit(self._token_command(token, caller, is_new=False))


class _OpenApiAuthorizer:
    """The `Authorizer` of a command that was proposed while neither API had auth.

    The store cannot deny it once v2 auth is enabled, because each member has its own `--enable-v2`.
    """

    def __init__(self, backend: MemberBackend, done: Callable[[Outcome], None]) -> None:
        self.auth_records = SWITCH_BIT
        self._backend = backend
        self._done = done

    def reauthorize(self, request: Request | None, resume: Callable[[], None]) -> None:
        if self._backend.is_closed():
            self._done(Applied(RpcError(*errors.CLOSED_BY_V2), None, 0))
        else:
            resume()


def response_of(outcome: Outcome) -> Any:
    """Return the response in the outcome of a proposal, or raise its error."""
    if isinstance(outcome, Unavailable):
        raise unavailable(outcome)
    response = outcome.result
    if type(response) is RpcError:
        # A new one: the traceback of this one would refer to the frames that refer to it.
        raise RpcError(response.code, response.message)
    return response
