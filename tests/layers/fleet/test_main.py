"""The process of fleetd: settings that change while it runs, and how it ends."""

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


class World:
    """A process with a store, and units that outlive each `Daemon`."""

    def __init__(self, folder):
        self.file = folder / "fleet.conf"
        self.units = folder / "units"
        self.configure("a=1")
        self.keys = FakeKeys()
        self.backend = FakeBackend()
        self.error = None

    def configure(self, metadata, *more):
        lines = (f"metadata={metadata}", "public_ip=10.0.0.1", "disable_engine=true", *more)
        lines += (f"units_directory={self.units}",)
        self.file.write_text("\n".join(lines))

    def prepare(self, given):
        if self.error is not None:
            raise self.error
        return Components(given, "m1", Store(self.keys), self.backend)

    async def start(self):
        words = ["-config", str(self.file)]
        given = main.settings.parse(words, {}, main._read_config_file)
        self.shutdown = Shutdown()
        self.host = await main.start(words, given, self.shutdown)

    @property
    def metadata(self):
        self.keys.expire()
        node = self.keys.nodes.get(KEY)
        return {} if node is None else dict(records.decode_machine(node.value).metadata)


@pytest.fixture
def world(tmp_path, monkeypatch):
    made = World(tmp_path)
    monkeypatch.setattr(main, "prepare", made.prepare)
    return made


async def test_new_settings_count_at_once_and_no_unit_notices(world):
    await world.start()
    await until(lambda: world.metadata == {"a": "1"})
    registry = Registry(world.keys, KEYS)
    for name in ("a.service", "ended.service"):
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
        await registry.schedule(name, "m1")
    await registry.submit("everywhere.service", unit("Global=true"), DesiredState.LAUNCHED)
    await until(lambda: len(world.backend.running) == 3)
    for name in ("ended.service", "everywhere.service"):
        await world.backend.stop(name)
    world.backend.calls.clear()
    world.configure("a=2")
    world.host.reload()
    await until(lambda: world.metadata == {"a": "2"})
    await asyncio.sleep(10)
    assert world.backend.calls == ["close"]
    await world.host.stop()
    assert not world.backend.files
    assert world.metadata == {}
    assert not world.shutdown.future.done()


async def test_bad_settings_leave_the_old_ones(world, caplog):
    await world.start()
    await until(world.host.ready)
    world.configure("a=2", "agent_ttl=soon")
    world.host.reload()
    world.configure("a=3")
    world.error = NoBackend("no systemd")
    world.host.reload()
    await asyncio.sleep(1)
    assert world.metadata == {"a": "1"}
    assert world.host.ready()
    await world.host.stop()
    messages = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    kept = "cannot reload the settings, keeping the previous ones"
    reason = 'agent_ttl: invalid value "soon": time: invalid duration "soon"'
    assert messages == [f"{kept}: {world.file}:4: {reason}", f"{kept}: no systemd"]


@pytest.mark.ci
async def test_a_daemon_that_is_stopped_while_settings_change_leaves_in_order(world):
    """However far the change has come."""
    registry = Registry(world.keys, KEYS)
    await registry.submit("a.service", unit("Global=true"), DesiredState.LAUNCHED)
    for turns in (*range(12), 20, 50, 100):
        await world.start()
        await until(lambda: KEYS.state("a.service", "m1") in world.keys.nodes)
        world.host.reload()
        for _ in range(turns):
            await asyncio.sleep(0)
        await world.host.stop()
        assert not world.backend.files, turns
        assert not [key for key in world.keys.nodes if "m1" in key], turns


async def test_the_daemon_shows_its_state(world, capsys):
    await world.start()
    await until(world.host.ready)
    world.host._dump_state()
    await world.host.stop()
    shown = json.loads(capsys.readouterr().out)
    assert (shown["machine"], shown["registered"], shown["units"]) == ("m1", True, {})


async def test_an_address_that_cannot_be_served_ends_the_process(world):
    world.configure("a=1", "api_listen=unix:///nosuch/directory/fleet.sock")
    await world.start()
    assert await world.shutdown.future == 1
    await world.host.stop()


async def test_a_machine_that_cannot_run_units_is_rejected(world):
    world.error = NoBackend("no systemd")
    with pytest.raises(StartRefused) as error:
        await world.start()
    assert [line.text for line in error.value.lines] == ["no systemd"]


# --- The choice of a backend, and errors where none can work --------------------------------------


async def test_systemd_is_rejected_where_it_does_not_run(tmp_path):
    with pytest.raises(NoBackend, match="this machine was not booted with systemd: .*=process"):
        open_backend(BackendKind.SYSTEMD, str(tmp_path), "a1", booted=str(tmp_path / "none"))


@pytest.mark.parametrize(("booted", "backend"), [(".", SystemdBackend), ("no", ProcessBackend)])
async def test_systemd_is_taken_where_it_runs(tmp_path, booted, backend):
    units, booted = str(tmp_path / "units"), str(tmp_path / booted)
    assert isinstance(open_backend(BackendKind.AUTO, units, "a1", booted=booted), backend)


async def test_a_missing_library_is_named_with_the_way_to_get_it(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "dbus_fast", None)
    with pytest.raises(NoBackend, match=r"-m pip install dbus-fast"):
        open_backend(BackendKind.AUTO, str(tmp_path), "a1", booted=str(tmp_path))
