"""One network namespace per member, on a bridge, with packet filters for partitions.

The harness stays outside and reaches the members through the bridge, as clients do. The filter
rules live inside the namespaces and vanish with them. The host's own network gains only the bridge
and one link per member.

A network has a number, which is in the names of all its parts. The holder of a number's lock owns
them. Parts whose lock is free were left by a killed run, and the next network removes them.
"""

import os
import random
import re
import signal
import socket
import subprocess
import threading
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from jepsen_like.base import Closing
from jepsen_like.cluster.members import lock_number

NUMBERS: Final = range(512)
"""198.18.0.0/15 is reserved for benchmarks: room for this many networks of 254 hosts."""
PREFIX: Final = "kvj"
_OURS: Final = re.compile(rf"{PREFIX}(\d+)(?:[nv]\d+)?")
_FIRST_HOST: Final = 2
_MAX_MEMBERS: Final = 253
_COMMAND_TIMEOUT_S: Final = 30.0
_CALLS: Final = "-p tcp --dport 1:32767"
"""Requests go to ports below 32768, responses to ports from there on (see `members`)."""


class NetworkError(OSError):
    """A command that configures the network has failed."""


class Cut(NamedTuple):
    """A member receives no packets from another one, or from clients (`source` None)."""

    source: int | None
    responses: bool


class Namespaces(Closing):
    """The bridge and the namespaces of one run. A context manager.

    All methods that change something block for some milliseconds and raise NetworkError.
    """

    def __init__(self) -> None:
        remove_stale()
        self._number, self._lock = _take_number()
        self._peer_ports: dict[int, int] = {}
        self._cuts: dict[int, set[Cut]] = {}
        self._changing = threading.Lock()
        try:
            ip(
                f"link add {self.bridge} type bridge",
                f"addr add {self.client_host}/24 dev {self.bridge}",
                f"link set {self.bridge} up",
            )
        except BaseException:
            self.close()
            raise

    @property
    def bridge(self) -> str:
        return f"{PREFIX}{self._number}"

    @property
    def client_host(self) -> str:
        """The address that the harness is seen under."""
        return self._address(1)

    def host(self, number: int) -> str:
        return self._address(_FIRST_HOST + number)

    def prefix(self, number: int) -> tuple[str, ...]:
        """The command prefix that runs a program in this member's namespace."""
        return ("ip", "netns", "exec", self.namespace(number))

    def namespace(self, number: int) -> str:
        return f"{self.bridge}n{number}"

    def peer_url(self, number: int) -> str:
        """The URL at which other members reach this one."""
        return f"http://{self.host(number)}:{self._peer_ports[number]}"

    def add(self, number: int, peer_port: int) -> None:
        """A host for one more member, which will listen for the others at this port."""
        assert 0 <= number < _MAX_MEMBERS
        assert number not in self._peer_ports
        self._peer_ports[number] = peer_port
        name, link = self.namespace(number), f"{self.bridge}v{number}"
        ip(
            f"netns add {name}",
            f"link add {link} type veth peer name eth0 netns {name}",
            f"link set {link} master {self.bridge} up",
        )
        ip(
            f"addr add {self.host(number)}/24 dev eth0",
            "link set lo up",
            "link set eth0 up",
            namespace=name,
        )

    def close(self) -> None:
        """Remove everything, processes that still run on these hosts included."""
        if self._lock < 0:
            return
        _remove(self._number)
        self._peer_ports.clear()
        os.close(self._lock)
        self._lock = -1

    # --- cutting ------------------------------------------------------------------------

    def cut(self, source: int, destination: int, *, responses: bool = True) -> None:
        """Drop the packets from one member to another, in one direction only.

        Without `responses`, only packets on connections that the source opened are dropped. Its TCP
        acknowledgements on the peer's connections still arrive, so the peer's frames keep flowing.
        With `responses`, those connections eventually stall too.
        """
        self.cut_all([(source, destination)], responses=responses)

    def cut_all(self, pairs: Iterable[tuple[int, int]], *, responses: bool = True) -> None:
        with self._changing:
            changed = set()
            for source, destination in pairs:
                self._cuts.setdefault(destination, set()).add(Cut(source, responses))
                changed.add(destination)
            for destination in changed:
                self._apply(destination)

    def cut_client(self, number: int) -> None:
        """Drop all packets between a member and the clients; its peers still reach it."""
        with self._changing:
            self._cuts.setdefault(number, set()).add(Cut(None, responses=True))
            self._apply(number)

    def heal(self) -> None:
        with self._changing:
            cut, self._cuts = self._cuts, {}
            for number in cut:
                self._apply(number)

    def _apply(self, number: int) -> None:
        """Make the rules on a member's host those of its cuts, in one step."""
        lines = ["*filter", ":INPUT ACCEPT [0:0]", ":OUTPUT ACCEPT [0:0]"]
        for cut in sorted(self._cuts.get(number, ()), key=repr):
            if cut.source is None:
                lines += [
                    f"-A INPUT -s {self.client_host} -j DROP",
                    f"-A OUTPUT -d {self.client_host} -j DROP",
                ]
            else:
                which = "" if cut.responses else f" {_CALLS}"
                lines.append(f"-A INPUT -s {self.host(cut.source)}{which} -j DROP")
        text = "\n".join([*lines, "COMMIT", ""])
        _run([*self.prefix(number), "iptables-restore", "-w"], text)

    def _address(self, host: int) -> str:
        return f"198.{18 + self._number // 256}.{self._number % 256}.{host}"


def remove_stale() -> list[int]:
    """Remove the networks of runs that no longer exist, and return their numbers."""
    removed = []
    for number in sorted(_present()):
        lock = lock_number("networks", number)
        if lock is None:
            continue
        try:
            _remove(number)
        finally:
            os.close(lock)
        removed.append(number)
    return removed


def present(number: int) -> list[str]:
    """Names of namespaces and links of the network with this number."""
    return sorted(name for name in _names() if _number_in(name) == number)


def _take_number() -> tuple[int, int]:
    """A free number, and the open file that holds its lock."""
    used = _present()
    for number in random.SystemRandom().sample(NUMBERS, len(NUMBERS)):
        lock = None if number in used else lock_number("networks", number)
        if lock is not None:
            return number, lock
    raise NetworkError("all networks are in use")


def _present() -> set[int]:
    return {number for name in _names() if (number := _number_in(name)) is not None}


def _names() -> set[str]:
    found = set(os.listdir("/sys/class/net"))
    if os.path.isdir("/run/netns"):
        found.update(os.listdir("/run/netns"))
    return found


def _number_in(name: str) -> int | None:
    match = _OURS.fullmatch(name)
    return None if match is None else int(match[1])


def _remove(number: int) -> None:
    """Remove all parts of a network; the caller must hold its lock."""
    namespaces = [name for name in present(number) if "n" in name]
    links = [name for name in present(number) if "n" not in name]
    for name in namespaces:
        for pid in _run(["ip", "netns", "pids", name]).split():
            try:
                os.kill(int(pid), signal.SIGKILL)
            except ProcessLookupError:
                continue
    # Remove the links first: a namespace persists until its last process exits.
    ip(*(f"link del {name}" for name in reversed(links)))
    ip(*(f"netns del {name}" for name in namespaces))


def ip(*commands: str, namespace: str = "") -> None:
    """Change links and addresses, of this machine or in a namespace. Raises NetworkError."""
    if commands:
        where = ("-n", namespace) if namespace else ()
        _run(["ip", *where, "-batch", "-"], "\n".join([*commands, ""]))


def _run(command: Sequence[str], text: str = "") -> str:
    try:
        done = subprocess.run(
            command,
            input=text,
            capture_output=True,
            text=True,
            timeout=_COMMAND_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NetworkError(f"{command[0]}: {error}") from error
    if done.returncode != 0:
        raise NetworkError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
    return done.stdout


def socket_in(
    namespace: str, address: str, kind: socket.SocketKind = socket.SOCK_DGRAM, port: int = 0
) -> socket.socket:
    """A socket in a namespace: datagrams at this address and a port, or a stream not connected."""

    def make() -> socket.socket:
        # Only this short-lived thread enters the namespace; a socket stays where it was created.
        with open(f"/run/netns/{namespace}", "rb") as target:
            os.setns(target, os.CLONE_NEWNET)
        made = socket.socket(socket.AF_INET, kind)
        if kind is socket.SOCK_DGRAM or port:
            made.bind((address, port))
        return made

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(make).result()
