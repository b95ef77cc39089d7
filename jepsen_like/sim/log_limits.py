"""Scales down the constants of log retention, which a simulated log would never reach."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from kvraft.core.raft import limits as raft_limits
from kvraft.core.replica import limits as replica_limits
from kvraft.core.storage import wal_reader
from kvraft.server.observer import replica as observer_replica

SMALL_LOG_LIMITS: Final = (
    (raft_limits, "MAX_UNAPPLIED_BYTES", 500),
    (replica_limits, "LAG_GROWTH_BYTES", 30_000),
    (replica_limits, "PURGE_INTERVAL_S", 0.5),
    (wal_reader, "READ_BYTES", 3000),
    (wal_reader, "READ_RECORDS", 10),
    (observer_replica, "KEPT_ENTRIES", 20),
)


@contextmanager
def small_log_limits(enabled: bool) -> Iterator[None]:
    """Apply `SMALL_LOG_LIMITS`."""
    with ExitStack() as stack:
        if enabled:
            for module, name, value in SMALL_LOG_LIMITS:
                stack.enter_context(patch.object(module, name, value))
        yield
