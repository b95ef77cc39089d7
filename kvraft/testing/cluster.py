"""A cluster for tests, in a child process, with real URLs and fault injection.

Calls block the calling thread, never the members. Most take a few milliseconds, so asynchronous
tests may make them, too. Any v2 client can use `cluster.urls`, in any thread or process; with
`enable_v3`, so can any v3 client. Nothing that a test patches reaches the members (`remote.py`).

`close` stops the members and the clients from `client()`. The members of one cluster share a
thread, so a busy machine causes no spurious elections.
"""

import os
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import cached_property, wraps
from typing import Any, Concatenate, cast, overload
from urllib.parse import urlsplit
from weakref import WeakSet

from kvraft.client.loopthread import PortalOwner
from kvraft.testing.access import Credentials, TlsMode
from kvraft.testing.control import TICK_MS, AsyncCluster
from kvraft.testing.hints import explain_v3_keys
from kvraft.testing.remote import START, RemoteCluster
lazy from kvraft.client.client import Client
lazy from kvraft.client.sync import SyncClient


@overload
def _blocking[**P, T](
    method: Callable[Concatenate[AsyncCluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Cluster, P], T]: ...


@overload
def _blocking[**P, T](
    method: Callable[Concatenate[AsyncCluster, P], T],
) -> Callable[Concatenate[Cluster, P], T]: ...


def _blocking(method: Callable[..., object]) -> Callable[..., object]:
    """Wrap a method so that it runs in the cluster's process, while the caller waits."""

    @wraps(method)
    def call(cluster: Cluster, /, *args: object, **kwargs: object) -> object:
        return cluster._remote.call(method.__name__, *args, **kwargs)

    return call


def _awaitable[**P, T](
    method: Callable[Concatenate[AsyncCluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[AwaitableCluster, P], Awaitable[T]]:
    """Like `_blocking`, for `await`."""

    @wraps(method)
    async def call(cluster: AwaitableCluster, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return cast("T", await cluster._remote.call_async(method.__name__, *args, **kwargs))

    return call


class AwaitableCluster:
    """The operations of a cluster, to be awaited in the caller's event loop."""

    def __init__(self, remote: RemoteCluster) -> None:
        self._remote = remote

    wait_leader = _awaitable(AsyncCluster.wait_leader)
    add_observer = _awaitable(AsyncCluster.add_observer)
    wait_observers = _awaitable(AsyncCluster.wait_observers)
    kill = _awaitable(AsyncCluster.kill)
    kill_leader = _awaitable(AsyncCluster.kill_leader)
    stop = _awaitable(AsyncCluster.stop)
    restart = _awaitable(AsyncCluster.restart)
    pause = _awaitable(AsyncCluster.pause)
    resume = _awaitable(AsyncCluster.resume)
    partition = _awaitable(AsyncCluster.partition)
    heal = _awaitable(AsyncCluster.heal)
    advance = _awaitable(AsyncCluster.advance)
    reset = _awaitable(AsyncCluster.reset)


class _Secured(PortalOwner):
    """What the clients of a server or cluster need with `auth` and `tls`."""

    _credentials: Credentials

    # Not assigned, because a subclass may have its own attributes with these names.

    @cached_property
    def username(self) -> str | None:
        """With `auth`, "root"; otherwise None."""
        return self._credentials.username

    @cached_property
    def password(self) -> str | None:
        """With `auth`, the password of root; otherwise None."""
        return self._credentials.password

    @cached_property
    def ca_file(self) -> str | None:
        """With `tls`, the path of the certificate that clients have to trust; otherwise None."""
        return self._credentials.ca_file

    @cached_property
    def cert_file(self) -> str | None:
        """With `tls="mutual"`, the path of a client certificate; otherwise None."""
        return self._credentials.cert_file

    @cached_property
    def key_file(self) -> str | None:
        """With `tls="mutual"`, the path of that certificate's key; otherwise None."""
        return self._credentials.key_file


class Cluster(_Secured):
    """A cluster in a child process; calls inject or heal a fault and wait for the effect.

        with Cluster(3) as cluster:
            client = cluster.client()
            client.set("/a", "1")
            cluster.kill_leader()
            cluster.wait_leader()
            assert client.get("/a").value == "1"

    The operations are those of `AsyncCluster`; in asynchronous code await them on `cluster.aio`.
    They raise `ControlError` for invalid calls, such as pausing a member that is not running.
    """

    members: tuple[str, ...]
    """The names of all members, running or not: ("m1", "m2", "m3")."""
    urls: tuple[str, ...]
    """The client URLs, in the same order; a member keeps its URL across restarts."""
    addresses: tuple[str, ...]
    """The client URLs as "host:port", which gRPC clients take."""

    def __init__(
        self,
        size: int = 3,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        ports: Sequence[int] | None = None,
        tick_ms: int = TICK_MS,
        ui: str = "off",
        enable_v3: bool = False,
        auth: bool | str = False,
        tls: TlsMode = False,
        quota_backend_bytes: int | None = None,
    ) -> None:
        """Start the members, and wait until one of them leads.

        Args:
            size: The number of members, which are named m1, m2, and so on.
            data_dir: The data directory. None keeps the data in memory.
            ports: The members' client ports. None, or 0 for a single member, picks free ones.
            tick_ms: The heartbeat interval; the election timeout is ten of them.
            ui: "read" or "edit" serves the web UI.
            enable_v3: Also serve etcd's v3 API.
            auth: True or a password admits only the user root, to the v3 API if that is enabled and
                otherwise to the v2 API.
            tls: True serves https with new certificates. "mutual" also requires a client
                certificate.
            quota_backend_bytes: Writes fail once the keys fill this quota.

        Raises:
            ControlError: An argument is invalid.
            OSError: A port is in use.
        """
        self._remote = remote = RemoteCluster()
        self._enable_v3 = enable_v3
        self._clients: list[SyncClient] = []
        self._released_clients: WeakSet[SyncClient] = WeakSet()
        self._shared: SyncClient | None = None
        try:
            remote.call(
                START,
                size,
                data_dir=None if data_dir is None else os.path.abspath(data_dir),
                ports=ports,
                tick_ms=tick_ms,
                ui=ui,
                enable_v3=enable_v3,
                auth=auth,
                tls=tls,
                quota_backend_bytes=quota_backend_bytes,
            )
            self.members = cast("tuple[str, ...]", remote.call("members"))
            self.urls = cast("tuple[str, ...]", remote.call("urls"))
            self.addresses = cast("tuple[str, ...]", remote.call("addresses"))
            self._credentials = cast("Credentials", remote.call("credentials"))
        except BaseException:
            self.close()
            raise
        self.aio = AwaitableCluster(remote)
        """The same operations for `await`, from any event loop."""

    def close(self) -> None:
        """Stop the cluster and close its clients; a second call does nothing."""
        self._clients[:0] = self._released_clients
        self._close_clients(keep=0)
        self._remote.close()

    def _close_clients(self, *, keep: int) -> None:
        """Close the clients from `client()`, except for the `keep` oldest ones."""
        clients, self._clients = self._clients[keep:], self._clients[:keep]
        for client in clients:
            client.close()
        if self._shared in clients:
            self._shared = None

    def _release_clients(self, *, keep: set[SyncClient]) -> None:
        """Hold all other clients weakly, so that each stops once nothing else refers to it."""
        for client in set(self._clients) - keep:
            self._released_clients.add(client)
            self._clients.remove(client)

    # --- status ----------------------------------------------------------------------------

    @property
    def observers(self) -> tuple[str, ...]:
        """The names of all observers, running or not: ("o1",)."""
        return cast("tuple[str, ...]", self._remote.call("observers"))

    @property
    def leader(self) -> str | None:
        """The name of the member that leads a majority now; None while none does."""
        return cast("str | None", self._remote.call("leader"))

    url = _blocking(AsyncCluster.url)
    status = _blocking(AsyncCluster.status)
    source = _blocking(AsyncCluster.source)
    index = _blocking(AsyncCluster.index)

    def client(self, **settings: Any) -> SyncClient:
        """Return a new `SyncClient(urls, **settings)`, which is closed with the cluster.

        It has the credentials for `auth` and `tls`, unless `settings` has others. It uses the v2
        API, whose keys are separate from those of v3.
        """
        client = SyncClient(self.urls, **self._client_settings(settings))
        if self._enable_v3:
            explain_v3_keys(cast("Client", client._wrapped))
        self._clients.append(client)
        return client

    @property
    def shared_client(self) -> SyncClient:
        """A client with the default settings, created on first use and then reused."""
        if self._shared is None:
            self._shared = self.client()
        return self._shared

    def async_client(self, **settings: Any) -> Client:
        """Return a new client for the caller's event loop; close it, or use `async with`."""
        client = Client(self.urls, **self._client_settings(settings))
        if self._enable_v3:
            explain_v3_keys(client)
        return client

    def _client_settings(self, given: dict[str, Any]) -> dict[str, Any]:
        return self._credentials.client_settings(given, v3=self._enable_v3)

    # --- operations ------------------------------------------------------------------------

    wait_leader = _blocking(AsyncCluster.wait_leader)
    add_observer = _blocking(AsyncCluster.add_observer)
    wait_observers = _blocking(AsyncCluster.wait_observers)
    kill = _blocking(AsyncCluster.kill)
    kill_leader = _blocking(AsyncCluster.kill_leader)
    stop = _blocking(AsyncCluster.stop)
    restart = _blocking(AsyncCluster.restart)
    pause = _blocking(AsyncCluster.pause)
    resume = _blocking(AsyncCluster.resume)
    partition = _blocking(AsyncCluster.partition)
    heal = _blocking(AsyncCluster.heal)
    advance = _blocking(AsyncCluster.advance)
    reset = _blocking(AsyncCluster.reset)


class Server(_Secured):
    """A single-member cluster, for tests that only need a server."""

    def __init__(
        self,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        port: int = 0,
        enable_v3: bool = False,
        auth: bool | str = False,
        tls: TlsMode = False,
        quota_backend_bytes: int | None = None,
    ) -> None:
        """Start the server. For arguments not listed here, see `Cluster`.

        Args:
            data_dir: The data directory. None keeps the data in memory.
            port: The client port; 0 picks a free one.
        """
        self.cluster = Cluster(
            1,
            data_dir=data_dir,
            ports=(port,),
            enable_v3=enable_v3,
            auth=auth,
            tls=tls,
            quota_backend_bytes=quota_backend_bytes,
        )
        self._credentials = self.cluster._credentials
        self._close_action = self.cluster.close
        self.url = self.cluster.urls[0]
        """The client URL."""
        self.address = self.cluster.addresses[0]
        """The client URL as "host:port", which gRPC clients take."""
        parts = urlsplit(self.url)
        assert parts.hostname is not None
        assert parts.port is not None
        self.host: str = parts.hostname
        """The host of the client URL."""
        self.port: int = parts.port
        """The port of the client URL."""

    def client(self, **settings: Any) -> SyncClient:
        """Return a new `SyncClient(url, **settings)`, which is closed with the server."""
        return self.cluster.client(**settings)

    @property
    def shared_client(self) -> SyncClient:
        """See `Cluster.shared_client`."""
        return self.cluster.shared_client

    def async_client(self, **settings: Any) -> Client:
        """Return a new client for the caller's event loop; close it, or use `async with`."""
        return self.cluster.async_client(**settings)

    def advance(self, seconds: float) -> None:
        """Let time pass for TTLs and v3 leases; see `AsyncCluster.advance`."""
        self.cluster.advance(seconds)

    def reset(self) -> None:
        """Make the server as new, at the same URL; see `AsyncCluster.reset`."""
        self.cluster.reset()

    def pause(self) -> None:
        """Stall the server like a process after SIGSTOP, until `resume`."""
        self.cluster.pause("m1")

    def resume(self) -> None:
        """Let the server continue after `pause`."""
        self.cluster.resume("m1")

    def kill(self) -> None:
        """Kill the server as `kill -9` does; `restart` starts it again with its data."""
        self.cluster.kill("m1")

    def restart(self) -> None:
        """Start the server again at the same URL, and wait until it serves."""
        self.cluster.restart("m1")
        self.cluster.wait_leader()
