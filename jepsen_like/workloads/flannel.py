"""Packets between the containers of hosts that `kvraft-flanneld` connects.

Hosts ping each other constantly from their container addresses. The routes are in the kernels, so
packets must also arrive while members or daemons are down.
"""

import asyncio
import contextlib
import json
import socket
import subprocess
import sys
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.daemon import Daemon, retire
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.namespaces import Namespaces, ip, socket_in
from jepsen_like.workloads.workload import BEGIN_S, Context
from kvraft.layers.flannel import subnet_file

FLANNELD: Final = (sys.executable, "-m", "kvraft.layers.flannel.main")
FIRST: Final = 100
"""The first host number; lower numbers belong to members."""
HOSTS: Final = 3
BACKENDS: Final = ("vxlan", "host-gw")
BRIDGE: Final = "cbr0"
PORT: Final = 7000
PING_S: Final = 0.25
PINGED: Final = 8  # concurrent targets per host: one process handles all packets
LATE_S: Final = 5.0  # a host on a busy machine replies by then


class Ping(NamedTuple):
    """A packet that awaits its reply."""

    at_s: float
    way: str


class Traffic:
    """Sends pings between the sockets, and counts those without a reply."""

    def __init__(self, sockets: dict[str, socket.socket]) -> None:
        self._sockets = sockets
        self._waiting: dict[int, Ping] = {}
        self._number = 0
        self._first = 0
        self.lost: Counter[str] = Counter()

    def listen(self) -> None:
        """Reply to pings and receive replies from now on."""
        loop = asyncio.get_running_loop()
        for each in self._sockets.values():
            each.setblocking(False)
            loop.add_reader(each, self._read, each)

    def close(self) -> None:
        """Leave the loop, and the hosts."""
        loop = asyncio.get_running_loop()
        for each in self._sockets.values():
            loop.remove_reader(each)
            each.close()

    def ping(self) -> None:
        """Each socket pings the next `PINGED` sockets of the ring."""
        ring = list(self._sockets.items())
        for place, (name, each) in enumerate(ring):
            for step in range(1, min(len(ring), PINGED + 1)):
                to, other = ring[(place + step) % len(ring)]
                self._number += 1
                self._waiting[self._number] = Ping(time.monotonic(), f"{name} -> {to}")
                _send(each, b"?%d" % self._number, other.getsockname())

    def forget(self) -> None:
        """Count from now on."""
        self._first = self._number
        self._waiting.clear()

    def count_lost(self) -> None:
        """Count the pings that have waited too long as lost."""
        latest_s = time.monotonic() - LATE_S
        late = [number for number, one in self._waiting.items() if one.at_s < latest_s]
        self.lost.update(self._waiting.pop(number).way for number in late)

    @property
    def sent(self) -> int:
        return self._number - self._first

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    def _read(self, each: socket.socket) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:  # drain the replies that arrived while this process was busy
                data, source = each.recvfrom(64)
                if data.startswith(b"?"):
                    _send(each, data[1:], source)
                else:
                    self._waiting.pop(int(data), None)


def _send(each: socket.socket, data: bytes, to: tuple[str, int]) -> None:
    try:
        each.sendto(data, to)
    except OSError:
        pass  # no route: the ping gets no reply


class FlannelPackets:
    name = "flannel"

    def __init__(self, context: Context, size: int = HOSTS, first: int = FIRST) -> None:
        """On so many hosts; `first` is the number of the first one."""
        network = context.cluster.network
        assert isinstance(network, Namespaces), "the test run guarantees this"
        self._hosts = network
        self._context = context
        backend = context.rng.choice(BACKENDS)
        self._config = json.dumps({"Network": "10.61.0.0/16", "Backend": {"Type": backend}})
        self._backend = backend
        self._numbers = range(first, first + size)
        self._daemons = [self._daemon(number) for number in self._numbers]
        context.cluster.daemons += self._daemons
        self._traffic = Traffic({})

    def _file(self, number: int) -> Path:
        return self._context.cluster.directory / f"flannel{number}.env"

    def _daemon(self, number: int) -> Daemon:
        """Create a daemon on a new host, with the bridge for its containers."""
        hosts, cluster = self._hosts, self._context.cluster
        hosts.add(number, PORT)
        ip(
            f"link add {BRIDGE} type bridge",
            f"link set {BRIDGE} up",
            namespace=hosts.namespace(number),
        )
        forward = ("sysctl", "-q", "-w", "net.ipv4.ip_forward=1")
        subprocess.run([*hosts.prefix(number), *forward], check=True)
        command = (
            *hosts.prefix(number), *FLANNELD, "-iface", "eth0", "-net-config", self._config,
            "-etcd-endpoints", ",".join(cluster.client_urls()),
            "-subnet-file", str(self._file(number)),
        )  # fmt: skip
        name = f"flanneld{number}"
        return Daemon(self.name, name, command, cluster.directory / f"{name}.log")

    async def begin(self) -> None:
        """Start all hosts. Raises Violation if their containers cannot reach each other in time."""
        for daemon in self._daemons:
            daemon.start()
        self._traffic = Traffic({str(n): await self._container(n) for n in self._numbers})
        self._traffic.listen()
        await self._connected()
        for daemon in self._daemons:
            daemon.active = True

    async def run(self, stopped: asyncio.Event) -> None:
        await self.begin()
        while not stopped.is_set():
            await self._ping()

    async def _container(self, number: int) -> socket.socket:
        """A socket at the first address of a host's subnet, as soon as it has one."""
        deadline = Deadline(BEGIN_S + len(self._numbers))
        while (found := subnet_file.read_subnet_file(str(self._file(number)))) is None:
            await deadline.wait(f"host {number} has no subnet")
        address, namespace = str(found.subnet[1]), self._hosts.namespace(number)
        ip(f"addr add {address}/{found.subnet.prefixlen} dev {BRIDGE}", namespace=namespace)
        return await asyncio.to_thread(partial(socket_in, namespace, address, port=PORT))

    async def _connected(self) -> None:
        """Wait until all hosts have routes to each other; earlier packet loss is ignored."""
        deadline = Deadline(BEGIN_S, PING_S)
        self._traffic.ping()
        while self._traffic.waiting:
            self._traffic.forget()
            self._traffic.ping()
            await deadline.wait("hosts cannot reach each other")
        self._traffic.forget()

    async def _ping(self) -> None:
        self._traffic.ping()
        await asyncio.sleep(PING_S)
        self._traffic.count_lost()

    async def finish(self) -> None:
        deadline = Deadline(2 * LATE_S)
        while self._traffic.waiting:
            self._traffic.count_lost()
            await deadline.wait("some pings are still outstanding")
        self._traffic.close()
        await retire(self._daemons)

    def check(self) -> CheckResult:
        traffic = self._traffic
        problems = [f"{count} packets lost on {way}" for way, count in traffic.lost.items()]
        hosts = f"{len(self._numbers)} hosts by {self._backend}"
        text = f"{traffic.sent} packets between {hosts}, none lost"
        return CheckResult.from_problems(problems, text, traffic.sent)
