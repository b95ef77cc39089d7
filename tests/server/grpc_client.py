"""A gRPC client on a fake transport, and its requests."""

from urllib.parse import unquote

from kvraft.core.mvcc import messages as mvcc
from kvraft.lib import protobuf
from kvraft.server.http import http2_frames as h2
from kvraft.server.http.header_blocks import encode_block
from tests.server.http import frames
from tests.support.loops import until

PUT, RANGE, TXN = (f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "Txn"))
WATCH, KEEP_ALIVE = "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"
OK = 0, ""

FORM = "application/x-www-form-urlencoded"
STREAM = "/v2/keys/k?wait=true&stream=true"


def framed(message):
    payload = message if isinstance(message, bytes) else protobuf.encode(message)
    return b"\0" + len(payload).to_bytes(4) + payload


GET = framed(mvcc.RangeRequest(b"k"))
CREATE = framed(mvcc.WatchRequest(mvcc.WatchCreateRequest(b"k")))


class Client(frames.Client):
    def __init__(self, port):
        super().__init__(port)
        self._last_stream = -1
        self._received = self.send(h2.PREFACE, frames.Frame(h2.SETTINGS))
        self.send_only(frames.initial_window(1 << 30), frames.window_update(0, 1 << 30))

    def send_only(self, *sent):
        self._received += self.send(*sent)

    def open(self, path, body, flags=h2.END_STREAM, **fields):
        self._last_stream = stream = self._last_stream + 2
        self.send_only(frames.headers(stream, path, **fields), *frames.data(stream, body, flags))
        return stream

    def payloads(self, stream, kind):
        self.send_only()
        return [one.payload for one in self._received if (one.stream, one.kind) == (stream, kind)]

    def messages(self, stream, message):
        rest, found = b"".join(self.payloads(stream, h2.DATA)), []
        while len(rest) >= (end := 5 + int.from_bytes(rest[1:5])):
            found.append(protobuf.decode(message, rest[5:end], 10_000))
            rest = rest[end:]
        return found

    async def status(self, stream):
        await until(lambda: any("grpc-status" in one for one in self.payloads(stream, h2.HEADERS)))
        blocks = self.payloads(stream, h2.HEADERS)
        assert (blocks[0][":status"], blocks[0]["content-type"]) == ("200", "application/grpc")
        assert len(blocks) == 1 + bool(self.payloads(stream, h2.DATA))
        return int(blocks[-1]["grpc-status"]), unquote(blocks[-1].get("grpc-message", ""))

    async def put(self, value):
        assert await self.status(self.open(PUT, framed(mvcc.PutRequest(b"k", value)))) == OK


class MixedClient(Client):
    """Also sends requests that are not gRPC."""

    def begin(self, method, path, body=None, flags=h2.END_STREAM, **fields):
        self._last_stream = stream = self._last_stream + 2
        fields = {":method": method, ":path": path, ":authority": "localhost", **fields}
        block = encode_block((k.replace("_", "-").encode(), v.encode()) for k, v in fields.items())
        parts = h2.split_block(block, flags if body is None else 0)
        self.send_only(*(frames.Frame(kind, bits, stream, part) for kind, bits, part in parts))
        if body is not None:
            self.send_only(*frames.data(stream, body, flags))
        return stream

    def body(self, stream):
        return b"".join(self.payloads(stream, h2.DATA))

    def _has_ended(self, stream):
        self.send_only()
        return frames.Frame(h2.DATA, h2.END_STREAM, stream) in self._received

    async def response(self, stream):
        await until(lambda: self._has_ended(stream))
        return self.payloads(stream, h2.HEADERS)[-1], self.body(stream)

    async def status_of(self, *arguments, **fields):
        return (await self.response(self.begin(*arguments, **fields)))[0][":status"]

    async def set(self, value):
        assert await self.status_of("PUT", "/v2/keys/k", b"value=" + value, content_type=FORM) in (
            "200",
            "201",
        )

    async def watch(self):
        stream = self.begin("GET", STREAM)
        await until(lambda: self.payloads(stream, h2.HEADERS))
        return stream

    async def reset_code(self, stream):
        await until(lambda: self.payloads(stream, h2.RST_STREAM))
        return int.from_bytes(self.payloads(stream, h2.RST_STREAM)[0])
