"""Starts an embedded member: binds its addresses, opens or creates its data, and runs it.

Members of one process know each other, so they need no discovery. Members that are connected by
sockets start as servers do (`kvraft.server.bootstrap`). `open_storage` and `reopen_storage` block
on the disk.

Invariant: whatever `NodeStarter.start` has opened is closed when it raises, or by `stop`.
"""

import asyncio
import os
import shutil
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from kvraft.core.ids import format_id
from kvraft.core.raft.entry import NO_STATE, Entry, HardState
from kvraft.core.replica.membership import members_from_records
from kvraft.core.replica.outcomes import MemberInfo
from kvraft.core.storage import Files, Identity, PosixFiles, Recovered, Storage, wal
from kvraft.core.storage.datadir import Paths, next_start
from kvraft.core.storage.memory import MemoryFiles
from kvraft.core.storage.wal import WAL_SEGMENT_BYTES
from kvraft.core.store.store import Store
from kvraft.embedded.errors import StartFailed
from kvraft.embedded.options import in_keywords
from kvraft.embedded.settings import NodeSettings, is_placeholder, memory_peer_url
from kvraft.errors import Locked, StorageError
from kvraft.lib.files import make_dirs
from kvraft.lib.http.slots import listen_backlog
from kvraft.lib.net.tls import TlsError
from kvraft.lib.net.urls import format_url, parse_address
from kvraft.lib.program.logs import logger
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap import addresses, replica_builder
from kvraft.server.bootstrap.addresses import ListenGroup, SocketsByUrl
from kvraft.server.bootstrap.certificates import Certificates
from kvraft.server.bootstrap.discovery_errors import ClusterFull
from kvraft.server.bootstrap.initial_state import (
    OpenedMember,
    cluster_mismatch_warning,
    delete_bootstrap_files,
    finish_forcing,
    load_data,
    open_member,
    reconcile,
)
from kvraft.server.monitoring.port import MonitoringPort
from kvraft.server.running_member import MemberConfig, RunningMember, bound_url, member_config
from kvraft.server.runtime.disk_queue import InlineQueue, MakeQueue, ThreadQueue
from kvraft.server.transport.memory import MemoryNetwork
lazy from kvraft.core.store.machine import Applied, Machine
lazy from kvraft.server.bootstrap import admission
lazy from kvraft.server.bootstrap.settings import ServerSettings

# An in-memory node without a peer port uses log segments of this size. They are small, so that the
# log's memory is freed soon after a snapshot.
MEMORY_SEGMENT_BYTES: Final = 1 << 20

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
    files: Files,
    data_dir: str,
    initial: InitialData,
    segment_bytes: int,
    wal_dir: str | None = None,
) -> OpenedMember:
    """Open or create the data. Raises StorageError; Locked if it is in use."""
    if Storage.exists(files, data_dir, wal_dir):
        loaded = load_data(files, data_dir, wal_dir, segment_bytes)
        return _opened_member(files, data_dir, *loaded, (), initial.known_members)
    for directory in filter(None, (data_dir, wal_dir)):
        make_dirs(files, directory)
    identity, entries, state, initial_member_ids, known_members = initial
    storage = Storage.create(
        files, data_dir, identity, entries, state, wal_dir, segment_bytes=segment_bytes
    )
    recovered = Recovered(identity, state, None, entries, [])
    return _opened_member(
        files, data_dir, storage, recovered, Store(), initial_member_ids, known_members
    )


def reopen_storage(files: Files, data_dir: str, wal_dir: str | None) -> OpenedMember | None:
    """Open the data; None if there is none, or if the member never received an entry.

    For members that are connected by sockets, which then query their peers. Raises as
    `open_storage`.
    """
    if not Storage.exists(files, data_dir, wal_dir):
        return None
    storage, recovered, store = load_data(files, data_dir, wal_dir)
    if recovered.snapshot is None and not recovered.entries:
        storage.close()
        return None
    return _opened_member(files, data_dir, storage, recovered, store, (), ())


def _opened_member(
    files: Files,
    data_dir: str,
    storage: Storage,
    recovered: Recovered,
    store: Store,
    initial_member_ids: tuple[int, ...],
    known_members: tuple[MemberInfo, ...],
) -> OpenedMember:
    for remark in storage.remarks:
        _log.warning("%s", remark)
    try:
        delete_bootstrap_files(files, data_dir)
        start = next_start(files, data_dir, int(time.time()))
    except BaseException:
        storage.close()
        raise
    return OpenedMember(storage, recovered, store, start, initial_member_ids, known_members)


class Sockets(NamedTuple):
    """The sockets of a node, which are bound before any data is created."""

    peers: SocketsByUrl
    clients: SocketsByUrl
    metrics: SocketsByUrl

    def close(self) -> None:
        """Close the sockets; harmless for those that a listener owns."""
        addresses.close(*self)


def _listen_urls(bound: SocketsByUrl) -> tuple[str, ...]:
    """Return the URLs with their actual ports; a URL without sockets shares those of another."""
    return tuple((sockets and bound_url({url: sockets})) or url for url, sockets in bound.items())


def _advertised_urls(urls: Sequence[str], listen_urls: Sequence[str]) -> tuple[str, ...]:
    """Replace port 0 with the port of a listen URL, preferably one with that scheme and host."""
    listening = [parse_address(url) for url in listen_urls]

    def with_port(url: str) -> str:
        address = parse_address(url)
        if address.port:
            return url
        best = max(listening, key=lambda at: (at.scheme == address.scheme, at.host == address.host))
        return format_url(address._replace(port=best.port))

    return tuple(sorted(map(with_port, urls)))


class NodeStarter:
    """Starts and restarts a node; keeps its addresses, and its files if they are in memory."""

    def __init__(self, settings: NodeSettings) -> None:
        self.settings = settings
        """With the actual ports, once the addresses have been bound."""
        self.initial_data: InitialData | None = None
        """The initial data of a member that was added to an in-memory cluster."""
        self.is_joining = False
        """Whether the last start had `join` and no data."""
        self.has_placeholder = False
        """Whether the last start found a single member that was created without a peer URL."""
        self.peer_warnings: tuple[str, ...] = ()
        """Why peers may be unable to reach the node's addresses."""
        self.memory = MemoryFiles() if settings.server.in_memory else None
        # `Cluster` gives its nodes a placeholder, also if they will use sockets.
        name, members = settings.server.name, settings.server.initial_cluster
        self._is_in_cluster = memory_peer_url(name) in members.get(name, ())
        for line in settings.server.lines:
            _log.log(line.level, "%s", in_keywords(line.text))

    async def take_addresses(self, *, accept_early: bool = True) -> Sockets:
        """Bind the sockets for the next start, at the same addresses as before. Raises StartFailed.

        `accept_early`: clients that connect before the start wait for it; otherwise they are
        refused, as peers are.
        """
        server = self.settings.server
        # A load balancer may send the requests of a joining member to that member itself.
        backlog = listen_backlog() if accept_early and not server.join else 0
        with _as_start_failure(OSError):
            bound = await addresses.bind_all(
                ListenGroup(server.listen_peer_urls),
                ListenGroup(server.listen_client_urls, backlog),
                ListenGroup(server.listen_metrics_urls),
            )
        self.peer_warnings = tuple(addresses.loopback_warnings(bound[0]))
        peers, clients, metrics = map(_listen_urls, bound)
        server = server._replace(
            listen_peer_urls=peers,
            listen_client_urls=clients,
            listen_metrics_urls=metrics,
            initial_advertise_peer_urls=_advertised_urls(server.initial_advertise_peer_urls, peers),
            advertise_client_urls=_advertised_urls(server.advertise_client_urls, clients),
        )
        self.settings = self.settings._replace(server=server)
        return Sockets(*bound)

    async def start(
        self,
        sockets: Sockets,
        make_machine: Callable[[], Machine | None],
        *,
        initial_cluster: Mapping[str, Sequence[str]] | None,
        on_apply_error: Callable[[Applied], None],
        on_fatal: Callable[[BaseException], None],
        on_removed: Callable[[], None],
    ) -> RunningMember:
        """Start a member at these sockets, which the caller closes if that fails.

        Raises StartFailed, or StorageError (Locked: another process has the data).
        """
        server = self._server_settings(initial_cluster)
        certificates = await _load_certificates(server)
        had_data = self._has_data()
        config = self._member_config(server, certificates, None if had_data else make_machine())
        monitoring = MonitoringPort(config.guards) if sockets.metrics else None
        self.is_joining, self.has_placeholder = bool(server.join) and not had_data, False
        had_directory = self._files().exists(server.data_dir)
        opened: OpenedMember | None = None
        running: RunningMember | None = None
        try:
            if monitoring is not None:
                with _as_start_failure(OSError):
                    await monitoring.start(sockets.metrics, certificates.client)
            opened = await self._open(server, sockets, certificates)
            # With existing data, create the state machine only now that the directory is locked.
            # Otherwise the factory could reset the files of another node that uses the directory.
            if had_data:
                config = config._replace(machine=make_machine())
            recovered = finish_forcing(
                opened.storage, opened.recovered, opened.store, config.machine
            )
            opened = opened._replace(recovered=recovered)
            running = RunningMember(
                config,
                opened,
                sockets.peers,
                sockets.clients,
                on_fatal=on_fatal,
                on_removed=on_removed,
                monitoring=monitoring,
            )
            running.replica.on_apply_error = on_apply_error
            wait = running.replica.machine_wait
            running.client_port.startup.excluded_ns = lambda: wait.excluded_ns
            with _as_start_failure(OSError):
                await running.start()
        except BaseException as error:
            await _await_uncancellable(_release(running, opened, monitoring))
            if self.is_joining:
                await _await_uncancellable(self._undo_join(opened, certificates, had_directory))
            if isinstance(error, Locked):
                raise Locked(
                    f"{server.data_dir}: another process uses this data directory, or another node "
                    "in this one; stop it first, or use another data_dir. In a web server, run a "
                    "single worker, and turn off Flask's reloader (--no-reload)"
                ) from None
            raise
        return running

    async def withdraw(self, running: RunningMember) -> None:
        """Stop a member whose join has failed, and remove it; then its data is useless."""
        await running.stop()
        assert running.config.certificates is not None
        context = running.config.certificates.peer.client_context
        member_id = format_id(running.member.member_id)
        if await admission.withdraw(self.settings.server, context, member_id):
            await asyncio.to_thread(self._delete_data)
        else:
            _log.warning(
                "member %s could not join, and may still be listed, which keeps others from "
                "joining; start it again, or run `kvraftctl member remove %s`",
                *(member_id, member_id),
            )

    def _delete_data(self) -> None:
        if self.memory is None:
            _delete_member(Paths.of(self.settings.server.data_dir, self.settings.server.wal_dir))
        else:
            self.memory = MemoryFiles()

    def _server_settings(
        self, initial_cluster: Mapping[str, Sequence[str]] | None
    ) -> ServerSettings:
        """Complete the settings with the initial members; by default this is the only one."""
        server = self.settings.server
        members = initial_cluster or server.initial_cluster
        if not (members or server.join or server.discovery or server.discovery_srv):
            members = {server.name: server.initial_advertise_peer_urls}
        by_name = {name: tuple(sorted(urls)) for name, urls in members.items()}
        return server._replace(initial_cluster=by_name)

    def _files(self) -> Files:
        return PosixFiles() if self.memory is None else self.memory

    def _has_data(self) -> bool:
        server = self.settings.server
        return Storage.exists(self._files(), server.data_dir, server.wal_dir)

    async def _open(
        self, server: ServerSettings, sockets: Sockets, certificates: Certificates
    ) -> OpenedMember:
        if sockets.peers:
            with _as_start_failure(StartRefused, ClusterFull):
                return await self._open_with_peers(server, sockets.peers, certificates)
        initial = self.initial_data or self._bootstrap_data()
        if self.memory is not None:
            return open_storage(self.memory, server.data_dir, initial, MEMORY_SEGMENT_BYTES)
        opened = await _open_in_thread(
            open_storage, PosixFiles(), server.data_dir, initial, WAL_SEGMENT_BYTES, server.wal_dir
        )
        assert opened is not None
        return opened

    async def _open_with_peers(
        self, server: ServerSettings, peers: SocketsByUrl, certificates: Certificates
    ) -> OpenedMember:
        """Start as a server does, but read a large log in a thread."""
        tls, directories = certificates.peer, (server.data_dir, server.wal_dir)
        if self.memory is None:
            opened = await _open_in_thread(reopen_storage, PosixFiles(), *directories)
        else:
            opened = reopen_storage(self.memory, *directories)
        if opened is None:
            peer_sockets = [(sockets, tls.listener(url)) for url, sockets in peers.items()]
            return await open_member(server, tls.client_context, self.memory, peer_sockets)
        try:
            if other := cluster_mismatch_warning(server, opened.recovered, opened.store):
                raise StartFailed(
                    f"{in_keywords(other)}; use another data_dir, or the arguments that it was "
                    "created with"
                )
            records = replica_builder.stored_records(opened.recovered, opened.store)
            urls = [
                url for info in members_from_records(records).values() for url in info.peer_urls
            ]
            self.has_placeholder = len(urls) == 1 and is_placeholder(urls[0])
            # Treat the peer URL flag as unset. Otherwise `reconcile` would conclude that the member
            # has changed its address, and would probe the placeholder URL.
            if self.has_placeholder:
                server = server._replace(given=server.given - {"initial-advertise-peer-urls"})
            return await reconcile(server, opened, tls.client_context)
        except BaseException:
            opened.storage.close()
            raise

    def _bootstrap_data(self) -> InitialData:
        server = self.settings.server
        names = server.initial_cluster or {server.name: ()}
        urls = {name: urls or (memory_peer_url(name),) for name, urls in names.items()}
        return bootstrap_data(urls, server.initial_cluster_token, server.name)

    def _member_config(
        self, server: ServerSettings, certificates: Certificates, machine: Machine | None
    ) -> MemberConfig:
        network = self.settings.network
        if network is None and not server.listen_peer_urls:
            network = MemoryNetwork()  # a network with only this member
        make_queue: MakeQueue = ThreadQueue if self.memory is None else InlineQueue
        config = member_config(server, certificates)
        return config._replace(
            replica=config.replica._replace(
                election_ticks=self.settings.election_ticks,
                writes_marks=network is None and not self._is_in_cluster,
            ),
            make_queue=make_queue,
            make_log_queue=make_queue,
            network=network,
            machine=machine,
            log_clock=self.settings.clock,
            # The arguments belong to the application, and may contain its secrets.
            command_line=config.command_line[:1],
        )

    async def _undo_join(
        self, opened: OpenedMember | None, certificates: Certificates, had_directory: bool
    ) -> None:
        """Remove the traces of a first start with `join`, here and in the cluster."""
        server = self.settings.server
        if opened is not None and not opened.initial_member_ids:  # its log is still empty
            self._delete_data()
        if not self._has_data():
            if self.memory is None and not had_directory:
                with suppress(OSError):  # it is not empty
                    os.rmdir(server.data_dir)
            await admission.withdraw(server, certificates.peer.client_context)


def _delete_member(paths: Paths) -> None:
    """Delete a member's files, as far as possible; a separate WAL directory may hold others."""
    # Without the log, this file would prevent the next start. So it goes first.
    with suppress(OSError):
        os.remove(paths.starts)
    with suppress(OSError):
        for name in os.listdir(paths.wal):
            if name.endswith(wal.SUFFIX):
                os.remove(os.path.join(paths.wal, name))
        shutil.rmtree(paths.member)


async def _release(
    running: RunningMember | None, opened: OpenedMember | None, monitoring: MonitoringPort | None
) -> None:
    """Release what a failed start has opened."""
    if running is not None:
        running.abort()
        # Stopping the member also closes the storage and the monitoring port.
        await running.stop()
        return
    if opened is not None:
        opened.storage.close()
    if monitoring is not None:
        await monitoring.stop()


async def _load_certificates(server: ServerSettings) -> Certificates:
    """Read the TLS files, if there are any. Raises StartFailed."""
    with _as_start_failure(TlsError):
        if server.client_tls.paths or server.peer_tls.paths:
            return await asyncio.to_thread(Certificates, server)
        return Certificates(server)


@contextmanager
def _as_start_failure(*kinds: type[Exception]) -> Iterator[None]:
    """Convert these errors of the server to StartFailed, unless a StorageError caused them."""
    try:
        yield
    except kinds as error:
        if isinstance(error.__cause__, StorageError):
            raise error.__cause__ from None
        if isinstance(error, StartRefused | ClusterFull):
            message = "; ".join(line.text for line in error.lines) or str(error.__cause__)
        else:
            message = str((isinstance(error, OSError) and error.strerror) or error)
        # Without the cause: it may quote a URL with its password.
        cause = error if isinstance(error, OSError) else None
        raise StartFailed(in_keywords(message)) from cause


async def _open_in_thread[**P](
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
