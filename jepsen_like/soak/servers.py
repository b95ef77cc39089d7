"""The processes of the soak, and well-behaved requests to them.

Members, observer and proxy each have a plain port and one with TLS.
"""

import asyncio
import json
import math
import sys
import time
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.cluster import builds
from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import (
    LOCALHOST,
    Process,
    Proxy,
    free_ports,
    release_ports,
    wait_until,
)
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.soak import operations
from jepsen_like.soak.operations import Rpc
from jepsen_like.soak.wire import JSON, SILENCE_S, Http1, Request, Response
from jepsen_like.workloads.fleet_machine import FLEETD
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.replica.limits import MEMORY_LOG_BYTES
from kvraft.server.v3 import messages
from kvraft.testing.certificates import create_certificates

MEMBERS: Final = 3
QUOTA_BYTES: Final = 24_000_000  # of each API: over twice what a round writes
# The clients compete with the members for the CPU, which must not cause elections.
FLAGS: Final = ("--enable-v3", f"--quota-backend-bytes={QUOTA_BYTES}", "--election-timeout=3000")
CONFIG: Final = ClusterConfig(flags=FLAGS, observers=1)
FROZEN_S: Final = 2.0  # before a kill: long enough for a proxy's probe to fail
ROOT: Final = "root"  # the user, its role and its password


class Server(NamedTuple):
    process: Process
    ports: tuple[int, ...]
    """The plain port, and then that with TLS."""
    data_bytes: int = 0
    """Its data in the sizing rule."""
    health_path: str = "/health"


class Servers:
    """The first member is never killed: it has the longest memory history, and serves `call`."""

    def __init__(self, cluster: ProcessCluster, build: str) -> None:
        self.cluster = cluster
        self.all: dict[str, Server] = {}
        self.certificates = files = create_certificates(cluster.directory)
        self._environment = builds.environment(build)
        self._token = ""  # empty while auth is disabled
        self._victim, self._outage_end_s = "", 0.0
        cluster.member(cluster.observers[0]).name = "observer"
        self._proxy = proxy = Proxy(cluster.directory, cluster.initial_cluster(), *FLAGS)
        proxy.environment = self._environment
        for member in (*cluster.members, proxy):
            port = self._free_port()
            member.extra_flags += (
                f"--listen-client-urls={member.client_url},https://{LOCALHOST}:{port}",
                f"--cert-file={files.server_cert}",
                f"--key-file={files.server_key}",
            )
            data_bytes = 0 if member is proxy else 2 * QUOTA_BYTES
            self.all[member.name] = Server(member, (member.ports[0], port), data_bytes)

    def start(self) -> None:
        """Start the servers of the store, and write its keys and users."""
        cluster = self.cluster
        cluster.start(cluster.servers())
        cluster.wait_ready()
        cluster.verify_build()
        self._proxy.start()
        cluster.on_close(self._proxy.kill)
        self._proxy.wait_ready()
        for request in operations.fill_store():
            self.call(request)
        user = json.dumps({"user": ROOT, "password": ROOT}).encode()
        self.call(Request("PUT", f"/v2/auth/users/{ROOT}", user, JSON))
        self.rpc(Rpc("UserAdd", messages.UserAddRequest(ROOT, ROOT)))
        self.rpc(Rpc("UserGrantRole", messages.GrantRoleRequest(ROOT, ROOT)))

    def fill_log(self) -> None:
        """Take the log in memory and the v2 history to their limits, which is no leak."""
        for _ in range(MEMORY_LOG_BYTES // len(operations.LARGE_VALUE)):
            self.call(operations.LARGE_WRITE)

    def start_discovery(self) -> str:
        """Start the discovery service, and return a token with many registrations."""
        port = self._free_port()
        command = [sys.executable, "-m", "kvraft.server.discovery", f"--addr={LOCALHOST}:{port}"]
        command += [f"--host=http://{LOCALHOST}:{port}", f"--etcd={self.cluster.client_urls()[0]}"]
        self._start_daemon("discovery", command, port, "/health")
        token = self.call(Request("GET", "/new"), "discovery").body.decode().rpartition("/")[2]
        for request in operations.fill_directory(f"/{token}", operations.LISTING_BYTES):
            self.call(request, "discovery")
        return token

    def start_fleet(self) -> None:
        port, cluster = self._free_port(), self.cluster
        command = [*FLEETD, f"-api-listen=http://{LOCALHOST}:{port}", f"-public-ip={LOCALHOST}"]
        command += [f"-etcd-servers={cluster.client_urls()[0]}", f"-machine-id={'1' * 32}"]
        command += ["-unit-backend=process", f"-units-directory={cluster.directory / 'units'}"]
        self._start_daemon("fleet", command, port, "/fleet/v1/machines")
        for number in range(operations.DIRECTORY_KEYS):
            self.call(operations.submit_unit(number), "fleet")

    def _start_daemon(self, name: str, command: list[str], port: int, health_path: str) -> None:
        log_file = self.cluster.directory / f"{name}.log"
        daemon = Daemon(name, name, command, log_file, self._environment)
        self.cluster.daemons.append(daemon)
        daemon.start()
        self.all[name] = Server(daemon, (port,), health_path=health_path)

    def _free_port(self) -> int:
        ports = free_ports(1)
        self.cluster.on_close(partial(release_ports, ports))
        return ports[0]

    def roles(self) -> dict[str, list[str]]:
        """The names of the servers that have each role now."""
        members = self.cluster.members[:MEMBERS]
        leaders = wait_until("a member leads", lambda: [m.name for m in members if m.is_leader()])
        followers = [member.name for member in members if member.name not in leaders]
        return {name: [name] for name in self.all} | {"leader": leaders, "follower": followers}

    def set_auth(self, enabled: bool) -> None:
        """Enable or disable the auth of both APIs, and wait until all servers know."""
        if enabled == bool(self._token):
            return
        # v2 auth is never enabled alone, because that would close the v3 API.
        if enabled:
            self.rpc(Rpc("AuthEnable"))
            login = Rpc("Authenticate", messages.AuthenticateRequest(ROOT, ROOT))
            self._token = self.rpc(login)["token"]
            self.call(Request("PUT", "/v2/auth/enable"))
            # Only a token from after that step shows that its user is a v2 administrator.
            self._token = self.rpc(login)["token"]
        else:
            self.call(Request("DELETE", "/v2/auth/enable"))
            self.rpc(Rpc("AuthDisable"))
            self._token = ""
        self.catch_up()

    def catch_up(self) -> int:
        """Wait until members and observer have applied all writes; return the revision."""
        read = Rpc("Range", mvcc.RangeRequest(b"/"))
        return min(int(self.rpc(read, m.name)["header"]["revision"]) for m in self.cluster.members)

    def authorized(self, request: Request) -> Request:
        if not self._token:
            return request
        basic = "Basic " + b64encode(f"{ROOT}:{ROOT}".encode()).decode()
        is_v2 = request.path.startswith("/v2/")
        return request.with_header("authorization", basic if is_v2 else self._token)

    def call(self, request: Request, name: str = "m1", accepted_error: str = "") -> Response:
        """Repeat a request until it succeeds. Raises Violation."""
        server = self.all[name]

        def attempt() -> Response:
            if (process := server.process.process) and process.poll() is not None:
                raise Violation(f"{name} has exited:\n{server.process.log_tail()}")
            with Http1(server.ports[0]) as connection:
                response = connection.call(self.authorized(request))
            if response.error() not in ("", accepted_error):
                raise ConnectionError(f"{response.error()}: {response.body.decode()}")
            return response

        try:
            return wait_until(f"{request.method} {request.path} at {name}", attempt, SILENCE_S)
        except TimeoutError as error:
            raise Violation(str(error)) from None

    def rpc(self, rpc: Rpc, name: str = "m1") -> Any:
        return json.loads(self.call(rpc.gateway(), name).body)

    def grant(self, ttl_s: int) -> int:
        return int(self.rpc(Rpc("LeaseGrant", mvcc.LeaseGrantRequest(ttl_s)))["ID"])

    def revoke(self, lease: int) -> None:
        self.call(Rpc("LeaseRevoke", mvcc.LeaseRef(lease)).gateway(), accepted_error="HTTP 404")

    def kill_and_restart(self, number: int) -> None:
        """The member goes silent first, as when its machine fails."""
        member = self.cluster.member(number)
        self._victim, self._outage_end_s = member.name, math.inf
        self.cluster.pause(number)
        time.sleep(FROZEN_S)
        asyncio.run(self.cluster.kill([number]))
        self.cluster.start([number])
        member.wait_ready()
        self._outage_end_s = time.monotonic()

    def track_outages(self, name: str, *, is_grpc: bool) -> Callable[[int], bool]:
        """Return a test of whether a failover from now on explains a disconnect of a client's port.

        A proxy also ends responses if a member misses one probe, as on an overloaded machine. For
        HTTP, its log names the client.
        """
        began_s, read_log = time.monotonic(), self._proxy.log_file.read_bytes
        is_relayed = is_grpc and name == "proxy"
        recoveries = read_log().count(b"is responding again") if is_relayed else 0

        log_file = self.all[name].process.log_file
        log_bytes = log_file.stat().st_size

        def had_outage(port: int) -> bool:
            truncated = b":%d was truncated: the member is unresponsive" % port
            if truncated in log_file.read_bytes()[log_bytes:]:
                return True
            if began_s < self._outage_end_s and name in (self._victim, "proxy", "observer"):
                return True
            return is_relayed and read_log().count(b"is unresponsive; trying") > recoveries

        return had_outage
