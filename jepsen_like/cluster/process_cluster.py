"""The processes of one test run: which should be running, where, and since which start.

Members are numbered from 0, and a number is never reused. Ports are reserved once, so a member
restarts at its own address. An exit is a violation, whatever the clients saw, unless a fault has
announced it or the member was removed.

Observers are numbered with the members, but are not part of the cluster. Daemons have no number.
"""

import asyncio
import contextlib
import errno
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from jepsen_like.base import Closing, Violation
from jepsen_like.cluster import builds, released
from jepsen_like.cluster.clocks import Clocks
from jepsen_like.cluster.config import ClusterConfig, DiskMode, NetworkMode
from jepsen_like.cluster.connection import ConnectionLostError, NotSentError, Response, get_once
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import (
    KVRAFT,
    LOCALHOST,
    Member,
    Observer,
    free_ports,
    release_ports,
)
from jepsen_like.cluster.namespaces import Namespaces
from jepsen_like.cluster.proxies import Proxies
from jepsen_like.member.control import Control

REQUEST_TIMEOUT_S: Final = 0.5
STARTS_PER_MEMBER: Final = 1000
HARNESS: Final = (sys.executable, "-m", "jepsen_like.member")
# A joining member gives up when all others were down, or behind; it is started again then.
TOO_EARLY: Final = ("could not retrieve cluster information", "member count is unequal")
SMALL_MEGABYTES: Final = 32  # holds the log of a minute of load, and is full after a moment's work
COMMAND_S: Final = 10.0
BALLAST: Final = "ballast"
BALLAST_PIECE: Final = 1 << 16


class ProcessCluster(Closing):
    """A cluster for fault injection. As a context manager, it kills its processes on exit."""

    def __init__(
        self,
        size: int,
        directory: Path,
        flags: Sequence[str] = (),
        config: ClusterConfig = ClusterConfig(),  # noqa: B008  it cannot be changed
        kind: Sequence[str] = KVRAFT,
        *,
        mutant: str = "",
        build: str = "",
    ) -> None:
        """`kind` is the command line of a server; `mutant` is injected into all members.

        Without a `build`, members import kvraft from wherever the caller's environment finds it.
        """
        self.directory = directory
        self.config = config
        self.members: list[Member] = []
        self.paused: set[int] = set()
        self.expected_exits: dict[int, str] = {}
        """Members that a fault expects to exit, with the reason; cleared when they are started."""
        self.present: list[int] = []
        """The members that have not been removed."""
        self.leaving: set[int] = set()
        """Removed, or about to be; their processes may end by themselves, with status 0."""
        self.observers: list[int] = []
        """The observers; clients may send requests to them too."""
        self.daemons: list[Daemon] = []
        """Client processes of the store, started by workloads."""
        self.joining: set[int] = set()
        """Added, and not known to count for majorities yet."""
        self.programs: dict[int, tuple[str, ...]] = {}
        """Command lines of the members that run something other than `kind`, such as an old
        release.
        """
        self._kind = tuple(kind)
        self._flags = (*flags, *config.flags)
        self._mutant = mutant
        self._build = build
        self._starts: list[int] = []
        self._statuses: dict[int, int] = {}
        self._undo = contextlib.ExitStack()
        self._sockets = self._socket_directory()
        self.disks = self._small_disks()
        self.network = self._create_network()
        self.clocks = self._own_clocks()
        self._release = self._previous_release()
        for _ in range(size):
            self.present.append(self.add())
        for _ in range(config.observers):
            self.observers.append(self.add(Observer))
        initial = self.initial_cluster()
        for member in self.members:
            member.initial_cluster = initial
            member.initial_cluster_state = "new"
            if config.joins:
                member.extra_flags += (f"--join={','.join(self.client_urls())}",)

    def close(self) -> None:
        """Kill all processes, and release ports, addresses and file systems."""
        for daemon in self.daemons:
            daemon.kill()
        for member in self.members:
            if member.process is not None:
                member.kill()
        release_ports([port for member in self.members for port in member.ports])
        self._undo.close()

    # --- what there is --------------------------------------------------------------------

    @property
    def size(self) -> int:
        return len(self.present)

    def numbers(self) -> list[int]:
        """The members of the cluster, whether they run or not."""
        return list(self.present)

    def servers(self) -> list[int]:
        """The members and the observers: all that serve clients."""
        return [*self.present, *self.observers]

    def pick(self, rng: random.Random) -> int:
        return rng.choice(self.present)

    def pick_server(self, rng: random.Random) -> int:
        return rng.choice(self.servers())

    def member(self, number: int) -> Member:
        return self.members[number]

    def address(self, number: int) -> tuple[str, int]:
        """The client address of a server."""
        member = self.members[number]
        return member.host, member.ports[0]

    def control_socket(self, number: int) -> Path:
        """Where the harness inside a member listens; harnessed members only."""
        assert self._sockets is not None, "these members run without a harness"
        return self._sockets / f"m{number + 1}"

    def control(self, number: int) -> Control:
        return Control(self.control_socket(number))

    def arm_start(self, number: int, *orders: str) -> None:
        """Arm failpoints (`NAME=DO[:AFTER[:SECONDS]]`) in the next process of a member, which is
        down, from its very beginning."""
        self.members[number].command = self._command(number, orders)

    def incarnation(self, number: int) -> int:
        """A number that identifies the member's current process among all starts of all members."""
        return number * STARTS_PER_MEMBER + self._starts[number]

    def running(self) -> list[int]:
        """Members with a process, paused and removed ones included."""
        return [n for n, member in enumerate(self.members) if member.process is not None]

    def client_urls(self) -> list[str]:
        return [self.members[number].client_url for number in self.present]

    def on_close(self, act: Callable[[], object]) -> None:
        """Register a callback for the end of the run, whatever its outcome."""
        self._undo.callback(act)

    def initial_cluster(self, *more: int) -> str:
        """Names and peer URLs of all present members, and of these."""
        members = [self.members[number] for number in (*self.present, *more)]
        return ",".join(f"{member.name}={member.peer_url}" for member in members)

    # --- processes ------------------------------------------------------------------------

    def add(self, kind: type[Member] = Member) -> int:
        """A further member with an empty disk, not yet present; its process is not started."""
        number = len(self.members)
        client_port, peer_port = free_ports(2)
        host = LOCALHOST
        if self.network is not None:
            self.network.add(number, peer_port)
            host = self.network.host(number)
        if self._release is not None and number % 2 == 0:
            self.programs[number] = released.command(self._release)
        directory = self.directory if self.disks is None else self.disks.add(number)
        ports = client_port, peer_port
        member = kind(self._command(number), f"m{number + 1}", directory, ports, host)
        member.log_file = self.directory / f"m{number + 1}.log"
        member.extra_flags = self._flags
        member.initial_cluster_state = "existing"
        if self.network is not None:
            member.prefix = self.network.prefix(number)
            member.listen_peer_url = member.peer_url
            member.peer_url = self.network.peer_url(number)
        if self.clocks is not None:
            member.environment = self.clocks.environment(number)
        if self._build:
            member.environment |= builds.environment(self._build)
        self.members.append(member)
        self._starts.append(0)
        return number

    def start(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            self._starts[number] += 1
            self.expected_exits.pop(number, None)
            self._statuses.pop(number, None)
            self.members[number].start()
            self.members[number].command = self._command(number)

    def install(self, number: int, program: tuple[str, ...] | None = None) -> None:
        """Set the command that a stopped member restarts with; None is the current version."""
        if program is None:
            del self.programs[number]
        else:
            self.programs[number] = program
        self.members[number].command = self._command(number)

    def wait_ready(self) -> None:
        """Until every running member serves and knows a leader. Blocks."""
        for number in self.running():
            self.members[number].wait_ready()

    def verify_build(self) -> str:
        """Check that the running members have the requested build, and return its name. Blocks."""
        if self._build:
            for number in set(self.present) - set(self.programs):
                builds.verify(self.members[number], self._build)
        return self._build

    async def kill(self, numbers: Iterable[int]) -> None:
        """End processes by SIGKILL, all in the same moment; those that are down stay down."""
        processes = []
        for number in numbers:
            process = self.members[number].process
            if process is not None:
                process.kill()
                processes.append(process)
                # immediately, or `check_alive` would report an unexpected exit
                self._down(number)
        for process in processes:
            await asyncio.to_thread(process.wait)

    async def ended(self, number: int, within_s: float) -> int | None:
        """Wait for a member to exit; return its exit status, or None if it still runs.

        Afterwards it counts as down. A negative status is the signal that killed it.
        """
        member = self.members[number]
        if member.process is not None:
            try:
                await asyncio.to_thread(member.process.wait, within_s)
            except subprocess.TimeoutExpired:
                return None
            self._down(number)
        return self._statuses.get(number)

    def status(self, number: int) -> int | None:
        """The exit status of a member that is down, since it was started last; None if killed."""
        return self._statuses.get(number)

    def pause(self, number: int) -> None:
        self._signal(number, signal.SIGSTOP)
        self.paused.add(number)

    def resume(self, number: int) -> None:
        self._signal(number, signal.SIGCONT)
        self.paused.discard(number)

    def _signal(self, number: int, which: signal.Signals) -> None:
        process = self.members[number].process
        assert process is not None
        process.send_signal(which)

    def _down(self, number: int) -> None:
        process = self.members[number].process
        if process is not None and process.returncode is not None:
            self._statuses[number] = process.returncode
        self.members[number].process = None
        self.paused.discard(number)

    def check_alive(self) -> None:
        """Raise Violation if a member or a daemon has exited unexpectedly.

        A member whose exit was expected counts as down from now on.
        """
        for daemon in self.daemons:
            daemon.check_alive()
        for number in self.running():
            member = self.members[number]
            assert member.process is not None
            status = member.process.poll()
            if status is None:
                continue
            if number in self.expected_exits or (number in self.leaving and status == 0):
                self._down(number)
            elif status == 1 and any(text in member.log_tail() for text in TOO_EARLY):
                self._down(number)
                self.start([number])
            else:
                raise Violation(
                    f"{member.name} exited unexpectedly with status {status}:\n{member.log_tail()}"
                )

    async def get(self, number: int, target: str, timeout_s: float) -> Response | None:
        """Send one GET to a server; None if no response comes."""
        try:
            return await get_once(self.address(number), target, timeout_s)
        except NotSentError, ConnectionLostError:
            return None

    async def get_all(
        self, numbers: Iterable[int], target: str, timeout_s: float
    ) -> list[Response] | None:
        """The same for several servers in turn; None unless all of them respond."""
        try:
            return [await get_once(self.address(number), target, timeout_s) for number in numbers]
        except NotSentError, ConnectionLostError:
            return None

    async def leader(self) -> int | None:
        """The member that claims to be the leader; None if there is none."""
        for number in self.running():
            if number in self.paused or number in self.observers:
                continue
            response = await self.get(number, "/v2/stats/self", REQUEST_TIMEOUT_S)
            with contextlib.suppress(ValueError):
                if response is not None and response.document().get("state") == "StateLeader":
                    return number
        return None

    # --- network, disks and clocks --------------------------------------------------------

    def _command(self, number: int, armed: Sequence[str] = ()) -> tuple[str, ...]:
        if number in self.programs:
            return self.programs[number]
        if self._sockets is None:
            return self._kind
        mutant = ("--mutant", self._mutant) if self._mutant else ()
        orders = [word for order in armed for word in ("--arm", order)]
        return (*HARNESS, "--control", str(self.control_socket(number)), *mutant, *orders, "--")

    def _socket_directory(self) -> Path | None:
        """Short, since the name of a socket may have no more than a hundred letters."""
        if not self.config.harnessed and not self._mutant:
            return None
        if self._kind != KVRAFT:
            raise ValueError("only kvraft can be run under the harness")
        place = tempfile.mkdtemp(prefix="kvraft-")
        self._undo.callback(shutil.rmtree, place, ignore_errors=True)
        return Path(place)

    def _small_disks(self) -> SmallDisks | None:
        if self.config.disk is DiskMode.PLAIN:
            return None
        disks = SmallDisks(self.directory)
        self._undo.callback(disks.close)
        return disks

    def _create_network(self) -> Namespaces | Proxies | None:
        if self.config.network is NetworkMode.LOOPBACK:
            return None
        network = Namespaces() if self.config.network is NetworkMode.NAMESPACES else Proxies()
        self._undo.callback(network.close)
        return network

    def _previous_release(self) -> Path | None:
        if not self.config.released:
            return None
        place = self.directory / "released"
        released.unpack(place)
        return place

    def _own_clocks(self) -> Clocks | None:
        if not self.config.own_clocks:
            return None
        clocks = Clocks(self.directory)
        self._undo.callback(clocks.close)
        return clocks


class SmallDisks:
    """File systems in memory, mounted below one directory. Needs root."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._mounted: list[Path] = []

    def add(self, number: int) -> Path:
        """Mount the file system of a member."""
        place = self._place(number)
        place.mkdir()
        size = f"size={SMALL_MEGABYTES}m,mode=0700"
        _run("mount", "-t", "tmpfs", "-o", size, "kvraft-small", str(place))
        self._mounted.append(place)
        return place

    def fill(self, number: int) -> None:
        """Write beside the data of a member until there is no space left."""
        piece = bytes(BALLAST_PIECE)
        path = self._place(number) / BALLAST
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            while piece:
                try:
                    os.write(handle, piece)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    piece = piece[: len(piece) // 2]
        finally:
            os.close(handle)

    def heal(self) -> None:
        """Free the space on all file systems."""
        for place in self._mounted:
            (place / BALLAST).unlink(missing_ok=True)

    def close(self) -> None:
        """Unmount all file systems, even if they are busy."""
        while self._mounted:
            _run("umount", "-l", str(self._mounted.pop()))

    def _place(self, number: int) -> Path:
        return self._directory / f"m{number + 1}.disk"


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=COMMAND_S)
