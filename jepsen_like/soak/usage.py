"""Checks the resources of the servers: memory, CPU, descriptors and gauges."""

import os
import re
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.members import Process
from jepsen_like.soak.servers import Servers
from jepsen_like.soak.wire import Request
from kvraft.server.bootstrap.sizing import BASE_BYTES, DATA_FACTOR

MB: Final = 1_000_000
WARM_UP_ROUNDS: Final = 3  # in which the heap of a new process reaches its working size
# The log in memory grows and shrinks, and the allocator keeps what was freed. Without a leak, that
# adds up to 30% in ten minutes.
GROWTH_FACTOR: Final = 1.5
SETTLE_S: Final = 60.0  # far below the servers' idle timeout, which would hide a leaked connection
SAMPLE_S: Final = 0.3  # 30 ticks of the CPU clock
IDLE_SHARE: Final = 0.1  # of a core; heartbeats take about 0.01
CONNECTIONS: Final = "kvraft_connections"
GAUGES: Final = (
    CONNECTIONS,
    "kvraft_leases",
    "kvraft_watch_queue_events",
    "etcd_store_watchers",
    "etcd_server_pending_proposal_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
)
_CALL_SIGNS: Final = {"grpc_server_started_total": 1, "grpc_server_handled_total": -1}
_SAMPLE: Final = re.compile(r"^(\w+)(?:\{.*\})? (\S+)$", re.MULTILINE)
_ESTABLISHED_AND_EMPTY: Final = ["01", "00000000:00000000"]  # state and queues in /proc/net/tcp

Gauges = Counter[tuple[str, str]]
"""By the names of server and gauge."""


def check_memory(name: str, rounds: Sequence[int], peak: int, data_bytes: int) -> None:
    """Raise Violation if a process exceeds the sizing rule, or has grown since its warm-up.

    `rounds` has its memory after each round. A leak persists, so one high value is not growth.
    """
    limit = BASE_BYTES + DATA_FACTOR * data_bytes
    if peak > limit:
        raise Violation(f"{name} used {peak // MB} MB; the sizing rule allows {limit // MB} MB")
    if min(rounds[-2:]) > max(rounds[:WARM_UP_ROUNDS]) * GROWTH_FACTOR:
        raise Violation(f"{name} grows from round to round: {[one // MB for one in rounds]} MB")


def leftovers(start: Gauges, now: Gauges, cpu_shares: Mapping[str, float]) -> list[str]:
    """What shows that the servers are not back at their start."""
    return [
        *(f"{': '.join(key)} is {now[key]}, and was {start[key]}" for key in now - start),
        *(f"{name} uses {cpu:.0%} CPU" for name, cpu in cpu_shares.items() if cpu > IDLE_SHARE),
    ]


def settle(servers: Servers, start: Gauges | None = None) -> Gauges:
    """Wait until all servers are healthy and idle, and return their gauges. Raises Violation.

    The gauges must be back at `start`, or without it, be stable.
    """
    for name, server in servers.all.items():
        servers.call(Request("GET", server.health_path), name)
    processes = [server.process for server in servers.all.values()]
    end_s, now = time.monotonic() + SETTLE_S, Gauges()
    while True:
        used_s = {process: process.cpu_seconds() for process in processes}
        time.sleep(SAMPLE_S)
        shares = {one.name: (one.cpu_seconds() - used_s[one]) / SAMPLE_S for one in processes}
        previous, now = now, _read_gauges(servers)
        problems = leftovers(start or previous, now, shares)
        if not problems:
            return now | previous
        if time.monotonic() > end_s:
            raise Violation(f"{SETTLE_S:.0f} s after the last client: {'; '.join(problems)}")


def _read_gauges(servers: Servers) -> Gauges:
    """Idle connections between the servers do not count, because pools keep them for minutes."""
    gauges = Gauges()
    files = {name: _open_files(server.process) for name, server in servers.all.items()}
    pooled = _idle_connections({file for each in files.values() for file in each})
    for name, server in servers.all.items():
        gauges[name, "descriptors"] = sum(file not in pooled for file in files[name])
        metrics = servers.call(Request("GET", "/metrics"), name).body.decode()
        for metric, value in _SAMPLE.findall(metrics):
            if metric in GAUGES:
                gauges[name, metric] = int(float(value))
            elif sign := _CALL_SIGNS.get(metric):
                gauges[name, "open calls"] += sign * int(float(value))
        gauges[name, CONNECTIONS] -= sum(pooled.get(file) in server.ports for file in files[name])
    return +gauges


def _open_files(process: Process) -> list[str]:
    files = []
    for link in Path(f"/proc/{process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            files.append(os.readlink(link))
    return files


def _idle_connections(files: set[str]) -> dict[str, int]:
    """The local port of each idle socket, if both ends of its connection are among `files`."""
    ends = {
        (row[1], row[2]): file
        for row in map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        if row[3:5] == _ESTABLISHED_AND_EMPTY and (file := f"socket:[{row[9]}]") in files
    }
    return {
        file: int(local.partition(":")[2], 16)
        for (local, remote), file in ends.items()
        if (remote, local) in ends
    }
