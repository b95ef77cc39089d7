"""A cluster for tests, in a background thread, with real URLs and fault injection.

Calls block the calling thread, never the members. Most take a few milliseconds, so asynchronous
tests may make them, too. Any v2 client can use `cluster.urls`, in any thread or process; with
`enable_v3`, so can any v3 client.

`close` stops the members, the clients from `client()` and the thread. The members of one cluster
share a thread, so a busy machine causes no spurious elections.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar
from urllib.parse import urlsplit

from kvraft.client.loopthread import Portal, PortalOwner, SyncProxy, blocking
from kvraft.testing.control import TICK_MS, AsyncCluster

if TYPE_CHECKING:
    from kvraft.client.client import Client
    from kvraft.client.sync import SyncClient

P = ParamSpec("P")
T = TypeVar("T")


def _awaitable(
    method: Callable[Concatenate[AsyncCluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[AwaitableCluster, P], Awaitable[T]]:
    """Wrap a method so that it runs in the cluster's thread."""

    @wraps(method)
    async def call(proxy: AwaitableCluster, /, *args: P.args, **kwargs: P.kwargs) -> T:
        future = proxy._portal.submit(method, proxy._wrapped, *args, **kwargs)
        return await asyncio.wrap_future(future)

    return call


class AwaitableCluster(SyncProxy[AsyncCluster]):
    """The operations of a cluster in another thread, to be awaited in the caller's event loop."""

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


class Cluster(SyncProxy[AsyncCluster], PortalOwner):
    """A cluster in a background thread; calls inject or heal a fault and wait for the effect.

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
    ) -> None:
        """Start `size` members named m1, m2, ..., and wait until one of them leads.

        `data_dir`: the data directory; None keeps the data in memory. `ports`: the members' client
        ports; None, or 0 for a single member, picks free ones. `tick_ms`: the heartbeat interval;
        the election timeout is ten of them. `ui` and `enable_v3`: see `kvraft.Node`.

        Raises ControlError, and OSError for a port that is in use.
        """
        cluster = AsyncCluster(
            size, data_dir=data_dir, ports=ports, tick_ms=tick_ms, ui=ui, enable_v3=enable_v3
        )
        portal = Portal("kvraft-testing")
        super().__init__(portal, cluster)
        self._own_portal(portal)
        self._clients: list[SyncClient] = []
        self._shared: SyncClient | None = None
        portal.on_close(cluster.close)
        try:
            portal.call(cluster.start)
        except BaseException:
            self.close()
            raise
        self.members = cluster.members
        self.urls = cluster.urls
        self.addresses = cluster.addresses
        self.aio = AwaitableCluster(portal, cluster)
        """The same operations for `await`, from any event loop."""

    def close(self) -> None:
        """Stop the cluster and close its clients; a second call does nothing."""
        clients, self._clients = self._clients, []
        for client in clients:
            client.close()
        super().close()

    # --- status ----------------------------------------------------------------------------

    @property
    def observers(self) -> tuple[str, ...]:
        """The names of all observers, running or not: ("o1",)."""
        return self._portal.call(lambda: self._wrapped.observers)

    @property
    def leader(self) -> str | None:
        """The name of the member that leads a majority now; None while none does."""
        return self._portal.call(lambda: self._wrapped.leader)

    url = blocking(AsyncCluster.url)
    status = blocking(AsyncCluster.status)
    source = blocking(AsyncCluster.source)
    index = blocking(AsyncCluster.index)

    def client(self, **settings: Any) -> SyncClient:
        """Return a new `SyncClient(urls, **settings)`, which is closed with the cluster."""
        from kvraft.client.sync import SyncClient

        client = SyncClient(self.urls, **settings)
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
        return self._wrapped.client(**settings)

    # --- operations ------------------------------------------------------------------------

    wait_leader = blocking(AsyncCluster.wait_leader)
    add_observer = blocking(AsyncCluster.add_observer)
    wait_observers = blocking(AsyncCluster.wait_observers)
    kill = blocking(AsyncCluster.kill)
    kill_leader = blocking(AsyncCluster.kill_leader)
    stop = blocking(AsyncCluster.stop)
    restart = blocking(AsyncCluster.restart)
    pause = blocking(AsyncCluster.pause)
    resume = blocking(AsyncCluster.resume)
    partition = blocking(AsyncCluster.partition)
    heal = blocking(AsyncCluster.heal)
    advance = blocking(AsyncCluster.advance)


class Server(PortalOwner):
    """A single-member cluster, for tests that only need a server."""

    def __init__(
        self,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        port: int = 0,
        enable_v3: bool = False,
    ) -> None:
        """Start the server; by default with its data in memory, and at a free port."""
        self.cluster = Cluster(1, data_dir=data_dir, ports=(port,), enable_v3=enable_v3)
        self._close_action = self.cluster.close
        (self.url,) = self.cluster.urls
        (self.address,) = self.cluster.addresses
        parts = urlsplit(self.url)
        assert parts.hostname is not None
        assert parts.port is not None
        self.host: str = parts.hostname
        self.port: int = parts.port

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
