"""A client of the v3 JSON gateway on a fake transport, and its requests."""

from tests.server.http.frames import Transport
from tests.support.loops import until
from tests.support.raw_http import parse_responses, request


def post(path, body=b"", *headers, **options):
    return request(b"POST", b"/v3/" + path, body, *headers, **options)


GET = post(b"kv/range", b'{"key":"aw=="}')
WATCH = post(b"watch", b'{"create_request":{"key":"aw=="}}')


class Client(Transport):
    """Stops reading after each write while `is_slow`."""

    is_slow = False

    def write(self, data):
        super().write(data)
        if self.is_slow and not self.protocol.paused:
            self.unsent = len(data)
            self.protocol.pause_writing()

    def catch_up(self):
        self.is_slow = False
        self.protocol.resume_writing()

    async def responses(self, sent=b""):
        if sent:
            self.protocol.data_received(sent)
        await until(lambda: self.sent and self.protocol.is_evictable() or self.closed)
        received, self.sent = bytes(self.sent), bytearray()
        return parse_responses(received)

    async def request(self, sent):
        (response,) = await self.responses(sent)
        return response

    async def watch(self, sent=WATCH):
        self.protocol.data_received(sent)
        await until(lambda: b'"created":true' in self.sent)


def chunk(data):
    return b"%x\r\n%b\r\n" % (len(data), data)


def open_body(path, first):
    head = b"POST /v3/%b HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
    return head % path + chunk(first)
