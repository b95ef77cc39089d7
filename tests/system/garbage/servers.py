"""Real servers that report their routes and their cyclic garbage."""

import contextlib
import json
import re
import signal
import subprocess
import sys
import time

from jepsen_like.cluster.members import free_ports
from tests.server.transport.authority import Authority
from tests.support import cycles
from tests.support.loops import TIMEOUT_S
from tests.system.garbage.client import Client, Request

STEADY = "--election-timeout=20000"  # the first leader lasts even if the machine stalls
PATIENT = "--proxy-dial-timeout=20000"  # likewise

# If a dial is canceled just as it succeeds, uvloop closes the transport without releasing its
# protocol. These cycles hold no request, and die young.
CANCELED_DIAL = re.compile(r"\bTCPTransport\b|\b_SSLProtocolTransport\b")


def wait_until(reached):
    deadline_s = time.monotonic() + TIMEOUT_S
    while not reached():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


def route_of(request, routes):
    path = request.target.partition("?")[0]
    matches = [
        each for each in routes if each == path or (each[-1] == "/" and path.startswith(each))
    ]
    return max(matches, key=len)


class Server:
    def __init__(self, cluster, name):
        self.name = name
        ports = free_ports(3)
        self.client, self.peer, self.monitoring = (Client(port, cluster.tls) for port in ports)
        self.log = cluster.directory / f"{name}.log"
        self._cluster = cluster

    def start(self, *flags):
        command = [sys.executable, "-P", cycles.__file__, f"--name={self.name}"]
        command += [f"--data-dir={self._cluster.directory / self.name}"]
        command += [f"--listen-client-urls={self.client.url}"]
        command += [f"--advertise-client-urls={self.client.url}"]
        command += [f"--listen-peer-urls={self.peer.url}"]
        command += [f"--initial-advertise-peer-urls={self.peer.url}"]
        command += [f"--listen-metrics-urls={self.monitoring.url}", *self._cluster.flags, *flags]
        with self.log.open("w") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )
        self._cluster.running.append(self)

    def wait_for_start(self, probe="/health"):
        wait_until(lambda: self.is_healthy(probe))
        self.ask("cycles")  # a start happens only once

    def is_healthy(self, probe="/health"):
        assert self._process.poll() is None, self.log.read_text()
        with contextlib.suppress(ConnectionError):
            return self.client.fetch(Request("GET", probe)).is_success
        return False

    def ask(self, question):
        print(question, file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    @contextlib.contextmanager
    def paused(self):
        self._process.send_signal(signal.SIGSTOP)
        yield
        self._process.send_signal(signal.SIGCONT)

    def kill(self):
        self._cluster.running.remove(self)
        self._process.kill()
        self._process.communicate()


class Cluster:
    """Servers with all optional routes."""

    def __init__(self, directory, has_tls):
        self.directory = directory
        self.running = []
        self.flags = ["--enable-v3", "--enable-v2", "--enable-pprof"]
        self.tls = None
        if has_tls:
            authority = Authority(directory)
            files = authority.issue("server")
            self.tls = authority.context(files)
            for prefix in ("--", "--peer-"):
                self.flags += [f"{prefix}cert-file={files.cert_file}"]
                self.flags += [f"{prefix}key-file={files.key_file}"]
                self.flags += [f"{prefix}trusted-ca-file={authority.file}"]

    def start_members(self, size, *flags):
        """Return the members, the leader first."""
        members = [Server(self, f"member{number}") for number in range(size)]
        self.flags += ["--initial-cluster=" + ",".join(f"{m.name}={m.peer.url}" for m in members)]
        for member in members:
            member.start(*flags)
        for member in members:
            member.wait_for_start()
        stats = Request("GET", "/v2/stats/leader")
        return sorted(members, key=lambda member: not member.client.fetch(stats).is_success)

    def start_proxy(self, mode, *flags):
        server = Server(self, f"proxy-{mode}")
        server.start(f"--proxy={mode}", *flags)
        server.wait_for_start()
        return server

    def routes(self):
        return sorted({path for server in self.running for path in server.ask("routes")})

    def assert_no_garbage(self):
        found = []
        for server in reversed(self.running):
            server.client.fetch(Request("GET", "/livez"))  # it has seen the earlier clients leave
            found += [f"{server.name}: {cycle}" for cycle in server.ask("cycles")]
        found = [cycle for cycle in found if not CANCELED_DIAL.search(cycle)]
        assert not found, "\n".join(["reference cycles:", *found])

    def close(self):
        for server in list(self.running):
            server.kill()
