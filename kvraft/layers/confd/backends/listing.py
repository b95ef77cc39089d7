"""The interface of all backends: listings of keys, and their changes."""

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from kvraft.errors import CallerError


class BackendError(CallerError):
    """The keys cannot be read."""


class Closed(Exception):
    """The backend was closed, so there will be no more changes."""


type Digests = Mapping[str, int | None]
"""For each wanted key, a hash of it and of all keys below it; None or no entry if it is missing."""


class Listing(NamedTuple):
    """Keys with their values. Changes after `store_index` may be missing."""

    values: Mapping[str, str]
    store_index: int = 0
    digests: Digests = frozendict()


class Change(NamedTuple):
    """A change of keys. A resync counts whatever its index, since indices may have restarted."""

    store_index: int
    is_resync: bool = False
    digests: Digests | None = None
    """What a resync has read; None if there may be a change that this would not show."""

    def confirms(self, rendered: Digests) -> bool:
        """Whether this is a resync that has found the keys as they were rendered."""
        return self.digests is not None and all(
            digest == rendered.get(key) for key, digest in self.digests.items()
        )


type NextChange = Callable[[float | None], Change | None]
"""Waits at most so many seconds for a change; None if there was none. Raises Closed."""

type Read = Callable[[Sequence[str]], Listing]
"""Like `Backend.read`."""


class Backend(Protocol):
    """A source of keys; thread-safe."""

    def read(self, wanted: Sequence[str]) -> Listing:
        """Read these keys and all below them. Raises KvraftError."""

    def snapshot(self, wanted: Sequence[str]) -> Read:
        """Take a consistent snapshot of these keys; return a function that reads from it.

        Raises KvraftError, but not for a missing key: that error comes when the key is read.
        """

    def follow(self, wanted: Sequence[str], index: int) -> AbstractContextManager[NextChange]:
        """Watch these keys, and the keys below them, for changes after this index."""

    def close(self) -> None:
        """Close connections; waiting calls raise Closed."""


class MergedChanges:
    """Merges all changes since the last `wait` into one."""

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._change: Change | None = None
        self._error: Exception | None = None

    def put(self, change: Change) -> None:
        with self._condition:
            old = self._change
            if old is None:
                self._change = change
            elif old.digests is not None and change.digests is not None:
                self._change = change._replace(digests={**old.digests, **change.digests})
            elif change.is_resync:
                self._change = change._replace(digests=None)
            else:
                self._change = Change(max(old.store_index, change.store_index), old.is_resync)
            self._condition.notify()

    def fail(self, error: Exception) -> None:
        """End the changes: `wait` raises this error once the last change is consumed."""
        with self._condition:
            self._error = error
            self._condition.notify()

    def wait(self, timeout_s: float | None) -> Change | None:
        """Wait for a change, as a `NextChange`. Also raises the error that `fail` was given."""
        with self._condition:
            self._condition.wait_for(lambda: self._change or self._error, timeout_s)
            change, self._change = self._change, None
            if change is None and self._error is not None:
                raise self._error
            return change


def without_prefix(values: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Strip the prefix from the keys, which is how a template sees them."""
    start = "" if prefix == "/" else prefix
    return {key.removeprefix(start) or "/": value for key, value in values.items()}
