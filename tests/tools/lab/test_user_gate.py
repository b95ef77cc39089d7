"""Connections are admitted by the local user that opened them."""

import os
import socket
from contextlib import contextmanager

import pytest

from kvraft.tools.lab import user_gate
from kvraft.tools.lab.user_gate import UserGate, open_netlink

OWNER = os.getuid() or 65534  # root would always be admitted
OTHER = OWNER - 1


@contextmanager
def owner_connection(port):
    """Connect as the owner."""
    before = os.geteuid()
    os.seteuid(OWNER)
    try:
        client = socket.socket()
    finally:
        os.seteuid(before)
    with client:
        client.connect(("127.0.0.1", port))
        yield client


def test_only_connections_of_the_user_are_admitted():
    with socket.create_server(("127.0.0.1", 0)) as listening, open_netlink() as kernel:
        with owner_connection(listening.getsockname()[1]) as client:
            accepted, _ = listening.accept()
            assert UserGate(OWNER, kernel).admits(accepted)
            assert not UserGate(OTHER, kernel).admits(accepted)
            client.shutdown(socket.SHUT_WR)
            assert UserGate(OWNER, kernel).admits(accepted), "a half-closed client still reads"
        assert not UserGate(OTHER, kernel).admits(accepted), "a closed socket looks like root's"
        accepted.close()
        with socket.create_connection(listening.getsockname()):
            accepted, _ = listening.accept()
            assert UserGate(os.getuid(), kernel).admits(accepted)
            assert UserGate(OTHER, kernel).admits(accepted) == (os.getuid() == 0)
            accepted.close()


def test_missing_sock_diag_raises_peer_user_unavailable(monkeypatch):
    """Otherwise all clients would be rejected with a misleading error."""
    for number in (0, 99):  # a netlink family without socket information, and an invalid one
        monkeypatch.setattr(user_gate, "NETLINK_SOCK_DIAG", number)
        with pytest.raises(user_gate.PeerUserUnavailable):
            open_netlink()
