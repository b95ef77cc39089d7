"""Errors when systemd cannot be asked, or refuses."""

import socket

import pytest

from kvraft.layers.fleet.systemd import manager
from kvraft.layers.fleet.systemd.manager import Manager, SystemdError, bus_address


@pytest.mark.parametrize(
    ("user", "environ", "address"),
    [
        (False, {"XDG_RUNTIME_DIR": "/run/user/0"}, "unix:path=/run/dbus/system_bus_socket"),
        (False, {"DBUS_SYSTEM_BUS_ADDRESS": "unix:path=/x"}, "unix:path=/x"),
        (True, {"XDG_RUNTIME_DIR": "/run/user/0"}, "unix:path=/run/user/0/bus"),
        (
            True,
            {"XDG_RUNTIME_DIR": "/x", "DBUS_SESSION_BUS_ADDRESS": "unix:path=/y"},
            "unix:path=/y",
        ),
    ],
)
def test_the_bus_is_found_as_other_programs_find_it(user, environ, address):
    assert bus_address(user, environ) == address


def test_a_user_without_a_bus_hears_what_is_missing():
    with pytest.raises(SystemdError, match="set DBUS_SESSION_BUS_ADDRESS"):
        bus_address(True, {})


@pytest.mark.asyncio
async def test_a_bus_that_is_not_there_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/none")
    with pytest.raises(SystemdError, match=f"by way of unix:path={tmp_path}/none: .*No such file"):
        await Manager(False).call("Reload")


@pytest.mark.asyncio
async def test_a_bus_that_says_nothing_is_not_waited_for_for_ever(tmp_path, monkeypatch):
    path = str(tmp_path / "bus")
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={path}")
    monkeypatch.setattr(manager, "CONNECT_TIMEOUT_S", 0.01)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen()
        with pytest.raises(SystemdError, match="no answer"):
            await Manager(False).call("Reload")
