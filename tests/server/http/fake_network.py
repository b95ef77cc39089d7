"""A TLS listener with fake sockets and handshakes, on an event loop in virtual time."""

import asyncio
import logging
import math
import socket
from collections import Counter, deque

from kvraft.lib.http.slots import ConnectionSlots
from kvraft.server.http import listener as listener_module
from kvraft.testing.virtual import VirtualLoop

HELLO = b"\x16\x03\x01\x00\x02hi"


class Loop(VirtualLoop):
    """Watches fake sockets, and counts its iterations."""

    iterations = 0

    def _run_once(self):
        self.iterations += 1
        super()._run_once()

    def add_reader(self, sock, callback, *args):
        assert sock.closed_s is None
        sock.reader = lambda: callback(*args)
        sock.notify()

    def remove_reader(self, sock):
        sock.reader = None

    async def connect_accepted_socket(self, factory, sock):
        factory().attach(sock)


class Socket:
    """As on a real loop, the reader is called in each iteration while the socket is readable."""

    def __init__(self, network):
        self.network = network
        self.loop = network.loop
        self.reader = None
        self.closed_s = None
        self._is_notified = False

    def notify(self):
        if not self._is_notified:
            self._is_notified = True
            self.loop.call_soon(self._poll)

    def _poll(self):
        self._is_notified = False
        if self.reader and self.is_readable():
            self.reader()
            self.notify()

    def close(self):
        assert self.reader is None, "the loop would watch the next socket with this descriptor"
        if self.closed_s is None:
            self.closed_s = self.network.now_s
            self.network.note("close")


class ListeningSocket(Socket):
    def __init__(self, network):
        super().__init__(network)
        self.backlog = deque()
        self.error = None

    def is_readable(self):
        return bool(self.backlog)

    def accept(self):
        self.network.note("accept")
        if self.error or not self.backlog:
            raise self.error or BlockingIOError
        client = self.backlog.popleft()
        client.is_accepted = True
        return client, ("192.0.2.1", 1)


class Client(Socket):
    """The server's socket of a connection, and what has happened to its client."""

    def __init__(self, network, data, reply_s):
        super().__init__(network)
        self.data = data
        self.reply_s = reply_s
        self.response = b""
        self.error = None
        self.tls = None
        self.started_s = self.served_s = None
        self.is_accepted = self.has_left = False
        self.is_blocking = True
        self.reads = 0

    def write(self, data):
        self.data += data
        self.notify()

    def leave(self, error=None):
        self.has_left, self.error = True, error
        self.notify()
        if self.tls:
            self.tls.end(error or ConnectionResetError())

    def is_readable(self):
        return self.data or self.has_left

    def setblocking(self, is_blocking):
        self.is_blocking = is_blocking

    def recv(self, size, flags=0):
        assert not self.is_blocking
        assert self.closed_s is None
        self.reads += 1
        if self.error or not self.is_readable():
            raise self.error or BlockingIOError
        data = self.data[:size]
        if flags != socket.MSG_PEEK:
            self.data = self.data[size:]
        return data

    def send(self, data):
        if self.has_left:
            raise BrokenPipeError
        self.response += data

    def shutdown(self, _how):
        self.has_seen_eof = True


class Tls:
    """Replaces `TlsTransport`. The handshake succeeds once the client's reply has had its turn."""

    def __init__(self, loop, _context, _factory, queue_reply):
        self.handshake = loop.create_future()
        self.queue_reply = queue_reply

    def attach(self, client):
        self._client, client.tls = client, self
        client.started_s = client.network.now_s
        client.network.note("start")
        if client.reply_s < math.inf:
            client.loop.call_later(client.reply_s, self.queue_reply, self.end)

    def end(self, error=None):
        if self.handshake.done():
            return
        self.handshake.set_result(error)
        if error:
            self.abort()
        else:
            self._client.served_s = self._client.network.now_s
            self._client.network.note("reply")

    def abort(self):
        self._client.close()


class Network:
    """One listener and its clients. Times are in seconds since the start."""

    def __init__(self, monkeypatch):
        monkeypatch.setattr(listener_module, "TlsTransport", Tls)
        monkeypatch.setattr(listener_module.system, "peer_has_closed", lambda sock: sock.has_left)
        self.loop = Loop()
        self.loop.now_s = 0.0
        self.loop.set_debug(False)
        self.errors = []
        self.loop.set_exception_handler(lambda _, context: self.errors.append(context))
        self.socket = ListeningSocket(self)
        self._work = Counter()

    @property
    def now_s(self):
        return self.loop.now_s

    def listen(self, slot_count=None):
        self.slots = slot_count and ConnectionSlots(self.loop, slot_count, logging.getLogger())
        self.listener = listener_module.TlsListener(
            self.loop, asyncio.Protocol, (self.socket,), lambda: None, self.slots
        )

    def connect(self, count, data=HELLO, reply_s=0.0):
        """Connect clients that send `data` at once, and reply to the server after `reply_s`."""
        clients = [Client(self, data, reply_s) for _ in range(count)]
        self.socket.backlog.extend(clients)
        self.socket.notify()
        return clients

    def run(self, seconds):
        self.loop.call_later(seconds, self.loop.stop)
        self.loop.run_forever()
        assert not self.errors

    def note(self, kind):
        self._work[kind, self.loop.iterations] += 1

    def most_per_iteration(self, kind):
        return max(count for (each, _), count in self._work.items() if each == kind)

    def is_idle(self):
        """Whether nothing wakes the loop during the next minute."""
        before = self.loop.iterations
        self.run(60)
        return self.loop.iterations == before + 1

    def close(self):
        self.listener.close()
        self.run(0.001)
        self.loop.close()
