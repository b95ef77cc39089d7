"""The clients' watches: read promptly, slowly or never, and resumed where they ended."""

import json
from collections.abc import Callable
from functools import lru_cache
lazy import random

from jepsen_like.base import MILLISECOND_NS, Violation
from jepsen_like.check.history import Delivered, History, Watch
from kvraft.core.store import limits
from kvraft.core.store.errors import ErrorKind, StoreError
lazy from jepsen_like.sim.cluster import Cluster, Source
lazy from kvraft.core.store.watch import Watcher

WATCHED = (b"/", b"/r", b"/r/k0", b"/d", b"/d/s", b"/d/s/a", b"/t", b"/t/a", b"/q", b"/_x")
MAX_WATCHES = 300  # of one run
# A client that is cut off tries to read its events again after this time.
STUCK_NS = 500 * MILLISECOND_NS
RESUME_NS = 50 * MILLISECOND_NS
NEVER = -1
OLDEST = limits.HISTORY_EVENTS - 1  # changes ago: the oldest that is guaranteed
MOST_EVENTS = limits.HISTORY_EVENTS + limits.WATCH_QUEUE  # may wait for one client


class ClientWatches:
    def __init__(self, cluster: Cluster, history: History, rng: random.Random) -> None:
        self._cluster = cluster
        self._watches = history.watches
        self._rng = rng
        self.stopped: Callable[[], bool] = lambda: False

    def begin(self, member: Source) -> None:
        """Start a watch on a random path, from now or from some changes ago."""
        rng, config = self._rng, self._cluster.config
        watch = self._new(member, rng.choice(WATCHED))
        if watch is None:
            return
        watch.recursive = rng.random() < 0.6
        watch.stream = rng.random() < 0.7
        back = rng.choice((0, 0, 1, 10, 100, OLDEST, OLDEST + 1, 1100))
        slow_ns = 0
        if rng.random() < config.slow_watch_share:
            slow_ns = rng.choice((500, 3000)) * MILLISECOND_NS
        if rng.random() < config.abandoned_watch_share:
            slow_ns = NEVER

        def since() -> int:
            return max(1, member.replica.store.index - back) if back else 0

        self._register(member, watch, since, slow_ns)

    def _new(self, member: Source, path: bytes) -> Watch | None:
        cut_off = member.number in self._cluster.without_clients
        if cut_off or not member.up or not member.accepting():
            return None
        if len(self._watches) >= MAX_WATCHES:
            return None
        return Watch(len(self._watches), member.number, path)

    def _register(
        self, member: Source, watch: Watch, since: Callable[[], int], slow_ns: int
    ) -> None:
        def register() -> None:
            store = member.replica.store
            first = since()
            watch.number = len(self._watches)
            watch.registered_index = store.index
            watch.first_index = first or store.index + 1
            self._watches.append(watch)
            try:
                watcher = store.watch(watch.path, watch.recursive, watch.stream, first)
            except StoreError as error:
                assert error.kind is ErrorKind.HISTORY_CLEARED
                watch.refused_cause = error.cause
                self._resume_later(watch, error.index + 1)
                return
            owner = WatchOwner(member, watch, slow_ns, self._ended)
            watcher.owner = owner
            self._cluster.own(member, owner)
            owner.watch_ready(watcher)

        member.deliver(member.incarnation, register)

    # --- resuming -------------------------------------------------------------------------

    def _ended(self, watch: Watch) -> None:
        """The stream has ended: continue after the last event."""
        last = watch.events[-1].index + 1 if watch.events else watch.first_index
        self._resume_later(watch, last)

    def _resume_later(self, old: Watch, index: int) -> None:
        """Sometimes resume the watch from this index, at any member or observer."""
        world, config = self._cluster.world, self._cluster.config
        if self._rng.random() >= config.resumed_watch_share:
            return

        def again() -> None:
            running: list[Source] = [*self._cluster.running()]
            running += [one for one in self._cluster.observers.values() if one.up]
            if self.stopped() or not running:
                return
            member = self._rng.choice(running)
            watch = self._new(member, old.path)
            if watch is not None:
                world.faults["watch resumed"] += 1
                watch.recursive, watch.stream = old.recursive, old.stream
                self._register(member, watch, lambda: index, 0)

        world.after(RESUME_NS, again)


class WatchOwner:
    """The owner of a watcher, as production calls it."""

    def __init__(
        self, member: Source, watch: Watch, slow_ns: int, ended: Callable[[Watch], None]
    ) -> None:
        self._member = member
        self._incarnation = member.incarnation
        self._slow_ns = slow_ns
        self._drain_scheduled = False
        self._ended = ended
        self.watch = watch
        self.watcher: Watcher | None = None

    def watch_ready(self, watcher: Watcher) -> None:
        self.watcher = watcher
        if len(watcher.events) > MOST_EVENTS:
            raise Violation(f"{len(watcher.events)} events wait: {self.watch.describe()}")
        if self._slow_ns == NEVER:
            return
        if self._slow_ns or self._stuck():
            self._drain_in(self._slow_ns or STUCK_NS)
        else:
            self.drain()

    def _stuck(self) -> bool:
        return self._member.number in self._member.cluster.without_clients

    def _drain_in(self, delay_ns: int) -> None:
        if not self._drain_scheduled:
            self._drain_scheduled = True
            self._member.world.after(delay_ns, self._drain_later)

    def _drain_later(self) -> None:
        self._drain_scheduled = False
        if not self._member.is_running(self._incarnation):
            return
        if self._stuck():
            self._drain_in(STUCK_NS)
        else:
            self.drain()

    def drain(self) -> None:
        watcher, watch = self.watcher, self.watch
        if watcher is None or watch.ended:
            return
        watch.recalled_index = watcher.start_index
        self._check_overflow(watcher)
        while watcher.events:
            watch.events.append(_delivered(watcher.events.popleft().body()))
        if watcher.overflowed:
            watch.ended = "overflow"
        elif watcher.closed and watch.stream:
            watch.ended = "closed"
        if watch.ended:
            self._ended(watch)

    def _check_overflow(self, watcher: Watcher) -> None:
        """A watch may end early only if a whole queue of new events waited, unless the member has
        received a snapshot meanwhile."""
        watch = self.watch
        if watcher.overflowed and watcher.start_index == watch.registered_index:
            waiting = sum(event.index > watcher.start_index for event in watcher.events)
            if waiting < limits.WATCH_QUEUE:
                raise Violation(f"closed while {waiting} events waited: {watch.describe()}")

    def member_ended(self) -> None:
        if not self.watch.ended:
            self.watch.ended = "crash"
            self._ended(self.watch)


@lru_cache(limits.HISTORY_EVENTS)  # many watchers receive the same events
def _delivered(body: bytes) -> Delivered:
    document = json.loads(body)
    node, previous = document["node"], document.get("prevNode", {})
    before = previous.get("value")
    return Delivered(
        node["modifiedIndex"],
        document["action"],
        node["key"].encode(),
        None if before is None else before.encode(),
    )
