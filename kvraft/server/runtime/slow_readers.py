"""Limits the old data that slow readers keep in memory: backups, listings, observers' snapshots.

Each reads a frozen view, which keeps at most what the store held when it was opened. But readers
that began at different times can keep a copy each. The estimate charges removed data to the last
view that was opened before the removal, up to the size of that view:

    view A opens     30 MB removed     view B opens     500 MB removed
    at 100 MB        A keeps 30 MB     at 100 MB        B keeps 100 MB

Beyond the limit, the reader that keeps most is disconnected. Normally the limit is the quota, so a
single reader finishes, however slow it is.
"""

from typing import Final, NamedTuple

from kvraft.core.store.snapshot import SnapshotView
from kvraft.lib.program.logs import logger
lazy from kvraft.core.store.store import Store
lazy from kvraft.core.store.view import FrozenTree

# Readers may keep this much old data even with a tiny quota. Freeing less would not justify
# disconnecting a reader.
MIN_RETAINED_BYTES: Final = 16 << 20

_log = logger("etcdserver")


class _Mark(NamedTuple):
    """One key space at one moment."""

    size_bytes: int
    removed_bytes: int  # cumulative


class _Account:
    """Estimates what views keep of one key space, v2 or v3."""

    def __init__(self, mark: _Mark) -> None:
        self.opened: dict[FrozenTree, _Mark] = {}  # oldest first
        self._now = mark
        # The offset keeps `removed_bytes` cumulative when a snapshot replaces the store. A replaced
        # store counts as removed entirely.
        self._offset_bytes = 0

    def update(self, views: list[FrozenTree], mark: _Mark, *, is_replaced: bool) -> None:
        """Date new views back to the previous update, so that no removal is missed."""
        before = self._now
        if is_replaced:
            self._offset_bytes = before.removed_bytes + before.size_bytes - mark.removed_bytes
        self._now = _Mark(mark.size_bytes, mark.removed_bytes + self._offset_bytes)
        opened = _Mark(max(before.size_bytes, mark.size_bytes), before.removed_bytes)
        for view in views:
            self.opened.setdefault(view, opened)

    def retained(self) -> dict[FrozenTree, int]:
        """Forget the closed views, and return the bytes that are charged to each of the others."""
        self.opened = {view: at for view, at in self.opened.items() if view.is_open}
        charges, until = {}, self._now
        for view, opened in reversed(self.opened.items()):
            removed_bytes = until.removed_bytes - opened.removed_bytes
            charges[view] = min(opened.size_bytes, removed_bytes + view.list_bytes)
            until = opened
        return charges


class SlowReaders:
    """Watches the views of a replica's store, also after a snapshot has replaced that store."""

    def __init__(
        self, store: Store, limit_bytes: int, quota_bytes: int = 0, *, is_shared: bool = False
    ) -> None:
        """A limit of 0 is none. The readers may also use what is left of the quota of v2.

        `is_shared`: v3 counts towards that quota too.
        """
        self._is_shared = is_shared
        self._quota_bytes = quota_bytes
        self._limit_bytes = limit_bytes
        self._views = store.views
        self._v2, self._v3 = _Account(_v2_mark(store)), _Account(_v3_mark(store))

    def enforce_limit(self, store: Store) -> None:
        """Disconnect readers until the others keep no more than the limit; call it at each tick."""
        if not self._limit_bytes:
            return
        is_replaced, self._views = store.views is not self._views, store.views
        views = store.views.all_open()
        snapshots: list[FrozenTree] = [view for view in views if type(view) is SnapshotView]
        self._v2.update(views, _v2_mark(store), is_replaced=is_replaced)
        self._v3.update(snapshots, _v3_mark(store), is_replaced=is_replaced)
        v3_bytes = _v3_mark(store).size_bytes if self._is_shared else 0
        used_bytes = store.keys_bytes + store.history.size_bytes + v3_bytes
        unused_bytes = max(0, self._quota_bytes - used_bytes)
        while self._v2.opened and self._evict_one(self._limit_bytes + unused_bytes):
            pass

    def _evict_one(self, limit_bytes: int) -> bool:
        """Disconnect the reader that keeps most; False if the readers are within the limit."""
        charges = self._v2.retained()
        for view, size_bytes in self._v3.retained().items():
            charges[view] += size_bytes
        for view in [view for view in charges if view.on_evict is None]:
            limit_bytes -= charges.pop(view)  # the member's own snapshot takes precedence
        total_bytes, limit_bytes = sum(charges.values()), max(limit_bytes, MIN_RETAINED_BYTES)
        if total_bytes <= limit_bytes:
            return False
        view = max(charges, key=charges.__getitem__)
        _log.warning(
            "%d slow backups, listings or observers keep %d MB of old data, and %d MB are allowed; "
            "disconnecting the one that keeps most",
            len(charges),
            total_bytes // 10**6,
            limit_bytes // 10**6,
        )
        view.evict()
        return True


def _v2_mark(store: Store) -> _Mark:
    return _Mark(store.keys_bytes, store.views.removed_bytes)


def _v3_mark(store: Store) -> _Mark:
    v3 = store.v3
    return _Mark(0, 0) if v3 is None else _Mark(v3.size_bytes, v3.keyspace.freed_bytes)
