"""A member of a cluster inside an application, on the application's own event loop.

It sets no signal handlers, configures no logging and changes nothing else in the process.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self, cast

from kvraft.client.errors import DidNotHappen, MembershipError, OutcomeUnknown
from kvraft.client.model import MemberRecord
from kvraft.core.ids import format_id
from kvraft.core.replica.outcomes import (
    ChangeOutcome,
    MemberChange,
    MemberChangeError,
    MemberInfo,
    Unavailable,
)
from kvraft.core.store.machine import Applied, Machine
from kvraft.embedded.errors import NodeFailed, NodeRemoved, NodeStopped, StartFailed
from kvraft.embedded.keys import DirectKeys, set_result_if_pending
from kvraft.embedded.settings import (
    ELECTION_TICKS,
    SNAPSHOT_COUNT,
    NodeSettings,
    default_tick_ms,
    memory_client_url,
    memory_host,
    validate,
)
from kvraft.embedded.startup import NodeStarter, Sockets, join_data
from kvraft.lib.versions import SERVER_VERSION

if TYPE_CHECKING:
    from kvraft.client.client import Client
    from kvraft.core.storage import Identity
    from kvraft.lib.clock import Clock
    from kvraft.server.running_member import RunningMember
    from kvraft.server.transport.memory import MemoryNetwork

# Without this, Python would print our warnings in programs that configure no logging.
logging.getLogger("kvraft").addHandler(logging.NullHandler())

_POLL_S = 0.001
MakeMachine = Callable[[], Machine]


class Node(DirectKeys):
    """A member of a cluster inside this program, or a whole store if it is alone.

        async with kvraft.Node("/var/lib/app") as node:
            await node.set("/config/colour", "blue")

    Without a data directory everything is in memory and gone when the object is. Without a client
    URL nothing listens: the program calls the node directly, or through `node.client()`. Several
    may run side by side. What was started is stopped by `stop`, or at the end of `async with`.
    """

    def __init__(
        self,
        data_dir: str | os.PathLike[str] | None = None,
        *,
        name: str = "default",
        client_url: str | None = None,
        peer_url: str | None = None,
        initial_cluster: Mapping[str, str | Sequence[str]] | None = None,
        initial_cluster_state: str = "new",
        initial_cluster_token: str = "etcd-cluster",
        tick_ms: int | None = None,
        election_ticks: int = ELECTION_TICKS,
        snapshot_count: int = SNAPSHOT_COUNT,
        state_machine: Machine | MakeMachine | None = None,
        network: MemoryNetwork | None = None,
        clock: Clock | None = None,
        ui: str = "off",
    ) -> None:
        """`data_dir`: where the data is kept; None: in memory, for as long as this object lives.

        `client_url`: where HTTP clients are served; with port 0 a free one is taken, and
        `client_url` has it after the start. None: nowhere.
        `peer_url`: where other members reach this one, in the same way. None: there are none, or
        they share a `network` in this process.
        `initial_cluster`: names and peer URLs of all members, for the first start of a node that
        is not alone; `initial_cluster_state` "existing": the node was added to a cluster that runs.
        `tick_ms` is the interval of heartbeats, `election_ticks` of them are the least time after
        which a leader is missed. `snapshot_count`: entries of the log between two snapshots.
        `state_machine`: the program's own state, changed by `submit`; a function that makes one
        if the node is to be started more than once.
        `clock`: what TTLs follow; tests may set it forward (`kvraft.lib.clock.ShiftedClock`).
        `ui`: whether browsers find the web UI at `client_url`, "read" or "edit".

        Raises ValueError for invalid arguments.
        """
        super().__init__()
        settings = NodeSettings(
            name=name,
            data_dir=None if data_dir is None else os.path.abspath(data_dir),
            client_url=client_url,
            peer_url=peer_url,
            initial_cluster=initial_cluster or {},
            initial_cluster_state=initial_cluster_state,
            initial_cluster_token=initial_cluster_token,
            tick_ms=default_tick_ms(peer_url, network) if tick_ms is None else tick_ms,
            election_ticks=election_ticks,
            snapshot_count=snapshot_count,
            network=network,
            clock=clock,
            ui=ui,
        )
        self._settings = validate(settings)
        self._starter = NodeStarter(self._settings)
        self._machine = state_machine
        self._machine_used = False
        self._running_member: RunningMember | None = None
        self._starting = False
        self._stopping: asyncio.Future[None] | None = None
        self._failed: BaseException | None = None
        self._sockets: Sockets | None = None
        self._member_id = 0

    # --- start and stop -----------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Start the node. A single node serves on return; for others see `wait_ready`.

        May be called again after `stop`, `kill` or a failure: the node keeps its data and
        addresses. Raises StartFailed, also for a node that was removed from its cluster,
        StorageError for unusable data (`Locked` if another process uses it), and RuntimeError if
        the node is running already.
        """
        await self.take_addresses()
        await self.begin()
        self.campaign()
        if self._settings.network is None and self._settings.peer_url is None:
            try:
                await self.wait_ready()
            except NodeFailed as ended:
                await self.kill()
                raise ended.__cause__ or ended from None
            except BaseException:
                await self.kill()
                raise

    async def take_addresses(self) -> None:
        """The first step of `start`: from here on `client_url` and `peer_url` are the real ones.

        Founders need each other's URLs before any of them starts.
        """
        self._require_stopped()
        if isinstance(self._failed, NodeRemoved):
            raise StartFailed(
                f"node {self.name!r} was removed from its cluster for good: add a new one"
            )
        if self._running_member is not None:  # it has failed: release its resources
            await self.kill()
        if self._sockets is None:
            self._starting = True
            try:
                self._sockets = await self._starter.take_addresses()
            finally:
                self._starting = False

    async def begin(self, initial_cluster: Mapping[str, Sequence[str]] | None = None) -> None:
        """The second step of `start`; `initial_cluster` replaces the one given before."""
        self._require_stopped()
        assert self._sockets is not None, "addresses come first"
        self._starting = True
        self._failed = None
        try:
            self._running_member = await self._starter.start(
                self._sockets,
                self._make_machine(),
                initial_cluster=initial_cluster,
                on_fatal=self._fail,
                on_removed=lambda: self._fail(NodeRemoved("it was removed from its cluster")),
            )
            self._member_id = self._running_member.member.member_id
        finally:
            self._starting = False
            if self._running_member is None:
                self._sockets.close()
                self._sockets = None

    def _require_stopped(self) -> None:
        if self.running or self._starting:
            raise RuntimeError(f"node {self.name!r} is running already")

    def campaign(self, *, first: bool = False) -> None:
        """The last step of `start`: let the founders choose a leader at once.

        `first`: the others wait for this one.
        """
        assert self._running_member is not None
        self._running_member.campaign(first=first)

    async def stop(self) -> None:
        """Drain requests, transfer leadership if this node leads, and stop; harmless if stopped."""
        await self._stop(transfer=True, abort=False)

    async def stop_without_transfer(self) -> None:
        """Stop without transferring leadership, for when all members of a cluster stop."""
        await self._stop(transfer=False, abort=False)

    async def kill(self, *, keep_addresses: bool = False) -> None:
        """Stop at once, as if the process had been killed.

        `keep_addresses`: reserve its ports until it is started again, or stopped.
        """
        await self._stop(transfer=False, abort=True)
        if keep_addresses and self._sockets is None:
            # If another process has bound them, the next start reports that.
            with contextlib.suppress(StartFailed):
                self._sockets = await self._starter.take_addresses(early=False)

    async def wait_ready(self, timeout_s: float | None = None) -> None:
        """Wait until a leader is known and everything that was committed before is applied.

        Raises TimeoutError, or NodeStopped if the node ends meanwhile.
        """
        async with asyncio.timeout(timeout_s):
            # The member has no event for this, and it takes a few milliseconds.
            while not self.running_member.member.is_ready():  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)

    def pause(self) -> None:
        """Stall like a process after SIGSTOP; for tests."""
        self.running_member.pause()

    async def resume(self) -> None:
        """Continue after `pause`, starting with what has arrived meanwhile."""
        await self.running_member.resume()

    async def _stop(self, *, transfer: bool, abort: bool) -> None:
        running, self._running_member = self._running_member, None
        if running is None:
            if self._stopping is not None:
                await asyncio.shield(self._stopping)
            if self._sockets is not None:  # bound, but never used
                self._sockets.close()
                self._sockets = None
            return
        if abort or self._failed is not None:
            running.abort()
        self._notify_watches()
        ending = asyncio.ensure_future(
            running.stop(transfer_leadership=transfer and self._failed is None)
        )
        self._stopping = ending
        try:
            await asyncio.shield(ending)
        except asyncio.CancelledError:
            await asyncio.wait((ending,))  # nothing may be left behind
            raise
        finally:
            self._stopping = self._sockets = None

    def _fail(self, error: BaseException) -> None:
        """Abort a member that has failed: it acknowledges nothing more, and pending calls fail."""
        if self._failed is None:
            self._failed = error
        if self._running_member is not None:
            self._running_member.abort()
            self._notify_watches()

    def _notify_watches(self) -> None:
        for watch in list(self.watches):
            watch.node_ended()

    @property
    def running_member(self) -> RunningMember:
        """See `DirectKeys.running_member`. Raises NodeFailed or NodeStopped."""
        if self._failed is not None:
            raise NodeFailed(f"node {self.name!r} has ended: {self._failed}") from self._failed
        if self._running_member is None:
            raise NodeStopped(f"node {self.name!r} is not running")
        return self._running_member

    def _make_machine(self) -> Machine | None:
        machine = self._machine
        if machine is None:
            return None
        if isinstance(machine, type) or not hasattr(machine, "apply"):
            return cast("MakeMachine", machine)()
        if self._machine_used:
            raise StartFailed(
                "state_machine: this one has been used; a node that is started again needs a "
                "function that makes a new one"
            )
        self._machine_used = True
        return cast("Machine", machine)

    # --- status -------------------------------------------------------------------------

    @property
    def name(self) -> str:
        """Its name among the members."""
        return self._settings.name

    @property
    def running(self) -> bool:
        """Whether it has been started, and neither stopped nor failed."""
        return self._running_member is not None and self._failed is None

    @property
    def paused(self) -> bool:
        """Whether it has been paused and not resumed."""
        return self._running_member is not None and self._running_member.paused

    @property
    def failed(self) -> BaseException | None:
        """Why it has stopped by itself: a StorageError, or NodeRemoved; None if it has not."""
        return self._failed

    @property
    def id(self) -> str:
        """Its id in hexadecimal, as the members routes show it; empty before the first start."""
        return format_id(self._member_id) if self._member_id else ""

    @property
    def client_url(self) -> str | None:
        """Where HTTP clients are served; None: nowhere."""
        return self._settings.client_url if self._sockets is None else self._sockets.client_url

    @property
    def peer_url(self) -> str | None:
        """Where other members reach this one over the network; None: nowhere."""
        return self._settings.peer_url if self._sockets is None else self._sockets.peer_url

    @property
    def is_leader(self) -> bool:
        """Whether it leads, as far as it knows."""
        return self.running and self.running_member.status().is_leader

    @property
    def leader_id(self) -> str | None:
        """The id of the leader, as far as it knows."""
        leader = self.running_member.status().leader
        return format_id(leader) if leader else None

    @property
    def etcd_index(self) -> int:
        """The store's index: a watch after it misses nothing that comes."""
        return self.running_member.member.store.index

    @property
    def raft_index(self) -> int:
        """The index of the last log entry that it has applied."""
        return self.running_member.member.applied_index

    @property
    def raft_term(self) -> int:
        """The term of that entry."""
        return self.running_member.member.applied_term

    @property
    def state_machine(self) -> Machine | None:
        """The program's own state, as far as it is applied here."""
        return self.running_member.config.machine

    # --- the cluster ----------------------------------------------------------------------

    async def members(self) -> list[MemberRecord]:
        """All members, by id."""
        return [_record(info) for info in self.running_member.member.members()]

    async def leader(self) -> MemberRecord | None:
        """The leader, as far as this node knows."""
        info = self.running_member.member.leader()
        return None if info is None else _record(info)

    async def change_members(self, change: MemberChange) -> MemberInfo | None:
        """Change the membership; returns the changed member, or None for a removed one.

        Raises MembershipError if the change is rejected, DidNotHappen, or OutcomeUnknown.
        """
        done: asyncio.Future[ChangeOutcome] = asyncio.get_running_loop().create_future()
        self.running_member.member.change_membership(
            change, lambda outcome: set_result_if_pending(done, outcome)
        )
        outcome = await done
        if isinstance(outcome, MemberChangeError):
            raise MembershipError(0, outcome.text or outcome.reason.name.lower())
        if isinstance(outcome, Unavailable):
            raise self.unavailable(outcome)
        return outcome

    def join(self, identity: Identity, members: Sequence[MemberInfo]) -> None:
        """Begin as this member, which was added to a cluster in the same network in memory."""
        self._require_stopped()
        self._starter.initial_data = join_data(identity, members)

    async def health(self) -> bool:
        """Whether a linearizable read succeeds within a second."""
        result: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.running_member.member.health(lambda healthy: set_result_if_pending(result, healthy))
        return await result

    async def version(self) -> dict[str, Any]:
        """The versions that `/version` reports."""
        version = self.running_member.member.cluster_version or "not_decided"
        return {"etcdserver": SERVER_VERSION, "etcdcluster": version}

    async def self_stats(self) -> dict[str, Any]:
        """The document of `/v2/stats/self`."""
        return self.running_member.member.self_stats()

    def client(self, **settings: Any) -> Client:
        """A client of this node alone, in memory: for code that takes a `kvraft.Client`.

        `settings`: those of `Client`, but for endpoints and TLS. It belongs to the
        program's event loop, and has to be closed. Users and permissions count for it.
        """
        # Programs that call the node directly need no HTTP client.
        from kvraft.embedded.memory_client import MemoryClient

        hosts = {memory_host(self.name): self.accept}
        return MemoryClient([memory_client_url(self.name)], hosts, **settings)

    def accept(self) -> asyncio.Protocol:
        """The server's side of a new connection of a client. Raises NodeStopped."""
        return self.running_member.client_port.connection()

    async def submit(self, command: bytes | bytearray | memoryview) -> object:
        """Apply a command to the state machines of all members; returns the result of `apply`.

        An exception of `apply` is raised here. Raises TypeError for anything but bytes, ValueError
        for a command that does not fit into a log entry, DidNotHappen, or OutcomeUnknown if the
        command may have been or may still be applied.
        """
        running = self.running_member
        if running.config.machine is None:
            raise ValueError("this node was started without a state_machine")
        done: asyncio.Future[Applied | Unavailable]
        done = asyncio.get_running_loop().create_future()
        payload = bytes(command) if isinstance(command, bytearray | memoryview) else command
        running.member.submit(payload, lambda outcome: set_result_if_pending(done, outcome))
        outcome = await done
        if isinstance(outcome, Unavailable):
            raise self.unavailable(outcome)
        if outcome.error is not None:
            raise outcome.error
        return outcome.result

    def unavailable(self, outcome: Unavailable) -> DidNotHappen | OutcomeUnknown:
        """The error for a write that the cluster did not complete."""
        kind = DidNotHappen if outcome.definite else OutcomeUnknown
        error = kind(outcome.cause)
        error.__cause__ = self._failed
        return error


def _record(info: MemberInfo) -> MemberRecord:
    return MemberRecord(format_id(info.id), info.name, info.peer_urls, info.client_urls)
