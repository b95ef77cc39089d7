"""The parts of the systemd backend that can be tested without systemd."""

import logging
import socket

import pytest

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.systemd import backend, manager
from kvraft.layers.fleet.systemd.backend import UnitFileDirectory
from kvraft.layers.fleet.systemd.manager import Manager, SystemdError, bus_address
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.fleets import write_script

pytestmark = pytest.mark.asyncio


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """Creates a stub command in the only directory on PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def make(name, script):
        write_script(tmp_path / name, f"#!/bin/sh\n{script}\n")

    return make


async def read(*, user=False, follow=False):
    lines = backend.unit_journal("a.service", user, 10, follow=follow, output="cat")
    return [line async for line in lines]


@pytest.mark.ci
async def test_unit_status_returns_output_and_exit_status(programs):
    programs("systemctl", 'echo "$@"; echo 中 >&2; exit 3')
    valid = "status --no-pager -l -- a.service\n中\n"
    assert await backend.unit_status("a.service", False) == (valid, 3)
    assert await backend.unit_status("a.service", True) == (f"--user {valid}", 3)


@pytest.mark.ci
async def test_last_state_change_time_is_read_from_systemctl(programs):
    programs("systemctl", 'echo "StateChangeTimestampMonotonic=${#5}500000"')
    assert await backend.last_change_s("a.service", True) == 9.5
    programs("systemctl", "echo nothing")
    with pytest.raises(
        BackendError, match=r"last state change of a\.service from systemctl: nothing"
    ):
        await backend.last_change_s("a.service", False)


@pytest.mark.ci
async def test_journal_selects_system_or_user_unit(programs):
    programs("journalctl", 'for word; do echo "$word"; done')
    rest = ["--no-pager", "--lines=10", "--output=cat"]
    assert await read() == ["--unit=a.service", *rest]
    assert await read(user=True, follow=True) == ["--user-unit=a.service", *rest, "--follow"]


@pytest.mark.ci
async def test_overlong_journal_line_is_rejected(programs, monkeypatch):
    monkeypatch.setattr(backend, "MAX_LINE_BYTES", 100)
    programs("journalctl", "while :; do printf 0123456789; done")
    with pytest.raises(BackendError, match=r"a\.service logged a line longer than 100 bytes"):
        await read()


@pytest.mark.ci
async def test_missing_systemctl_is_named_in_error(programs):
    with pytest.raises(BackendError, match="cannot run systemctl: No such file"):
        await backend.unit_status("a.service", False)


# --- Errors when systemd is unreachable -----------------------------------------------------------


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
async def test_bus_address_follows_standard_environment_variables(user, environ, address):
    assert bus_address(user, environ) == address


async def test_missing_user_bus_error_names_variable_to_set():
    with pytest.raises(SystemdError, match="set DBUS_SESSION_BUS_ADDRESS"):
        bus_address(True, {})


async def test_missing_bus_socket_is_named_in_error(tmp_path, monkeypatch):
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/none")
    with pytest.raises(SystemdError, match=f"systemd at unix:path={tmp_path}/none: .*No such file"):
        await Manager(False).call("Reload")


async def test_unresponsive_bus_times_out(tmp_path, monkeypatch):
    path = str(tmp_path / "bus")
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={path}")
    monkeypatch.setattr(manager, "CONNECT_TIMEOUT_S", 0.01)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen()
        with pytest.raises(SystemdError, match="no response"):
            await Manager(False).call("Reload")


# --- The files of a machine's units ---------------------------------------------------------------


UNIT = parse("[Service]\nExecStart=/bin/echo café 中\n")


async def test_written_unit_file_keeps_its_registry_hash(tmp_path):
    files = UnitFileDirectory(str(tmp_path / "new" / "units"))
    assert files.hashes() == {}
    files.write("a.service", UNIT.text)
    assert files.hashes() == {"a.service": UNIT.hash}
    assert (tmp_path / "new/units/a.service").stat().st_mode & 0o777 == 0o644
    files.remove("a.service")
    files.remove("a.service")
    assert files.hashes() == {}


async def test_unrecognized_files_are_logged_once(tmp_path, caplog):
    (tmp_path / "notes.txt").touch()
    (tmp_path / "folder.service").mkdir()
    files = UnitFileDirectory(str(tmp_path))
    with caplog.at_level(logging.WARNING):
        assert files.hashes() == files.hashes() == {}
    assert caplog.messages == [
        f"Found unrecognized file in {tmp_path}/{name}, ignoring"
        for name in ("folder.service", "notes.txt")
    ]
