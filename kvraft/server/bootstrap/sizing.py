"""The sizing rule, and the defaults that follow from it under a memory limit.

    memory = 200 MB + 3 x data

`data` is the sum of the quotas. It is needed once for the keys; once for a second copy, which is a
snapshot being restored or what slow readers keep; and once for the clients' buffers.

Members with different limits keep the same state: a v2 quota is checked before a write is proposed,
and a v3 command carries the quota of its proposer.
"""

from __future__ import annotations

import logging
from typing import Final

from kvraft.lib.program.logs import LogLine
from kvraft.server.bootstrap.settings import MemoryLimits, ServerSettings

BASE_BYTES: Final = 200_000_000  # the program, its caches, the log in memory, and peers' frames
DATA_FACTOR: Final = 3
MIN_DATA_DIVISOR: Final = 8  # of a small limit; only floods of large values need the whole base
# Alone, v2 had no default quota up to release 0.4.0, whose manual sized a member as twice its keys
# and this much. Such members must keep accepting writes.
V2_ONLY_BASE_BYTES: Final = 100_000_000
# Requests and pending writes get one part each. Responses get the rest: all v3 keys fit, as JSON.
BUFFER_PARTS: Final = 6
MIN_PART_BYTES: Final = 16 << 20  # the largest request fits


def data_within(limit_bytes: int) -> int:
    """Return the sum of the quotas that fit a memory limit."""
    return max((limit_bytes - BASE_BYTES) // DATA_FACTOR, limit_bytes // MIN_DATA_DIVISOR)


def fit_to_memory(
    settings: ServerSettings, limit_bytes: int | None
) -> tuple[ServerSettings, list[LogLine]]:
    """Return the settings with buffers and default quotas that fit the limit, and lines to log.

    Without a limit nothing changes. A quota from a flag is kept, even if it is too large.
    """
    if limit_bytes is None:
        return settings, []
    data_bytes = data_within(limit_bytes)
    settings = settings._replace(memory=_buffers_within(data_bytes))
    if settings.quota_bytes:
        return settings, _check_quota(settings, limit_bytes)
    if settings.enable_v3:
        v3 = settings.v3._replace(quota_bytes=min(settings.v3.quota_bytes, data_bytes // 2))
        settings = settings._replace(quota_bytes=data_bytes - v3.quota_bytes, v3=v3)
    else:
        quota_bytes = max(data_bytes, (limit_bytes - V2_ONLY_BASE_BYTES) // 2)
        spare_bytes = max(MIN_PART_BYTES, (limit_bytes - BASE_BYTES - quota_bytes) // 2)
        memory = _buffers_within(spare_bytes)._replace(retained_bytes=spare_bytes)
        settings = settings._replace(quota_bytes=quota_bytes, memory=memory)
    text = f"the memory limit of {_mb(limit_bytes)} allows a quota of {_mb(settings.quota_bytes)}"
    text += f" for v2 and {_mb(settings.v3.quota_bytes)} for v3" if settings.enable_v3 else ""
    return settings, [LogLine(logging.INFO, "etcdmain", text)]


def _buffers_within(size_bytes: int) -> MemoryLimits:
    part_bytes, default = max(MIN_PART_BYTES, size_bytes // BUFFER_PARTS), MemoryLimits()
    return MemoryLimits(
        request_bytes=min(default.request_bytes, part_bytes),
        response_bytes=min(default.response_bytes, (BUFFER_PARTS - 2) * part_bytes),
        pending_bytes=min(default.pending_bytes, part_bytes),
    )


def _check_quota(settings: ServerSettings, limit_bytes: int) -> list[LogLine]:
    if settings.total_quota_bytes <= data_within(limit_bytes):
        return []
    fitting_bytes = data_within(limit_bytes) // (2 if settings.enable_v3 else 1)
    text = (
        f"the memory limit of {_mb(limit_bytes)} may be reached before the quota; "
        f"raise the limit, or set --quota-backend-bytes to at most {fitting_bytes}"
    )
    return [LogLine(logging.WARNING, "etcdmain", text)]


def _mb(size_bytes: int) -> str:
    return f"{size_bytes // 10**6} MB"
