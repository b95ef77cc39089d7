"""Members with v3 in this process, and a gRPC client that has one connection for each call."""

import asyncio
import contextlib
import json
import struct
from functools import partialmethod
from http.client import HTTPConnection
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import hpack

from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.lib import protobuf
from kvraft.lib.clock import ShiftedClock
from kvraft.server.bootstrap.settings import V3Config
from kvraft.server.observer.server import ObserverServer
from kvraft.server.proxy.main import MemberUrls, ProxyServer
from kvraft.server.v3 import messages
from kvraft.server.v3 import messages as m
from tests.server import inprocess
from tests.server.proxy.fakes import settings
from tests.support.loops import TIMEOUT_S, until

DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END_HEADERS, INITIAL_WINDOW_SIZE, WINDOW_BYTES, FRAME_BYTES = 4, 4, 1 << 30, 16384
PACKAGES = {"Lock": "v3lockpb", "Election": "v3electionpb", "Health": "grpc.health.v1"}
RESPONSES = {
    "Range": mvcc.RangeResponse,
    "Watch": mvcc.WatchResponse,
    "LeaseKeepAlive": mvcc.LeaseResponse,
    "LeaseTimeToLive": mvcc.LeaseTimeToLiveResponse,
    "LeaseLeases": mvcc.LeaseLeasesResponse,
    "Alarm": mvcc.AlarmResponse,
    "Status": messages.StatusResponse,
    "HashKV": messages.HashKvResponse,
    "MemberList": messages.MemberListResponse,
    "MemberAdd": messages.MemberAddResponse,
    "MemberRemove": messages.MemberListResponse,
    "MemberUpdate": messages.MemberListResponse,
    "Hash": messages.HashResponse,
    "Check": messages.HealthResponse,
    "Lock": messages.LockResponse,
    "Campaign": messages.CampaignResponse,
    "Authenticate": messages.AuthenticateResponse,
    "AuthStatus": messages.AuthStatusResponse,
    "UserList": messages.UserListResponse,
    "RoleList": messages.RolesResponse,
    "Leader": messages.LeaderResponse,
    "Observe": messages.LeaderResponse,
    "Snapshot": messages.SnapshotResponse,
}
EMPTY = mvcc.EmptyRequest()

READ = mvcc.RangeRequest(b"app/k", serializable=True)


class Stream:
    """One call. Its requests must fit into the initial flow control window."""

    def __init__(self, reader, writer, response_class):
        self._reader, self._writer, self._response_class = reader, writer, response_class
        self._decoder, self._data = hpack.Decoder(), b""
        self.cancel = writer.close

    def send_frame(self, kind, flags, stream_id, payload):
        head = struct.pack(">IBI", len(payload) << 8 | kind, flags, stream_id)
        self._writer.write(head + payload)

    def send(self, request):
        message = protobuf.encode(request)
        data = struct.pack(">BI", 0, len(message)) + message
        for start in range(0, len(data), FRAME_BYTES):
            self.send_frame(DATA, 0, 1, data[start : start + FRAME_BYTES])

    async def receive_frame(self):
        """Return the kind, stream ID and payload of the connection's next frame."""
        head = await self._reader.readexactly(9)
        payload = await self._reader.readexactly(int.from_bytes(head[:3], "big"))
        return head[3], int.from_bytes(head[5:], "big"), payload

    async def receive(self):
        """Return the next response, or raise the status as an RpcError."""
        while len(self._data) < (end := 5 + int.from_bytes(self._data[1:5], "big")):
            kind, stream_id, payload = await self.receive_frame()
            if kind == DATA and stream_id == 1:
                self._data += payload
            elif kind == HEADERS:
                fields = dict(self._decoder.decode(payload))
                if "grpc-status" in fields:
                    message = unquote(fields.get("grpc-message", ""))
                    raise RpcError(Code(int(fields["grpc-status"])), message)
        message, self._data = self._data[5:end], self._data[end:]
        return protobuf.decode(self._response_class, message, 1 << 20)


class Client:
    def __init__(self, member, exits):
        self.member = member
        self.id = member.member.member_id
        self._exits = exits

    async def open(self, method, *requests, **metadata):
        """Start a call of a method such as `KV/Put`."""
        service, _, name = method.partition("/")
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(self.member.url).port)
        self._exits.callback(writer.close)
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        stream = Stream(reader, writer, RESPONSES.get(name, mvcc.EmptyResponse))
        stream.send_frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        stream.send_frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))
        path = f"/{PACKAGES.get(service, 'etcdserverpb')}.{method}"
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "127.0.0.1"}
        fields |= {"content-type": "application/grpc", "te": "trailers", **metadata}
        stream.send_frame(HEADERS, END_HEADERS, 1, hpack.Encoder().encode(fields, huffman=False))
        for request in requests:
            stream.send(request)
        return stream

    async def call(self, method, request=EMPTY, **metadata):
        stream = await self.open(method, request, **metadata)
        try:
            return await stream.receive()
        finally:
            stream.cancel()

    def _call_with(self, method, request_class, *fields, **named):
        return self.call(method, request_class(*fields, **named))

    get = partialmethod(_call_with, "KV/Range", mvcc.RangeRequest)
    put = partialmethod(_call_with, "KV/Put", mvcc.PutRequest)
    delete = partialmethod(_call_with, "KV/DeleteRange", mvcc.DeleteRangeRequest)
    compact = partialmethod(_call_with, "KV/Compact", mvcc.CompactionRequest)
    grant = partialmethod(_call_with, "Lease/LeaseGrant", mvcc.LeaseGrantRequest)

    async def watch(self, *fields, **named):
        """Return a stream with one watcher, which has been created."""
        create = mvcc.WatchRequest(mvcc.WatchCreateRequest(*fields, **named))
        stream = await self.open("Watch/Watch", create)
        assert (await stream.receive()).created
        return stream

    async def wait_for_keys(self, prefix, count):
        while (await self.get(prefix + b"/", prefix + b"0")).total != count:  # noqa: ASYNC110
            await asyncio.sleep(0.002)

    async def advance(self, seconds):
        """On the leader: let log time pass, and expire the leases that are due."""
        self.member.cluster.log_clock.advance(seconds * 10**9)
        assert self.member.member.expire_now()
        await self.member.put("stamped")


@contextlib.asynccontextmanager
async def serving(directory, size=1, tick_ms=inprocess.STEADY_TICK_MS, **config):
    """Yield a client of each member, the leader's first. `config` has fields of `V3Config`."""
    settings = {"enable_v3": True, "tick_ms": tick_ms, "request_timeout_ms": 60_000}
    async with inprocess.running(
        size, directory, ShiftedClock(), v3=V3Config(**config), **settings
    ) as cluster:
        await until(lambda: all(one.running.v3.backend.is_started() for one in cluster.members))
        leader = await cluster.leader()
        with contextlib.ExitStack() as exits:
            yield [Client(member, exits) for member in (leader, *cluster.others(leader))]


async def failure(awaitable):
    """Return the code and the message of a call that must fail."""
    try:
        response = await awaitable
    except RpcError as error:
        return error.code, error.message
    raise AssertionError(f"expected an error, not {response}")


async def login(client, name, password="secret"):
    return (await client.call("Auth/Authenticate", m.AuthenticateRequest(name, password))).token


async def protect(client, token=""):
    """Enable auth, and return the tokens of `root` and of `app`, which owns the prefix `app/`.

    With v2 auth, this needs the token of an administrator.
    """
    for method, request in (
        ("UserAdd", m.UserAddRequest("root", "secret")),
        ("UserAdd", m.UserAddRequest("app", "secret")),
        ("RoleAdd", m.RoleAddRequest("app")),
        ("RoleGrantPermission", m.GrantRequest("app", mvcc.Permission(2, b"app/", b"app0"))),
        ("UserGrantRole", m.GrantRoleRequest("root", "root")),
        ("UserGrantRole", m.GrantRoleRequest("app", "app")),
        ("AuthEnable", EMPTY),
    ):
        await client.call(f"Auth/{method}", request, token=token)
    return await login(client, "root"), await login(client, "app")


async def http(client, method, path, document=None, authorization=None):
    def send():
        address = urlsplit(client.member.url).netloc
        with contextlib.closing(HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            headers = {"Authorization": authorization} if authorization else {}
            headers["Content-Type"] = "application/json"
            connection.request(method, path, document and json.dumps(document), headers)
            response = connection.getresponse()
            return response.status, response.read()

    return await asyncio.to_thread(send)


@contextlib.asynccontextmanager
async def through(mode, directory, *flags, first=(), **config):
    """Yield a client of a proxy or observer, and one of the member; `first` are other endpoints."""
    async with serving(directory, tick_ms=20, **config) as [direct]:
        running, fatal = direct.member.running, []
        await running.listen_for_observers("http://127.0.0.1:0", 1)
        urls = MemberUrls((running.observer_url,), (direct.member.url,))
        long_timeouts = ("--election-timeout=30000", "--proxy-dial-timeout=0")
        given = settings(
            directory / "proxy", f"--proxy={mode}", "--enable-v3", *long_timeouts, *flags
        )
        if mode == "observe":
            server = ObserverServer(given, (), fatal.append, members=lambda: urls)
        else:
            server = ProxyServer(given, (), fatal.append)
            server._known_members = lambda: urls
        await server.start()
        try:
            await until(lambda: server.ready() and server._director.available())
            server._director.available = lambda: [*first, direct.member.url]
            url = "http://{}:{}".format(*server.addresses[0])
            front = SimpleNamespace(
                url=url, member=direct.member.member, server=server, fatal=fatal
            )
            with contextlib.ExitStack() as exits:
                yield Client(front, exits), direct
        finally:
            await server.stop()
        assert not fatal
