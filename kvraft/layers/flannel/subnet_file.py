"""The subnet file, from which container runtimes read their subnet.

Its four lines are flanneld's. It outlives the daemon, which uses it to get the same subnet again.
"""

from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from typing import Final, NamedTuple

from kvraft.layers.flannel.network_config import Backend, NetworkConfig
from kvraft.lib.files import PosixFiles, write_file

_FILE_MODE: Final = 0o644
_DIRECTORY_MODE: Final = 0o755


class SubnetFile(NamedTuple):
    """The content of the subnet file; `subnet` is this host's."""

    network: IPv4Network
    subnet: IPv4Network
    mtu: int
    masquerade: bool

    def config(self, backend: Backend) -> NetworkConfig:
        """Return the widest configuration under which this file could have been written."""
        network = self.network
        first, last = network.network_address, network.broadcast_address
        return NetworkConfig(network, self.subnet.prefixlen, first, last, backend)

    def fits(self, config: NetworkConfig) -> bool:
        """Whether the host would keep its network and its subnet under this configuration."""
        # A file without FLANNEL_NETWORK has its subnet as its network.
        return self.network in (config.network, self.subnet) and config.allows(self.subnet)

    def text(self) -> str:
        """Format the file; the subnet is written as the address of the host's bridge."""
        return (
            f"FLANNEL_NETWORK={self.network}\n"
            f"FLANNEL_SUBNET={self.subnet.network_address + 1}/{self.subnet.prefixlen}\n"
            f"FLANNEL_MTU={self.mtu}\n"
            f"FLANNEL_IPMASQ={'true' if self.masquerade else 'false'}\n"
        )


def parse_subnet_file(text: str) -> SubnetFile:
    """Parse a subnet file, which may have been edited by hand. Raises ValueError."""
    pairs = (line.partition("=") for line in text.splitlines())
    fields = {name.strip(): value.strip().strip("\"'") for name, _, value in pairs}
    subnet = IPv4Interface(fields.get("FLANNEL_SUBNET", "")).network
    network = IPv4Network(fields.get("FLANNEL_NETWORK") or subnet, strict=False)
    mtu = fields.get("FLANNEL_MTU", "")
    return SubnetFile(
        network, subnet, int(mtu) if mtu.isdecimal() else 0, fields.get("FLANNEL_IPMASQ") == "true"
    )


def read_subnet_file(path: str) -> SubnetFile | None:
    """Read the file; None if it does not exist. Raises ValueError, OSError."""
    try:
        return parse_subnet_file(Path(path).read_text("utf-8-sig", errors="replace"))
    except FileNotFoundError:
        return None


def write_subnet_file(path: str, content: SubnetFile) -> bool:
    """Write atomically; False if nothing has changed. Raises OSError, StorageError."""
    files, text = PosixFiles(), content.text().encode()
    try:
        if files.read(path) == text:
            return False
    except FileNotFoundError:
        Path(path).parent.mkdir(_DIRECTORY_MODE, parents=True, exist_ok=True)
    # Container runtimes of all users read it.
    write_file(files, path, [text], lambda temporary: files.set_mode(temporary, _FILE_MODE))
    return True


def remove_subnet_file(path: str) -> None:
    """Delete the subnet file. Raises OSError."""
    Path(path).unlink()
