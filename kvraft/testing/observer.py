"""An observer in this process, with the same fault injection as the members that it follows.

It runs the server of `kvraft --proxy observe`. But the cluster supplies the reachable members, so
it needs no data directory, and can be partitioned.
"""

from collections.abc import Callable, Sequence

from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.settings import ServerSettings
from kvraft.server.monitoring.status import status_of
from kvraft.server.observer.server import ObserverServer
from kvraft.server.proxy.main import MemberUrls
lazy from kvraft.embedded.node import Node

type ReachableMembers = Callable[[], Sequence[Node]]
"""Returns the members that are not cut off, running or not."""


class Observer:
    """One observer, with the part of the interface of `Node` that `AsyncCluster` uses."""

    def __init__(
        self,
        name: str,
        client_url: str,
        ui: str,
        enable_v3: bool,
        reachable_members: ReachableMembers,
    ) -> None:
        self.name = name
        self.client_url = client_url
        self.failed: BaseException | None = None
        """The fatal error that stopped the observer, if any."""
        self.paused = False
        # As at the members, auth in one API does not close the other.
        settings = _settings(name, client_url, ui)
        self._settings = settings._replace(enable_v3=enable_v3, enable_v2=True)
        self._reachable_members = reachable_members
        self._server: ObserverServer | None = None

    @property
    def running(self) -> bool:
        return self._server is not None and self.failed is None

    @property
    def raft_term(self) -> int:
        """The latest term that the observer has seen."""
        return status_of(self._running_server().state.replica).term

    @property
    def raft_index(self) -> int:
        """The index of the last log entry that the observer has applied."""
        return self._running_server().state.replica.applied_index

    @property
    def etcd_index(self) -> int:
        return self._running_server().state.replica.store.index

    @property
    def source(self) -> str | None:
        """The name of the member that the observer follows; None while it is looking for one."""
        url = self._running_server().follower.search.url
        return next(
            (node.name for node in self._reachable_members() if url and _observer_url(node) == url),
            None,
        )

    async def start(self) -> None:
        """Start empty, like a restarted observer process. Raises OSError."""
        await self.kill()
        self.failed = None
        self.paused = False
        server = ObserverServer(self._settings, (), self._fail, members=self._member_urls)
        await server.start()
        self._server = server

    async def stop(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            await server.stop()

    async def kill(self) -> None:
        """Stop immediately. Idempotent."""
        if self._server is not None:
            self._server.abort()
        await self.stop()

    def pause(self) -> None:
        """Stall: read nothing and send no responses."""
        self.paused = True
        self._running_server().pause()

    async def resume(self) -> None:
        """Process what clients have sent meanwhile, and catch up with the source."""
        self.paused = False
        await self._running_server().resume()

    async def refresh_sources(self) -> None:
        """React to a change of the reachable members."""
        await self._running_server().refresh_sources()

    def _member_urls(self) -> MemberUrls:
        nodes = self._reachable_members()
        return MemberUrls(
            peer_urls=tuple(url for node in nodes if (url := _observer_url(node))),
            client_urls=tuple(node.client_url for node in nodes if node.client_url),
        )

    def _running_server(self) -> ObserverServer:
        assert self._server is not None, "it runs"
        return self._server

    def _fail(self, error: BaseException) -> None:
        self.failed = self.failed or error
        if self._server is not None:
            self._server.abort()


def _observer_url(node: Node) -> str:
    """Return the URL at which observers follow a member; empty if the member is not running."""
    return node.running_member.observer_url if node.running else ""


def _settings(name: str, client_url: str, ui: str) -> ServerSettings:
    """Build an observer's settings by parsing the equivalent command line."""
    flags = [
        "--proxy=observe",
        f"--name={name}",
        f"--listen-client-urls={client_url}",
        f"--ui={ui}",
    ]
    settings = server_settings.parse(flags, {})
    assert isinstance(settings, ServerSettings), settings
    return settings
