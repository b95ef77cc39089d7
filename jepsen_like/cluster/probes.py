"""Probes this machine's capabilities, each once; a missing one comes with the reason.

A fault that needs a missing capability is skipped with that reason; it never just passes.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final
lazy import argparse

from jepsen_like.cluster import clocks, released
from jepsen_like.cluster.namespaces import Namespaces, NetworkError

_TIMEOUT_S: Final = 20.0
_PORT: Final = 2380
_CONNECT: Final = """
import socket, sys
with socket.create_server((sys.argv[1], int(sys.argv[2]))) as server:
    print("ready", flush=True)
    server.settimeout(10)
    server.accept()
"""


def missing(*names: str) -> str:
    """Why this machine lacks one of these capabilities (keys of PROBES); empty if it has all."""
    return "; ".join(reason for name in names if (reason := _probe(name)))


@cache
def _probe(name: str) -> str:
    return PROBES[name]()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "List the kinds of fault injection that this machine supports."


def run(options: argparse.Namespace) -> int:
    """Always succeeds, since every capability is optional."""
    for name in PROBES:
        reason = missing(name)
        print(f"{name:<{max(map(len, PROBES))}}  {f'no: {reason}' if reason else 'yes'}")
    return 0


def _root() -> str:
    return "" if os.geteuid() == 0 else "requires root"


def _namespaces() -> str:
    if _root():
        return "creating network namespaces requires root"
    if shutil.which("ip") is None:
        return "`ip` is not installed (Debian: iproute2)"
    try:
        with _two_hosts() as network:
            return _unconnected(network)
    except NetworkError as error:
        return f"cannot create network namespaces: {error}"


@contextlib.contextmanager
def _two_hosts() -> Iterator[Namespaces]:
    with Namespaces() as network:
        for number in range(2):
            network.add(number, _PORT)
        yield network


def _unconnected(network: Namespaces) -> str:
    """Why one host does not reach the other."""
    server = subprocess.Popen(
        [*network.prefix(0), sys.executable, "-c", _CONNECT, network.host(0), str(_PORT)],
        stdout=subprocess.PIPE,
        text=True,
    )
    with server:
        assert server.stdout is not None
        server.stdout.readline()
        call = "import socket, sys; socket.create_connection((sys.argv[1], sys.argv[2]), 5)"
        caller = [*network.prefix(1), sys.executable, "-c", call, network.host(0), str(_PORT)]
        done = subprocess.run(caller, capture_output=True, check=False, timeout=_TIMEOUT_S)
        server.kill()
    return "" if done.returncode == 0 else "namespaces on a bridge cannot reach each other"


def _iptables() -> str:
    if _probe("namespaces"):
        return "dropping packets requires network namespaces, which are unavailable"
    if shutil.which("iptables-restore") is None:
        return "iptables is not installed (Debian: iptables)"
    try:
        with _two_hosts() as network:
            network.cut(0, 1, responses=False)
            network.cut_client(0)
    except NetworkError as error:
        return f"cannot filter packets: {error}"
    return ""


def _strace() -> str:
    if shutil.which("strace") is None:
        return "strace is not installed (Debian: strace)"
    inject = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO"]
    with tempfile.NamedTemporaryFile() as file:
        sync = ["sync", "--data", file.name]
        failed = _status(["strace", "-qq", "-o", os.devnull, *inject, *sync])
    return "" if failed == 1 else "strace cannot make a system call fail here"


def _faketime() -> str:
    library = clocks.library()
    if library is None:
        return "libfaketime is not installed (Debian: libfaketime)"
    with tempfile.TemporaryDirectory() as directory, clocks.Clocks(Path(directory)) as shown:
        shown.jump(0, 3600)
        problem = clocks.side_effect(shown.environment(0))
    return problem


def _tmpfs() -> str:
    if _root():
        return "mounting file systems requires root"
    if shutil.which("mount") is None:
        return "mount is not installed (Debian: mount)"
    with tempfile.TemporaryDirectory() as directory:
        if _status(["mount", "-t", "tmpfs", "-o", "size=1m", "kvraft-probe", directory]) != 0:
            return "tmpfs cannot be mounted here"
        return "" if _status(["umount", directory]) == 0 else "cannot unmount a tmpfs here"


def _pyroute2() -> str:
    return "" if find_spec("pyroute2") else "pyroute2 is not installed (pip install pyroute2)"


def _status(command: Sequence[str]) -> int:
    done = subprocess.run(command, capture_output=True, check=False, timeout=_TIMEOUT_S)
    return done.returncode


PROBES: Final[dict[str, Callable[[], str]]] = {
    "root": _root,
    "namespaces": _namespaces,
    "iptables": _iptables,
    "strace": _strace,
    "faketime": _faketime,
    "tmpfs": _tmpfs,
    "pyroute2": _pyroute2,
    "release": released.missing,
}
"""Each returns why the capability is missing, or an empty string."""
