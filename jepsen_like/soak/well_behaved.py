"""The well-behaved client of a round: it holds a lease, writes a key, and watches that key.

Its writes also give the untidy watchers their events. Only a failover may break its connections.
"""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.soak import operations
from jepsen_like.soak.clients import RETRIABLE
from jepsen_like.soak.operations import Rpc
from jepsen_like.soak.servers import Servers
from jepsen_like.soak.wire import SILENCE_S, Http2
from jepsen_like.workloads.v3_client import MAX_FIELDS
from kvraft.core.mvcc import messages as mvcc
from kvraft.lib import protobuf

KEY: Final = b"/watched/leased"
TTL_S: Final = 30  # Patroni's default; it outlasts a restart of the client's only server
PAUSE_S: Final = 0.05  # between writes, and between attempts to connect


def check_events(acknowledged: Sequence[int], events: Sequence[mvcc.KeyValue]) -> None:
    """Raise Violation unless the watcher saw each version once, in order, and every write."""
    for version, event in enumerate(events, 1):
        if event.version != version:
            raise Violation(f"the watcher expected version {version}, and got {event.version}")
    if missing := set(acknowledged) - {event.mod_revision for event in events}:
        raise Violation(f"the watcher missed the revisions {sorted(missing)}")


class WellBehavedClient:
    def __init__(self, servers: Servers, name: str) -> None:
        self._servers, self._name = servers, name
        self._first_revision = servers.catch_up() + 1
        self._lease = servers.grant(TTL_S)
        self._acknowledged: list[int] = []
        self._events: list[mvcc.KeyValue] = []
        self.stop = Event()
        self.longest_gap_s = 0.0
        """Between two events."""

    def run(self) -> None:
        """Run until `stop` is set. Raises Violation."""
        # The key must exist, because its deletion ends the watcher.
        self._servers.rpc(Rpc("Put", mvcc.PutRequest(KEY, lease=self._lease)))
        with ThreadPoolExecutor() as pool:
            watcher = pool.submit(self._connected, self._watch)
            try:
                self._connected(self._write)
            finally:
                self._servers.revoke(self._lease)
            watcher.result()
        check_events(self._acknowledged, self._events)

    def _connected(self, work: Callable[[Http2], None]) -> None:
        servers, failures = self._servers, 0
        while True:
            had_outage = servers.track_outages(self._name, is_grpc=True)
            try:
                with Http2(servers.all[self._name].ports[1], servers.certificates.ca) as connection:
                    return work(connection)
            except (OSError, ValueError) as error:
                failures += 1
                is_final = isinstance(error, TimeoutError | ValueError)
                is_final |= failures * PAUSE_S > SILENCE_S
                if is_final or not had_outage(0):  # no proxy logs a gRPC client's port
                    raise Violation(f"{self._name}: the well-behaved client: {error}") from None
            time.sleep(PAUSE_S)

    def _write(self, connection: Http2) -> None:
        renewal = Rpc("LeaseKeepAlive", mvcc.LeaseRef(self._lease))
        write = Rpc("Put", mvcc.PutRequest(KEY, lease=self._lease))  # fails if the lease is lost
        while not self.stop.wait(PAUSE_S):
            self._call(connection, renewal)
            self._acknowledged.append(self._call(connection, write))
            self._servers.call(operations.put("/v2/keys/watched/small", b"v"))

    def _call(self, connection: Http2, rpc: Rpc) -> int:
        """Return the revision of the response."""
        end_s = time.monotonic() + TTL_S
        while (response := connection.call(self._servers.authorized(rpc.grpc()))).error():
            if response.error() not in RETRIABLE or time.monotonic() > end_s:
                raise ValueError(f"{rpc.method} failed: {response.headers}")
            time.sleep(PAUSE_S)
        (message,) = response.take_messages()
        header = protobuf.decode(mvcc.EmptyResponse, message, MAX_FIELDS).header
        assert header is not None
        return header.revision

    def _watch(self, connection: Http2) -> None:
        revision = self._events[-1].mod_revision + 1 if self._events else self._first_revision
        request = operations.watch(KEY, revision=revision).grpc()
        response, last_s = connection.send(self._servers.authorized(request)), time.monotonic()
        while not response.is_complete:
            connection.receive()
            for message in response.take_messages():
                self.longest_gap_s = max(self.longest_gap_s, time.monotonic() - last_s)
                last_s = time.monotonic()
                for event in protobuf.decode(mvcc.WatchResponse, message, MAX_FIELDS).events:
                    if event.type == mvcc.DELETE:
                        return
                    assert event.kv is not None
                    self._events.append(event.kv)
        raise ConnectionError(f"the watch ended: {response.headers}")
