"""The fleetd process: reloading settings, shutdown, and backend selection."""

import asyncio
import json
import logging
import sys

import pytest

from jepsen_like.sim.layers.fakes import FakeBackend, Link, unit, until
from kvraft.layers.fleet import main, records
from kvraft.layers.fleet.main import Components, NoBackend, open_backend
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.process.backend import ProcessBackend
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.settings import BackendKind
from kvraft.layers.fleet.systemd.backend import SystemdBackend
from kvraft.lib.program.daemon import Shutdown
from kvraft.lib.program.process import StartRefused
from kvraft.testing.fakekeys import FakeKeys
from tests.layers.fleet.fleets import KEYS

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

KEY = KEYS.machine("m1")


class Store(Link):
    """A client that can be closed."""

    async def close(self):
        self.cut = True


class Fleetd:
    """A process with a store, and units that outlive each `Daemon`."""

    def __init__(self, directory):
        self.file = directory / "fleet.conf"
        self.units = directory / "units"
        self.configure("a=1")
        self.keys = FakeKeys()
        self.backend = FakeBackend()
        self.error = None

    def configure(self, metadata, *more):
        lines = (f"metadata={metadata}", "public_ip=10.0.0.1", "disable_engine=true", *more)
        lines += (f"units_directory={self.units}",)
        self.file.write_text("\n".join(lines))

    def prepare(self, parsed):
        if self.error is not None:
            raise self.error
        return Components(parsed, "m1", Store(self.keys), self.backend)

    async def start(self):
        args = ["-config", str(self.file)]
        parsed = main.settings.parse(args, {}, main._read_config_file)
        self.shutdown = Shutdown()
        self.host = await main.start(args, parsed, self.shutdown)

    @property
    def metadata(self):
        self.keys.expire()
        node = self.keys.nodes.get(KEY)
        return {} if node is None else dict(records.decode_machine(node.value).metadata)


@pytest.fixture
def fleetd(tmp_path, monkeypatch):
    fixture = Fleetd(tmp_path)
    monkeypatch.setattr(main, "prepare", fixture.prepare)
    return fixture


async def test_reload_applies_settings_without_affecting_units(fleetd):
    await fleetd.start()
    await until(lambda: fleetd.metadata == {"a": "1"})
    registry = Registry(fleetd.keys, KEYS)
    for name in ("a.service", "ended.service"):
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
        await registry.schedule(name, "m1")
    await registry.submit("everywhere.service", unit("Global=true"), DesiredState.LAUNCHED)
    await until(lambda: len(fleetd.backend.running) == 3)
    for name in ("ended.service", "everywhere.service"):
        await fleetd.backend.stop(name)
    fleetd.backend.calls.clear()
    fleetd.configure("a=2")
    fleetd.host.reload()
    await until(lambda: fleetd.metadata == {"a": "2"})
    await asyncio.sleep(10)
    assert fleetd.backend.calls == ["close"]
    await fleetd.host.stop()
    assert not fleetd.backend.files
    assert fleetd.metadata == {}
    assert not fleetd.shutdown.future.done()


async def test_keep_units_leaves_units_and_keys_for_the_next_daemon(fleetd):
    fleetd.configure("a=1", "keep_units=true")
    await fleetd.start()
    registry = Registry(fleetd.keys, KEYS)
    await registry.submit("db.service", unit("Global=true"), DesiredState.LOADED)
    web = unit("Global=true\n[Unit]\nRequires=db.service")
    await registry.submit("web.service", web, DesiredState.LAUNCHED)
    await until(lambda: len(fleetd.backend.running) == 2)
    fleetd.backend.calls.clear()
    await fleetd.host.stop()
    assert fleetd.metadata == {"a": "1"}
    fleetd.configure("a=2")
    await fleetd.start()
    await asyncio.sleep(10)
    assert fleetd.backend.calls == ["close"]
    await fleetd.host.stop()
    assert (fleetd.backend.files, list(fleetd.units.iterdir())) == ({}, [])


async def test_failed_reload_keeps_previous_settings(fleetd, caplog):
    await fleetd.start()
    await until(fleetd.host.ready)
    fleetd.configure("a=2", "agent_ttl=soon")
    fleetd.host.reload()
    fleetd.configure("a=3")
    fleetd.error = NoBackend("no systemd")
    fleetd.host.reload()
    await asyncio.sleep(1)
    assert fleetd.metadata == {"a": "1"}
    assert fleetd.host.ready()
    await fleetd.host.stop()
    messages = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    kept = "cannot reload the settings, keeping the previous ones"
    reason = 'agent_ttl: invalid value "soon": time: invalid duration "soon"'
    assert messages == [f"{kept}: {fleetd.file}:4: {reason}", f"{kept}: no systemd"]


@pytest.mark.ci
async def test_shutdown_during_reload_removes_units_and_machine_keys(fleetd):
    """At any point of the reload."""
    registry = Registry(fleetd.keys, KEYS)
    await registry.submit("a.service", unit("Global=true"), DesiredState.LAUNCHED)
    for iterations in (*range(12), 20, 50, 100):
        await fleetd.start()
        await until(lambda: KEYS.state("a.service", "m1") in fleetd.keys.nodes)
        fleetd.host.reload()
        for _ in range(iterations):
            await asyncio.sleep(0)
        await fleetd.host.stop()
        assert not fleetd.backend.files, iterations
        assert not [key for key in fleetd.keys.nodes if "m1" in key], iterations


@pytest.mark.parametrize("keep_units", ["false", "true"])
@pytest.mark.parametrize("name", ["units_directory", "unit_backend", "systemd_user"])
async def test_advice_on_a_new_backend_leaves_no_unit_behind(name, keep_units, fleetd, caplog):
    value = {"unit_backend": "process", "systemd_user": "true"}.get(name, fleetd.units / "new")

    def reload_with_change():
        fleetd.configure("a=2", "keep_units=false")
        fleetd.file.write_text(f"{fleetd.file.read_text()}\n{name}={value}")
        fleetd.host.reload()

    fleetd.configure("a=1", f"keep_units={keep_units}")
    await fleetd.start()
    await Registry(fleetd.keys, KEYS).submit(
        "a.service", unit("Global=true"), DesiredState.LAUNCHED
    )
    await until(lambda: "1 units" in fleetd.host.status())
    reload_with_change()
    await asyncio.sleep(1)
    assert (fleetd.metadata, len(fleetd.backend.running)) == ({"a": "1"}, 1)
    if keep_units == "true":
        assert "undo the change, reload with keep_units=false, and redo it" in caplog.text
        fleetd.configure("a=3", "keep_units=false")
        fleetd.host.reload()
        await until(lambda: fleetd.metadata == {"a": "3"} and "1 units" in fleetd.host.status())
        reload_with_change()
    assert f"{name} cannot change while units run; stop kvraft-fleetd and then start" in caplog.text
    await fleetd.host.stop()
    assert not fleetd.backend.running


async def test_state_dump_prints_json(fleetd, capsys):
    await fleetd.start()
    await until(fleetd.host.ready)
    fleetd.host._dump_state()
    await fleetd.host.stop()
    shown = json.loads(capsys.readouterr().out)
    assert (shown["machine"], shown["registered"], shown["units"]) == ("m1", True, {})


async def test_unusable_listen_address_exits_1(fleetd):
    fleetd.configure("a=1", "api_listen=unix:///nosuch/directory/fleet.sock")
    await fleetd.start()
    assert await fleetd.shutdown.future == 1
    await fleetd.host.stop()


async def test_reload_with_unusable_listen_address_applies_the_other_settings(fleetd, caplog):
    await fleetd.start()
    await until(fleetd.host.ready)
    fleetd.configure("a=2", "api_listen=unix:///nosuch/directory/fleet.sock")
    fleetd.host.reload()
    await until(lambda: fleetd.metadata == {"a": "2"})
    assert "cannot use the new api_listen" in caplog.text
    assert not fleetd.shutdown.future.done()
    await fleetd.host.stop()


async def test_daemon_refuses_to_start_without_a_backend(fleetd):
    fleetd.error = NoBackend("no systemd")
    with pytest.raises(StartRefused) as error:
        await fleetd.start()
    assert [line.text for line in error.value.lines] == ["no systemd"]


# --- The choice of a backend, and errors where none can work --------------------------------------


async def test_systemd_backend_is_rejected_without_systemd(tmp_path):
    with pytest.raises(NoBackend, match="this machine was not booted with systemd: .*=process"):
        open_backend(BackendKind.SYSTEMD, str(tmp_path), "a1", booted=str(tmp_path / "none"))


@pytest.mark.parametrize(("booted", "backend"), [(".", SystemdBackend), ("no", ProcessBackend)])
async def test_auto_backend_selects_systemd_only_if_booted_with_it(tmp_path, booted, backend):
    units, booted = str(tmp_path / "units"), str(tmp_path / booted)
    assert isinstance(open_backend(BackendKind.AUTO, units, "a1", booted=booted), backend)


async def test_missing_dbus_fast_error_gives_install_command(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "dbus_fast", None)
    with pytest.raises(NoBackend, match=r"-m pip install dbus-fast"):
        open_backend(BackendKind.AUTO, str(tmp_path), "a1", booted=str(tmp_path))
