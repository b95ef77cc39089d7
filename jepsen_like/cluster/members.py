"""Members as processes: start them, wait until they serve, stop them, and read their usage.

Only a server's command line, HTTP API and exit status are used, so this drives kvraft and a real
etcd alike. The black-box tests and the benchmarks use it too.

Ports are taken from below the kernel's ephemeral range: a member that is down must find its own
port free when it restarts.
"""

import http.client
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, Self
lazy import resource

from kvraft.lib import system

LOCALHOST: Final = "127.0.0.1"
KVRAFT: Final = (sys.executable, "-m", "kvraft")
ETCD: Final = ("etcd", "--enable-v2")

READY_TIMEOUT_S: Final = 90.0  # a loaded test machine, three interpreters starting at once
# Includes a leadership transfer; a slower stop is a bug, and ends in SIGKILL
STOP_TIMEOUT_S: Final = 15.0
POLL_S: Final = 0.02
PORTS: Final = range(15_000, 32_000)  # Linux gives 32768 and up to outgoing connections
LOG_TAIL_LINES: Final = 15
FORM: Final = "application/x-www-form-urlencoded"

_reserved: Final[dict[int, int]] = {}  # port -> the open file that holds its lock
_reserving: Final = threading.Lock()


class Response(NamedTuple):
    """One HTTP response; `body` is the decoded JSON, or the bytes if it is not JSON."""

    status: int
    headers: dict[str, str]
    body: Any


def call(
    url: str,
    method: str,
    path: str,
    form: dict[str, str] | None = None,
    timeout_s: float = 10.0,
    context: ssl.SSLContext | None = None,
    document: object = None,
) -> Response:
    """Send one request, with a form or a JSON document, on a new connection.

    HTTPS needs a context. Raises OSError if there is no response.
    """
    target = urllib.parse.urlsplit(url)
    assert target.hostname is not None
    connection = (
        http.client.HTTPConnection(target.hostname, target.port, timeout=timeout_s)
        if target.scheme == "http"
        else http.client.HTTPSConnection(
            target.hostname, target.port, timeout=timeout_s, context=context
        )
    )
    try:
        headers, body = {}, None
        if form is not None:
            headers, body = {"Content-Type": FORM}, urllib.parse.urlencode(form)
        elif document is not None:
            headers, body = {"Content-Type": "application/json"}, json.dumps(document)
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        raw = response.read()
    except http.client.HTTPException as error:
        raise ConnectionError(f"{method} {url}{path}: {error!r}") from error
    finally:
        connection.close()
    fields = {name.lower(): value for name, value in response.getheaders()}
    try:
        return Response(response.status, fields, json.loads(raw))
    except ValueError:
        return Response(response.status, fields, raw)


def free_ports(count: int) -> list[int]:
    """Reserve free ports; no other caller gets them until this process exits.

    Two tests that picked the same port would not notice: one member fails to start, and both tests
    use the other. So each port is reserved by a lock on a file named after it, which is released on
    exit.
    """
    found: list[int] = []
    untried = list(PORTS)
    while untried:
        port = untried.pop(random.SystemRandom().randrange(len(untried)))
        if not take_port(port):
            continue
        found.append(port)
        if len(found) == count:
            return found
    raise OSError(f"fewer than {count} free ports in {PORTS}")


def take_port(port: int) -> bool:
    """Reserve this port, as `free_ports` does; False if it is taken."""
    if not _reserve(port):
        return False
    with socket.socket() as probe:
        system.reuse_address(probe)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _reserve(port: int) -> bool:
    """Take the lock of this port; False if another process has it."""
    with _reserving:
        handle = None if port in _reserved else lock_number("ports", port)
        if handle is not None:
            _reserved[port] = handle
        return handle is not None


def lock_number(kind: str, number: int) -> int | None:
    """Lock a number until the returned file is closed; None if another process has it."""
    user = "own" if system.WINDOWS else os.getuid()  # there, each user has another directory
    directory = Path(tempfile.gettempdir()) / f"kvraft-{kind}-{user}"
    directory.mkdir(mode=0o700, exist_ok=True)
    # Not inherited by servers, which outlive a test that fails.
    handle = os.open(directory / str(number), os.O_RDWR | os.O_CREAT, 0o600)
    try:
        system.try_lock(handle)
    except BlockingIOError:
        os.close(handle)
        return None
    return handle


def release_ports(ports: Sequence[int]) -> None:
    """Let other processes have these ports."""
    with _reserving:
        for port in ports:
            handle = _reserved.pop(port, None)
            if handle is not None:
                os.close(handle)


def wait_until[T](
    what: str,
    attempt: Callable[[], T],
    timeout_s: float = READY_TIMEOUT_S,
    poll_s: float = POLL_S,
) -> T:
    """Try until the result is true; errors of a member that is not there (yet) count as false."""
    deadline = time.monotonic() + timeout_s
    problem: object = None
    while True:
        try:
            result = attempt()
            if result:
                return result
            problem = result
        except (OSError, LookupError, TypeError) as error:
            problem = error
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {timeout_s} s: {what}; last error: {problem!r}")
        time.sleep(poll_s)


def raise_file_limit() -> int:
    """Raise the open file limit of this process and its children to the maximum; return it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard if hard != resource.RLIM_INFINITY else sys.maxsize


def launch(
    arguments: Sequence[str], log: IO[bytes], environment: Mapping[str, str]
) -> subprocess.Popen[bytes]:
    """Start a server that writes into this log."""
    return subprocess.Popen(
        arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment
    )


def cpu_seconds(pid: int) -> float:
    """CPU time of all threads of a process, in user and in kernel mode."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    ticks = int(fields[11]) + int(fields[12])  # utime and stime; see proc(5)
    return ticks / os.sysconf("SC_CLK_TCK")


class Process:
    """A named process with a log file: the common part of members and daemons."""

    def __init__(self, name: str, log_file: Path) -> None:
        self.name = name
        self.log_file = log_file
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self.process is not None, f"{self.name} is not running"
        return self.process.pid

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.pid)

    def resident_bytes(self) -> int:
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def peak_resident_bytes(self) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def log_tail(self) -> str:
        if not self.log_file.exists():
            return ""
        lines = self.log_file.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        return "".join(f"    {self.name}| {line}\n" for line in lines)


class Member(Process):
    """One server process; may be stopped and started again on the same data and ports."""

    launch = staticmethod(launch)  # the tests have a quicker way

    def __init__(
        self,
        command: Sequence[str],
        name: str,
        directory: Path,
        ports: tuple[int, int],
        host: str = LOCALHOST,
    ) -> None:
        super().__init__(name, directory / f"{name}.log")
        self.command = tuple(command)
        self.prefix: tuple[str, ...] = ()  # a command that wraps the server, e.g. in a namespace
        self.environment: dict[str, str] = {}  # beside that of the caller
        self.host = host
        self.ports = ports
        self.client_url = f"http://{host}:{ports[0]}"
        self.peer_url = f"http://{host}:{ports[1]}"  # as advertised
        self.listen_peer_url = ""  # where it listens, if that differs
        self.data_dir = directory / f"{name}.data"
        self.initial_cluster = f"{name}={self.peer_url}"
        self.initial_cluster_state = "new"
        self.extra_flags: tuple[str, ...] = ()
        self.context: ssl.SSLContext | None = None  # the clients' TLS context, with https

    def call(
        self, method: str, path: str, form: dict[str, str] | None = None, timeout_s: float = 10.0
    ) -> Response:
        """Send one request to this member. Raises OSError if there is no response."""
        return call(self.client_url, method, path, form, timeout_s, self.context)

    def arguments(self) -> list[str]:
        return [
            *self.prefix,
            *self.command,
            *("--name", self.name),
            *("--data-dir", str(self.data_dir)),
            *("--listen-client-urls", self.client_url),
            *("--advertise-client-urls", self.client_url),
            *("--listen-peer-urls", self.listen_peer_url or self.peer_url),
            *("--initial-advertise-peer-urls", self.peer_url),
            *(("--initial-cluster", self.initial_cluster) if self.initial_cluster else ()),
            *("--initial-cluster-state", self.initial_cluster_state),
            *self.extra_flags,
        ]

    def start(self) -> None:
        assert self.process is None, f"{self.name} is running"
        # settings of the caller's shell must not reach the server
        environment = {k: v for k, v in os.environ.items() if not k.startswith("ETCD")}
        environment |= self.environment
        with self.log_file.open("ab") as log:
            self.process = self.launch(self.arguments(), log, environment)

    def ready(self) -> bool:
        """Return True if it serves clients. Raises AssertionError if it has exited."""
        if self.process is not None and self.process.poll() is not None:
            raise AssertionError(f"{self.name} exited unexpectedly:\n{self.log_tail()}")
        return self._serves()

    def _serves(self) -> bool:
        """Whether the member knows the cluster's version and a leader that published its name."""
        version = self.call("GET", "/version", timeout_s=2).body["etcdcluster"]
        leader = self.call("GET", "/v2/members/leader", timeout_s=2)
        return version[0].isdigit() and leader.status == 200 and leader.body["name"] != ""

    def knows_addresses(self) -> bool:
        """Whether all members have published their client URLs as far as this one knows."""
        members = self.call("GET", "/v2/members", timeout_s=2).body["members"]
        return all(member["clientURLs"] for member in members)

    def wait_ready(self, timeout_s: float = READY_TIMEOUT_S) -> None:
        try:
            wait_until(f"{self.name} serves", self.ready, timeout_s)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{self.log_tail()}") from error

    def signal(self, number: int) -> int:
        """Send a fatal signal, and return the exit status."""
        assert self.process is not None, f"{self.name} is not running"
        self.process.send_signal(number)
        try:
            return self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise
        finally:
            self.process = None

    def kill(self) -> None:
        self.signal(signal.SIGKILL)

    def terminate(self) -> int:
        return self.signal(signal.SIGTERM)

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def is_leader(self) -> bool:
        state = self.call("GET", "/v2/stats/self", timeout_s=2).body["state"]
        return bool(state == "StateLeader")


class Proxy(Member):
    """A proxy process; it looks for the members at the peer URLs of `initial_cluster`."""

    def __init__(
        self,
        directory: Path,
        initial_cluster: str,
        *flags: str,
        command: Sequence[str] = KVRAFT,
        name: str = "proxy",
    ) -> None:
        port = free_ports(1)[0]
        super().__init__(command, name, directory, (port, port))
        self.initial_cluster = initial_cluster
        self.extra_flags = flags

    def arguments(self) -> list[str]:
        return [
            *self.command,
            *("--name", self.name),
            *("--data-dir", str(self.data_dir)),
            *("--listen-client-urls", self.client_url),
            *("--initial-cluster", self.initial_cluster),
            *("--proxy", "on"),
            *self.extra_flags,
        ]

    def _serves(self) -> bool:
        return bool(self.endpoints())

    def endpoints(self) -> list[str]:
        found = call(self.client_url, "GET", "/v2/config/local/proxy", timeout_s=2)
        return list(found.body["endpoints"])


class Observer(Member):
    """An observer: with the flags of a member it follows those of `initial_cluster`."""

    def arguments(self) -> list[str]:
        return [*super().arguments(), "--proxy=observe"]

    def _serves(self) -> bool:
        return self.call("GET", "/health", timeout_s=2).status == 200


class Cluster:
    """The members of one cluster. As a context manager, it kills the remaining ones on exit."""

    def __init__(self, command: Sequence[str], size: int, directory: Path) -> None:
        ports = self._ports = free_ports(2 * size)
        self.members = [
            Member(command, f"m{i + 1}", directory, (ports[2 * i], ports[2 * i + 1]))
            for i in range(size)
        ]
        initial = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            member.initial_cluster = initial

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        release_ports(self._ports)

    def start(self) -> Self:
        for member in self.members:
            member.start()
        self.wait_ready()
        for member in self.members:
            wait_until(
                f"{member.name} lists the client URLs of all members", member.knows_addresses
            )
        return self

    def wait_ready(self) -> None:
        for member in self.members:
            if member.process is not None:
                member.wait_ready()

    def kill(self) -> None:
        for member in self.members:
            if member.process is not None:
                member.kill()

    def leader(self) -> Member:
        """The member that leads now; waits for there to be one."""
        running = [member for member in self.members if member.process is not None]

        def find() -> Member | None:
            for member in running:
                try:
                    if member.is_leader():
                        return member
                except OSError:
                    continue  # it has stopped; another member may be the leader
            return None

        found = wait_until("the cluster has a leader", find)
        assert found is not None
        return found

    def followers(self) -> list[Member]:
        leader = self.leader()
        return [m for m in self.members if m is not leader and m.process is not None]

    def cpu_seconds(self) -> float:
        return sum(member.cpu_seconds() for member in self.members if member.process is not None)

    def logs(self) -> str:
        return "".join(member.log_tail() for member in self.members)
