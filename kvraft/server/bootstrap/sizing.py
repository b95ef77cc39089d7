"""The sizing rule, and the defaults that follow from it and from the memory limit.

    memory = 100 MB + 2 x data

`data` is the budget that v2 and v3 share. It is needed once for the keys, and once for the log, the
clients' buffers and what slow readers keep. The machine's memory counts as a limit too.

Members with different limits keep the same state: a v2 quota is checked before a write is proposed,
and a v3 command carries the quota of its proposer.
"""

import logging
from typing import Final

from kvraft.lib.program import memory
from kvraft.lib.program.logs import LogLine
from kvraft.server.bootstrap.settings import MemoryLimits, ServerSettings

# The base covers the program, its caches, and a few thousand connections.
BASE_BYTES: Final = 100_000_000
DATA_FACTOR: Final = 2
# Data gets at least 1/8 of the memory limit, even if less remains after BASE_BYTES: an idle member
# needs only half of BASE_BYTES. The minimum sizes of quotas and buffers also use this divisor.
MIN_DATA_DIVISOR: Final = 8
# An API that fills the budget must not block the other, which may hold the locks of an application.
MIN_QUOTA_DIVISOR: Final = 3

# When the buffers are sized, this much is set aside for the in-memory log and for messages between
# members. Both grow when clients write many large values.
PEERS_BYTES: Final = 100_000_000
# Applied log entries may use 1/32 of the memory limit, but at most their default of 32 MB.
LOG_DIVISOR: Final = 32
# Even under a small memory limit, the in-memory log has room for several appends of 1 MiB.
MIN_LOG_BYTES: Final = 8_000_000
# Requests and pending writes get one part each. Responses get the rest.
BUFFER_PARTS: Final = 6
# Requests and pending writes have at least this size, so that the largest request fits. The limit
# on the old data that slow readers keep has the same minimum, unless the data budget is smaller.
MIN_PART_BYTES: Final = 16 << 20
# Responses get at least this much. Under 256 MiB, no more fits beside a full quota and all calls.
MIN_RESPONSE_BYTES: Final = 48 << 20
# The data budget allows one call, and one connection, for each this many bytes. That is the most
# that either takes, apart from what the buffers count.
CLIENT_BYTES: Final = 12_000
# A connection with TLS takes more, for OpenSSL's state and buffers.
TLS_CONNECTION_BYTES: Final = 40_000


def data_within(limit_bytes: int) -> int:
    """Return the budget for the data of both APIs under a memory limit."""
    return max((limit_bytes - BASE_BYTES) // DATA_FACTOR, limit_bytes // MIN_DATA_DIVISOR)


def fit_to_memory(
    settings: ServerSettings, limit_bytes: int
) -> tuple[ServerSettings, list[LogLine]]:
    """Return the settings with buffers and default quotas that fit the limit, and lines to log.

    A quota from a flag is kept, even if it is too large.
    """
    settings = settings._replace(memory=_limits_within(settings, limit_bytes))
    if settings.quota_bytes:
        return settings, _check_quota(settings, limit_bytes)
    budget_bytes = min_bytes = data_within(limit_bytes)
    text = f"{_describe(limit_bytes)} allows a quota of {megabytes(budget_bytes)}"
    if settings.enable_v3:
        min_bytes = max(budget_bytes // MIN_QUOTA_DIVISOR, limit_bytes // MIN_DATA_DIVISOR // 2)
        text += ", which v2 and v3 share"
    settings = settings._replace(quota_bytes=budget_bytes, min_quota_bytes=min_bytes)
    return settings, [LogLine(logging.INFO, "etcdmain", text)]


def _limits_within(settings: ServerSettings, limit_bytes: int) -> MemoryLimits:
    data_bytes, default = data_within(limit_bytes), MemoryLimits()
    if settings.quota_bytes:
        data_bytes = min(data_bytes, settings.total_quota_bytes)
    free_bytes = limit_bytes - BASE_BYTES - PEERS_BYTES
    buffer_bytes = retained_bytes = max(MIN_PART_BYTES, (free_bytes - data_bytes) // 2)
    # With v3 or an explicit quota, the size of the buffers does not depend on the data. v3 needs
    # the room because it builds each response whole in memory, whereas v2 streams it.
    if settings.quota_bytes or settings.enable_v3:
        buffer_bytes = max(free_bytes // 3, limit_bytes // MIN_DATA_DIVISOR)
    retained_bytes = min(retained_bytes, limit_bytes - BASE_BYTES - data_bytes - buffer_bytes)
    retained_bytes = min(max(MIN_PART_BYTES, retained_bytes), data_bytes)
    part_bytes = max(MIN_PART_BYTES, buffer_bytes // BUFFER_PARTS)
    response_bytes = max(MIN_RESPONSE_BYTES, (BUFFER_PARTS - 2) * (buffer_bytes // BUFFER_PARTS))
    has_tls = any(url.startswith("https:") for url in settings.listen_client_urls)
    connections = data_within(limit_bytes) // (TLS_CONNECTION_BYTES if has_tls else CLIENT_BYTES)
    return MemoryLimits(
        request_bytes=min(default.request_bytes, part_bytes),
        response_bytes=min(default.response_bytes, response_bytes),
        pending_bytes=min(default.pending_bytes, part_bytes),
        calls=min(default.calls, data_within(limit_bytes) // CLIENT_BYTES),
        connections=min(default.connections, connections),
        retained_bytes=retained_bytes,
        log_bytes=min(default.log_bytes, max(MIN_LOG_BYTES, limit_bytes // LOG_DIVISOR)),
        total_bytes=limit_bytes,
    )


def _check_quota(settings: ServerSettings, limit_bytes: int) -> list[LogLine]:
    if settings.total_quota_bytes <= data_within(limit_bytes):
        return []
    fitting_bytes = data_within(limit_bytes) // (2 if settings.enable_v3 else 1)
    text = (
        f"{_describe(limit_bytes)} may be reached before the quota; "
        f"provide more memory, or set --quota-backend-bytes to at most {fitting_bytes}"
    )
    return [LogLine(logging.WARNING, "etcdmain", text)]


def _describe(limit_bytes: int) -> str:
    name = "machine's memory" if limit_bytes == memory.machine_bytes() else "memory limit"
    return f"the {name} of {megabytes(limit_bytes)}"


def megabytes(size_bytes: int) -> str:
    """Format a size for a message."""
    return f"{size_bytes // 10**6} MB"
