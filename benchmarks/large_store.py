"""A large v3 store, in kvraft and in etcd 3.5: overwrites, disk writes, catching up and restart.

One of three members is down while keys with values of 1,000 bytes are written, in transactions of
100 and in scattered order. Some are then overwritten, with a compaction after every 50 MB. Then the
third member starts and catches up, and the other follower is killed and restarted. Both times end
when the member serves the latest revision. etcd's memory includes its mapped file.

kvraft's disk writes come in bursts, so their amount depends on how many snapshots happen to fall
into the overwrites. `--cycles` gives the long-run figure: it continues to overwrite, and measures
from the end of one snapshot to the end of a later one. That figure needs no quiet machine.

`--snapshots` measures the ways between the two instead, with one member. `etcdctl snapshot save`
runs twice; the second time it is suspended until the overwrites are done. Then each server is
restored from etcd's first file, and started. A restore ends when the member serves a read, because
the servers divide the work differently between the command and the start. A stall is the longest
wait of a probe.
"""

import argparse
import asyncio
import contextlib
import itertools
import math
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import uvloop

from benchmarks.grpc_client import Channel
from benchmarks.runner import (
    MissingProgram,
    Option,
    Report,
    Servers,
    describe_machine,
    machine,
    progress,
    table,
)
from benchmarks.v3 import (
    KV,
    LOADERS,
    SERVER_OPTIONS,
    TXN_PUTS,
    key_of,
    probing,
    side_by_side,
    sides,
    v3_cluster,
)
from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster, Member, call, wait_until
from kvraft.core.mvcc.messages import (
    CompactionRequest,
    EmptyResponse,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from kvraft.lib.protobuf import decode, encode

OPTIONS: Final = {
    **SERVER_OPTIONS,
    "megabytes": Option(600, "size of the store's values in MB"),
    "overwrite": Option(300, "MB to overwrite"),
    "members": Option(3, "size of the cluster; with 1, no member catches up"),
    "cycles": Option(0, "also measure kvraft's disk writes over this many snapshot cycles"),
    "snapshots": Option(False, "measure etcdctl snapshot save, and restores of etcd's file"),
}
MB: Final = 1_000_000
VALUE_BYTES: Final = 1000
TXN_BYTES: Final = TXN_PUTS * VALUE_BYTES
COMPACTION_BYTES: Final = 50 * MB
QUOTA_FLAG: Final = f"--quota-backend-bytes={8 << 30}"  # etcd's file is much larger than its values
ATTEMPTS: Final = 50  # of one transaction; a busy cluster times out, or elects another leader
RETRY_S: Final = 0.2
TIMEOUT_S: Final = 600.0  # for a member to catch up; many times what etcd needs
POLL_S: Final = 0.05
MAX_PAUSE_S: Final = 30.0  # of the slow reader; enough for kvraft to overwrite 300 MB
QUIET_S: Final = 0.5  # without disk writes, after which no snapshot or compaction is in progress
# A cycle takes about the store's size in overwrites, or a fixed amount if the store is small.
MAX_CYCLE_STORES: Final = 10
MAX_SMALL_CYCLE_BYTES: Final = 1000 * MB


def _proc_number(pid: int, file: str, name: str) -> int:
    text = Path(f"/proc/{pid}/{file}").read_text()
    return int(re.findall(rf"^{name}:\s+(\d+)", text, re.MULTILINE)[0])


def disk_bytes(member: Member) -> int:
    """The bytes that the process has caused to be written to a disk; 0 on tmpfs."""
    return _proc_number(member.pid, "io", "write_bytes")


def gateway(member: Member, path: str, timeout_s: float = 10.0, **request: object) -> Any:
    """Return the response of the JSON gateway. Raises OSError if the call fails."""
    response = call(member.client_url, "POST", f"/v3/{path}", None, timeout_s, document=request)
    if response.status != 200:
        raise ConnectionError(f"{path} failed at {member.name}: {response.body!r}")
    return response.body


def wait_for_revision(member: Member, revision: int) -> None:
    """Return once the member serves this revision from its own store. Raises TimeoutError."""

    def is_current() -> bool:
        if not member.running:
            raise RuntimeError(f"{member.name} exited unexpectedly:\n{member.log_tail()}")
        response = gateway(member, "kv/range", key="AA==", serializable=True)
        return int(response["header"]["revision"]) >= revision

    wait_until(f"{member.name} serves revision {revision}", is_current, TIMEOUT_S, POLL_S)


def scattered(count: int) -> Iterator[int]:
    """Yield each number below `count` once, far from its predecessor; then start again."""
    golden_section = round(0.618 * count)
    stride = next(step for step in itertools.count(golden_section) if math.gcd(step, count) == 1)
    return (number % count for number in itertools.count(0, stride))


class BulkWriter:
    """Writes all keys of a store in turn. Only the keys of a request are encoded again."""

    def __init__(self, channel: Channel, store_bytes: int) -> None:
        self.store_bytes = store_bytes
        self.written_bytes = 0  # of values
        self.failed_calls = 0
        self._channel = channel
        self._numbers = scattered(store_bytes // VALUE_BYTES)
        put = RequestOp(request_put=PutRequest(key_of(0), os.urandom(VALUE_BYTES)))
        # Encoded messages merge when they are concatenated, so many of these make one transaction.
        self._before, _, self._after = encode(TxnRequest(success=[put])).partition(key_of(0))
        self._response = b""

    @property
    def revision(self) -> int:
        """The revision of the transaction that was acknowledged last."""
        header = decode(EmptyResponse, self._response, len(self._response)).header
        return header.revision if header else 0

    async def transaction(self) -> None:
        """Write the next keys, and compact if that is due. Raises ConnectionError."""
        keys = map(key_of, itertools.islice(self._numbers, TXN_PUTS))
        request = self._before + (self._after + self._before).join(keys) + self._after
        for attempt in range(1, ATTEMPTS + 1):
            try:
                self._response = await self._channel.call(KV + "Txn", request)
                break
            except ConnectionError:
                self.failed_calls += 1
                if attempt == ATTEMPTS:
                    raise
                await asyncio.sleep(RETRY_S)
        self.written_bytes += TXN_BYTES
        overwritten = self.written_bytes - self.store_bytes
        if overwritten > 0 and overwritten % COMPACTION_BYTES == 0:
            try:
                await self._channel.call(KV + "Compact", encode(CompactionRequest(self.revision)))
            except ConnectionError:  # the next compaction includes this one
                self.failed_calls += 1

    async def write(self, size: int, is_done: Callable[[], bool] = lambda: False) -> None:
        """Write `size` bytes as fast as possible; `is_done` is asked after each transaction."""
        remaining = iter(range(size // TXN_BYTES))

        async def write_some() -> None:
            for _ in remaining:
                await self.transaction()
                if is_done():
                    return

        await asyncio.gather(*(write_some() for _ in range(LOADERS)))


class Totals(NamedTuple):
    """The bytes that clients and the member have written up to some moment."""

    client_bytes: int
    disk_bytes: int


class SnapshotCycles:
    """Records the totals whenever a kvraft member has finished a snapshot."""

    def __init__(self, member: Member, writer: BulkWriter, wanted: int) -> None:
        self._member = member
        self._writer = writer
        self._wanted = wanted
        self._newest = self._newest_snapshot()
        self._ends: list[Totals] = []

    def _newest_snapshot(self) -> Path | None:
        return max(self._member.data_dir.glob("member/snap/*.snap"), default=None)

    def is_complete(self) -> bool:
        """Look for a new snapshot; return whether enough whole cycles have been seen."""
        if (newest := self._newest_snapshot()) != self._newest:
            self._newest = newest
            self._ends.append(Totals(self._writer.written_bytes, disk_bytes(self._member)))
            progress(f"snapshot after {self._writer.written_bytes / MB:,.0f} MB")
        return len(self._ends) > self._wanted

    async def disk_bytes_per_byte(self) -> float:
        """Overwrite until the cycles are complete. Raises RuntimeError if snapshots stay out."""
        cycle_bytes = max(MAX_CYCLE_STORES * self._writer.store_bytes, MAX_SMALL_CYCLE_BYTES)
        await self._writer.write((self._wanted + 1) * cycle_bytes, self.is_complete)
        if not self.is_complete():
            raise RuntimeError(f"{self._member.name} took only {len(self._ends)} snapshots")
        first, last = self._ends[0], self._ends[-1]
        return (last.disk_bytes - first.disk_bytes) / (last.client_bytes - first.client_bytes)


async def settled_disk_bytes(member: Member) -> int:
    """Return `disk_bytes` once the background work that earlier writes have caused is over."""
    before, now = -1, disk_bytes(member)
    while now != before:
        await asyncio.sleep(QUIET_S)
        before, now = now, disk_bytes(member)
    return now


async def measure(cluster: Cluster, options: argparse.Namespace, cycles: int) -> dict[str, float]:
    """Return the figures by name; for each of them, lower is better."""
    figures: dict[str, float] = {}

    def record(name: str, value: float) -> None:
        figures[name] = value
        progress(f"{name}: {value:,.2f}")

    async def start(member: Member, name: str) -> None:
        began_s = time.monotonic()
        member.start()
        await asyncio.to_thread(wait_for_revision, member, writer.revision)
        record(name, time.monotonic() - began_s)

    leader, followers = cluster.leader(), cluster.followers()
    absent = followers.pop() if len(followers) > 1 else None
    if absent:
        absent.kill()
    with contextlib.closing(await Channel.open(leader.client_url)) as channel:
        writer = BulkWriter(channel, options.megabytes * MB)
        began_s = time.monotonic()
        await writer.write(writer.store_bytes)
        record(f"load {options.megabytes} MB (s)", time.monotonic() - began_s)
        if options.overwrite:
            before = await settled_disk_bytes(leader)
            began_s, cpu_s = time.monotonic(), leader.cpu_seconds()
            await writer.write(options.overwrite * MB)
            record(f"overwrite {options.overwrite} MB (s)", time.monotonic() - began_s)
            disk_mb = (await settled_disk_bytes(leader) - before) / MB
            record("the leader's CPU time for that (s)", leader.cpu_seconds() - cpu_s)
            record("the leader's disk writes for that (MB)", disk_mb)
            record("disk bytes per byte", disk_mb / options.overwrite)
        if absent:
            await start(absent, "the third member catches up (s)")
        record("the leader's RSS (MB)", leader.resident_bytes() / MB)
        record("the leader's peak RSS (MB)", leader.peak_resident_bytes() / MB)
        if cycles:
            per_byte = await SnapshotCycles(leader, writer, cycles).disk_bytes_per_byte()
            record("disk bytes per byte, whole snapshot cycles", per_byte)
        record("failed calls", writer.failed_calls)
    restarted = followers[0] if followers else leader
    await asyncio.to_thread(wait_for_revision, restarted, writer.revision)
    restarted.kill()
    await start(restarted, "restart after kill -9 (s)")
    return figures


def wait_for_exit(command: subprocess.Popen[bytes]) -> int:
    """Return the peak RSS of a command once it has succeeded. Raises RuntimeError."""
    peak_bytes = 0
    while command.poll() is None:
        with contextlib.suppress(OSError, IndexError):  # it has just exited
            peak_bytes = 1024 * _proc_number(command.pid, "status", "VmHWM")
        time.sleep(POLL_S / 5)
    _, errors = command.communicate()
    if command.returncode:
        raise RuntimeError(f"{command.args!r} failed: {errors.decode()}")
    return peak_bytes


def launch(*words: object) -> subprocess.Popen[bytes]:
    return subprocess.Popen([*map(str, words)], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)


async def measure_saves(
    member: Member, options: argparse.Namespace, file: Path
) -> dict[str, float]:
    """Fill the member, and save it to `file`; then again, to a reader that pauses."""
    figures = {}
    save = etcd35.BIN / "etcdctl", "--endpoints", member.client_url, "snapshot", "save"
    channel = await Channel.open(member.client_url)
    with contextlib.closing(channel), probing(member) as longest_wait_s:
        writer = BulkWriter(channel, options.megabytes * MB)
        await writer.write(writer.store_bytes)
        await settled_disk_bytes(member)
        figures["RSS before (MB)"] = member.resident_bytes() / MB
        for name, target in (("save", file), ("slow reader", file.with_suffix(".slow"))):
            progress(name)
            await asyncio.to_thread(Path(f"/proc/{member.pid}/clear_refs").write_text, "5")  # peak
            longest_wait_s()
            began_s = time.monotonic()
            with launch(*save, target) as etcdctl:
                if target != file:
                    await overwrite_while_paused(etcdctl, target, writer, options.overwrite * MB)
                await asyncio.to_thread(wait_for_exit, etcdctl)
            figures[f"{name}: time (s)"] = time.monotonic() - began_s
            figures[f"{name}: longest stall (ms)"] = 1000 * longest_wait_s()
            figures[f"{name}: peak RSS (MB)"] = member.peak_resident_bytes() / MB
            figures[f"{name}: file (MB)"] = target.stat().st_size / MB
        target.unlink()
    return figures


async def overwrite_while_paused(
    etcdctl: subprocess.Popen[bytes], file: Path, writer: BulkWriter, size: int
) -> None:
    """Suspend etcdctl once it has received data.

    etcd cannot grow its file during a snapshot, so its writes may stop. Hence the time limit.
    """

    def has_data() -> bool:
        return etcdctl.poll() is not None or Path(f"{file}.part").stat().st_size > 0

    await asyncio.to_thread(wait_until, "etcdctl receives data", has_data, TIMEOUT_S, POLL_S / 50)
    etcdctl.send_signal(signal.SIGSTOP)
    writes = asyncio.create_task(writer.write(size))
    try:
        await asyncio.wait([writes], timeout=MAX_PAUSE_S)
    finally:
        etcdctl.send_signal(signal.SIGCONT)
    await writes


def measure_restore(servers: Servers, server: str, file: Path) -> dict[str, float]:
    """Restore a member from a snapshot, and start it."""
    is_kvraft = server == "kvraft"
    tool = servers.commands[server] if is_kvraft else (str(etcd35.BIN / "etcdutl"), "snapshot")
    flags = (QUOTA_FLAG, "--enable-v3") if is_kvraft else (QUOTA_FLAG,)
    with servers._replace(flags=flags).prepared(server, 1) as cluster:
        (member,) = cluster.members
        began_s = time.monotonic()
        with launch(
            *(*tool, "restore", file, "--name", member.name, "--data-dir", member.data_dir),
            *("--initial-cluster", member.initial_cluster),
            *("--initial-advertise-peer-urls", member.peer_url),
        ) as restore:
            peak_bytes = wait_for_exit(restore)
        restored_s = time.monotonic()
        member.start()
        wait_for_revision(member, 2)
        return {
            "restore: until the member serves (s)": time.monotonic() - began_s,
            "restore: the command alone (s)": restored_s - began_s,
            "restore: peak RSS (MB)": peak_bytes / MB,
            "start: peak RSS (MB)": member.peak_resident_bytes() / MB,
        }


def measure_snapshots(options: argparse.Namespace, servers: Servers) -> dict[str, dict[str, float]]:
    """Return the figures by server. With `--alone`, kvraft restores its own file."""
    if reason := etcd35.missing():
        raise MissingProgram(reason)
    results = {}
    with tempfile.TemporaryDirectory(prefix="bench-snapshot-", dir=servers.directory) as directory:
        file = Path(directory, "snapshot.db")  # etcd's replaces that of kvraft
        for server in sides(options, servers):
            progress(server)
            with v3_cluster(servers, server, 1, QUOTA_FLAG) as cluster:
                results[server] = uvloop.run(measure_saves(cluster.members[0], options, file))
        for server, figures in results.items():
            progress(f"restoring {server}")
            figures |= measure_restore(servers, server, file)
    return results


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if options.megabytes < 1:
        raise argparse.ArgumentTypeError("--megabytes must be at least 1")
    results = measure_snapshots(options, servers) if options.snapshots else {}
    for server in () if options.snapshots else sides(options, servers):
        progress(server)
        with v3_cluster(servers, server, options.members, QUOTA_FLAG) as cluster:
            cycles = options.cycles if server == "kvraft" else 0
            results[server] = uvloop.run(measure(cluster, options, cycles))
    rows = []
    for name in results["kvraft"]:
        values = {server: figures[name] for server, figures in results.items() if name in figures}
        rows.append([name, *side_by_side(values, 2, lower_is_better=True)])
    facts = machine(servers)
    title = f"{options.megabytes} MB" if options.snapshots else f"cluster of {options.members}"
    shown = table((title, "kvraft", "etcd", "ratio"), rows, left=1)
    return Report(f"{describe_machine(facts)}\n\n{shown}", {"machine": facts, **results})
