"""`recovery --disks`: one of three members has a hung or slow disk, in kvraft and in etcd 3.5."""

from __future__ import annotations

import argparse
import base64
import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks.large_store import MB, gateway
from benchmarks.runner import (
    MissingProgram,
    Report,
    Servers,
    describe_machine,
    machine,
    progress,
    table,
)
from benchmarks.v3 import sides, v3_cluster
from jepsen_like.cluster import etcd35, probes, strace
from jepsen_like.cluster.members import ETCD, Cluster, Member

SYNC_DELAYS_S: Final = {"hung": strace.HUNG_S, "slow": 0.5}
LOCK: Final = base64.b64encode(b"lock").decode()
LOCK_TTL_S: Final = 5
WRITE_BYTES: Final = 100_000
WRITE_EVERY_S: Final = 0.02
TIMEOUT_S: Final = 1.0
POLL_S: Final = 0.05
SUCCESSOR_GOAL_S: Final = 3.0  # with a hung disk
NEW_LEADER: Final = "new leader (s)"
LOCK_FREE: Final = "lock free (s)"
COLUMNS: Final = (NEW_LEADER, LOCK_FREE, "written (MB)", "peak RSS (MB)", "others' peak RSS (MB)")


def write_steadily(member: Member, stopped: threading.Event) -> int:
    """Return the acknowledged bytes. The comparison fails, so only the log grows, not the store."""
    put = {"key": "YQ==", "value": base64.b64encode(bytes(WRITE_BYTES)).decode()}
    txn = {"compare": [{"key": "YQ==", "version": 1}], "success": [{"request_put": put}]}
    written, due_s = 0, time.monotonic()
    while not stopped.wait(due_s - time.monotonic()):
        due_s = time.monotonic() + WRITE_EVERY_S
        with contextlib.suppress(OSError):
            gateway(member, "kv/txn", TIMEOUT_S, **txn)
            written += WRITE_BYTES
    return written


def measure(cluster: Cluster, disk: str, role: str, seconds: float) -> dict[str, float]:
    """Return the figures of one fault, without the times of what did not happen."""
    client, follower = cluster.followers()
    faulty = cluster.leader() if role == "leader" else follower
    leader_id = gateway(client, "maintenance/status")["leader"]
    lease = gateway(client, "lease/grant", TTL=LOCK_TTL_S)["ID"]
    gateway(client, "kv/put", key=LOCK, lease=lease)
    figures: dict[str, float] = {}
    stopped = threading.Event()
    with strace.delayed_syncs(faulty.pid, SYNC_DELAYS_S[disk]), ThreadPoolExecutor() as pool:
        began_s = time.monotonic()
        writer = pool.submit(write_steadily, client, stopped)
        try:
            while time.monotonic() < began_s + seconds:
                with contextlib.suppress(OSError):
                    status = gateway(client, "maintenance/status", TIMEOUT_S)
                    if status.get("leader", leader_id) != leader_id:
                        figures.setdefault(NEW_LEADER, time.monotonic() - began_s)
                    found = gateway(client, "kv/range", TIMEOUT_S, key=LOCK, serializable=True)
                    if "kvs" not in found:
                        figures.setdefault(LOCK_FREE, time.monotonic() - began_s)
                time.sleep(POLL_S)
        finally:
            stopped.set()
        others = max(one.peak_resident_bytes() for one in cluster.members if one is not faulty)
        sizes = writer.result(), faulty.peak_resident_bytes(), others
    return figures | {name: size / MB for name, size in zip(COLUMNS[2:], sizes, strict=True)}


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if reason := probes.missing("strace"):
        raise MissingProgram(reason)
    if servers.commands["etcd"] == ETCD:
        servers = servers._replace(commands=servers.commands | {"etcd": etcd35.COMMAND})
    found, rows, failures = {}, [], []
    cases = itertools.product(SYNC_DELAYS_S, ("leader", "follower"), sides(options, servers))
    for disk, role, server in cases:
        case = f"{disk} disk of the {role}"
        progress(f"{case}: {server}")
        with v3_cluster(servers, server, 3) as cluster:
            figures = found[f"{case}: {server}"] = measure(cluster, disk, role, options.seconds)
        cells = (f"{figures[name]:.1f}" if name in figures else "no" for name in COLUMNS)
        rows.append((case, server, *cells))
        if server == "kvraft" and LOCK_FREE not in figures:
            failures.append(f"{case}: the lock was not released")
        if (server, disk, role) == ("kvraft", "hung", "leader"):
            if figures.get(NEW_LEADER, float("inf")) > SUCCESSOR_GOAL_S:
                failures.append(f"{case}: no new leader within {SUCCESSOR_GOAL_S} s")
    shown = table(("fault", "server", *COLUMNS), rows)
    note = f"no: not within {options.seconds:g} s."
    return Report(f"{describe_machine(machine(servers))}.\n\n{shown}\n\n{note}", found, failures)
