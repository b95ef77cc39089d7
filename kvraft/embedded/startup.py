"""Starts an embedded member: binds its addresses, opens or creates its data, and runs it.

Members of one process know each other, so they need no discovery. Members that are connected by
sockets start as servers do (`kvraft.server.bootstrap`). `open_storage` and `reopen_storage` block
on the disk.

Invariant: whatever `NodeStarter.start` has opened is closed when it raises, or by `stop`.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, ParamSpec

from kvraft.core.raft.entry import NO_STATE
from kvraft.core.replica.replica import ReplicaSettings
from kvraft.core.storage import Identity, PosixFiles, Recovered, Storage
from kvraft.core.storage.datadir import next_start
from kvraft.core.storage.memory import MemoryFiles
from kvraft.core.storage.wal import WAL_SEGMENT_BYTES
from kvraft.embedded.errors import StartFailed
from kvraft.embedded.settings import (
    MEMORY_DATA_DIR,
    NodeSettings,
    as_server_settings,
    memory_peer_url,
)
from kvraft.lib.files import make_dirs
from kvraft.lib.http.guards import Guards
from kvraft.lib.http.slots import listen_backlog
from kvraft.lib.net.urls import format_url, parse_address
from kvraft.lib.program.logs import logger
from kvraft.lib.program.process import StartRefused
from kvraft.lib.versions import CLUSTER_VERSION
from kvraft.server.bootstrap import addresses, replica_builder
from kvraft.server.bootstrap.addresses import ListenGroup, SocketsByUrl
from kvraft.server.bootstrap.initial_state import (
    OpenedMember,
    cluster_mismatch_warning,
    open_member,
    restore,
)
from kvraft.server.running_member import MemberConfig, RunningMember, bound_url
from kvraft.server.runtime.disk_queue import InlineQueue, MakeQueue, ThreadQueue
from kvraft.server.transport.handshake import HandshakeError
from kvraft.server.transport.memory import MemoryNetwork

if TYPE_CHECKING:
    import ssl

    from kvraft.core.raft.entry import Entry, HardState
    from kvraft.core.replica.outcomes import MemberInfo
    from kvraft.core.storage import Files
    from kvraft.core.store.machine import Machine

MEMORY_SEGMENT_BYTES: Final = 1 << 20  # small, so that a log in memory is freed early
MAX_SNAPSHOTS: Final = 2  # files that are kept
MAX_WALS: Final = 5

_log = logger("etcdserver")


class InitialData(NamedTuple):
    """The initial data of a member that has none yet."""

    identity: Identity
    entries: list[Entry]
    hard_state: HardState
    initial_member_ids: tuple[int, ...] = ()
    known_members: tuple[MemberInfo, ...] = ()


def bootstrap_data(urls: Mapping[str, Sequence[str]], token: str, name: str) -> InitialData:
    """Build the initial data for a new cluster; the same arguments produce the same log."""
    founding = replica_builder.new_cluster(urls, token, name)
    entries, hard_state = replica_builder.initial_entries(founding.members)
    initial_member_ids = tuple(member.id for member in founding.members)
    return InitialData(founding.identity, entries, hard_state, initial_member_ids)


def join_data(identity: Identity, members: Sequence[MemberInfo]) -> InitialData:
    """Build the empty initial data of a member that joins a cluster; the leader fills its log."""
    return InitialData(identity, [], NO_STATE, known_members=tuple(members))


def open_storage(
    files: Files, data_dir: str, initial: InitialData, segment_bytes: int
) -> OpenedMember:
    """Open or create the data. Raises StorageError; Locked if it is in use."""
    if Storage.exists(files, data_dir):
        storage, recovered = Storage.open(files, data_dir, segment_bytes=segment_bytes, evict=True)
        return _restore_member(files, data_dir, storage, recovered, (), initial.known_members)
    make_dirs(files, data_dir)
    identity, entries, state, initial_member_ids, known_members = initial
    storage = Storage.create(files, data_dir, identity, entries, state, segment_bytes=segment_bytes)
    recovered = Recovered(identity, state, None, entries, [])
    return _restore_member(files, data_dir, storage, recovered, initial_member_ids, known_members)


def reopen_storage(files: Files, data_dir: str) -> OpenedMember | None:
    """Open the data; None if there is none, or if the member never received an entry.

    For members that are connected by sockets, which then query their peers. Raises as
    `open_storage`.
    """
    if not Storage.exists(files, data_dir):
        return None
    storage, recovered = Storage.open(files, data_dir, evict=True)
    if recovered.snapshot is None and not recovered.entries:
        storage.close()
        return None
    return _restore_member(files, data_dir, storage, recovered, (), ())


def _restore_member(
    files: Files,
    data_dir: str,
    storage: Storage,
    recovered: Recovered,
    initial_member_ids: tuple[int, ...],
    known_members: tuple[MemberInfo, ...],
) -> OpenedMember:
    for remark in storage.remarks:
        _log.warning("%s", remark)
    try:
        store = restore(storage, recovered)
        start = next_start(files, data_dir, int(time.time()))
    except BaseException:
        storage.close()
        raise
    return OpenedMember(storage, recovered, store, start, initial_member_ids, known_members)


class Sockets(NamedTuple):
    """The sockets of a node, which are bound before any data is created."""

    clients: SocketsByUrl
    peers: SocketsByUrl
    listen_urls: tuple[str | None, str | None]
    """The listen URLs, for clients and for peers."""

    @property
    def client_url(self) -> str | None:
        """The URL that clients connect to."""
        return _dialable_url(self.listen_urls[0])

    @property
    def peer_url(self) -> str | None:
        """The URL that peers connect to."""
        return _dialable_url(self.listen_urls[1])

    def close(self) -> None:
        """Close the sockets; harmless for those that a listener owns."""
        addresses.close(self.peers, self.clients)


def _dialable_url(url: str | None) -> str | None:
    """Replace a wildcard host in a listen URL with 127.0.0.1."""
    if url is None or parse_address(url).host not in ("", "0.0.0.0", "::"):
        return url
    return format_url(parse_address(url)._replace(host="127.0.0.1"))


class NodeStarter:
    """Starts and restarts a node; keeps its addresses, and its files if they are in memory."""

    def __init__(self, settings: NodeSettings) -> None:
        self.settings = settings
        self.initial_data: InitialData | None = None
        """The initial data of a member that was added to an in-memory cluster."""
        self.memory = MemoryFiles() if settings.data_dir is None else None
        self._urls: tuple[str | None, str | None] = (settings.client_url, settings.peer_url)

    async def take_addresses(self, *, accept_early: bool = True) -> Sockets:
        """Bind the sockets for the next start, at the same addresses as before. Raises StartFailed.

        `accept_early`: clients that connect before the start wait for it; otherwise they are
        refused, as peers are.
        """
        client_urls, peer_urls = (() if url is None else (url,) for url in self._urls)
        backlog = listen_backlog() if accept_early else 0
        try:
            peers, clients = await addresses.bind_all(
                ListenGroup(peer_urls), ListenGroup(client_urls, backlog)
            )
        except OSError as error:
            raise StartFailed(str(error.strerror or error)) from error
        self._urls = bound_url(clients), bound_url(peers)
        return Sockets(clients, peers, self._urls)

    async def start(
        self,
        sockets: Sockets,
        machine: Machine | None,
        *,
        initial_cluster: Mapping[str, Sequence[str]] | None,
        on_fatal: Callable[[BaseException], None],
        on_removed: Callable[[], None],
    ) -> RunningMember:
        """Start a member at these sockets, which are closed if that fails.

        Raises StartFailed, StorageError (Locked: another process has the data), ValueError.
        """
        try:
            opened = await self._open(sockets, initial_cluster)
            try:
                running = RunningMember(
                    self._member_config(sockets, machine),
                    opened,
                    sockets.peers,
                    sockets.clients,
                    on_fatal=on_fatal,
                    on_removed=on_removed,
                )
            except BaseException:
                opened.storage.close()
                raise
            try:
                await running.start()
            except BaseException as error:
                await _await_uncancellable(running.stop())
                if isinstance(error, OSError):
                    raise StartFailed(str(error.strerror or error)) from error
                raise
        except BaseException:
            sockets.close()
            raise
        return running

    async def _open(
        self, sockets: Sockets, initial_cluster: Mapping[str, Sequence[str]] | None
    ) -> OpenedMember:
        settings = self.settings
        if sockets.peer_url is not None:
            return await self._open_with_peers(sockets.peer_url, initial_cluster)
        initial = self._initial_data()
        if self.memory is not None:
            return open_storage(self.memory, MEMORY_DATA_DIR, initial, MEMORY_SEGMENT_BYTES)
        assert settings.data_dir is not None
        opened = await _open_in_thread(
            open_storage, PosixFiles(), settings.data_dir, initial, WAL_SEGMENT_BYTES
        )
        assert opened is not None
        return opened

    async def _open_with_peers(
        self, peer_url: str, initial_cluster: Mapping[str, Sequence[str]] | None
    ) -> OpenedMember:
        """Start as a server does, but read a large log in a thread."""
        given = self.settings
        if initial_cluster is not None:
            urls = {name: tuple(urls) for name, urls in initial_cluster.items()}
            given = given._replace(initial_cluster=urls)
        settings = as_server_settings(given, peer_url)
        try:
            if self.memory is None:
                opened = await _open_in_thread(reopen_storage, PosixFiles(), settings.data_dir)
            else:
                opened = reopen_storage(self.memory, settings.data_dir)
            if opened is None:
                return await open_member(settings, _no_tls, self.memory)
            if other := cluster_mismatch_warning(settings, opened.recovered, opened.store):
                opened.storage.close()
                raise StartFailed(
                    f"{other}; use another data_dir, or the arguments that it was created with"
                )
            return opened
        except StartRefused as refused:
            if refused.__cause__ is not None:
                raise refused.__cause__ from None
            raise StartFailed("; ".join(line.text for line in refused.lines)) from refused

    def _initial_data(self) -> InitialData:
        if self.initial_data is not None:
            return self.initial_data
        settings = self.settings
        names = settings.initial_cluster or {settings.name: ()}
        urls = {name: urls or (memory_peer_url(name),) for name, urls in names.items()}
        return bootstrap_data(urls, settings.initial_cluster_token, settings.name)

    def _member_config(self, sockets: Sockets, machine: Machine | None) -> MemberConfig:
        settings = self.settings
        client_urls = () if sockets.client_url is None else (sockets.client_url,)
        network = settings.network
        if network is None and sockets.peer_url is None:
            network = MemoryNetwork()  # with this member alone
        make_queue: MakeQueue = ThreadQueue if self.memory is None else InlineQueue
        return MemberConfig(
            replica=ReplicaSettings(
                name=settings.name,
                client_urls=client_urls,
                tick_ms=settings.tick_ms,
                election_ticks=settings.election_ticks,
                request_timeout_ms=settings.request_timeout_ms,
                snapshot_count=settings.snapshot_count,
                snapshot_keep_entries=replica_builder.SNAPSHOT_KEEP_ENTRIES,
                cluster_version=CLUSTER_VERSION,
                enable_v3=settings.enable_v3,
            ),
            guards=Guards(
                {socket.gethostname(), *(parse_address(url).host for url in client_urls)}
            ),
            ui=settings.ui,
            max_snapshots=MAX_SNAPSHOTS,
            max_wals=MAX_WALS,
            make_queue=make_queue,
            make_log_queue=make_queue,
            network=network,
            machine=machine,
            log_clock=settings.clock,
        )


P = ParamSpec("P")


async def _open_in_thread(
    open_function: Callable[P, OpenedMember | None], *args: P.args, **kwargs: P.kwargs
) -> OpenedMember | None:
    """Open a data directory in a thread; if the caller is cancelled, close it again."""
    opening = asyncio.ensure_future(asyncio.to_thread(open_function, *args, **kwargs))
    try:
        return await asyncio.shield(opening)
    except asyncio.CancelledError:
        opened = await _await_uncancellable(opening)
        if opened is not None:
            opened.storage.close()
        raise


async def _await_uncancellable(work: Coroutine[Any, Any, Any] | asyncio.Future[Any]) -> Any:
    """Await `work` to completion, even if the caller is cancelled."""
    task = asyncio.ensure_future(work)
    while not task.done():
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            if task.cancelled():
                raise
    return task.result()


def _no_tls() -> ssl.SSLContext:
    raise HandshakeError("an embedded member cannot connect to https peer URLs")
