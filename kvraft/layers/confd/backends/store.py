"""Keys from a store with the v2 API.

Importing the client library makes a `-onetime` run a third slower. So reads begin as single plain
requests to one member. Any response but a simple success loads the client, which handles failover,
TLS, passwords and retries.
"""

import os
import posixpath
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

from kvraft.client import requests, responses
from kvraft.client.errors import ClientError, KeyNotFound, NotADirectory, Unauthorized
from kvraft.client.model import KeyNode, Result, Resync, WatchEvent
from kvraft.client.responses import ApiResponse, Disposition
from kvraft.client.tree import is_within, parent_of
from kvraft.layers.confd.backends.listing import (
    BackendError,
    Change,
    Closed,
    Digests,
    Listing,
    MergedChanges,
    NextChange,
    Read,
)
from kvraft.layers.confd.logger import log
from kvraft.lib import system
from kvraft.lib.http import blocking
from kvraft.lib.http.message import (
    MAX_RESPONSE_BYTES,
    ConnectError,
    ConnectionLost,
    Headers,
    encode_end_to_end_headers,
)
from kvraft.lib.program import watchdog
lazy from kvraft.client.client import Client, allow_slow_reads
lazy from kvraft.client.loopthread import Portal
lazy from kvraft.client.sync import SyncClient
lazy from kvraft.client.sync_recipes import SyncLock
lazy from kvraft.client.watcher import resync_on_reconnect

# The timeout of `get_once`. It is short, because a failed read is repeated with the client library,
# which can try the other members.
PLAIN_READ_TIMEOUT_S: Final = 3.0
# `_read_consistently` gives up after rereading the trees this many times, because several trees
# that keep changing may never yield a consistent snapshot.
SNAPSHOT_PASSES: Final = 5
# If the watched keys exceed this number, or half the limit of open files, they share watches of
# their parents. Each watch takes a connection, and a member may accept fewer than 1,000.
MAX_KEY_WATCHES: Final = 500
# The watches must leave this many descriptors free for reads, staged files and commands. If the
# limit of open files is less than twice this number, they must leave half of the descriptors free.
SPARE_DESCRIPTORS: Final = 100


class _ClientThread:
    """A client in a thread of its own."""

    def __init__(self, client: Client) -> None:
        self.client = allow_slow_reads(client)
        self.portal = Portal("confd-client")
        self.portal.submit(watchdog.watch_loop)
        self.blocking = SyncClient.within(self.portal, client)


class _Follower(MergedChanges):
    """The changes of some keys."""

    def __init__(self, wanted: Sequence[str]) -> None:
        super().__init__()
        self._wanted = set(wanted)
        self._parents = {parent for key in wanted for parent in _parents(key)}

    def is_affected(self, key: str, parents: Sequence[str]) -> bool:
        """Whether a changed key is a wanted one, or is above or below one."""
        return key in self._wanted or key in self._parents or not self._wanted.isdisjoint(parents)

    def digests(self, root: str, tree: _Tree) -> Digests:
        """Hash the wanted keys that a recursive read of `root` covers."""
        return {
            key: _digest(tree.nodes[key]) if key in tree.nodes else None
            for key in self._wanted
            if is_within(key, root) and _covers(root, key)
        }


class _Feed:
    """One recursive watch, for any number of followers."""

    def __init__(self, connected: _ClientThread, key: str, index: int) -> None:
        self.error: Exception | None = None
        """Why the watch has ended."""
        self._lock = threading.Lock()
        self._followers: set[_Follower] = set()
        self._index = index
        self.cancel = connected.portal.submit(self._listen, connected.client, key).cancel

    @contextmanager
    def following(self, follower: _Follower, index: int) -> Iterator[None]:
        """Report the changes after this index to a follower."""
        with self._lock:
            self._followers.add(follower)
            # If the indexes differ, make the follower reread its keys: it may have missed changes,
            # or the store's index may have been reset.
            if index != self._index:
                follower.put(Change(self._index, is_resync=True))
            if self.error:
                follower.fail(self.error)
        try:
            yield
        finally:
            with self._lock:
                self._followers.remove(follower)

    async def _listen(self, client: Client, key: str) -> None:
        end: Exception = Closed()
        try:
            watch = client.watch(key, recursive=True, after_index=self._index)
            async with resync_on_reconnect(watch):
                async for event in watch:
                    self._report(key, event)
        except Exception as error:
            # Pass the error to the followers, so that they retry. `Closed` would make them exit.
            end = error
        finally:
            with self._lock:
                self.error = end
                for follower in self._followers:
                    follower.fail(end)

    def _report(self, root: str, event: WatchEvent | Resync) -> None:
        with self._lock:
            self._index, followers = event.index, list(self._followers)
        if isinstance(event, Resync):
            tree = _tree_of(event.node, event.index)
            for each in followers:
                each.put(Change(event.index, is_resync=True, digests=each.digests(root, tree)))
        else:
            parents = list(_parents(event.key))
            for each in followers:
                if each.is_affected(event.key, parents):
                    each.put(Change(event.index))


class _Tree(NamedTuple):
    """The result of one recursive read: its files and directories, by key."""

    nodes: dict[str, KeyNode]
    store_index: int

    def versions(self) -> dict[str, tuple[str | None, int]]:
        return {key: (node.value, node.modified_index) for key, node in self.nodes.items()}


def _tree_of(root: KeyNode | None, index: int) -> _Tree:
    return _Tree({node.key: node for node in root.walk()} if root else {}, index)


def _digest(root: KeyNode) -> int:
    """Hash a subtree. It includes indices, because writing the same value again forces a run."""
    # Refreshing a TTL changes the modified index, but must not force a run.
    versions = (
        (node.key, node.value, node.created_index if node.expiration else node.modified_index)
        for node in root.walk()
    )
    return hash(frozenset(versions))


def _listing_of(found: dict[str, KeyNode], index: int) -> Listing:
    nodes = (node for root in found.values() for node in root.walk())
    values = {node.key: node.value or "" for node in nodes if not node.dir}
    return Listing(values, index, {key: _digest(root) for key, root in found.items()})


class Store:
    """The backend `etcd`."""

    def __init__(self, nodes: Sequence[str], connect: Callable[[], Client], plain: bool) -> None:
        """Set up without connecting. `connect` makes the client; `plain`: no password or TLS."""
        self._node = nodes[int.from_bytes(os.urandom(4), "big") % len(nodes)]
        self._connect = connect
        self._allows_plain_requests = plain
        self._lock = threading.Lock()
        self._client_thread: _ClientThread | None = None
        self._closed = False
        self._has_checked_version = False
        self._shared_feeds: dict[str, _Feed | None] = {}  # by key; None until the first use

    def read(self, wanted: Sequence[str]) -> Listing:
        """Read the keys. The index is that of the oldest read, since later ones may have more."""
        results = {key: self._read(key) for key in wanted}
        index = min((result.etcd_index for result in results.values()), default=0)
        return _listing_of({key: result.node for key, result in results.items()}, index)

    def snapshot(self, wanted: Sequence[str]) -> Read:
        """Take a consistent snapshot, though only a single request of the v2 API is atomic."""
        roots = outermost_keys(wanted)
        trees = self._read_consistently(roots)
        if trees is None:
            # The common parent is the last resort, as it may be much larger, or forbidden.
            with suppress(Unauthorized):
                trees = self._read_consistently(
                    outermost_keys([posixpath.commonpath(roots), *roots])
                )
        if trees is None:
            raise BackendError(
                f"cannot read {', '.join(roots)} at one index: they keep changing; move them into "
                "one directory that this user may read, with no hidden names below it"
            )
        return partial(_read_from_snapshot, trees)

    def _read_consistently(self, roots: list[str]) -> dict[str, _Tree] | None:
        """Read the trees as they all were at one index; None if several of them keep changing."""
        trees = {root: self._read_tree(root) for root in roots}
        if len({tree.store_index for tree in trees.values()}) <= 1:
            return trees
        # A read is consistent with the other trees if each is the same before and after it.
        unchanged = 0
        for root in roots * SNAPSHOT_PASSES:
            before, trees[root] = trees[root], self._read_tree(root)
            unchanged = unchanged + 1 if trees[root].versions() == before.versions() else 0
            if unchanged == len(roots) - 1:
                return trees
        return None

    def _read_tree(self, root: str) -> _Tree:
        try:
            result = self._read(root)
        except (KeyNotFound, NotADirectory) as error:
            return _Tree({}, error.index)
        return _tree_of(result.node, result.etcd_index)

    def plan_watches(self, groups: Sequence[Sequence[str]]) -> None:
        """Prepare to `follow` each of these lists of keys. Raises ClientError, BackendError.

        If there are too many keys for a connection each, they share watches of their parents. The
        deepest parents come first, as a higher one may be much busier, or forbidden.
        """
        limit = system.descriptor_limit()
        most = min(MAX_KEY_WATCHES, limit // 2)
        if sum(len(outermost_keys(wanted)) for wanted in groups) <= most:
            return
        # Switch to the client library, which limits its connections. `get_once` would open a
        # connection for every thread that reads.
        self._ensure_client()
        keys = outermost_keys([key for wanted in groups for key in wanted])
        for depth in range(max(key.count("/") for key in keys), 0, -1):
            if len(keys) > most:
                below = Counter("/".join(key.split("/")[:depth]) or "/" for key in keys)
                parents = [key for key, count in below.items() if count > 1 and self._may_read(key)]
                keys = outermost_keys([*parents, *keys])
        if len(keys) > max(most, limit - SPARE_DESCRIPTORS):
            raise BackendError(
                f"cannot open {len(keys)} watches: the limit of open files is {limit}; raise it to "
                f"{len(keys) + SPARE_DESCRIPTORS} (ulimit -n, LimitNOFILE=), or let this user read "
                "the directories of the keys (/app*, not /app/*)"
            )
        self._shared_feeds = dict.fromkeys(keys)

    def _may_read(self, directory: str) -> bool:
        try:
            self._read_tree(directory)
        except Unauthorized:
            return False
        return True

    @contextmanager
    def follow(self, wanted: Sequence[str], index: int) -> Iterator[NextChange]:
        connected, follower = self._ensure_client(), _Follower(wanted)
        shared = [each for key in wanted for each in _parents(key) if each in self._shared_feeds]
        with ExitStack() as stack:
            for key in outermost_keys([*shared, *wanted]):
                with self._lock:
                    feed = self._shared_feeds.get(key)
                    if feed is None or feed.error:
                        feed = _Feed(connected, key, index)
                        if key in self._shared_feeds:
                            self._shared_feeds[key] = feed
                        else:
                            stack.callback(feed.cancel)
                stack.enter_context(feed.following(follower, index))
            yield follower.wait

    def lock(self, key: str, ttl: int) -> AbstractContextManager[SyncLock]:
        """Hold this key while the block runs; waits until it is free."""
        directory, _, name = key.rpartition("/")
        return self._ensure_client().blocking.lock(name, ttl=ttl, directory=directory or "/")

    def close(self) -> None:
        with self._lock:
            self._closed = True
            connected = self._client_thread
        if connected is not None:
            connected.portal.close()

    def _ensure_client(self) -> _ClientThread:
        with self._lock:
            if self._closed:
                raise Closed
            if self._client_thread is None:
                self._client_thread = _ClientThread(self._connect())
            return self._client_thread

    def _read(self, key: str) -> Result:
        """Read a key recursively and linearizably. Raises ClientError."""
        try:
            return self._get(key)
        except KeyNotFound:
            if not self._has_checked_version:
                self._has_checked_version = True
                if self._serves_v3():
                    log.warning(
                        "%s is not among the v2 keys; kvraft-confd does not see keys that were "
                        "written with the v3 API",
                        key,
                    )
            raise

    def _serves_v3(self) -> bool:
        if self._client_thread is None:
            response = get_once(self._node, "/version")
            return response is not None and b'"etcdserver":"3.' in response.body
        try:
            return str(self._client_thread.blocking.version().get("etcdserver")).startswith("3.")
        except ClientError:
            return False

    def _get(self, key: str) -> Result:
        if self._client_thread is None and self._allows_plain_requests:
            target = requests.get(key, recursive=True, sorted_=True, quorum=True).target
            response = get_once(self._node, target)
            if (
                response
                and responses.classify(response.status, response.body)[0] is Disposition.FINAL
            ):
                with responses.parsing(response):
                    return responses.result_of(response)
        return self._ensure_client().blocking.get(key, recursive=True, sorted=True, quorum=True)


def _read_from_snapshot(trees: dict[str, _Tree], wanted: Sequence[str]) -> Listing:
    """Read keys from a snapshot. Raises KeyNotFound."""
    index = min((tree.store_index for tree in trees.values()), default=0)
    found = {}
    for key in wanted:
        around = (trees[root].nodes for root in (key, *_parents(key)) if root in trees)
        nodes = next((each for each in around if key in each), None)
        if nodes is None:
            raise KeyNotFound(100, "Key not found", key, index)
        found[key] = nodes[key]
    return _listing_of(found, index)


def get_once(url: str, target: str) -> ApiResponse | None:
    """Send one GET to the member at `url`; None on any failure, which the client then diagnoses."""
    if not url.startswith("http://") or "@" in url or "/" in url[7:].rstrip("/"):
        return None
    try:
        with closing(blocking.get(url, target, PLAIN_READ_TIMEOUT_S)) as connection:
            body = connection.read_all(PLAIN_READ_TIMEOUT_S, MAX_RESPONSE_BYTES)
            head = connection.response
            return ApiResponse(
                head.status, Headers(encode_end_to_end_headers(head.fields)), body, url
            )
    except ConnectError, ConnectionLost:
        return None


def outermost_keys(keys: Sequence[str]) -> list[str]:
    """Drop the keys that a recursive watch of another key already covers."""
    listed = dict.fromkeys(keys)
    return [
        key
        for key in listed
        if not any(above in listed and _covers(above, key) for above in _parents(key))
    ]


def _covers(parent: str, key: str) -> bool:
    """Whether a recursive watch of a key's parent shows the key; it does not show hidden ones."""
    return "/_" not in key.removeprefix(parent.rstrip("/"))


def _parents(key: str) -> Iterator[str]:
    """Yield all directories above a key."""
    while key != "/":
        yield (key := parent_of(key))
