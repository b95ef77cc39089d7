"""`-watch`: one thread per group of resources renders its files whenever their keys change.

So neither a slow command nor a slow lookup delays another group. `Progress` tracks when the next
run is due:

    Progress(0, now_s)                          immediately
    after_change(p, change, now_s)              now, unless the last run has seen that change
    after_change(p, change, now_s, debounce_s)  after `debounce_s`, however many changes follow
    after_run(p, index, None, now_s)            after the next change
    after_run(p, index, retry_s, now_s)         after `retry_s`, because the run failed

Invariant: despite any failures, a run that starts after the last change eventually succeeds.
"""

import logging
import re
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvraft.client.errors import KeyNotFound
from kvraft.errors import KvraftError
from kvraft.layers.confd.backends.listing import (
    Backend,
    Change,
    Closed,
    Digests,
    Listing,
    NextChange,
)
from kvraft.layers.confd.errors import RETRY_S, retry_delay_s
from kvraft.layers.confd.logger import log
from kvraft.layers.confd.resource import Group
from kvraft.layers.confd.update import Updater, read_group, update_watchdog

# How long a shutdown waits for file updates in progress. Most take milliseconds.
SHUTDOWN_GRACE_S: Final = 2.0

type Clock = Callable[[], float]

# The store's index at the end of an error message is ignored when detecting a repeated error.
_INDEX_SUFFIX: Final = re.compile(r" \[\d+\]$")


class Progress(NamedTuple):
    """What a group has rendered, and when its next run is due."""

    store_index: int
    """The last run has seen every change up to this one."""
    due_s: float | None = None
    """When to run next; None: when there is a change."""

    def wait_s(self, now_s: float) -> float | None:
        """Return how long to wait for changes before the next run; None for no limit."""
        return None if self.due_s is None else max(0.0, self.due_s - now_s)


def after_change(
    progress: Progress, change: Change, now_s: float, debounce_s: float = 0.0
) -> Progress:
    if not change.is_resync and change.store_index <= progress.store_index:
        return progress
    due_s = now_s + debounce_s
    if progress.due_s is not None:
        due_s = min(due_s, progress.due_s)
    return Progress(0 if change.is_resync else progress.store_index, due_s)


def after_run(
    progress: Progress, index: int | None, retry_s: float | None, now_s: float
) -> Progress:
    """Record the end of a run, and the index at which it read the keys, if it could."""
    due_s = None if retry_s is None else now_s + retry_s
    return Progress(progress.store_index if index is None else index, due_s)


def keys_of(group: Group) -> list[str]:
    return [key for each in group for key in each.store_keys]


class Watcher:
    """Runs a `GroupWatcher` thread for each group."""

    def __init__(
        self,
        backend: Backend,
        updater: Updater,
        groups: Sequence[Group],
        clock: Clock = time.monotonic,
    ) -> None:
        self._backend = backend
        self._ended = threading.Event()
        self._watched = [
            GroupWatcher(backend, updater, each, self._ended, clock) for each in groups
        ]
        self._threads = [threading.Thread(target=each.run, daemon=True) for each in self._watched]

    def start(self) -> None:
        """Start the threads, each of which renders its files immediately."""
        for thread in self._threads:
            thread.start()

    def end(self) -> None:
        """Start no more runs, and close the backend.

        Runs that have begun get a moment before that: they may hold a lock that others wait for.
        """
        self._ended.set()
        deadline_s = time.monotonic() + SHUTDOWN_GRACE_S
        for each in self._watched:
            if each.running.acquire(timeout=max(0.0, deadline_s - time.monotonic())):
                each.running.release()
        self._backend.close()
        for thread in self._threads:
            thread.join(max(0.0, deadline_s - time.monotonic()))


class GroupWatcher:
    """Keeps one group up to date. Ending `ended`, the backend and the commands ends its waits."""

    def __init__(
        self, backend: Backend, updater: Updater, group: Group, ended: threading.Event, clock: Clock
    ) -> None:
        self._backend = backend
        self._updater = updater
        self._group = group
        self._ended = ended
        self._clock = clock
        self._errors = _ErrorLog()
        # These are the keys of the last run, even if it failed: `Progress` schedules any retry.
        self._rendered: Digests = {}
        self.running = threading.Lock()

    def run(self) -> None:
        """Keep the files up to date until the program ends."""
        wanted = keys_of(self._group)
        while not self._ended.is_set():
            try:
                listings, index = self._initial_read()
                log.info("watching %s from index %d", " ".join(wanted) or "no key", index)
                with self._backend.follow(wanted, index) as next_change:
                    self._follow(listings, index, next_change)
            except Closed:
                return
            except Exception as error:
                # Retry after any error. If this thread exited, its files would become outdated.
                if not self._ended.wait(RETRY_S):
                    known = isinstance(error, KvraftError)
                    log.error("%s", error, exc_info=None if known else error)

    def _initial_read(self) -> tuple[list[Listing] | None, int]:
        """Read the keys (None if some are missing) and the index to watch from, with retries."""
        while True:
            try:
                return read_group(self._backend, self._group)
            except KvraftError as error:
                self._errors.log(error)
                if isinstance(error, KeyNotFound) and error.index:
                    return None, error.index
            if self._ended.wait(RETRY_S):
                raise Closed

    def _follow(self, first: list[Listing] | None, index: int, next_change: NextChange) -> None:
        progress = self._run(Progress(index), first)
        while True:
            change = next_change(progress.wait_s(self._clock()))
            now_s = self._clock()
            if change is not None and change.confirms(self._rendered):
                # No run is needed, but the store's index may have gone back.
                progress = progress._replace(store_index=0)
            elif change is not None:
                progress = after_change(progress, change, now_s, self._group[0].debounce_s or 0.0)
            if progress.wait_s(now_s) == 0:
                progress = self._run(progress)

    def _run(self, progress: Progress, listings: list[Listing] | None = None) -> Progress:
        index = retry_s = None
        try:
            with self.running, update_watchdog():
                if self._ended.is_set():
                    raise Closed
                if listings is None:
                    listings, index = read_group(self._backend, self._group)
                self._updater.make(self._group, listings, self._remember)
            self._errors.clear()
        except KvraftError as error:
            self._errors.log(error)
            retry_s = retry_delay_s(error)
        return after_run(progress, index, retry_s, self._clock())

    def _remember(self, listings: Sequence[Listing]) -> None:
        self._rendered = {key: digest for each in listings for key, digest in each.digests.items()}


class _ErrorLog:
    """Logs the errors of one group; a repeated error is logged once."""

    def __init__(self) -> None:
        self._last = ""

    def log(self, error: KvraftError) -> None:
        text = _INDEX_SUFFIX.sub("", str(error))
        log.log(logging.DEBUG if text == self._last else logging.ERROR, "%s", error)
        self._last = text

    def clear(self) -> None:
        self._last = ""
