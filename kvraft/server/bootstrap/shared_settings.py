"""The settings that should be equal on all members, and the warnings if they are not.

Each member lists them in the report on its peer port.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from math import isclose
from typing import Final

from kvraft.errors import drop_tracebacks
from kvraft.lib.program import memory
from kvraft.server.bootstrap.limits import BOOTSTRAP_PROBE_S
from kvraft.server.transport.handshake import HandshakeError
lazy from kvraft.core.replica.replica import ReplicaSettings
lazy from kvraft.server.bootstrap.settings import V3Config

# The members' quotas may differ by this fraction without a warning. Default quotas are derived from
# memory limits, which differ slightly even between similar machines.
QUOTA_TOLERANCE: Final = 0.05
_QUOTA: Final = "the quota in bytes (--quota-backend-bytes, or derived from the memory limit)"


def shared_settings(replica: ReplicaSettings, v3: V3Config) -> dict[str, float]:
    """Return the values by their names in warnings. Other releases compare by these names."""
    # A quota that follows from the machine's memory is not a setting: machines may be unequal.
    is_automatic = replica.min_quota_bytes and replica.memory_limit_bytes == memory.machine_bytes()
    values: dict[str, float] = {
        "--heartbeat-interval": replica.tick_ms,
        "--election-timeout": replica.tick_ms * replica.election_ticks,
        _QUOTA: 0 if is_automatic else replica.quota_bytes,
    }
    if replica.enable_v3:
        values["--auto-compaction-retention in seconds"] = v3.keep_history_s
        values["--auto-compaction-retention in revisions"] = v3.keep_revisions
    return values


async def differences[Peer](
    own: Mapping[str, float],
    peers: Mapping[Peer, str],
    fetch_report: Callable[[Peer], Awaitable[bytes]],
) -> list[str]:
    """Return a warning for each setting of a peer that differs; `peers` has their names."""

    async def compare(peer: Peer) -> list[str]:
        try:
            async with asyncio.timeout(BOOTSTRAP_PROBE_S):
                theirs = json.loads(await fetch_report(peer))["settings"]
            return [
                f"{name} is {value:.12g} here, but {theirs[name]:.12g} on {peers[peer]}; "
                "use the same value on all members"
                for name, value in own.items()
                if name in theirs
                and not isclose(value, theirs[name], rel_tol=QUOTA_TOLERANCE * (name == _QUOTA))
            ]
        except (OSError, HandshakeError, ValueError, KeyError, TypeError, RecursionError) as error:
            drop_tracebacks(error)
            return []  # an unreachable member is logged elsewhere

    return [text for texts in await asyncio.gather(*map(compare, peers)) for text in texts]
