"""Runs whole servers in virtual time: replaces their sockets, threads, clocks and randomness."""

import asyncio
import errno
import random
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import patch

from kvraft.embedded.memory_client import PipeEnd
from kvraft.lib.net.addresses import ServerAddress, server_address
from kvraft.server.bootstrap.addresses import ListenGroup
from kvraft.server.runtime.disk_queue import InlineQueue
from kvraft.testing.virtual import now

HOST: Final = ContextVar("HOST", default="client")
"""The host whose code is running."""

LATENCY_S: Final = 0.001
PACKET_BYTES: Final = 1500
_EPOCH_S: Final = 1_800_000_000


class _Delay:
    """Runs calls one after another. Timers alone would reorder those with equal deadlines."""

    def __init__(self) -> None:
        self._calls: deque[Callable[[], None]] = deque()
        self._free_s = 0.0

    def add(self, duration_s: float, call: Callable[[], None], latency_s: float = 0) -> None:
        self._calls.append(call)
        self._free_s = max(self._free_s, now()) + duration_s
        asyncio.get_running_loop().call_at(self._free_s + latency_s, self._run_next)

    def _run_next(self) -> None:
        self._calls.popleft()()


def slow_disk(job_s: float, loop: asyncio.AbstractEventLoop, name: str) -> InlineQueue:
    """Return a disk queue whose jobs take virtual time. The compiled build allows no subclass."""
    delay = _Delay()
    slow_loop: Any = SimpleNamespace(
        call_soon=lambda *call: delay.add(job_s, partial(*call)), create_future=loop.create_future
    )
    return InlineQueue(slow_loop, name)


class _End(PipeEnd):
    """One end of a connection with a latency and a limited throughput."""

    def __init__(self, protocol: asyncio.Protocol, host: str, bytes_per_s: float) -> None:
        super().__init__(asyncio.get_running_loop(), protocol)
        self.host = host
        self._bytes_per_s = bytes_per_s
        self._delay = _Delay()
        self._is_flushing = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        for start in range(0, len(data), PACKET_BYTES):
            packet = bytes(data[start : start + PACKET_BYTES])
            write = partial(super().write, packet)
            self._delay.add(len(packet) / self._bytes_per_s, write, LATENCY_S)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Keep the fixed limit of a pipe."""

    def write_eof(self) -> None:
        self._delay.add(0, super().write_eof, LATENCY_S)

    def close(self) -> None:
        self._is_flushing = True
        self.pause_reading()
        # The base class would request this too late, when the ends are no longer connected.
        self.write_eof()
        self._delay.add(0, super().close, LATENCY_S)

    def is_closing(self) -> bool:
        return self._is_flushing or super().is_closing()

    def _deliver(self) -> None:
        HOST.set(self.host)
        super()._deliver()

    def _protocol_lost(self, error: Exception | None) -> None:
        HOST.set(self.host)
        super()._protocol_lost(error)


class Network:
    """Connects hosts by the addresses in their URLs. Clients have fast links to all of them."""

    def __init__(self, bytes_per_s: float) -> None:
        self.isolated: set[str] = set()  # only clients reach these hosts
        self._bytes_per_s = bytes_per_s
        self._listeners: dict[tuple[str, int], Callable[[], asyncio.Protocol]] = {}
        self._connections: list[tuple[_End, _End]] = []

    def isolate(self, host: str, *, from_clients: bool = False) -> None:
        """Reset the connections of a host, and let new ones time out."""
        self.isolated.add(host)
        self._connections = [ends for ends in self._connections if ends[1]._other is not None]
        for near, far in self._connections:
            if host in (near.host, far.host) and (from_clients or near.host != "client"):
                far.abort()

    async def connect(
        self, address: ServerAddress, factory: Callable[[], Any], timeout_s: float, *_: object
    ) -> tuple[asyncio.Transport, Any]:
        host = HOST.get()
        await asyncio.sleep(LATENCY_S)
        if host != "client" and self.isolated & {host, address.host}:
            await asyncio.sleep(timeout_s)
            raise TimeoutError
        accept = self._listeners.get((address.host, address.port))
        if accept is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        speed = float("inf") if host == "client" else self._bytes_per_s
        client, server = factory(), accept()
        near, far = _End(client, host, speed), _End(server, address.host, speed)
        near._other, far._other = far, near
        self._connections.append((near, far))
        HOST.set(address.host)
        server.connection_made(far)
        HOST.set(host)
        client.connection_made(near)
        return near, client

    async def bind_all(self, *groups: ListenGroup) -> list[dict[str, Any]]:
        return [{url: [_socket(url)] for url in group.urls} for group in groups]

    async def create_server(self, _: object, factory: Any, sock: Any, __: int) -> Any:
        self._listeners[sock.address] = factory
        return SimpleNamespace(sockets=(), close=partial(self._listeners.pop, sock.address, None))


def _socket(url: str) -> SimpleNamespace:
    address = server_address(url)
    return SimpleNamespace(
        address=(address.host, address.port),
        listen=lambda _: None,
        close=lambda: None,
        getsockname=lambda: ("192.0.2.1", address.port),
    )


async def _run_inline(work: Callable[..., object], *args: object) -> object:
    await asyncio.sleep(LATENCY_S)
    return work(*args)


@contextmanager
def simulated(network: Network, seed: int, patches: dict[str, object]) -> Iterator[None]:
    """Make the servers on the running loop deterministic, and apply further `patches`."""
    loop, rng, set_seed = asyncio.get_running_loop(), random.Random(seed), random.Random.seed
    seen: dict[int, tuple[int, object]] = {}
    replacements: dict[str, object] = {
        "kvraft.lib.net.sockets.connect": network.connect,
        "kvraft.lib.http.pool.connect": network.connect,
        "kvraft.server.transport.peer.connect": network.connect,
        "kvraft.lib.net.dns_cache.DnsCache.addresses": lambda *_: asyncio.sleep(0, []),
        "kvraft.server.bootstrap.addresses.bind_all": network.bind_all,
        "kvraft.lib.system.loops.create_server": network.create_server,
        "kvraft.lib.clock.SystemClock.monotonic_ns": lambda _: int(loop.time() * 1e9),
        "kvraft.server.runtime.commit_delay.monotonic": loop.time,
        "kvraft.server.runtime.driver.monotonic": loop.time,
        "kvraft.server.api.member_connection.now": loop.time,
        "time.monotonic": loop.time,
        "time.perf_counter": loop.time,
        "time.time": lambda: _EPOCH_S + loop.time(),
        "time.time_ns": lambda: int((_EPOCH_S + loop.time()) * 1e9),
        "random.Random.seed": lambda own, given=None: set_seed(own, given or rng.random()),
        "secrets.randbits": rng.getrandbits,
        # The servers iterate over sets of connections, whose order would follow their addresses.
        "asyncio.BaseProtocol.__hash__": lambda one: seen.setdefault(id(one), (len(seen), one))[0],
        # The members would exchange reports, whose size varies with the usage of this process.
        "kvraft.server.running_member.FIRST_COMPARISON_S": float("inf"),
        # bcrypt would take most of the time of a run.
        "kvraft.server.api.password._hash": bytes.hex,
        "kvraft.server.api.password._matches": lambda word, hashed: word.hex().encode() == hashed,
        "kvraft.testing.virtual.VirtualLoop.run_in_executor": (
            lambda _, __, *call: loop.create_task(_run_inline(*call))
        ),
    }
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(seed)
        for target, replacement in (replacements | patches).items():
            stack.enter_context(patch(target, replacement))
        yield
