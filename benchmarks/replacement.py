"""Replaces a member of a large v3 store while clients write, on a link of limited throughput.

One of three kvraft members is lost, and the others are loaded as in `large_store`. While a client
overwrites keys at a steady rate, the lost member is removed, and an empty one is added. Everything
that is sent to the new member passes a throttled link. Fails unless it becomes a voter after at
most one snapshot, with the same data as the leader.
"""

import argparse
import asyncio
import contextlib
import shutil
import time
from typing import Final

import uvloop

from benchmarks.grpc_client import Channel
from benchmarks.large_store import (
    MB,
    QUOTA_FLAG,
    TXN_BYTES,
    BulkWriter,
    gateway,
    wait_for_revision,
)
from benchmarks.runner import Option, Report, Servers, progress, table
from benchmarks.v3 import v3_cluster
from jepsen_like.cluster.members import LOCALHOST, Cluster, Member, wait_until
from jepsen_like.cluster.membership import members_request
from kvraft.server.transport.handshake import SNAPSHOT_PATH

OPTIONS: Final = {
    "megabytes": Option(600, "size of the store's values in MB"),
    "link": Option(25.0, "throughput of the link to the new member in MB/s"),
    "writes": Option(5.0, "rate of the client's writes in MB/s"),
    "timeout": Option(600.0, "seconds after which the new member must vote"),
}
CHUNK_BYTES: Final = 64 << 10
BURST_S: Final = 0.05  # the link makes up for this much delay, since timers fire late
POLL_S: Final = 0.2
PROGRESS_S: Final = 10.0
HASH_TIMEOUT_S: Final = 300.0  # hashing reads the whole store


class ThrottledLink:
    """Relays connections to a port. What they send there shares one throughput limit."""

    def __init__(self, port: int, bytes_per_s: float) -> None:
        self.carried_bytes = 0
        self.snapshots = 0  # transfers that have begun
        self._port = port
        self._bytes_per_s = bytes_per_s
        self._busy_until_s = 0.0

    def reserve(self, size: int, now_s: float) -> float:
        """Queue `size` bytes; return the seconds until they have passed the link."""
        self.carried_bytes += size
        self._busy_until_s = max(self._busy_until_s, now_s - BURST_S) + size / self._bytes_per_s
        return max(0.0, self._busy_until_s - now_s)

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until either side closes it."""
        with (
            contextlib.closing(writer),
            contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError),
        ):
            far_reader, far_writer = await asyncio.open_connection(LOCALHOST, self._port)
            with contextlib.closing(far_writer):
                request_line = await reader.readuntil()
                self.snapshots += SNAPSHOT_PATH.encode() in request_line.split()
                far_writer.write(request_line)
                await asyncio.gather(
                    self._copy(reader, far_writer, throttled=True),
                    self._copy(far_reader, writer, throttled=False),
                )

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, throttled: bool
    ) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                if throttled:
                    await asyncio.sleep(self.reserve(len(data), time.monotonic()))
                if writer.is_closing():
                    return
                writer.write(data)
                await writer.drain()


async def write_steadily(writer: BulkWriter, bytes_per_s: float, stop: asyncio.Event) -> None:
    due_s = time.monotonic()
    while not stop.is_set():
        await writer.transaction()
        due_s += TXN_BYTES / bytes_per_s
        await asyncio.sleep(due_s - time.monotonic())


def replace(cluster: Cluster, lost: Member, peer_url: str) -> None:
    """Remove the lost member, and start its process again as a new, empty member."""
    leader = cluster.leader()
    listed = leader.call("GET", "/v2/members").body["members"]
    lost_id = next(member["id"] for member in listed if member["name"] == lost.name)
    wait_until("removal", lambda: members_request(leader, "DELETE", f"/{lost_id}", None)[0] == 204)
    added = {"peerURLs": [peer_url]}
    wait_until("addition", lambda: members_request(leader, "POST", "", added)[0] == 201)
    shutil.rmtree(lost.data_dir)
    lost.listen_peer_url, lost.peer_url = lost.peer_url, peer_url
    lost.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in cluster.members)
    lost.initial_cluster_state = "existing"
    lost.start()


def is_voter(leader: Member, member: Member) -> bool:
    if not member.running:
        raise RuntimeError(f"{member.name} exited unexpectedly:\n{member.log_tail()}")
    with contextlib.suppress(OSError):
        listed = gateway(leader, "cluster/member/list")["members"]
        return any(
            each["peerURLs"] == [member.peer_url] and not each.get("isLearner") for each in listed
        )
    return False


async def wait_for_vote(leader: Member, new: Member, link: ThrottledLink, timeout_s: float) -> bool:
    """Return whether the new member has become a voter in time."""
    began_s = reported_s = time.monotonic()
    while not await asyncio.to_thread(is_voter, leader, new):
        now_s = time.monotonic()
        if now_s - began_s > timeout_s:
            return False
        if now_s - reported_s > PROGRESS_S:
            reported_s = now_s
            progress(f"{link.carried_bytes / MB:,.0f} MB sent; snapshots: {link.snapshots}")
        await asyncio.sleep(POLL_S)
    return True


def hash_at(member: Member, revision: int) -> int:
    wait_for_revision(member, revision)
    return int(gateway(member, "maintenance/hash", HASH_TIMEOUT_S, revision=revision)["hash"])


async def measure(cluster: Cluster, options: argparse.Namespace) -> Report:
    leader, replaced = cluster.leader(), cluster.followers()[0]
    replaced.kill()
    link = ThrottledLink(replaced.ports[1], options.link * MB)
    with (
        contextlib.closing(await asyncio.start_server(link.relay, LOCALHOST, 0)) as server,
        contextlib.closing(await Channel.open(leader.client_url)) as channel,
    ):
        writer = BulkWriter(channel, options.megabytes * MB)
        progress(f"loading {options.megabytes} MB")
        await writer.write(writer.store_bytes)
        progress(f"replacing {replaced.name}")
        before_bytes, began_s, stop = leader.resident_bytes(), time.monotonic(), asyncio.Event()
        writes = asyncio.create_task(write_steadily(writer, options.writes * MB, stop))
        peer_url = f"http://{LOCALHOST}:{server.sockets[0].getsockname()[1]}"
        await asyncio.to_thread(replace, cluster, replaced, peer_url)
        votes = await wait_for_vote(leader, replaced, link, options.timeout)
        took_s = time.monotonic() - began_s
        stop.set()
        await writes
        figures = {
            "time until it votes (s)" if votes else "time until the timeout (s)": took_s,
            "snapshots sent": link.snapshots,
            "sent to it (MB)": link.carried_bytes / MB,
            "written meanwhile (MB)": (writer.written_bytes - writer.store_bytes) / MB,
            "failed calls": writer.failed_calls,
            "the leader's RSS before (MB)": before_bytes / MB,
            "the leader's peak RSS (MB)": leader.peak_resident_bytes() / MB,
        }
        rows = [(name, f"{round(value, 1):,}") for name, value in figures.items()]
        failures = [f"{link.snapshots} snapshots were sent"] if link.snapshots > 1 else []
        if votes:
            progress(f"it votes after {took_s:.1f} s; comparing its data")
            hashes = await asyncio.gather(
                *(asyncio.to_thread(hash_at, each, writer.revision) for each in (leader, replaced))
            )
            is_equal = len(set(hashes)) == 1
            rows.append(("its data equals the leader's", "yes" if is_equal else "no"))
            if not is_equal:
                failures.append("the new member's data differs from the leader's")
        else:
            failures.append(f"the new member is still a learner after {options.timeout:g} s")
    title = f"{options.megabytes} MB, link {options.link:g} MB/s, writes {options.writes:g} MB/s"
    return Report(table((title, "kvraft"), rows, left=1), figures, failures)


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if min(options.megabytes, options.link, options.writes) <= 0:
        raise argparse.ArgumentTypeError("--megabytes, --link and --writes must be positive")
    with v3_cluster(servers, "kvraft", 3, QUOTA_FLAG) as cluster:
        return uvloop.run(measure(cluster, options))
