"""The command line of `kvraft dev`, and the choice of its ports."""

import argparse
import errno
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from kvraft.lib import system
from kvraft.lib.net.urls import MAX_PORT

MAX_NODES: Final = 9  # more members only make writes slower
# More observers would only slow down the process that they share with the members.
MAX_OBSERVERS: Final = 9

DEFAULT_NODES: Final = 3
DEFAULT_PORT: Final = 2379

_DESCRIPTION: Final = """\
Start a local development cluster in a single process. Not for production.
Without --data-dir, the data is kept in memory and lost on exit.
"""
_EXAMPLES: Final = """\
examples:
  kvraft dev                        three members, the first on port 2379
  kvraft dev --nodes 1              a single member
  kvraft dev --observers 2          add two observers, which serve reads
  kvraft dev --enable-v3            also serve etcd's v3 API
  kvraft dev --client-port 0        use free ports
  kvraft dev --data-dir ./cluster   keep the data across restarts
  kvraft dev > dev.log < /dev/null &
  kvraft dev --json                 control the cluster through a pipe

On a terminal, type commands to use the cluster and to inject faults:
set, get, watch, kill, start, pause, partition, heal, advance 30, status;
"help" lists them all.
Ctrl-C stops the cluster.
"""


class DevSettings(NamedTuple):
    """The parsed arguments. `client_port` 0: free ports for all."""

    nodes: int | None
    client_port: int
    data_dir: str | None
    json: bool = False
    observers: int = 0
    enable_v3: bool = False
    follower_first: bool = False


def parse(argv: Sequence[str]) -> DevSettings:
    """Parse the arguments; exits as argparse does, with 0 after help and 2 after an error."""
    parser = argparse.ArgumentParser(
        prog="kvraft dev",
        description=_DESCRIPTION,
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument(
        "--nodes",
        type=_int_in_range(1, MAX_NODES),
        metavar="N",
        help=f"number of members, from 1 to {MAX_NODES} (default: {DEFAULT_NODES})",
    )
    parser.add_argument(
        "--observers",
        type=_int_in_range(0, MAX_OBSERVERS),
        default=0,
        metavar="N",
        help="number of observers (read-only replicas that serve reads and watches), "
        f"up to {MAX_OBSERVERS} (default: 0)",
    )
    parser.add_argument(
        "--client-port",
        type=_int_in_range(0, MAX_PORT),
        default=DEFAULT_PORT,
        metavar="PORT",
        help="client port of the first member; further members and observers add "
        "20000, 30000, ...; "
        f"0 picks free ports for all (default: {DEFAULT_PORT})",
    )
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        help="keep the data in this directory (default: in memory)",
    )
    parser.add_argument(
        "--enable-v3",
        action="store_true",
        help="also serve etcd's v3 API (gRPC and JSON) on the members' client ports",
    )
    parser.add_argument(
        "--follower-first",
        action="store_true",
        help="start with m1 as a follower, so that its port survives killing the leader",
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="print the cluster's status as JSON, read commands from standard input, "
        "print one line of JSON for each, and exit at the end of the input",
    )
    found = parser.parse_args(argv)
    if found.data_dir == "":
        parser.error("argument --data-dir: must not be empty")
    if found.data_dir:
        system.exit_if(system.unix_only("kvraft dev: --data-dir", "omit it to run in memory"))
    return DevSettings(**vars(found))


def _int_in_range(least: int, most: int) -> Callable[[str], int]:
    """Return an argparse type for an integer in this range."""

    def read(text: str) -> int:
        try:
            number = int(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not a number") from None
        if not least <= number <= most:
            raise argparse.ArgumentTypeError(f"{number} is not between {least} and {most}")
        return number

    return read


# The addresses of `localhost`: a process at either of them would get some of our connections.
_LOCALHOST_ADDRESSES: Final = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))
_TCP_LISTEN: Final = "0A"  # the state of a socket in /proc/net/tcp


def default_ports(first: int, count: int) -> list[int]:
    """Return `count` client ports: `first`, then `first` plus 20000, 30000, ...

    0 means any free port. It is used for all if `first` is 0, and for ports above the maximum.
    """
    if first == 0:
        return [0] * count
    ports = [first, *(first + number * 10_000 for number in range(2, count + 1))]
    return [port if port <= MAX_PORT else 0 for port in ports]


def port_is_free(port: int) -> bool:
    """Whether no other process listens on this port of `localhost`."""
    for family, host in _LOCALHOST_ADDRESSES:
        try:
            with closing(socket.socket(family)) as probe:
                # Like a server, ignore lingering connections of a process that has exited.
                system.reuse_address(probe)
                probe.bind((host, port))
                probe.listen(1)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
    return True


def describe_listener(port: int) -> str:
    """Return the name and pid of the process that listens on the port, if they are visible."""
    sockets = {f"socket:[{inode}]" for inode in _listening_inodes(port)}
    for process in Path("/proc").glob("[0-9]*") if system.LINUX else ():
        try:
            if any(str(handle.readlink()) in sockets for handle in (process / "fd").iterdir()):
                return f"{(process / 'comm').read_text().strip()} (process {process.name})"
        except OSError:
            # The process belongs to another user, or has exited.
            continue
    return "another process"


def _listening_inodes(port: int) -> Iterator[str]:
    """Yield the inodes of the sockets that listen on a port."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        try:
            lines = Path(table).read_text().splitlines()[1:]
        except OSError:
            # The system is not Linux, or lacks this address family.
            continue
        for fields in map(str.split, lines):
            if fields[3] == _TCP_LISTEN and int(fields[1].rpartition(":")[2], 16) == port:
                yield fields[9]
