"""Network namespaces: what a partition blocks, what it does not, and the cleanup."""

import contextlib
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

from jepsen_like.cluster import namespaces, probes
from jepsen_like.cluster.namespaces import Namespaces
from tests.harness.faults.hosts import client_socket, socket_on, stream

pytestmark = pytest.mark.skipif(
    bool(probes.missing("namespaces", "iptables")), reason=probes.missing("namespaces", "iptables")
)

PORT = 2380
CRASHING = """
import os, subprocess, sys
from jepsen_like.cluster.namespaces import Namespaces
network = Namespaces()
network.add(1, 2380)
quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
sleeper = subprocess.Popen([*network.prefix(1), "sleep", "600"], **quiet)
print(network.bridge, sleeper.pid, flush=True)
os._exit(1)
"""


@pytest.fixture
def network() -> Iterator[Namespaces]:
    with Namespaces() as network:
        for number in range(3):
            network.add(number, PORT)
        yield network


@pytest.fixture
def sockets(network: Namespaces) -> Iterator[list[socket.socket]]:
    made = [socket_on(network, number) for number in range(3)]
    yield made
    for each in made:
        each.close()


def send(source: socket.socket, destination: socket.socket, text: bytes) -> None:
    source.sendto(text, destination.getsockname())


def test_cut_drops_packets_in_one_direction_until_healed(
    network: Namespaces, sockets: list[socket.socket]
) -> None:
    network.cut(0, 1)
    send(sockets[0], sockets[1], b"lost")
    send(sockets[1], sockets[0], b"the other way")
    send(sockets[0], sockets[2], b"elsewhere")
    assert sockets[0].recv(100) == b"the other way"
    assert sockets[2].recv(100) == b"elsewhere"
    network.heal()
    send(sockets[0], sockets[1], b"after")
    assert sockets[1].recv(100) == b"after"


def test_new_cuts_keep_earlier_cuts_in_effect(
    network: Namespaces, sockets: list[socket.socket]
) -> None:
    network.cut(0, 2)
    network.cut_all([(1, 2), (2, 1)])
    send(sockets[0], sockets[2], b"lost")
    send(sockets[1], sockets[2], b"lost")
    send(sockets[2], sockets[1], b"lost")
    send(sockets[0], sockets[1], b"heard")
    assert sockets[1].recv(100) == b"heard"
    network.heal()
    send(sockets[0], sockets[2], b"after")
    assert sockets[2].recv(100) == b"after"


def test_member_cut_off_from_clients_still_reaches_members(
    network: Namespaces, sockets: list[socket.socket]
) -> None:
    network.cut_client(1)
    with client_socket(network) as client:
        send(client, sockets[1], b"lost")
        with contextlib.suppress(PermissionError):  # the sender of a datagram gets an error
            send(sockets[1], client, b"lost")
        send(sockets[0], sockets[1], b"from a member")
        send(sockets[0], client, b"to a client")
        assert sockets[1].recv(100) == b"from a member"
        assert client.recv(100) == b"to a client"
        network.heal()
        send(client, sockets[1], b"after")
        assert sockets[1].recv(100) == b"after"


def test_a_cut_without_responses_stalls_only_the_connections_of_the_source(
    network: Namespaces,
) -> None:
    own, accepted = stream(network, caller=0, called=1, port=PORT)
    there, others = stream(network, caller=1, called=0, port=PORT)
    with own, accepted, there, others:
        network.cut(0, 1, responses=False)
        own.sendall(b"held")
        for _ in range(20):
            there.sendall(b"question")
            assert others.recv(100) == b"question"
            others.sendall(b"answer")
            assert there.recv(100) == b"answer"
        accepted.setblocking(False)
        with pytest.raises(BlockingIOError):
            accepted.recv(100)
        network.heal()
        accepted.settimeout(20)
        assert accepted.recv(100) == b"held"


def test_two_networks_are_independent_and_cleaned_up(network: Namespaces) -> None:
    with Namespaces() as other:
        for member in range(2):
            other.add(member, PORT)
        assert other.host(0) != network.host(0)
        other.cut(0, 1)
        with socket_on(network, 0) as near, socket_on(network, 1) as far:
            send(near, far, b"not cut here")
            assert far.recv(100) == b"not cut here"
        number = int(other.bridge.removeprefix(namespaces.PREFIX))
        assert len(namespaces.present(number)) == 5
    assert namespaces.present(number) == []
    assert namespaces.present(int(network.bridge.removeprefix(namespaces.PREFIX)))


def test_namespaces_of_a_killed_run_are_removed() -> None:
    done = subprocess.run(
        [sys.executable, "-c", CRASHING], capture_output=True, text=True, check=False, timeout=60
    )
    bridge, _ = done.stdout.split()
    # another test at the same moment may be the one that removes it
    namespaces.remove_stale()
    assert namespaces.present(int(bridge.removeprefix(namespaces.PREFIX))) == []


def test_a_network_in_use_is_not_stale(network: Namespaces) -> None:
    number = int(network.bridge.removeprefix(namespaces.PREFIX))
    assert number not in namespaces.remove_stale()
    assert namespaces.present(number)
