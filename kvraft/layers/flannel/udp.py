"""The udp backend: this process forwards packets between a tun device and a socket.

It is slower than the other backends, but works without vxlan, and through routers. A datagram is
the bare IPv4 packet, and each of the two hosts counts as a hop. Only packets from a host with a
lease, for this host's subnet, are accepted; flanneld forwards anything that arrives at its port. A
packet for an unleased subnet is dropped, as is one that cannot be written immediately.
"""

import asyncio
import errno
import fcntl
import os
import socket
import struct
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from kvraft.layers.flannel.kernel import KernelError

_HEADER_BYTES: Final = 20
_IP_VERSION: Final = 4
_TTL, _CHECKSUM, _DESTINATION = 8, 10, 16


class ForwardingTable:
    """The forwarding table: which host has which subnet."""

    def __init__(self, own: IPv4Network) -> None:
        self._own = int(own.network_address)
        self._own_mask = int(own.netmask)
        self._tables: list[tuple[int, dict[int, str]]] = []  # longest mask first
        self._hosts: frozenset[str] = frozenset()

    def set_peers(self, peers: Mapping[IPv4Network, IPv4Address]) -> None:
        tables: dict[int, dict[int, str]] = {}
        for subnet, host in peers.items():
            tables.setdefault(int(subnet.netmask), {})[int(subnet.network_address)] = str(host)
        self._tables = sorted(tables.items(), reverse=True)
        self._hosts = frozenset(map(str, peers.values()))

    def host_for(self, packet: bytes) -> str:
        """Look up the host for a packet from a local container; empty if there is none."""
        destination = int.from_bytes(packet[_DESTINATION : _DESTINATION + 4], "big")
        for mask, table in self._tables:
            host = table.get(destination & mask)
            if host is not None:
                return host
        return ""

    def admits(self, packet: bytes, sender: str) -> bool:
        """Whether a packet from another host is for this one, and its sender has a lease."""
        destination = int.from_bytes(packet[_DESTINATION : _DESTINATION + 4], "big")
        return sender in self._hosts and destination & self._own_mask == self._own


def decrement_ttl(packet: bytes) -> bytes:
    """Return the packet with its TTL decremented; empty if that has expired or it is not IPv4.

    The checksum is updated incrementally (RFC 1624).
    """
    if len(packet) < _HEADER_BYTES or packet[0] >> 4 != _IP_VERSION or packet[_TTL] <= 1:
        return b""
    changed = bytearray(packet)
    changed[_TTL] -= 1
    checksum = (changed[_CHECKSUM] << 8 | changed[_CHECKSUM + 1]) + 0x100
    checksum = (checksum & 0xFFFF) + (checksum >> 16)
    changed[_CHECKSUM], changed[_CHECKSUM + 1] = checksum >> 8, checksum & 0xFF
    return bytes(changed)


# At most this many packets are forwarded in a row, so that one direction cannot starve the other.
PACKETS_PER_BATCH: Final = 64

_TUN_PATH: Final = "/dev/net/tun"
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_MAX_PACKET_BYTES: Final = 0xFFFF  # of an IPv4 packet


class Forwarder:
    """Forwards packets between the tun device and the UDP socket."""

    def __init__(self, address: IPv4Address, port: int) -> None:
        """Open the device and the socket, before the host has a lease. Raises KernelError."""
        self.device, self._tun = _open_tun()
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._port = port
        self._table: ForwardingTable | None = None
        try:
            self._socket.bind((str(address), port))
        except OSError as error:
            self.close()
            reason = str(error.strerror).lower()
            if error.errno == errno.EADDRINUSE:
                reason += "; each network on a host needs its own Port"
            raise KernelError(
                f"failed to start listening on UDP socket: listen udp4 {address}:{port}: "
                f"bind: {reason}"
            ) from None

    def start(self, own: IPv4Network) -> None:
        self._table = ForwardingTable(own)
        loop = asyncio.get_running_loop()
        loop.add_reader(self._tun, self._from_containers, self._table)
        loop.add_reader(self._socket, self._from_hosts, self._table)

    def set_peers(self, peers: Mapping[IPv4Network, IPv4Address]) -> None:
        assert self._table is not None
        self._table.set_peers(peers)

    def close(self) -> None:
        """Close the socket and the tun file, which removes the device."""
        if self._table is not None:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._tun)
            loop.remove_reader(self._socket)
        os.close(self._tun)
        self._socket.close()

    def _from_containers(self, table: ForwardingTable) -> None:
        for _ in range(PACKETS_PER_BATCH):
            try:
                packet = os.read(self._tun, _MAX_PACKET_BYTES)
            except OSError:  # nothing more, or the device is down
                return
            if (host := table.host_for(packet)) and (sent := decrement_ttl(packet)):
                try:
                    self._socket.sendto(sent, (host, self._port))
                except OSError:
                    continue

    def _from_hosts(self, table: ForwardingTable) -> None:
        for _ in range(PACKETS_PER_BATCH):
            try:
                packet, sender = self._socket.recvfrom(_MAX_PACKET_BYTES)
            except BlockingIOError:
                return
            except OSError:
                # A receive error must not hold up the remaining packets.
                continue
            if table.admits(packet, sender[0]):
                self._to_containers(decrement_ttl(packet))

    def _to_containers(self, packet: bytes) -> None:
        if packet:
            try:
                os.write(self._tun, packet)
            except OSError:
                return


def _open_tun() -> tuple[str, int]:
    """Make a tun device; returns its name and its open file."""
    advice = "or use the vxlan or host-gw backend"
    try:
        handle = os.open(_TUN_PATH, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        reason = f"{_TUN_PATH}: {error.strerror}"
        raise KernelError(f"{reason}; run `modprobe tun` for the udp backend, {advice}") from None
    try:
        request = struct.pack("16sH14x", b"flannel%d", _IFF_TUN_NO_PI)
        response = fcntl.ioctl(handle, _TUNSETIFF, request)
    except OSError as error:
        os.close(handle)
        reason = f"cannot create a tun device: {error.strerror}"
        raise KernelError(f"{reason}; run as root or with CAP_NET_ADMIN") from None
    return response[:16].rstrip(b"\0").decode(), handle
