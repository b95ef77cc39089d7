"""The child process that runs the clusters of a test process, on one event loop; see `remote.py`.

It reads requests from standard input, and writes responses and log records to standard output. At
the end of its input it closes all clusters and exits, so it never outlives the test process.
"""

import asyncio
import logging
import os
import pickle
import signal
import sys
import threading
from contextlib import suppress
from inspect import isawaitable
from logging.handlers import QueueHandler
from queue import SimpleQueue
from typing import BinaryIO, Final

from kvraft.lib.program.process import raise_descriptor_limit
from kvraft.lib.system import loops
from kvraft.testing.control import AsyncCluster, ControlError
from kvraft.testing.remote import CANCEL, CLOSE, GREETING, START, Request, Response

# Log records queue up while the test process is stopped or busy. Records beyond this limit are
# dropped, which keeps the queue to a few MB.
MAX_QUEUED_RECORDS: Final = 10_000
# The host exits by force if closing its clusters takes this long. Closing takes milliseconds,
# unless the event loop is stuck.
EXIT_TIMEOUT_S: Final = 10.0

type Outbox = SimpleQueue[Response | logging.LogRecord]


class _Clusters:
    """Executes the requests, each in its own task."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._clusters: dict[int, AsyncCluster] = {}
        self._calls: dict[asyncio.Task[object], Request] = {}

    def accept(self, request: Request) -> None:
        """Begin to execute a request. Each one except CANCEL gets exactly one response."""
        if request.name == CANCEL:
            for task, call in self._calls.items():
                if call.call_id == request.call_id and call.name != CLOSE:
                    task.cancel()
            return
        logging.getLogger("kvraft").setLevel(request.log_level)
        task = asyncio.create_task(self._execute(request, dict(self._calls)))
        self._calls[task] = request
        task.add_done_callback(self._respond)

    async def close(self) -> None:
        """Close all clusters, which also deletes their certificates."""
        for cluster_id in list(self._clusters):
            self.accept(Request(0, cluster_id, CLOSE, b"", logging.CRITICAL))
        await asyncio.gather(*self._calls, return_exceptions=True)

    async def _execute(
        self, request: Request, earlier: dict[asyncio.Task[object], Request]
    ) -> object:
        if request.name == CLOSE:
            await self._close(request.cluster_id, earlier)
            return None
        args, kwargs = pickle.loads(request.arguments)
        if request.name == START:
            cluster = self._clusters[request.cluster_id] = AsyncCluster(*args, **kwargs)
            # A cluster that was garbage collected may still have the ports or the directory.
            if closing := [task for task, call in earlier.items() if call.name == CLOSE]:
                await asyncio.wait(closing)
            await cluster.start()
            return None
        if request.cluster_id not in self._clusters:
            raise asyncio.CancelledError
        attribute = getattr(self._clusters[request.cluster_id], request.name)
        result = attribute(*args, **kwargs) if callable(attribute) else attribute
        return await result if isawaitable(result) else result

    async def _close(self, cluster_id: int, earlier: dict[asyncio.Task[object], Request]) -> None:
        cluster = self._clusters.pop(cluster_id, None)
        calls = [task for task, call in earlier.items() if call.cluster_id == cluster_id]
        for task in calls:
            if earlier[task].name != CLOSE:
                task.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        if cluster is not None:
            await cluster.close()

    def _respond(self, task: asyncio.Task[object]) -> None:
        call_id = self._calls.pop(task).call_id
        # A task is cancelled by its caller, or when its cluster is closed. A caller that cancels
        # ignores the response, so the error mentions only the closed cluster.
        if task.cancelled():
            response = Response(call_id, None, RuntimeError("this test cluster was closed"))
        elif (error := task.exception()) is not None:
            response = Response(call_id, None, _picklable(error))
        else:
            response = Response(call_id, task.result(), None)
        self._outbox.put(response)


def _picklable(error: BaseException) -> BaseException:
    """Return the error, or its text in a ControlError if it would not arrive intact."""
    with suppress(Exception):
        if str(pickle.loads(pickle.dumps(error))) == str(error):
            return error
    return ControlError(f"{type(error).__name__}: {error}")


class _LogForwarder(QueueHandler):
    """Passes log records to the test process, where `caplog` and pytest's reports show them."""

    def __init__(self, outbox: Outbox) -> None:
        super().__init__(outbox)
        self._outbox = outbox

    def enqueue(self, record: logging.LogRecord) -> None:
        if self._outbox.qsize() < MAX_QUEUED_RECORDS:
            self._outbox.put(record)


def _send_all(outbox: Outbox, responses: BinaryIO) -> None:
    with suppress(OSError):  # the test process has exited
        while True:
            responses.write(pickle.dumps(outbox.get()))
            responses.flush()


async def _serve(requests: BinaryIO, outbox: Outbox) -> None:
    loop = asyncio.get_running_loop()
    clusters = _Clusters(outbox)
    ended = asyncio.Event()

    def receive_all() -> None:
        with suppress(EOFError, OSError, pickle.UnpicklingError):
            while True:
                loop.call_soon_threadsafe(clusters.accept, pickle.load(requests))
        loop.call_soon_threadsafe(ended.set)
        threading.Event().wait(EXIT_TIMEOUT_S)
        os._exit(1)

    # A thread, because on Windows an event loop cannot wait for a pipe.
    threading.Thread(target=receive_all, daemon=True).start()
    await ended.wait()
    await clusters.close()


def main() -> None:
    """Serve the parent process until it closes standard input, or exits."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # on Windows, Ctrl-C reaches the whole console
    # Nothing else may use the pipes: output would corrupt the responses, and on Windows, loading an
    # extension module blocks while another thread reads standard input.
    requests, responses = open(os.dup(0), "rb"), open(os.dup(1), "wb")  # noqa: SIM115
    with open(os.devnull, "r+b") as null:
        os.dup2(null.fileno(), 0)
        os.dup2(null.fileno(), 1)
    responses.write(GREETING)
    # Leave the test's directory, because Windows cannot delete a process's working directory.
    os.chdir(sys.prefix)
    # The clusters need many sockets, and the default limit on macOS is only 256 open files.
    raise_descriptor_limit()
    outbox: Outbox = SimpleQueue()
    logging.getLogger().addHandler(_LogForwarder(outbox))
    threading.Thread(target=_send_all, args=(outbox, responses), daemon=True).start()
    asyncio.SelectorEventLoop(loops.new_selector()).run_until_complete(_serve(requests, outbox))
    os._exit(0)  # the threads are blocked on the pipes
