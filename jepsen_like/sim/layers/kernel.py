"""A fake of the kernel's network, for `flannel.py` and the tests of flannel."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface

from kvraft.layers.flannel.interface import Interface
from kvraft.layers.flannel.kernel import KernelError
from kvraft.layers.flannel.routes import Attachment, Entry, Tunnel


def kernel_key(entry: Entry) -> tuple[type, object]:
    """The key under which the kernel knows an entry: subnet, address or MAC."""
    return type(entry), getattr(entry, entry.__slots__[0])


class FakeKernel:
    """Behaves as `Kernel` says; `refused` are the texts of entries that it will not take.

    `on_remove` is told of each entry that a daemon removes.
    """

    def __init__(self, number: int = 1) -> None:
        address = IPv4Interface(f"192.168.77.{number}/24")
        self.on_remove: Callable[[Entry], None] = lambda entry: None
        self.there: set[Entry] = set()
        self.tunnels: dict[str, Tunnel] = {}
        self.addresses: dict[str, tuple[IPv4Interface, int]] = {}
        self.refused: set[str] = set()
        self.looked = 0
        self.may = True
        self._interfaces = [Interface("eth0", 1500, (address,))]

    @property
    def state(self) -> list[str]:
        return sorted(map(str, self.there))

    def has_net_admin(self) -> bool:
        return self.may

    def claim(self, device: str) -> None:
        self.claimed = device

    def forwards_packets(self) -> bool:
        return True

    async def interfaces(self) -> list[Interface]:
        return self._interfaces

    async def default_device(self) -> str:
        return "eth0"

    async def device_to(self, host: IPv4Address) -> str:
        return "eth0"

    async def tunnel(self, name: str) -> Tunnel | None:
        return self.tunnels.get(name)

    async def make_tunnel(self, tunnel: Tunnel) -> None:
        assert tunnel.name not in self.tunnels
        self.tunnels[tunnel.name] = tunnel

    async def remove_device(self, name: str) -> None:
        self.tunnels.pop(name, None)
        self.there = {entry for entry in self.there if entry.device != name}

    async def set_up(self, device: str, address: IPv4Interface, mtu: int) -> None:
        self.addresses[device] = (address, mtu)

    async def entries(self, place: Attachment) -> set[Entry]:
        self.looked += 1
        return set(self.there)

    async def put(self, entry: Entry) -> None:
        if str(entry) in self.refused:
            raise KernelError(f"Error adding {entry}: network is unreachable")
        replaced = [old for old in self.there if kernel_key(old) == kernel_key(entry)]
        self.there -= set(replaced[:1])  # as the kernel does, which may have several
        self.there.add(entry)

    async def remove(self, entry: Entry) -> None:
        self.there.discard(entry)
        self.on_remove(entry)
