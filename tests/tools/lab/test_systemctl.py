"""`systemctl` of a lab's host."""

import os
import signal
import subprocess
import sys

import pytest

from kvraft.layers.fleet.process.journal import Journal
from kvraft.tools.lab import systemctl
from kvraft.tools.lab.systemctl import Manager, SystemctlError
from tests.layers.fleet.process.units import backend_in, service


@pytest.mark.ci
@pytest.mark.asyncio
async def test_start_and_stop_wait_for_the_unit_and_its_dependencies(tmp_path):
    def slow(directive, text):
        return f"{directive}=/bin/sh -c 'sleep 0.2; echo {text} >>{tmp_path}/said'"

    def output():
        return (tmp_path / "said").read_text().split()

    async with backend_in(tmp_path) as backend:
        manager = Manager(backend, str(tmp_path / "units"))
        run = "ExecStart=/bin/sleep 1000"
        await backend.load("web.service", service(slow("ExecStartPre", "up"), run))
        await backend.load(
            "key.service",
            service(
                run, slow("ExecStop", "removed"), unit="BindsTo=web.service\nAfter=web.service"
            ),
        )
        assert await manager.start("key.service") == 0
        assert output() == ["up"]
        assert await manager.is_active("web.service") == 0
        assert await manager.restart("web.service") == 0
        assert output() == ["up", "removed", "up"]
        assert await manager.is_active("key.service") == 0, "it restarts with its dependency"
        assert await manager.stop("web.service") == 0
        assert output() == ["up", "removed", "up", "removed"]


@pytest.mark.asyncio
async def test_non_service_unit_is_ignored(tmp_path, monkeypatch, capsys):
    """A well-known cloud-config opens a socket for docker."""
    monkeypatch.setattr(systemctl, "HOST_STATE_DIR", str(tmp_path / "units"))
    monkeypatch.setattr(systemctl, "UNIT_DIRS", (str(tmp_path),))
    (tmp_path / "docker-tcp.socket").write_text("[Socket]\nListenStream=2375\n")
    async with backend_in(tmp_path) as backend:
        manager = Manager(backend, systemctl.HOST_STATE_DIR)
        assert await manager.start("docker-tcp.socket") == 0
        assert "docker-tcp.socket: ignored" in capsys.readouterr().err
        with pytest.raises(SystemctlError, match="not found"):
            await manager.start("other.socket")


# --- The unit files of a lab's host ---------------------------------------------------------------


@pytest.fixture(autouse=True)
def unit_directories(tmp_path, monkeypatch):
    places = tuple(str(tmp_path / name) for name in ("etc", "run"))
    for place in places:
        os.mkdir(place)
    monkeypatch.setattr(systemctl, "UNIT_DIRS", places)


def write(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)


def test_unit_file_is_merged_with_its_drop_ins(tmp_path):
    write(tmp_path / "run" / "a.service", "[Service]\nExecStart=/bin/run\n")
    write(tmp_path / "etc" / "a.service", "[Service]\nExecStart=/bin/etc\n")
    write(tmp_path / "run" / "a.service.d" / "20-b.conf", "[Service]\nEnvironment=B=1\n")
    write(tmp_path / "run" / "a.service.d" / "10-a.conf", "[Service]\nEnvironment=A=run\n")
    write(tmp_path / "etc" / "a.service.d" / "10-a.conf", "[Service]\nEnvironment=A=etc\n")
    write(tmp_path / "etc" / "a.service.d" / "notes", "[Service]\nEnvironment=C=1\n")
    file = systemctl.find_unit("a.service")
    assert file.values("Service", "ExecStart") == ["/bin/etc"]
    assert file.values("Service", "Environment") == ["A=etc", "B=1"]


def test_instance_unit_is_loaded_from_its_template(tmp_path):
    write(tmp_path / "etc" / "a@.service", "[Service]\nExecStart=/bin/a %i\n")
    assert systemctl.find_unit("a@1.service") is not None
    assert "a@.service" not in systemctl.known_units()


def test_drop_in_applies_to_a_builtin_unit(tmp_path):
    write(tmp_path / "run" / "etcd2.service.d" / "20.conf", "[Service]\nEnvironment=ETCD_NAME=a\n")
    file = systemctl.find_unit("etcd2.service")
    assert file.values("Service", "ExecStart") == ["/usr/bin/etcd2"]
    assert file.values("Service", "Environment")[-1] == "ETCD_NAME=a"


def test_masked_or_missing_unit_is_not_found(tmp_path):
    (tmp_path / "etc" / "fleet.service").symlink_to("/dev/null")
    assert systemctl.unit_text("fleet.service") == ""
    assert systemctl.find_unit("fleet.service") is None
    assert systemctl.unit_text("b.service") is None


# --- `journalctl` of a lab's host -----------------------------------------------------------------


@pytest.fixture
def journalctl(tmp_path):
    """The command on a host with a unit of its own and one of the fleet."""
    for place, time_s, lines in (
        ("units/a.service", 1.0, [b"one", b"two"]),
        ("fleet/units/b.service", 0.0, [b"zero"]),
    ):
        unit = tmp_path / "run" / place
        unit.mkdir(parents=True)
        (unit / "unit").touch()
        journal = Journal(str(unit / "journal"))
        journal.write(time_s, "program", 1, lines)
        journal.close()
    code = f"""
from kvraft.tools.lab import systemctl
systemctl.HOST_STATE_DIR = "{tmp_path}/run/units"
systemctl.FLEET_STATE_DIR = "{tmp_path}/run/fleet/units"
from kvraft.tools.lab.journalctl import main
main()
"""
    return (sys.executable, "-c", code, "-o", "cat")


@pytest.mark.ci
def test_journalctl_shows_selected_units_or_all(journalctl):
    for options, output in (
        (["-xe"], b"zero\none\ntwo\n"),
        (["-n", "1", "-u", "a", "-u", "b"], b"two\n"),
        (["-u", "b"], b"zero\n"),
    ):
        assert subprocess.check_output((*journalctl, *options)) == output


@pytest.mark.ci
def test_journalctl_exits_quietly_on_a_closed_pipe(journalctl):
    reading, writing = os.pipe()
    os.close(reading)
    ran = subprocess.run(journalctl, stdout=writing, stderr=subprocess.PIPE, check=False)
    os.close(writing)
    assert (ran.returncode, ran.stderr) == (-signal.SIGPIPE, b"")
