"""What a member reports to operators: metrics, debug variables and causes of slow requests.

The counters are read in one event loop iteration. Formatting the metrics takes longer, and runs in
a thread.
"""

import asyncio
import gc
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, NamedTuple, Protocol

from kvraft.core.ids import format_id
from kvraft.core.raft.progress import ProgressState
from kvraft.core.replica.replica import Replica
from kvraft.lib import system
from kvraft.lib.files import disk_space
from kvraft.lib.program import logs
from kvraft.server.monitoring.metrics import DelayCause, DiskSpace, Metrics
from kvraft.server.monitoring.peer_stats import PeerStats
from kvraft.server.monitoring.status import status_of
from kvraft.server.transport.hub import PeerLinks
lazy from kvraft.server.api.request_metrics import HttpMetrics
lazy from kvraft.server.bootstrap.certificates import Certificates

_PROGRESS_STATE_NAMES = {
    ProgressState.PROBE: "ProgressStateProbe",
    ProgressState.REPLICATE: "ProgressStateReplicate",
    ProgressState.SNAPSHOT: "ProgressStateSnapshot",
}
_http_log = logs.logger("etcdhttp")


class Transfers(Protocol):
    """The snapshot transfers of a member."""

    sender_id: int


class MemberParts(NamedTuple):
    """The parts of a member that its metrics are read from."""

    member_id: int
    replica: Replica
    hub: PeerLinks
    peers: PeerStats
    metrics: Metrics
    transfers: Transfers


class MemberDiagnostics:
    """The diagnostics of one member; implements `api.service.Diagnostics`."""

    def __init__(self, parts: MemberParts) -> None:
        self._parts = parts
        self.certificates: Certificates | None = None
        self.command_line: list[str] = []
        # Imported lazily: prometheus_client is a fifth of the startup, and few members are scraped.
        self._families_module: Any = None

    def explain_delay(self, began_s: float, ended_s: float, local: bool) -> str:
        parts = self._parts
        known = parts.metrics.delays.main_cause(began_s, ended_s, local)
        if known is not None:
            cause, share_s = known
            return f"{cause.value} ({share_s:.3f}s)"
        if local:
            return "building the response was slow"
        status = status_of(parts.replica)
        if not status.leader:
            return DelayCause.LEADER.value
        if not status.is_leader:
            return f"waited for the leader {format_id(status.leader)} and a quorum"
        voters = status.voters
        connected = len(parts.hub.connected().intersection(voters)) + 1
        return f"waited for a quorum ({connected} of {len(voters)} members are connected)"

    def metrics(self, http: HttpMetrics, done: Callable[[bytes], None]) -> None:
        loop = asyncio.get_running_loop()
        if self._families_module is None:
            loading = loop.run_in_executor(
                None, import_module, "kvraft.server.monitoring.metric_families"
            )
            loading.add_done_callback(partial(self._on_module_loaded, http, done))
            return
        families = self._families_module.collect_families(self._parts, http, self.certificates)
        formatting = loop.run_in_executor(None, self._families_module.format_families, families)
        formatting.add_done_callback(partial(_deliver, done))

    def _on_module_loaded(
        self,
        http: HttpMetrics,
        done: Callable[[bytes], None],
        loading: asyncio.Future[ModuleType],
    ) -> None:
        if not loading.cancelled():
            self._families_module = loading.result()
            self.metrics(http, done)

    def variables(self) -> dict[str, object]:
        return {
            "cmdline": self.command_line,
            "file_descriptor_limit": system.descriptor_limit(),
            "memstats": _memory_stats(),
            "raft.status": self.raft_status(),
        }

    def connected(self) -> set[int]:
        """Return the other members that this member is connected to."""
        return self._parts.hub.connected()

    def raft_status(self) -> dict[str, object]:
        """Return this member's Raft status in etcd's format. (etcd-2.3.8.md, section 17.)"""
        status = status_of(self._parts.replica)
        progress: dict[str, object] = {}
        if status.is_leader:
            followers = self._parts.replica.core.progress
            positions = {member: (p.match, p.next, p.state) for member, p in followers.items()}
            # etcd lists the leader itself, too.
            positions[status.member_id] = (
                status.last_index,
                status.last_index + 1,
                ProgressState.PROBE,
            )
            for member, (match, next_index, state) in sorted(positions.items()):
                progress[format_id(member)] = {
                    "match": match,
                    "next": next_index,
                    "state": _PROGRESS_STATE_NAMES[state],
                }
        return {
            "id": format_id(status.member_id),
            "term": status.term,
            "vote": format_id(status.vote),
            "commit": status.commit_index,
            "lead": format_id(status.leader),
            "raftState": status.state_name,
            "progress": progress,
        }

    def set_log_level(self, level: str) -> bool:
        """See `Diagnostics.set_log_level`; packages with a level of their own lose it."""
        number = logs.parse_level(level)
        if number is None:
            return False
        logs.set_levels(number)
        _http_log.log(logs.NOTICE, 'globalLogLevel set to "%s"', logs.level_name(number))
        return True


def _deliver(done: Callable[[bytes], None], formatting: asyncio.Future[bytes]) -> None:
    if not formatting.cancelled():
        done(formatting.result())


def measure_disk_space(directories: dict[str, str]) -> dict[str, DiskSpace]:
    """Return the space of each directory by its name. This blocks while a disk hangs."""
    found = {}
    for name, path in directories.items():
        # The storage reports a directory that has failed or disappeared.
        with suppress(OSError):
            found[name] = DiskSpace(*disk_space(path))
    return found


def _memory_stats() -> dict[str, object]:
    """Return the fields of Go's `MemStats` that apply to Python.

    The number of objects is omitted: counting them visits every one.
    """
    return {
        "Sys": system.peak_memory_bytes(),
        "NumGC": sum(generation["collections"] for generation in gc.get_stats()),
    }
