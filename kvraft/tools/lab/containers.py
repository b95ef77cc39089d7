"""Containers of a lab's host: plain processes, each with a network of its own on the host's bridge.

`docker.py` runs them. Each container has a file below `STATE_DIR`.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ipaddress import IPv4Interface, IPv4Network
from typing import Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.layers.flannel.subnet_file import read_subnet_file
from kvraft.tools.lab.cables import Bridge, CableError, ip

STATE_DIR: Final = "/run/docker"
_SUBNET_FILE: Final = "/run/flannel/subnet.env"
_DEFAULT_ADDRESS: Final = IPv4Interface("172.17.0.1/16")  # without flannel
_OLD_ADDRESS: Final = "172.17.42.1"  # in older guides
_DEFAULT_MTU: Final = 1500
_NAME: Final = "docker0"


class Container(NamedTuple):
    """One container; `exit_code` is None while it runs."""

    name: str
    id: str
    image: str
    command: list[str]
    created_s: float
    address: str = ""
    pid: int = 0
    ports: tuple[tuple[int, int], ...] = ()  # of the host, of the container
    exit_code: int | None = None

    def is_running(self) -> bool:
        """Also looks at the process, as its `docker run` may have been killed."""
        return self.exit_code is None and os.path.exists(f"/proc/{self.pid}")


def list_containers() -> list[Container]:
    """All containers, the newest first."""
    found = []
    if os.path.isdir(STATE_DIR):
        for name in os.listdir(STATE_DIR):
            with suppress(FileNotFoundError), open(f"{STATE_DIR}/{name}", encoding="utf-8") as file:
                if text := file.read():
                    found.append(Container(*json.loads(text)))
    return sorted(found, key=lambda each: -each.created_s)


def find_container(word: str) -> Container | None:
    """The container with this name or beginning of an id."""
    return next(
        (each for each in list_containers() if each.name == word or each.id.startswith(word)), None
    )


def save_container(container: Container) -> None:
    path = f"{STATE_DIR}/{container.name}"
    with open(f"{path}.new", "w", encoding="utf-8") as file:
        json.dump(container, file)
    os.rename(f"{path}.new", path)


def remove_container(container: Container) -> None:
    with suppress(FileNotFoundError):
        os.unlink(f"{STATE_DIR}/{container.name}")
    with suppress(CableError):
        ip(f"netns del {container.name}")


def connect_container(container: Container) -> Container:
    """Give it a network, with the next free address of the host. Raises CallerError."""
    with _locked():
        if find_container(container.name) is not None:
            raise CallerError(f"the name {container.name} is in use by another container")
        bridge, network = _bridge()
        taken = {each.address for each in list_containers()} | {bridge.address}
        address = next(str(each) for each in network.hosts() if str(each) not in taken)
        container = container._replace(address=address)
        save_container(container)
    bridge.connect(container.name, f"veth{container.id[:8]}", address)
    return container


@contextmanager
def _locked() -> Iterator[None]:
    os.makedirs(STATE_DIR, exist_ok=True)
    folder = os.open(STATE_DIR, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


def make_bridge() -> None:
    """Make the host's bridge, with the address that guides use for the host. Raises CableError."""
    Bridge(_NAME, str(_DEFAULT_ADDRESS.ip), _DEFAULT_ADDRESS.network.prefixlen, _DEFAULT_MTU).make()
    ip(f"addr add {_OLD_ADDRESS}/32 dev {_NAME}")


def _bridge() -> tuple[Bridge, IPv4Network]:
    """The host's bridge and its network, which flannel may have changed."""
    own, mtu = _DEFAULT_ADDRESS, _DEFAULT_MTU
    if found := read_subnet_file(_SUBNET_FILE):
        own = IPv4Interface((found.subnet.network_address + 1, found.subnet.prefixlen))
        mtu = found.mtu
        ip(f"addr replace {own} dev {_NAME}")
    return Bridge(_NAME, str(own.ip), own.network.prefixlen, mtu), own.network
