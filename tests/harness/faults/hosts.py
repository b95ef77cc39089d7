"""Sockets of this process on the hosts of a network, so that tests need no programs there."""

import socket
from typing import Final

from jepsen_like.cluster.namespaces import Namespaces, socket_in

TIMEOUT_S: Final = 20.0


def socket_on(
    network: Namespaces, number: int, kind: socket.SocketKind = socket.SOCK_DGRAM, port: int = 0
) -> socket.socket:
    """A socket on the host of a member: datagrams on a bound port, or a stream not connected."""
    made = socket_in(network.namespace(number), network.host(number), kind, port)
    made.settimeout(TIMEOUT_S)
    return made


def client_socket(network: Namespaces) -> socket.socket:
    """A socket for datagrams outside, where clients are."""
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.settimeout(TIMEOUT_S)
    made.bind((network.client_host, 0))
    return made


def stream(
    network: Namespaces, caller: int, called: int, port: int
) -> tuple[socket.socket, socket.socket]:
    """A connection that `caller` opened: its end, and the end of the member that was called."""
    with socket_on(network, called, socket.SOCK_STREAM, port) as listener:
        listener.listen()
        near = socket_on(network, caller, socket.SOCK_STREAM)
        near.connect(listener.getsockname())
        far, _ = listener.accept()
        far.settimeout(TIMEOUT_S)
        return near, far
