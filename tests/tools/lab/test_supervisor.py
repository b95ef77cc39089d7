"""The lab supervisor: host states, boot readiness and access from outside."""

import asyncio
import os
import socket

import pytest

from kvraft.layers.fleet.backend import RunState
from kvraft.tools.lab import boot
from kvraft.tools.lab.isolation import Namespaces
from kvraft.tools.lab.plan import Host
from kvraft.tools.lab.port_forward import ExternalAccess, forward
from kvraft.tools.lab.supervisor import HostProcess
from kvraft.tools.lab.user_gate import UserGate, open_netlink


class _Plain(Namespaces):
    """No network at all; the first process of a host only reports its boot result."""

    def __init__(self, directory, problem):
        self.directory = directory
        self._response = f'{{"problem": "{problem}", "broken": []}}'

    def connect(self, host):
        return ["sh", "-c", 'echo "$0"', self._response]

    def clear(self, host):
        pass

    def set_link(self, host, *, connected):
        pass


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize(("problem", "state"), [("", "ready"), ("no disk", "failed")])
async def test_reconnected_host_returns_to_its_boot_state(tmp_path, problem, state):
    machine = HostProcess(
        Host("core1", "127.0.0.2", "", is_central=True), "", _Plain(str(tmp_path), problem)
    )
    await machine.power_on()
    states = [machine.state]
    for connected in (False, True):
        machine.set_link(connected=connected)
        states.append(machine.state)
    assert states == [state, "cut off", state]
    machine.set_link(connected=False)
    await machine.power_off()
    assert machine.state == "off"


# --- The condition for a host to be ready ---------------------------------------------------------


def test_failed_user_unit_is_reported_without_blocking_boot(monkeypatch):
    """A well-known cloud-config starts a container that does not exist."""
    polls = iter(
        [
            {"a.service": "activating", "b.service": "failed", "once.service": "activating"},
            {"a.service": "activating", "b.service": "failed", "once.service": "inactive"},
            {"a.service": "active", "b.service": "failed", "once.service": "inactive"},
        ]
    )

    async def states():
        return {name: RunState("loaded", active, "") for name, active in next(polls).items()}

    monkeypatch.setattr(boot, "_unit_states", states)
    monkeypatch.setattr(boot, "POLL_S", 0)
    assert boot.wait_for_units() == ["b.service"]
    assert not list(polls)


# --- The members of a lab, as clients outside see them --------------------------------------------


INSIDE = b'{"clientURLs":["http://172.17.8.101:2379"]}'
OUTSIDE = b'{"clientURLs":["http://127.0.0.1:9"]}'


async def member(reader, writer):
    """Sends the same response to all requests, in two pieces."""
    while request := await reader.readuntil(b"\r\n\r\n"):
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(INSIDE) + INSIDE[:20])
        await writer.drain()
        writer.write(INSIDE[20:])
        if b"close" in request:
            writer.close()
            return


@pytest.mark.asyncio
async def test_member_urls_are_rewritten_to_external_ports():
    """Other responses with such an address are not changed."""
    with open_netlink() as kernel:
        urls = {b"http://172.17.8.101:2379": b"http://127.0.0.1:9"}
        outside = ExternalAccess(UserGate(os.getuid(), kernel), urls)
        async with await asyncio.start_server(member, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            listening = socket.create_server(("127.0.0.1", 0))
            async with await forward(listening, "127.0.0.1", (1, port), outside):
                reader, writer = await asyncio.open_connection(*listening.getsockname())
                for path, body in (
                    (b"/v2/members", OUTSIDE),
                    (b"/v2/keys/a", INSIDE),
                    (b"/v2/machines?a=b", OUTSIDE),
                ):
                    writer.write(b"GET %b HTTP/1.1\r\n\r\n" % path)
                    headers = await reader.readuntil(b"\r\n\r\n")
                    assert b"Content-Length: %d\r\n" % len(body) in headers
                    assert await reader.readexactly(len(body)) == body
                writer.write(b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n")
                assert (await reader.read()).endswith(INSIDE)
                writer.close()
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
