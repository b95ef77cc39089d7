"""A member of a cluster inside an application, on the application's own event loop.

It sets no signal handlers, configures no logging and changes nothing else in the process. After a
fork, an active node belongs to the parent: the child cannot use, stop or start it.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Self, Unpack, cast
from weakref import WeakSet

from kvraft.client.errors import DidNotHappen, MembershipError, OutcomeUnknown, ReadFailed
from kvraft.client.model import MemberRecord
from kvraft.core.ids import format_id
from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeOutcome,
    MemberChange,
    MemberChangeError,
    MemberInfo,
    Unavailable,
)
from kvraft.core.replica.replica import STOPPED
from kvraft.core.store.machine import Applied, Machine, MachineFailed, unwrap
from kvraft.embedded.errors import (
    BarrierTimeout,
    NodeFailed,
    NodeRemoved,
    NodeStopped,
    StartFailed,
    yields_before_retry,
)
from kvraft.embedded.keys import DirectKeys, set_result_if_pending
from kvraft.embedded.machine_context import bind_context
from kvraft.embedded.machines import (
    ApplyErrorLog,
    create_machine,
    is_factory,
    timeout_excluding,
    validate_machine,
)
from kvraft.embedded.options import NodeOptions, check_keywords
from kvraft.embedded.settings import (
    ELECTION_TICKS,
    SNAPSHOT_COUNT,
    NodeArguments,
    memory_client_url,
    memory_host,
    validate,
)
from kvraft.embedded.startup import NodeStarter, Sockets, join_data
from kvraft.lib import system
from kvraft.lib.versions import SERVER_VERSION
from kvraft.server.runtime.member import HEALTH_TIMEOUT_MS
lazy from kvraft.client.client import Client
lazy from kvraft.core.storage import Identity
lazy from kvraft.embedded.memory_client import MemoryClient
lazy from kvraft.lib.clock import Clock
lazy from kvraft.server.running_member import RunningMember
lazy from kvraft.server.transport.memory import MemoryNetwork
lazy from kvraft.server.v3 import maintenance as v3

# Otherwise Python would print our warnings in applications that configure no logging.
logging.getLogger("kvraft").addHandler(logging.NullHandler())

_POLL_S = 0.001
_REMOVED = "it was removed from its cluster"
_NO_LEADER = "it knows no leader; a quorum of the members must be running and connected"
type MakeMachine = Callable[[], Machine]
_OWN_KEYWORDS = {*NodeArguments._fields, "state_machine"} - {"options"}


class _StartStep:
    """A step of a node's start, in the task of its caller."""

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.is_stopped = False
        self.ended = asyncio.Event()

    async def stop(self) -> None:
        """Cancel the step, and wait for its cleanup. Otherwise, a join might never end."""
        if not self.is_stopped:
            self.is_stopped = True
            self.task.cancel()
        await self.ended.wait()


class Node[M: Machine | None = Machine | None](DirectKeys):
    """A cluster member inside this process; by default a single-member cluster.

        async with kvraft.Node("/var/lib/app") as node:
            await node.set("/config/colour", "blue")

    Without a data directory, the data is in memory and lives as long as this object. Without a
    client URL no socket is opened: the application calls the node directly, or through
    `node.client()`. Several nodes may run in one process. `stop`, or the end of `async with`, stops
    the node.

    A node has the key operations and recipes of `Client`, such as `Client.set` and `Client.lock`.
    Call it only from the event loop that started it.
    """

    def __init__(
        self,
        data_dir: str | os.PathLike[str] | None = None,
        *,
        name: str = "default",
        client_url: str | None = None,
        peer_url: str | None = None,
        initial_cluster: Mapping[str, str | Sequence[str]] | str | None = None,
        initial_cluster_state: str = "new",
        initial_cluster_token: str = "etcd-cluster",
        tick_ms: int | None = None,
        election_ticks: int = ELECTION_TICKS,
        snapshot_count: int = SNAPSHOT_COUNT,
        state_machine: Callable[[], M] | M | None = None,
        network: MemoryNetwork | None = None,
        clock: Clock | None = None,
        ui: str = "off",
        enable_v3: bool = False,
        **options: Unpack[NodeOptions],
    ) -> None:
        """Configure a node without starting it.

        Args:
            data_dir: The data directory. None keeps the data in memory, as long as this object
                lives.
            name: The member's name, unique in its cluster.
            client_url: The URL at which to serve HTTP clients, or None. Port 0 picks a free port,
                which the property `client_url` shows after the start.
            peer_url: Likewise, the URL for other members. None if there are no others, or if they
                share a `network`.
            initial_cluster: The names and peer URLs of all members, for the first start of a
                multi-member cluster.
            initial_cluster_state: "existing" if the node was added to a running cluster.
            initial_cluster_token: Distinguishes clusters that have the same initial members.
            tick_ms: The heartbeat interval; by default 100, or 10 with a `network`.
            election_ticks: The minimum election timeout, in heartbeats.
            snapshot_count: The number of log entries between two snapshots.
            state_machine: The application's replicated state, a `Machine` that `submit` changes.
                Pass a factory if the node will be started more than once. Its methods must not be
                `async`. They see the context variables of the call of `start`.
            network: Connects the members of one process in memory; `Cluster` sets it.
            clock: The clock for TTLs; tests may advance it (`kvraft.lib.clock.ShiftedClock`).
            ui: "read" or "edit" serves the web UI at `client_url`.
            enable_v3: Also serve etcd's v3 API at `client_url`, once all members have this setting;
                so a node without a `client_url` needs it, too.
            **options: Other flags of the server, with underscores; `NodeOptions` lists them.
                `client_url` and `peer_url` are the defaults for both the listen URLs and the
                advertised URLs of their side.

        Raises:
            ValueError: An argument is invalid.
            TypeError: An argument is unknown, or has the wrong type.
        """
        super().__init__()
        check_keywords(options, (*NodeOptions.__annotations__, *_OWN_KEYWORDS))
        arguments = NodeArguments(
            name=name,
            data_dir=None if data_dir is None else os.path.abspath(data_dir),
            client_url=client_url,
            peer_url=peer_url,
            initial_cluster=initial_cluster or {},
            initial_cluster_state=initial_cluster_state,
            initial_cluster_token=initial_cluster_token,
            tick_ms=tick_ms,
            election_ticks=election_ticks,
            snapshot_count=snapshot_count,
            network=network,
            clock=clock,
            ui=ui,
            enable_v3=enable_v3,
            options=options,
        )
        self._starter = NodeStarter(validate(arguments))
        if state_machine is not None:
            validate_machine(state_machine)
        self._machine: object = state_machine
        self._apply_errors = ApplyErrorLog(name)
        self._machine_used = False
        self._running_member: RunningMember | None = None
        self._starting: _StartStep | None = None
        self._stopping: asyncio.Future[None] | None = None
        self._failed: BaseException | None = None
        self._sockets: Sockets | None = None
        self._member_id = 0
        # This is the PID of the process that last bound the node's addresses. After a fork, it
        # becomes the child's `_parent_pid`.
        self._pid = 0
        self._inherited_member: RunningMember | None = None

    # --- start and stop -----------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Start the node.

        A node without a `peer_url` or `network` serves on return. Any other node may still be
        replaying its log. Key operations and watches wait for that, but properties such as
        `etcd_index` and `state_machine` do not: call `wait_ready` first.

        With `join`, a node without data returns once the cluster has added it. If that start fails
        or is cancelled, or if `restore` fails before it votes, it asks the cluster to remove it.

        May be called again after `stop`, `kill` or a failure: the node keeps its data and
        addresses. Raises StartFailed, also for a node that was removed from its cluster,
        StorageError for unusable data (`Locked` if another process uses it), and RuntimeError if
        the node is running already. `stop` and `kill` cancel the start, which raises NodeStopped.
        """
        await self.take_addresses()
        await self.begin()
        self.campaign()
        has_placeholder = self._starter.has_placeholder
        if has_placeholder or (self._starter.settings.network is None and self.peer_url is None):
            try:
                async with self._start_step():
                    await self.wait_ready()
                    # A member that was created without a peer URL has a placeholder URL in its
                    # record. Replace it, so that other members can reach this member.
                    if has_placeholder:
                        urls = self._starter.settings.server.initial_advertise_peer_urls
                        await self.change_members(
                            MemberChange(ChangeKind.UPDATE, self._member_id, urls)
                        )
            except NodeFailed as ended:
                raise ended.__cause__ or ended from None

    @contextlib.asynccontextmanager
    async def _start_step(self) -> AsyncIterator[None]:
        """Release the node's resources if the block fails, or if `_stop` cancels it."""
        step = self._starting = _StartStep()
        earlier_cancellations = step.task.cancelling()
        try:
            try:
                yield
                # The block may have absorbed the cancellation.
                if step.is_stopped:
                    raise asyncio.CancelledError
            except BaseException:
                await self._shut_down(transfer=False, abort=True)
                raise
        except asyncio.CancelledError:
            # As in asyncio.timeout: a cancellation from elsewhere must propagate.
            if step.is_stopped and step.task.cancelling() <= earlier_cancellations + 1:
                raise self._stopped_during_start() from None
            raise
        finally:
            if step.is_stopped:
                step.task.uncancel()
            self._starting = None
            step.ended.set()

    def _stopped_during_start(self) -> NodeStopped:
        return NodeStopped(f"node {self.name!r} was stopped during its start")

    async def take_addresses(self) -> None:
        """Bind the sockets, so that `client_url` and `peer_url` are final: step 1 of `start`.

        The initial members need each other's URLs before any of them starts.
        """
        self._require_stopped()
        if isinstance(self._failed, NodeRemoved):
            raise StartFailed(
                f"cannot start node {self.name!r}: it was removed from its cluster; add a new one"
            )
        async with self._start_step():
            # Release the resources of the previous run.
            if self._running_member is not None or self._stopping is not None:
                await self._shut_down(transfer=False, abort=True)
            if self._sockets is None:
                self._pid = os.getpid()
                _STARTED_NODES.add(self)
                self._sockets = await self._starter.take_addresses()

    async def begin(self, initial_cluster: Mapping[str, Sequence[str]] | None = None) -> None:
        """Start the member: step 2 of `start`. `initial_cluster` overrides the configured one."""
        self._require_stopped()
        if self._sockets is None:
            raise self._stopped_during_start()
        self._failed = None
        self._loop = asyncio.get_running_loop()
        async with self._start_step():
            self._running_member = await self._starter.start(
                self._sockets,
                self._make_machine,
                initial_cluster=initial_cluster,
                on_apply_error=self._apply_errors.report,
                on_fatal=self._fail,
                on_removed=lambda: self._fail(NodeRemoved(_REMOVED)),
            )
            self._member_id = self._running_member.member.member_id
        # If the member failed during the start, `_fail` could not abort it yet. Do that now.
        if self.failed is not None:
            self._fail(self.failed)

    def _require_stopped(self) -> None:
        self._reject_fork()
        if self.running or self._starting:
            raise RuntimeError(f"node {self.name!r} is already running")

    def campaign(self, *, first: bool = False) -> None:
        """Let the initial members elect a leader at once: step 3 of `start`.

        `first`: this node campaigns, and the others wait for it.
        """
        # `_fail` has cleared `_running_member` if the state machine failed while the node joined.
        if self._running_member is not None:
            self._running_member.campaign(first=first)

    async def stop(self) -> None:
        """Shut down gracefully: drain requests and transfer leadership. Idempotent."""
        await self._stop(transfer=True, abort=False)

    async def stop_without_transfer(self) -> None:
        """Stop without transferring leadership, for when all members of a cluster stop."""
        await self._stop(transfer=False, abort=False)

    async def kill(self, *, keep_addresses: bool = False) -> None:
        """Stop at once, as if the process had been killed.

        Args:
            keep_addresses: Reserve its ports until it is started again, or stopped.
        """
        await self._stop(transfer=False, abort=True)
        if keep_addresses and self._sockets is None and not self._parent_pid:
            # If another process has bound them, the next start reports that.
            with contextlib.suppress(StartFailed):
                self._sockets = await self._starter.take_addresses(accept_early=False)

    @yields_before_retry
    async def wait_ready(self, timeout_s: float | None = None) -> None:
        """Wait until a leader is known and everything that was committed before is applied.

        A new member also waits until it votes, unless it was added as a learner: before that, it
        cannot make up for a failed member.

        Raises TimeoutError, or NodeStopped if the node stops meanwhile.
        """
        try:
            async with asyncio.timeout(timeout_s):
                # The member has no event for this, and it takes a few milliseconds.
                while not self.running_member.member.is_ready():  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            problem = f"the node {self.name} is not ready after {timeout_s} s"
            raise TimeoutError("; ".join((problem, *self._starter.peer_warnings))) from None
        self._resume_held_watches()

    def pause(self) -> None:
        """Stall like a process after SIGSTOP; for tests."""
        self.running_member.pause()

    async def resume(self) -> None:
        """Continue after `pause`, starting with what has arrived meanwhile."""
        await self.running_member.resume()

    async def _stop(self, *, transfer: bool, abort: bool) -> None:
        if self._starting is not None:
            await self._starting.stop()
        else:
            await self._shut_down(transfer=transfer, abort=abort)

    async def _shut_down(self, *, transfer: bool, abort: bool) -> None:
        running, self._running_member = self._running_member, None
        if running is None:
            if self._stopping is not None:
                await asyncio.shield(self._stopping)
            if self._sockets is not None:  # bound, but never used
                self._sockets.close()
                self._sockets = None
            return
        if abort:
            # Disconnect first, because a killed process sends no errors for its pending requests.
            running.client_port.abort()
        if abort or self._failed is not None:
            running.abort()
        self._notify_watches()
        ending = self._stop_soon(
            running.stop(transfer_leadership=transfer and self._failed is None)
        )
        try:
            await asyncio.shield(ending)
        except asyncio.CancelledError:
            # Finish the stop despite the cancellation, so that no resource is left open.
            await asyncio.wait((ending,))
            raise

    def _stop_soon(self, stop: Coroutine[Any, Any, None]) -> asyncio.Future[None]:
        def forget(_: object) -> None:
            self._stopping = self._sockets = None

        self._stopping = asyncio.ensure_future(stop)
        self._stopping.add_done_callback(forget)
        return self._stopping

    def _fail(self, error: BaseException) -> None:
        """Abort a member that has failed: it acknowledges nothing more, and pending calls fail."""
        if self._failed is None:
            self._failed = error
        running = self._running_member
        if running is None:
            return
        running.abort()
        for deliver in list(self._waiting_calls):
            deliver(Unavailable(STOPPED, definite=False))
        self._notify_watches()
        is_voter = self._member_id in running.status().voters
        if isinstance(error, MachineFailed) and self._starter.is_joining and not is_voter:
            # It can never catch up, and a cluster admits one such member at a time.
            self._running_member = None
            _ = self._stop_soon(self._starter.withdraw(running))

    def _disown(self) -> None:
        """In a fork: leave an active member to the parent, so that stopping it does nothing."""
        if self._starting or self._sockets is not None:
            self._parent_pid, self._inherited_member = self._pid, self._running_member
            self._running_member = self._starting = self._stopping = self._sockets = None

    def _notify_watches(self) -> None:
        for watch in self.watches | self.held_watches:
            watch.on_node_stopped()

    @property
    def running_member(self) -> RunningMember:
        """See `DirectKeys.running_member`. Raises NodeFailed or NodeStopped."""
        if (error := self._failed) is not None:
            cause = error if isinstance(error, Exception) else f"it was interrupted by {error!r}"
            raise NodeFailed(f"node {self.name!r} has failed: {cause}") from error
        if self._running_member is None:
            self._reject_fork()
            raise NodeStopped(f"node {self.name!r} is not running")
        return self._running_member

    @property
    def _readable_member(self) -> RunningMember:
        """Like `running_member`; but a fork may read its copy of the state, which never changes."""
        return self._inherited_member or self.running_member

    def _make_machine(self) -> Machine | None:
        machine = self._machine
        if machine is None:
            return None
        if is_factory(machine):
            machine = create_machine(cast("MakeMachine", machine))
        elif self._machine_used:
            raise StartFailed(
                "state_machine: cannot reuse this instance after a restart; pass a "
                "function that creates a new one"
            )
        self._machine_used = True
        return bind_context(cast("Machine", machine))

    # --- status -------------------------------------------------------------------------

    @property
    def name(self) -> str:
        """The member's name."""
        return self._starter.settings.server.name

    @property
    def running(self) -> bool:
        """Whether the node has been started, and has neither stopped nor failed."""
        return self._running_member is not None and self._failed is None

    @property
    def paused(self) -> bool:
        """Whether the node has been paused and not resumed."""
        return self._running_member is not None and self._running_member.paused

    @property
    def failed(self) -> BaseException | None:
        """The fatal error that stopped the node, such as a StorageError or NodeRemoved; or None."""
        return self._failed

    @property
    def id(self) -> str:
        """The member's hexadecimal id, as in the members API; empty before the first start."""
        return format_id(self._member_id) if self._member_id else ""

    @property
    def client_url(self) -> str | None:
        """The (first) advertised client URL; None if there is no client listener."""
        return self._starter.settings.client_url

    @property
    def peer_url(self) -> str | None:
        """The (first) advertised peer URL; None if there is no peer listener."""
        return self._starter.settings.peer_url

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself the leader."""
        return self.running and self.running_member.status().is_leader

    @property
    def leader_id(self) -> str | None:
        """The id of the leader that this node knows of, or None."""
        leader = self._readable_member.status().leader
        return format_id(leader) if leader else None

    @property
    def etcd_index(self) -> int:
        """The store's current index; a watch with this `after_index` misses no later change."""
        return self._readable_member.member.store.index

    @property
    def raft_index(self) -> int:
        """The index of the last log entry that this node has applied."""
        return self._readable_member.member.applied_index

    @property
    def raft_term(self) -> int:
        """The term of the last log entry that this node has applied."""
        return self._readable_member.member.applied_term

    @property
    def state_machine(self) -> M:
        """The application's state machine, with the commands that this node has applied so far.

        It may be stale, even on the leader: call `read_barrier` first.
        """
        bound = self._readable_member.config.machine
        return cast("M", None if bound is None else unwrap(bound))

    # --- the cluster ----------------------------------------------------------------------

    @yields_before_retry
    async def members(self) -> list[MemberRecord]:
        """Return all members, sorted by id."""
        return [_member_record(info) for info in self.running_member.member.members()]

    @yields_before_retry
    async def leader(self) -> MemberRecord | None:
        """Return the leader that this node knows of, or None."""
        info = self.running_member.member.leader()
        return None if info is None else _member_record(info)

    @yields_before_retry
    async def change_members(self, change: MemberChange) -> MemberInfo | None:
        """Change the membership; returns the changed member, or None for a removed one.

        Raises MembershipError if the change is rejected, DidNotHappen, or OutcomeUnknown.
        """
        done: asyncio.Future[ChangeOutcome] = asyncio.get_running_loop().create_future()
        deliver = partial(set_result_if_pending, done)
        self._member_on_this_loop().member.change_membership(change, deliver)
        outcome = await self._wait_for(done, deliver)
        if isinstance(outcome, MemberChangeError):
            raise MembershipError(0, outcome.text or outcome.reason.name.lower())
        if isinstance(outcome, Unavailable):
            raise self.unavailable(outcome)
        return outcome

    @yields_before_retry
    async def leave(self) -> None:
        """Remove this member from its cluster permanently, and stop it. Idempotent.

        A leader transfers leadership first. Afterwards `failed` is a NodeRemoved, and the data
        directory can be deleted.

        Raises MembershipError for the last member, or if the others would have no quorum;
        DidNotHappen, or OutcomeUnknown. The node keeps running then, and the call may be repeated.
        """
        try:
            await self._request_removal()
        except DidNotHappen, MembershipError, OutcomeUnknown:
            if not self._knows_of_removal():
                raise
        # The others may need this member until they know that its removal is committed.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._request_timeout_s):
                while self.running:  # noqa: ASYNC110 - see `wait_ready`
                    await asyncio.sleep(_POLL_S)
        self._fail(NodeRemoved(_REMOVED))
        await self.stop()

    async def _request_removal(self) -> None:
        try:
            # Without the barrier, the list of members below could be stale.
            await self.read_barrier()
        except BarrierTimeout as timeout:
            raise DidNotHappen(f"cannot leave the cluster: {timeout}") from None
        if len(await self.members()) == 1:
            raise MembershipError(
                0, f"node {self.name!r} cannot leave: it is the last member; call stop() instead"
            )
        await self.change_members(MemberChange(ChangeKind.REMOVE, self._member_id))

    def _knows_of_removal(self) -> bool:
        if self.running:
            return self.running_member.replica.removals.own_removal_ns is not None
        return isinstance(self._failed, NodeRemoved)

    def join(self, identity: Identity, members: Sequence[MemberInfo]) -> None:
        """Prepare the node to start as `identity`, a member added to an in-memory cluster."""
        self._require_stopped()
        self._starter.initial_data = join_data(identity, members)

    @yields_before_retry
    async def health(self) -> bool:
        """Return whether a linearizable read succeeds within a second."""
        loop, running = asyncio.get_running_loop(), self.running_member
        if loop is not self._loop and not running.replica.is_fresh():
            assert self._loop is not None, "the node has been started"
            check = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self.health(), self._loop))
            try:
                return await asyncio.wait_for(check, HEALTH_TIMEOUT_MS / 1000)
            except TimeoutError:
                return False
        result: asyncio.Future[bool] = loop.create_future()
        running.member.health(partial(set_result_if_pending, result))
        return await result

    async def version(self) -> dict[str, Any]:
        """Return the versions that `/version` reports."""
        if self.running_member.v3 is not None:
            return v3.version_document(self.running_member.config.v3.version)
        version = self.running_member.member.cluster_version or "not_decided"
        return {"etcdserver": SERVER_VERSION, "etcdcluster": version}

    async def self_stats(self) -> dict[str, Any]:
        """Return the document of `/v2/stats/self`."""
        return self.running_member.member.self_stats()

    def client(self, **settings: Any) -> Client:
        """Return an in-memory client of this node, for code that takes a `kvraft.Client`.

        `settings` are the arguments of `Client`, except for endpoints and TLS. The client belongs
        to the application's event loop, and has to be closed. Unlike direct calls, its requests are
        subject to authentication and permissions.
        """
        hosts = {memory_host(self.name): self.accept}
        return MemoryClient([memory_client_url(self.name)], hosts, **settings)

    def accept(self) -> asyncio.Protocol:
        """Create the server's side of an in-memory client connection. Raises NodeStopped."""
        return self.running_member.client_port.connection()

    @yields_before_retry
    async def submit(self, command: bytes | bytearray | memoryview) -> object:
        """Apply a command to the state machines of all members.

        Args:
            command: The bytes that `Machine.apply` receives.

        Returns:
            The result of `apply`. An exception of `apply` is raised here.

        Raises:
            DidNotHappen: The command was certainly not applied.
            OutcomeUnknown: The command may have been applied, or may still be.
            TypeError: The command is not bytes.
            ValueError: The command does not fit into a log entry.
        """
        running = self._member_on_this_loop()
        if running.config.machine is None:
            raise ValueError("cannot submit a command: the node has no state_machine")
        assert self._loop is not None, "the node has been started"
        done: asyncio.Future[Applied | Unavailable] = self._loop.create_future()
        payload = bytes(command) if isinstance(command, (bytearray, memoryview)) else command

        def deliver(outcome: Applied | Unavailable) -> None:
            if not done.done():
                done.set_result(outcome)
            elif isinstance(outcome, Applied) and outcome.error is not None:
                self._apply_errors.report(outcome)  # the caller was cancelled

        running.member.submit(payload, deliver)
        outcome = await self._wait_for(done, deliver)
        if isinstance(outcome, Unavailable):
            raise self.unavailable(outcome)
        if outcome.error is not None:
            raise outcome.error
        return outcome.result

    @yields_before_retry
    async def read_barrier(self, timeout_s: float | None = None) -> None:
        """Wait until this node has applied everything that was committed before the call.

        A read of `state_machine` or of the keys after it is linearizable. It takes one round trip
        from the leader to a quorum, and writes nothing to the log.

        Args:
            timeout_s: By default that of a write, 5 s plus two election timeouts. A wait for the
                state machine's snapshot does not count.

        Raises:
            BarrierTimeout: The node could not confirm in time that it is up to date.
            NodeStopped: The node is not running, or stops meanwhile.
        """
        if timeout_s is None:
            timeout_s = self._request_timeout_s
        try:
            async with timeout_excluding(self.running_member.replica.machine_wait, timeout_s):
                while not await self._try_read_barrier():  # noqa: ASYNC110 - a retry
                    await asyncio.sleep(self._starter.settings.server.heartbeat_ms / 1000)
        except TimeoutError:
            cause = "it cannot reach a quorum, or is far behind" if self.leader_id else _NO_LEADER
            raise BarrierTimeout(
                f"node {self.name!r} could not confirm within {timeout_s:g} s that it is up to "
                f"date: {cause}"
            ) from None

    async def _try_read_barrier(self) -> bool:
        """Return False if the member has given up on the request. Raises NodeStopped."""
        try:
            await self._read_barrier()
        except ReadFailed:
            # The property raises NodeStopped if the read failed because the member has stopped.
            _ = self.running_member
            return False
        return True

    @property
    def _request_timeout_s(self) -> float:
        return self._starter.settings.server.request_timeout_ms / 1000

    def unavailable(self, outcome: Unavailable) -> DidNotHappen | OutcomeUnknown:
        """Build the error for a write that the cluster did not complete."""
        kind = DidNotHappen if outcome.definite else OutcomeUnknown
        error = kind(outcome.cause)
        error.__cause__ = self._failed
        return error


def _disown_nodes() -> None:
    for node in _STARTED_NODES:
        node._disown()


_STARTED_NODES: WeakSet[Node] = WeakSet()
system.at_fork(after_in_child=_disown_nodes)


def _member_record(info: MemberInfo) -> MemberRecord:
    return MemberRecord(format_id(info.id), info.name, info.peer_urls, info.client_urls)
