"""The udp backend: this process passes packets between a tun device and a socket.

It is slower than the other backends, but works without vxlan, and through routers. `packets.py`
decides about each packet; this module only reads and writes. A packet that cannot be written at
once is lost, as on any network, and its sender repeats it.
"""

from __future__ import annotations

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
from kvraft.layers.flannel.packets import Switch, hop, unreachable

PACKETS_PER_BATCH: Final = 64  # read in a row from one side: below a millisecond, then the other

_TUN: Final = "/dev/net/tun"
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_MAX_PACKET_BYTES: Final = 0xFFFF  # of an IPv4 packet


class Forwarder:
    """The device and the socket."""

    def __init__(self, address: IPv4Address, port: int) -> None:
        """Opens both before the host has a lease. Raises KernelError."""
        self.device, self._tun = _open_tun()
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._port = port
        self._switch: Switch | None = None
        self._own = address
        try:
            self._socket.bind((str(address), port))
        except OSError as error:
            self.close()
            reason = str(error.strerror).lower()
            if error.errno == errno.EADDRINUSE:
                reason += "; each network of a host needs a Port of its own"
            raise KernelError(
                f"failed to start listening on UDP socket: listen udp4 {address}:{port}: "
                f"bind: {reason}"
            ) from None

    def start(self, own: IPv4Network) -> None:
        self._switch = Switch(own)
        self._own = own.network_address
        loop = asyncio.get_running_loop()
        loop.add_reader(self._tun, self._from_containers, self._switch)
        loop.add_reader(self._socket, self._from_hosts, self._switch)

    def learn(self, peers: Mapping[IPv4Network, IPv4Address]) -> None:
        assert self._switch is not None
        self._switch.learn(peers)

    def close(self) -> None:
        """Close both, which removes the device."""
        if self._switch is not None:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._tun)
            loop.remove_reader(self._socket)
        os.close(self._tun)
        self._socket.close()

    def _from_containers(self, switch: Switch) -> None:
        for _ in range(PACKETS_PER_BATCH):
            try:
                packet = os.read(self._tun, _MAX_PACKET_BYTES)
            except OSError:  # nothing more, or the device is down
                return
            host = switch.host_for(packet)
            if not host:
                self._to_containers(unreachable(packet, self._own))
            elif sent := hop(packet):
                try:
                    self._socket.sendto(sent, (host, self._port))
                except OSError:
                    continue

    def _from_hosts(self, switch: Switch) -> None:
        for _ in range(PACKETS_PER_BATCH):
            try:
                packet, sender = self._socket.recvfrom(_MAX_PACKET_BYTES)
            except BlockingIOError:
                return
            except OSError:  # a host has answered that nothing listens there
                continue
            if switch.admits(packet, sender[0]):
                self._to_containers(hop(packet))

    def _to_containers(self, packet: bytes) -> None:
        if packet:
            try:
                os.write(self._tun, packet)
            except OSError:
                return


def _open_tun() -> tuple[str, int]:
    """Make a tun device; returns its name and its open file."""
    advice = "the backends vxlan and host-gw work without it"
    try:
        handle = os.open(_TUN, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        reason = f"{_TUN}: {error.strerror}"
        raise KernelError(
            f"{reason}; the backend udp needs it (`modprobe tun`); {advice}"
        ) from None
    try:
        request = struct.pack("16sH14x", b"flannel%d", _IFF_TUN_NO_PI)
        response = fcntl.ioctl(handle, _TUNSETIFF, request)
    except OSError as error:
        os.close(handle)
        reason = f"no tun device can be made: {error.strerror}"
        raise KernelError(f"{reason}; run as root or with CAP_NET_ADMIN") from None
    return response[:16].rstrip(b"\0").decode(), handle
