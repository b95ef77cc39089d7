"""Reads the address of a network interface on Linux, for fleet and flannel."""

import fcntl
import socket
import struct
from ipaddress import IPv4Address
from typing import Final

_SIOCGIFADDR: Final = 0x8915  # gets an interface's address, see netdevice(7)
# In struct ifreq, the IPv4 address follows the 16-byte name, the family and the port.
_ADDRESS_OFFSET: Final = 20


def interface_address(device: str) -> IPv4Address | None:
    """Return the interface's primary IPv4 address; None if it has none, or does not exist."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            result = fcntl.ioctl(any_socket, _SIOCGIFADDR, struct.pack("256s", device.encode()))
    except OSError:
        return None
    return IPv4Address(result[_ADDRESS_OFFSET : _ADDRESS_OFFSET + 4])
