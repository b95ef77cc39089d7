"""Admits only the lab's owner and root to its forwarded ports.

Linux knows which user opened the other end of a local connection, and reports it over netlink.
Connections from other machines are rejected, and so are IPv6 connections.
"""

import socket
import struct
from typing import Final

from kvraft.errors import CallerError

_ROOT_UID: Final = 0
# The `socket` module has no name for this netlink protocol; see sock_diag(7).
NETLINK_SOCK_DIAG: Final = 4
# Both the request and a successful response have this message type.
SOCK_DIAG_BY_FAMILY: Final = 20
NLM_F_REQUEST: Final = 1
# Length, type, flags, number and sender; family, protocol, extensions, states. Then come the
# ports and addresses in network byte order, the interface, and a cookie that fits any socket.
_DIAG_REQUEST: Final = struct.Struct("=IHHII BBBxI 2s2s 16s16s I8s")
_DIAG_RESPONSE: Final = struct.Struct("=IHHII xBxx 48x 12x II")  # ends in state, user, inode
_ANY_COOKIE: Final = b"\xff" * 8
# States of a socket, see tcp_states.h.
# The client's end counts as open in ESTABLISHED, and when half-closed (FIN_WAIT1, FIN_WAIT2).
_PEER_OPEN_STATES: Final = frozenset((1, 4, 5))
# Our end counts as open in ESTABLISHED, and after the client's half-close (CLOSE_WAIT).
_LOCAL_OPEN_STATES: Final = frozenset((1, 8))


class PeerUserUnavailable(CallerError):
    """This system does not report which user a connection belongs to."""


def open_netlink() -> socket.socket:
    """Open a socket for querying the owners of connections in this network namespace.

    Raises PeerUserUnavailable.
    """
    rejection = PeerUserUnavailable(
        "cannot identify the user of a connection: this requires Linux with INET_DIAG"
    )
    try:
        netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG)
    except OSError:
        raise rejection from None
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as client:
        client.connect(listening.getsockname())
        with listening.accept()[0] as accepted:
            if UserGate(_ROOT_UID, netlink).user_of(accepted) is None:
                netlink.close()
                raise rejection
    return netlink


class UserGate:
    """Admits the connections of one user, and of root."""

    def __init__(self, user: int, netlink: socket.socket) -> None:
        """`netlink`: see `open_netlink`; user ids are those of the user namespace of that call."""
        self._users = (_ROOT_UID, user)
        self._netlink = netlink

    def admits(self, connection: socket.socket) -> bool:
        """Whether the admitted user or root opened the other end of an accepted connection."""
        try:
            user = self.user_of(connection)
            # If the connection has closed meanwhile, `user` may be the port's next owner.
            state = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]
        except OSError:
            return False
        return user in self._users and state in _LOCAL_OPEN_STATES

    def user_of(self, connection: socket.socket) -> int | None:
        """The id of the user at the other end, if it is known. Raises OSError, also for IPv6.

        A socket that was closed has no inode any more, and its user seems to be root.
        """
        peer, own = connection.getpeername(), connection.getsockname()
        header = (_DIAG_REQUEST.size, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0)
        ports = [address[1].to_bytes(2, "big") for address in (peer, own)]
        hosts = [socket.inet_aton(address[0]) for address in (peer, own)]
        query = (socket.AF_INET, socket.IPPROTO_TCP, 0, 0, *ports, *hosts, 0, _ANY_COOKIE)
        self._netlink.send(_DIAG_REQUEST.pack(*header, *query))
        # An unknown connection gets a longer response of another type.
        _, kind, _, _, _, state, user, inode = _DIAG_RESPONSE.unpack_from(self._netlink.recv(4096))
        return (
            user if kind == SOCK_DIAG_BY_FAMILY and state in _PEER_OPEN_STATES and inode else None
        )
