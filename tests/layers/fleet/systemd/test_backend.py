"""Units of a fleet on a real systemd."""

import asyncio
from contextlib import aclosing, asynccontextmanager, suppress

import pytest
import pytest_asyncio

from jepsen_like.cluster import machines
from kvraft.layers.fleet.backend import NOT_FOUND, BackendError, RunState
from kvraft.layers.fleet.systemd import backend as module
from kvraft.layers.fleet.systemd.backend import SystemdBackend
from kvraft.layers.fleet.unit_file import parse

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(bool(machines.missing()), reason=machines.missing()),
    pytest.mark.asyncio,
]

HELLO = "hello.service"
SLEEPER = parse(
    "[Unit]\nDescription=Sleeper\n[Service]\n"
    "ExecStart=/bin/sh -c 'echo Hello; echo World; exec sleep 1000'\n"
)
USER = """
[Service]
Environment=XDG_RUNTIME_DIR=/run/user/0 HOME=/run/user/0
ExecStartPre=/bin/mkdir -p /run/user/0
ExecStart=/usr/lib/systemd/systemd --user
Delegate=yes
"""
IDLE = RunState("loaded", "inactive", "dead")
RUNNING = RunState("loaded", "active", "running")


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("machine")
    with machines.Machine(directory, "0682a8f2b6f04ae5a1bbdc6ce4a49a65") as machine:
        yield machine


@pytest.fixture(autouse=True)
def _inside(machine, monkeypatch):
    """Point the backend at the test machine instead of the host."""
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", machine.bus)
    monkeypatch.setenv("PATH", f"{machine.programs('systemctl', 'journalctl')}:/usr/bin:/bin")
    monkeypatch.setattr(module, "STOPPING_INTERVAL_S", 0.02)


@asynccontextmanager
async def opened(machine):
    """A new backend, as after a fleetd restart; unloads all units on exit."""
    backend = SystemdBackend(str(machine.directory / "units"))
    try:
        yield backend
    finally:
        for name in await backend.units():
            await backend.unload(name)
        await backend.close()


@pytest_asyncio.fixture
async def backend(machine):
    async with opened(machine) as backend:
        yield backend


async def load(backend, name, file):
    await backend.load(name, file)
    await backend.reload()


async def wait_for_state(backend, name, state):
    """Wait until a unit is in this state."""
    while (await backend.states([name]))[name] != state:  # noqa: ASYNC110 - must poll systemd
        await asyncio.sleep(0.01)


async def test_a_unit_is_loaded_started_stopped_and_unloaded(machine):
    async with opened(machine) as backend:
        assert await backend.units() == {}
        await load(backend, HELLO, SLEEPER)
        assert await backend.units() == {HELLO: SLEEPER.hash}
        assert await backend.states([HELLO, "b.service"]) == {HELLO: IDLE, "b.service": NOT_FOUND}
        assert machine.systemctl("is-enabled", HELLO) == "linked-runtime\n"
        assert (machine.directory / "units" / HELLO).read_text() == SLEEPER.text
        await backend.start(HELLO)
        await wait_for_state(backend, HELLO, RUNNING)
        await backend.stop(HELLO)
        await wait_for_state(backend, HELLO, IDLE)
        await backend.unload(HELLO)
        assert await backend.units() == {}
        await wait_for_state(backend, HELLO, NOT_FOUND)
        await backend.unload(HELLO)
    assert list((machine.directory / "units").iterdir()) == []


async def test_new_backend_adopts_running_units(machine):
    async with opened(machine) as later:
        earlier = SystemdBackend(str(machine.directory / "units"))
        await load(earlier, HELLO, SLEEPER)
        await earlier.start(HELLO)
        await earlier.close()
        assert await later.units() == {HELLO: SLEEPER.hash}
        await wait_for_state(later, HELLO, RUNNING)


async def test_a_unit_with_an_install_section_is_enabled(machine):
    file = parse(f"{SLEEPER.text}\n[Install]\nWantedBy=multi-user.target\n")
    wants_directory = machine.root / "run/systemd/system/multi-user.target.wants"
    async with opened(machine) as backend:
        await load(backend, HELLO, file)
        assert machine.systemctl("is-enabled", HELLO) == "enabled-runtime\n"
        assert (wants_directory / HELLO).is_symlink()
    assert not (wants_directory / HELLO).is_symlink()


async def test_a_unit_that_systemd_rejects_can_be_unloaded(backend):
    await load(backend, "bad.service", parse("[Service]\nRestart=no\n"))
    bad = RunState("bad-setting", "inactive", "dead")
    assert await backend.states(["bad.service"]) == {"bad.service": bad}
    with pytest.raises(BackendError, match=r"Unit bad\.service has a bad unit file setting"):
        await backend.start("bad.service")
    await backend.unload("bad.service")
    assert await backend.units() == {}


async def test_invalid_unit_name_is_rejected_and_leaves_no_file(backend):
    bad = ("x.snapshot", "a@.service", "../a.service", "a@b.mount")
    await load(backend, HELLO, SLEEPER)
    for name in bad:
        with pytest.raises(BackendError, match="cannot load .*: "):
            await backend.load(name, SLEEPER)
    assert await backend.units() == {HELLO: SLEEPER.hash}
    states = await backend.states([HELLO, *bad])
    assert states == {HELLO: IDLE} | dict.fromkeys(bad, NOT_FOUND)


async def test_stop_commands_complete_after_unit_is_unloaded(machine, backend):
    ended = machine.directory / "ended"
    go = machine.directory / "go"
    file = parse(
        "[Service]\nExecStart=/bin/sleep 1000\n"
        f"ExecStop=/bin/sh -c 'while ! test -e {go}; do sleep 0.01; done'\n"
        f"ExecStopPost=/bin/touch {ended}\n"
    )
    await load(backend, "slow.service", file)
    await backend.start("slow.service")
    await wait_for_state(backend, "slow.service", RUNNING)
    await backend.unload("slow.service")
    assert await backend.units() == {}
    await backend.reload()  # as when another unit is loaded or unloaded
    go.touch()
    await wait_for_state(backend, "slow.service", NOT_FOUND)
    assert ended.exists()


async def test_unit_loaded_again_while_stopping_starts_again(machine, backend):
    go = machine.directory / "again"
    stop = f"ExecStop=/bin/sh -c 'while ! test -e {go}; do sleep 0.01; done'\n"
    file = parse(f"{SLEEPER.text}{stop}")
    await load(backend, HELLO, file)
    await backend.start(HELLO)
    await wait_for_state(backend, HELLO, RUNNING)
    await backend.unload(HELLO)
    await load(backend, HELLO, SLEEPER)
    await backend.start(HELLO)
    go.touch()
    await wait_for_state(backend, HELLO, RUNNING)
    assert await backend.units() == {HELLO: SLEEPER.hash}


async def test_unload_does_not_stop_unit_not_managed_by_fleet(backend):
    await backend.unload("systemd-journald.service")
    assert await backend.states(["systemd-journald.service"]) == {
        "systemd-journald.service": RUNNING
    }


async def test_backend_reconnects_after_dbus_or_systemd_restart(machine, backend):
    await load(backend, HELLO, SLEEPER)
    await backend.start(HELLO)
    for command in ("restart dbus.service", "daemon-reexec"):
        await asyncio.to_thread(machine.systemctl, *command.split())
        found = None
        while found is None:
            with suppress(BackendError):
                found = await backend.states([HELLO])
        assert found == {HELLO: RUNNING}


async def test_status_and_journal_return_output_of_systemd_tools(backend):
    await load(backend, "talk.service", SLEEPER)
    await backend.start("talk.service")
    follow = backend.journal("talk.service", 10, follow=True, output="cat")
    async with aclosing(follow) as lines:
        while await anext(lines) != "World":
            pass
    text, status = await backend.status("talk.service")
    assert (text.partition("\n")[0], status) == ("● talk.service - Sleeper", 0)
    text, status = await backend.status("none.service")
    assert (text, status) == ("Unit none.service could not be found.\n", 4)


@pytest.mark.slow
async def test_user_units_run_on_user_systemd_instance(tmp_path, monkeypatch):
    with machines.Machine(
        tmp_path, "72bda15890c14ee89b15214c1b87d71f", {"user.service": USER}
    ) as m:
        monkeypatch.setenv("DBUS_SESSION_BUS_ADDRESS", f"unix:path={m.root}/run/user/0/bus")
        m.systemctl("start", "user.service")
        backend = SystemdBackend(str(tmp_path / "units"), user=True)
        loaded = False
        while not loaded:
            with suppress(BackendError):  # the bus is not there yet
                await load(backend, HELLO, SLEEPER)
                loaded = True
        await backend.start(HELLO)
        await wait_for_state(backend, HELLO, RUNNING)
        assert (m.root / "run/user/0/systemd/user" / HELLO).is_symlink()
        assert "not-found" in m.systemctl("show", "-P", "LoadState", HELLO)
        await backend.unload(HELLO)
        await backend.close()
        assert not (m.root / "run/user/0/systemd/user" / HELLO).is_symlink()
