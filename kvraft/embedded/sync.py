"""Blocking versions of `Node` and `Cluster`, for applications without an event loop.

    with kvraft.SyncNode("/var/lib/app") as node:
        node.set("/config/colour", "blue")

A background thread runs the event loop. Several threads may call. A node that is not closed is
stopped when the process exits; after a fork, only the parent can use it.
"""

import asyncio
import os
from collections.abc import Callable
from typing import Any, Concatenate, Self

from kvraft.client.loopthread import Portal, PortalOwner, SyncProxy, blocking
from kvraft.client.sync import SyncClient, SyncKeyOperations
from kvraft.core.store.machine import Machine
from kvraft.embedded.cluster import Cluster, Links
from kvraft.embedded.node import Node


def _same_arguments[**P](
    _constructor: Callable[Concatenate[Any, P], None],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, P], None]]:
    """Tell type checkers and editors that a constructor takes the arguments of another."""
    return lambda constructor: constructor


class SyncMember(SyncKeyOperations):
    """The blocking interface of a node in a background thread; see `Node` for each method."""

    def __init__(self, portal: Portal, node: Node) -> None:
        super().__init__(portal, node)
        self.node = node
        """The node itself, which belongs to the event loop of the background thread."""

    start = blocking(Node.start)
    stop = blocking(Node.stop)
    kill = blocking(Node.kill)
    pause = blocking(Node.pause)
    resume = blocking(Node.resume)
    wait_ready = blocking(Node.wait_ready)
    leave = blocking(Node.leave)
    submit = blocking(Node.submit)
    read_barrier = blocking(Node.read_barrier)
    members = blocking(Node.members)
    leader = blocking(Node.leader)
    health = blocking(Node.health)
    version = blocking(Node.version)
    self_stats = blocking(Node.self_stats)

    def client(self, **settings: Any) -> SyncClient:
        """Return a blocking in-memory client of this node; see `Node.client`."""
        return SyncClient.within(self._portal, self._portal.call(self.node.client, **settings))

    # Any thread may read these single values.

    @property
    def name(self) -> str:
        """The member's name."""
        return self.node.name

    @property
    def id(self) -> str:
        """The member's hexadecimal id, as in the members API; empty before the first start."""
        return self.node.id

    @property
    def running(self) -> bool:
        """Whether the node has been started, and has neither stopped nor failed."""
        return self.node.running

    @property
    def failed(self) -> BaseException | None:
        """The fatal error that stopped the node, such as a StorageError or NodeRemoved; or None."""
        return self.node.failed

    @property
    def client_url(self) -> str | None:
        """The (first) advertised client URL; None if there is no client listener."""
        return self.node.client_url

    @property
    def peer_url(self) -> str | None:
        """The (first) advertised peer URL; None if there is no peer listener."""
        return self.node.peer_url

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself the leader."""
        return self.node.is_leader

    @property
    def leader_id(self) -> str | None:
        """The id of the leader that this node knows of, or None."""
        return self.node.leader_id

    @property
    def etcd_index(self) -> int:
        """The store's current index; a watch with this `after_index` misses no later change."""
        return self.node.etcd_index

    @property
    def raft_index(self) -> int:
        """The index of the last log entry that this node has applied."""
        return self.node.raft_index

    @property
    def raft_term(self) -> int:
        """The term of the last log entry that this node has applied."""
        return self.node.raft_term

    @property
    def state_machine(self) -> Machine | None:
        """The state machine. The background thread changes it, so protect its state with a lock."""
        return self.node.state_machine


class _StartOnEnter(PortalOwner):
    """Adds a `with` that calls `start`, and `close` if that fails."""

    def start(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self


class SyncNode(SyncMember, _StartOnEnter):
    """A `SyncMember` with its own background thread. `with` starts it; `close` ends the thread."""

    @_same_arguments(Node.__init__)
    def __init__(self, data_dir: str | os.PathLike[str] | None = None, **settings: Any) -> None:
        """Arguments as for `Node`."""
        portal = Portal("kvraft-node")
        super().__init__(portal, Node(data_dir, **settings))
        portal.on_close(self.node.stop)
        portal.on_close(self.node._key_owners.close)
        portal.on_abandon(self.node._key_owners.abandon)
        self._own_portal(portal)


class SyncLinks(SyncProxy[Links]):
    """The blocking interface of `Links`; its methods take nodes or their names."""

    block = blocking(Links.block)
    unblock = blocking(Links.unblock)
    partition = blocking(Links.partition)
    isolate = blocking(Links.isolate)
    heal = blocking(Links.heal)


class SyncCluster(SyncProxy[Cluster], _StartOnEnter):
    """Several members in one background thread; see `Cluster` for each method."""

    @_same_arguments(Cluster.__init__)
    def __init__(
        self, size: int = 3, data_dir: str | os.PathLike[str] | None = None, **settings: Any
    ) -> None:
        """Arguments as for `Cluster`."""
        portal = Portal("kvraft-cluster")
        self.cluster = cluster = Cluster(size, data_dir, **settings)
        """The cluster itself, which belongs to the event loop of the background thread."""
        super().__init__(portal, cluster)
        self._members = {node: SyncMember(portal, node) for node in cluster.nodes}
        self.links = SyncLinks(portal, cluster.links)
        """The blocking version of `Links`."""

        async def release() -> None:
            await asyncio.gather(*(node._key_owners.close() for node in cluster.nodes))

        def abandon() -> None:
            for node in cluster.nodes:
                node._key_owners.abandon()

        portal.on_close(cluster.stop)
        portal.on_close(release)
        portal.on_abandon(abandon)
        self._own_portal(portal)

    start = blocking(Cluster.start)
    stop = blocking(Cluster.stop)
    wait_ready = blocking(Cluster.wait_ready)
    remove = blocking(Cluster.remove)
    kill = blocking(Cluster.kill)
    restart = blocking(Cluster.restart)

    @property
    def nodes(self) -> list[SyncMember]:
        """All members, running or not."""
        return [self._member(node) for node in self.cluster.nodes]

    def __getitem__(self, name: str) -> SyncMember:
        """Return the member of that name. Raises KeyError."""
        return self._member(self.cluster[name])

    @property
    def client_urls(self) -> list[str]:
        """The members' client URLs, in the order of `nodes`; empty without sockets."""
        return self.cluster.client_urls

    def leader(self) -> SyncMember:
        """Return the leader. Raises LookupError if there is none; see `Cluster.leader`."""
        return self._member(self._portal.call(self.cluster.leader))

    def wait_leader(
        self, timeout_s: float | None = None, *, other_than: SyncMember | None = None
    ) -> SyncMember:
        """Wait for a leader that is not `other_than`; see `Cluster.wait_leader`."""
        old = None if other_than is None else other_than.node
        leader = self._portal.call(self.cluster.wait_leader, timeout_s, other_than=old)
        return self._member(leader)

    def client(self, **settings: Any) -> SyncClient:
        """Return a blocking client of all members; see `Cluster.client`."""
        return SyncClient.within(self._portal, self._portal.call(self.cluster.client, **settings))

    def add(self) -> SyncMember:
        """Add a member, start it, and wait until it serves; see `Cluster.add`."""
        return self._member(self._portal.call(self.cluster.add))

    def _member(self, node: Node) -> SyncMember:
        return self._members.setdefault(node, SyncMember(self._portal, node))
