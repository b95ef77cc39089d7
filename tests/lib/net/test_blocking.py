"""Connecting to the first reachable address, without an event loop."""

import errno
import socket

import pytest

from kvraft.lib.net import blocking
from kvraft.lib.net.blocking import NoConnection, connect_first, interleave_families
from tests.support.sockets import closed_port, silent_address

TCP = (socket.SOCK_STREAM, socket.IPPROTO_TCP, "")


def info(address):
    return (int(socket.AF_INET), *TCP, address)


@pytest.fixture
def listening():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()


@pytest.fixture
def refusing():
    return "127.0.0.1", closed_port()


@pytest.fixture
def unresponsive():
    with silent_address() as address:
        yield address


def test_address_that_refuses_the_connection_is_skipped(listening, refusing):
    with connect_first([info(refusing), info(listening)], 30) as connection:
        assert connection.getpeername() == listening
        assert connection.getblocking()


def test_next_address_is_tried_while_the_first_is_unresponsive(
    listening, unresponsive, monkeypatch
):
    monkeypatch.setattr(blocking, "DIAL_STAGGER_S", 0.01)
    with connect_first(
        [info(unresponsive), info(unresponsive), info(listening)], None
    ) as connection:
        assert connection.getpeername() == listening


def test_connect_error_has_cause_and_address(refusing, unresponsive, monkeypatch):
    with pytest.raises(NoConnection, match="refused") as refused:
        connect_first([info(refusing)], None)
    assert refused.value.errno == errno.ECONNREFUSED
    assert refused.value.address == refusing
    with pytest.raises(NoConnection, match="timed out") as late:
        connect_first([info(refusing), info(unresponsive)], 0.01)
    assert late.value.address == unresponsive


def test_ipv6_and_ipv4_addresses_are_interleaved():
    four = [(int(socket.AF_INET), *TCP, (f"10.0.0.{n}", 1)) for n in range(2)]
    six = [(int(socket.AF_INET6), *TCP, (f"fd00::{n}", 1, 0, 0)) for n in range(3)]
    assert list(interleave_families([*six, *four])) == [six[0], four[0], six[1], four[1], six[2]]
    assert list(interleave_families([])) == []
