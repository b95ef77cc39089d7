"""The latency of single requests when the members are far apart, in kvraft and in etcd 3.5.

Three members have TLS, and everything that they send each other is delayed. The client has no
delay, and calls the leader and a follower. A write or a linearizable read needs at least one round
trip between members.
"""

import argparse
import asyncio
import contextlib
import statistics
import time
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Final

from benchmarks.everyday import V2, V3, quorum_get
from benchmarks.grpc_client import prefixed
from benchmarks.runner import (
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    machine,
    progress,
    table,
)
from benchmarks.v3 import SERVER_OPTIONS, sides
from benchmarks.workload_client import Client
from benchmarks.workload_rows import LEASES, TTL_S, Request, gateway, get, put, renew
from benchmarks.workloads import TIMEOUT_S, use_tls
from jepsen_like.cluster.members import LOCALHOST, Cluster, Member
from kvraft.core.mvcc.messages import LeaseRef
from kvraft.lib.protobuf import encode

OPTIONS: Final = {
    **SERVER_OPTIONS,
    "milliseconds": Option(20.0, "duration of a round trip between members"),
    "requests": Option(50, "number of requests of each row"),
}
CHUNK_BYTES: Final = 64 << 10
GRANT: Final = gateway("lease/grant", {"ID": LEASES[0], "TTL": TTL_S})
# Each read follows the write that creates its key.
REQUESTS: Final = {
    "v2 PUT": put(V2, 0),
    "v2 quorum GET": quorum_get(V2, 0),
    "Put": put(V3, 0),
    "Range": get(V3, 0),
    "Lease renewal": renew(V3, 0)._replace(body=prefixed(encode(LeaseRef(LEASES[0]))), markers=1),
}

type Latencies = dict[str, dict[str, float]]
"""The median in ms, by request and by the role of the member that is called."""


async def copy_late(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float
) -> None:
    """Copy a stream to its end. Each part has the same delay, however many are in flight."""
    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def receive() -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                in_flight.put_nowait((time.monotonic() + delay_s, data))
        in_flight.put_nowait((0.0, b""))

    async def deliver() -> None:
        with contextlib.closing(writer):
            while True:
                due_s, data = await in_flight.get()
                await asyncio.sleep(due_s - time.monotonic())
                if not data or writer.is_closing():
                    return
                writer.write(data)

    await asyncio.gather(receive(), deliver())


async def relay(
    port: int, delay_s: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Connect a caller to this port, with a delay in each direction."""
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
        far_reader, far_writer = await asyncio.open_connection(LOCALHOST, port)
        await asyncio.gather(
            copy_late(reader, far_writer, delay_s), copy_late(far_reader, writer, delay_s)
        )


@contextlib.asynccontextmanager
async def far_apart(cluster: Cluster, delay_s: float) -> AsyncIterator[None]:
    """Start the members, each with a relay at the peer URL that it advertises."""
    with contextlib.ExitStack() as stack:
        for member in cluster.members:
            server = await asyncio.start_server(
                partial(relay, member.ports[1], delay_s), LOCALHOST, 0
            )
            stack.callback(server.close)
            member.listen_peer_url = member.peer_url
            member.peer_url = f"https://{LOCALHOST}:{server.sockets[0].getsockname()[1]}"
        initial = ",".join(f"{member.name}={member.peer_url}" for member in cluster.members)
        for member in cluster.members:
            member.initial_cluster = initial
        await asyncio.to_thread(cluster.start)
        yield


async def median_ms(member: Member, request: Request, count: int, pause_s: float) -> float:
    took_s = []
    async with Client(member.ports[0]).callers(1, request) as [call]:
        for _ in range(count):
            # The previous request's last messages must not delay this one.
            await asyncio.sleep(pause_s)
            began_s = time.monotonic()
            request.check(await asyncio.wait_for(call(request), TIMEOUT_S))
            took_s.append(time.monotonic() - began_s)
    return 1000 * statistics.median(took_s)


async def measure(cluster: Cluster, round_trip_s: float, count: int) -> Latencies:
    async with far_apart(cluster, round_trip_s / 2):
        await asyncio.sleep(SETTLE_S)
        called = {"leader": cluster.leader(), "follower": cluster.followers()[0]}
        await Client(called["leader"].ports[0]).call(GRANT)
        latencies = {
            name: {
                role: await median_ms(member, request, count, round_trip_s)
                for role, member in called.items()
            }
            for name, request in REQUESTS.items()
        }
        if cluster.leader() is not called["leader"]:
            raise RuntimeError("the leader has changed during the run; use an idle machine")
        return latencies


def as_text(results: Mapping[str, Latencies], round_trip_ms: float) -> str:
    header = [f"{server}, {unit}" for unit in ("ms", "round trips") for server in results]
    lines = [
        [name, role]
        + [
            f"{own[name][role] / unit:.2f}"
            for unit in (1, round_trip_ms)
            for own in results.values()
        ]
        for name, roles in results["kvraft"].items()
        for role in roles
    ]
    return table(("Request", "Sent to", *header), lines)


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if min(options.milliseconds, options.requests) <= 0:
        raise argparse.ArgumentTypeError("--milliseconds and --requests must be positive")
    results = {}
    for server in sides(options, servers):
        progress(server)
        with servers.prepared(server, 3) as cluster:
            use_tls(cluster, *(() if server == "etcd" else ("--enable-v3",)))
            work = measure(cluster, options.milliseconds / 1000, options.requests)
            # uvloop's timers can expire early, which would shorten the delay.
            results[server] = asyncio.run(work)
    facts = machine(servers)
    how = f"Medians of {options.requests} requests; a round trip takes {options.milliseconds:g} ms."
    text = f"{describe_machine(facts)}. {how}\n\n{as_text(results, options.milliseconds)}"
    return Report(text, {"machine": facts, "servers": results})
