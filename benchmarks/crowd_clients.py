"""The clients of the benchmark `crowd`, for both APIs. Failed requests raise OSError."""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Final, Protocol

from benchmarks import workload_client
from benchmarks.grpc_client import Channel
from benchmarks.v3 import KV
from benchmarks.v3_watch import MARKER, WATCH
from benchmarks.workload_client import HTTP1_TLS, HTTP2_TLS, HttpConnection
from benchmarks.workload_rows import Request
from jepsen_like.cluster.members import LOCALHOST, Member
from kvraft.core.mvcc import messages as m
from kvraft.lib.protobuf import decode, encode

TTL_S: Final = 10
RENEWAL_INTERVAL_S: Final = TTL_S / 3  # as in etcd's Go client
RETRY_S: Final = 0.1  # after a failed refresh, and after a client has tried all members
GRANT: Final = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
ADDRESS: Final = b"a" * 200  # the value of a client's key
CONFIGURATION: Final = MARKER.ljust(1000, b"c")  # the value of the shared key


@dataclass
class Client:
    """What has happened to one client. Times are those of `time.monotonic`."""

    number: int  # also the ID of its lease
    phase: float  # from 0 to 1: when it renews, so that the renewals are spread evenly
    member: Member | None = None
    is_watching: bool = False
    watching_s: float = 0.0  # when its watch was confirmed
    renewing_s: float = 0.0  # when the first renewal on its connection was confirmed
    notified_s: float = 0.0  # when its last event arrived

    def on_watching(self) -> None:
        self.is_watching, self.watching_s = True, time.monotonic()

    def on_renewed(self, _response: bytes) -> None:
        self.renewing_s = self.renewing_s or time.monotonic()

    def until_renewal_s(self) -> float:
        """The time until its next turn; a timer that fires early does not cause a second one."""
        left_s = (self.phase * RENEWAL_INTERVAL_S - time.monotonic()) % RENEWAL_INTERVAL_S
        return left_s if left_s > 0.01 else left_s + RENEWAL_INTERVAL_S


class Api(Protocol):
    """The requests of the crowd."""

    async def register(self, client: Client, member: Member) -> None:
        """Create the client's key, with a TTL."""

    async def attend(self, client: Client, member: Member) -> None:
        """Connect, and renew and watch until the connection fails."""

    async def change(self, member: Member) -> float:
        """Write the shared key, and return when the request was sent."""

    async def count_registered(self, member: Member) -> int:
        """Return how many of the clients' keys exist."""

    async def visit(self, member: Member, connections: ExitStack) -> None:
        """Send a local read on a new connection, and leave closing it to `connections`."""


def _observed(call: asyncio.Future[bytes]) -> asyncio.Future[bytes]:
    """Keep asyncio from logging the failure of a stream, which its owner only polls."""
    call.add_done_callback(lambda _: call.cancelled() or call.exception())
    return call


class V3Api:
    """One gRPC connection per client, with a stream of renewals and a watch."""

    async def _connect(self, member: Member) -> closing[Channel]:
        return closing(await Channel.open(member.client_url, HTTP2_TLS))

    async def register(self, client: Client, member: Member) -> None:
        put = m.PutRequest(b"/services/%d" % client.number, ADDRESS, client.number)
        with await self._connect(member) as channel:
            await channel.call(GRANT, encode(m.LeaseGrantRequest(TTL_S, client.number)))
            await channel.call(KV + "Put", encode(put))

    async def attend(self, client: Client, member: Member) -> None:
        def on_watch(response: bytes) -> None:
            if MARKER in response:
                client.notified_s = time.monotonic()
            elif not client.is_watching:
                client.on_watching()

        renewal, renewals = encode(m.LeaseRef(client.number)), None
        create = encode(m.WatchRequest(m.WatchCreateRequest(b"/configuration")))
        client.renewing_s = 0.0
        with await self._connect(member) as channel:
            watch = _observed(channel.call(WATCH, create, on_watch))
            while not watch.done():
                if renewals is None or renewals.done():
                    renewals = _observed(channel.call(KEEP_ALIVE, renewal, client.on_renewed))
                else:
                    channel.send(renewals, renewal)
                await asyncio.wait([watch], timeout=client.until_renewal_s())

    async def change(self, member: Member) -> float:
        with await self._connect(member) as channel:
            began_s = time.monotonic()
            await channel.call(KV + "Put", encode(m.PutRequest(b"/configuration", CONFIGURATION)))
        return began_s

    async def count_registered(self, member: Member) -> int:
        request = encode(m.RangeRequest(b"/services/", b"/services0", count_only=True))
        with await self._connect(member) as channel:
            return decode(m.RangeResponse, await channel.call(KV + "Range", request), 100).total

    async def visit(self, member: Member, connections: ExitStack) -> None:
        channel = connections.enter_context(await self._connect(member))
        await channel.call(KV + "Range", encode(m.RangeRequest(b"/", serializable=True)))


class V2Connection(HttpConnection):
    """Reports the headers of a response, which confirm a long poll."""

    on_headers: Callable[[], None] | None = None

    def on_headers_complete(self) -> None:
        if self.on_headers is not None:
            self.on_headers()


class V2Api:
    """Two HTTP/1.1 connections per client, since a long poll occupies one."""

    async def _connect(self, member: Member) -> closing[V2Connection]:
        user = workload_client.Client(member.ports[0])
        _, connection = await asyncio.get_running_loop().create_connection(
            lambda: V2Connection(user), LOCALHOST, user.port, ssl=HTTP1_TLS
        )
        return closing(connection)

    def _put(self, client: Client, form: bytes) -> Request:
        return Request("PUT", f"/v2/keys/services/{client.number}", b"ttl=%d&%b" % (TTL_S, form))

    async def register(self, client: Client, member: Member) -> None:
        with await self._connect(member) as connection:
            await connection.call(self._put(client, b"value=" + ADDRESS))

    async def attend(self, client: Client, member: Member) -> None:
        client.renewing_s = 0.0
        tasks = [asyncio.create_task(job(client, member)) for job in (self._poll, self._refresh)]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _poll(self, client: Client, member: Member) -> None:
        with await self._connect(member) as connection:
            connection.on_headers = client.on_watching
            while True:
                await connection.call(Request("GET", "/v2/keys/configuration?wait=true"))
                client.is_watching, client.notified_s = False, time.monotonic()

    async def _refresh(self, client: Client, member: Member) -> None:
        refresh = self._put(client, b"refresh=true&prevExist=true")
        with await self._connect(member) as connection:
            connection.accepted = (200, 404, 500, 503)  # as with v3, these keep the connection
            while True:
                response = await connection.call(refresh)
                if b'"node"' in response or b"Key not found" in response:
                    client.on_renewed(response)
                    await asyncio.sleep(client.until_renewal_s())
                else:
                    await asyncio.sleep(RETRY_S)

    async def change(self, member: Member) -> float:
        with await self._connect(member) as connection:
            began_s, form = time.monotonic(), b"value=" + CONFIGURATION
            await connection.call(Request("PUT", "/v2/keys/configuration", form))
        return began_s

    async def count_registered(self, member: Member) -> int:
        with await self._connect(member) as connection:
            listing = await connection.call(Request("GET", "/v2/keys/services?quorum=true"))
        return len(json.loads(listing)["node"].get("nodes", ()))

    async def visit(self, member: Member, connections: ExitStack) -> None:
        connection = connections.enter_context(await self._connect(member))
        await connection.call(Request("GET", "/v2/keys/"))
