"""A cluster whose members a test can patch."""

from kvraft.client.loopthread import Portal, PortalOwner, SyncProxy, blocking
from kvraft.testing import AsyncCluster


class PatchableCluster(SyncProxy, PortalOwner):
    """Three members in this process, where `monkeypatch` reaches them."""

    def __init__(self, **options) -> None:
        super().__init__(Portal(), AsyncCluster(3, ui="read", **options))
        self._own_portal(self._portal)
        self._portal.on_close(self._wrapped.close)
        self._portal.call(self._wrapped.start)
        self.members = self._wrapped.members

    url = blocking(AsyncCluster.url)
    wait_leader = blocking(AsyncCluster.wait_leader)
    kill = blocking(AsyncCluster.kill)
    pause = blocking(AsyncCluster.pause)
    resume = blocking(AsyncCluster.resume)
    heal = blocking(AsyncCluster.heal)
    add_observer = blocking(AsyncCluster.add_observer)

    def block(self, one: str, other: str, *, both: bool = True) -> None:
        """Cut a single link, which a partition cannot do."""

        async def block() -> None:
            self._wrapped._cluster.links.block(one, other, both=both)

        self._portal.call(block)
