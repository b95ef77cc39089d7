"""A TCP relay between one client and one server, which records requests and can cut connections."""

import asyncio
import contextlib
import re
from urllib.parse import urlsplit

from jepsen_like.cluster.members import free_ports, release_ports
from tests.support.scripted import Scripted


class Relay(Scripted):
    """`cut()` closes its port and its connections, and `listen()` opens the port again."""

    def __init__(self, url):
        super().__init__()
        (self.port,) = free_ports(1)
        self._target = urlsplit(url)
        self.requests = []
        self.response_bytes = 0
        # This has the last request of each open connection, once its response has begun.
        self._served = {}

    async def __aexit__(self, *error):
        await super().__aexit__(*error)
        release_ports([self.port])

    @property
    def watches(self):
        return sum("wait=true" in request for request in self._served.values())

    def count(self, text):
        return sum(text in request for request in self.requests)

    def cut(self):
        super().cut()
        self._served.clear()
        for task in self.serving:
            task.cancel()

    def cut_with_silent_watches(self):
        """Like `cut`, but watches stay open and receive nothing, as behind a firewall."""
        watches = [task for task, line in self._served.items() if re.search("wait=|/watch", line)]
        silent = {task: self.serving.pop(task) for task in watches}
        self.cut()
        self.serving.update(silent)
        for writer in silent.values():
            writer.write = lambda data: None

    async def serve(self, reader, writer):
        task, last = asyncio.current_task(), ""

        async def forward_requests(upstream):
            nonlocal last
            with contextlib.closing(upstream), contextlib.suppress(OSError):
                while data := await reader.read(1 << 16):
                    if line := re.match(rb"[A-Z]+ /\S*", data):
                        self.requests.append(last := line[0].decode())
                    upstream.write(data)

        self.serving[task] = writer
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.ExitStack() as stack:
            stack.callback(self.serving.pop, task)
            stack.callback(self._served.pop, task, None)
            stack.callback(writer.close)
            responses, upstream = await asyncio.open_connection(
                self._target.hostname, self._target.port
            )
            stack.callback(upstream.close)
            stack.callback(asyncio.create_task(forward_requests(upstream)).cancel)
            while data := await responses.read(1 << 16):
                self._served[task] = last
                self.response_bytes += len(data)
                writer.write(data)
