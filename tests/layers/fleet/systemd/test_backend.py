"""Units of a fleet on a real systemd."""

import asyncio
import shutil
from contextlib import aclosing, asynccontextmanager, suppress

import pytest
import pytest_asyncio

from jepsen_like.cluster import machines
from kvraft.layers.fleet.backend import NOT_FOUND, BackendError, RunState
from kvraft.layers.fleet.handover import HANDOVER_FILE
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
NATIVE = (
    "[Unit]\nDescription=Native\n[Service]\nExecStart=/bin/sleep 1000\n"
    "[Install]\nWantedBy=multi-user.target\nAlias=www.service\n"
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


def new_backend(machine, directory="units"):
    return SystemdBackend(str(machine.directory / directory), root=str(machine.root))


@asynccontextmanager
async def opened(machine, directory="units"):
    """A new backend, as after a fleetd restart; unloads all units on exit."""
    backend = new_backend(machine, directory)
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
        earlier = new_backend(machine)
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


@pytest.fixture
def install(machine):
    """Installs a unit of the machine itself, in `lib`, `etc`, `run` or `opt`."""
    places = {
        "lib": machine.directory / "lib",
        "etc": machine.directory / "etc/system",
        "run": machine.root / "run/systemd/system",
        "opt": machine.directory,
    }
    installed = []

    def write(place, name, text=NATIVE):
        installed.append(path := places[place] / name)
        path.write_text(text)
        machine.systemctl("daemon-reload")
        return path

    yield write
    for path in installed:
        machine.systemctl("disable", "--runtime", path.name)
        machine.systemctl("stop", path.name.replace("@", "@*"))
        path.unlink(missing_ok=True)
    machine.systemctl("daemon-reload")


def description(machine, name):
    return machine.systemctl("show", "-P", "Description", name).strip()


async def assert_is_left_alone(machine, backend, name, reason="runs another unit of that name"):
    show = ("show", "-p", "ActiveState,InvocationID,UnitFileState,Description", name)
    before = machine.systemctl(*show)
    assert await backend.units() == {}
    with pytest.raises(BackendError, match=reason):
        await backend.load(name, SLEEPER)
    await backend.unload(name)
    await backend.reload()
    assert await backend.units() == {}
    assert machine.systemctl(*show) == before
    assert description(machine, name) == "Native"


@pytest.mark.parametrize(
    ("place", "file", "command", "name"),
    [
        ("lib", "web.service", "start web", "web.service"),
        ("lib", "web@.service", "start web@1", "web@1.service"),
        ("lib", "web.service", "enable --runtime --now web", "web.service"),
        ("lib", "web.service", "enable --runtime --now web", "www.service"),
        ("opt", "web.service", "enable --runtime --now {}", "web.service"),
    ],
    ids=["package", "instance", "enabled", "alias", "linked"],
)
async def test_running_unit_of_the_machine_is_left_alone(
    machine, backend, install, place, file, command, name
):
    machine.systemctl(*command.format(install(place, file)).split())
    assert machine.systemctl("is-active", name) == "active\n"
    await assert_is_left_alone(machine, backend, name)


async def test_starting_unit_of_the_machine_is_left_alone(machine, backend, install):
    install("lib", "web.service", NATIVE.replace("[Service]", "[Service]\nType=oneshot"))
    machine.systemctl("start", "--no-block", "web")
    await wait_for_state(backend, "web.service", RunState("loaded", "activating", "start"))
    await assert_is_left_alone(machine, backend, "web.service")


@pytest.mark.parametrize("place", ["etc", "run"])
async def test_stopped_unit_that_a_link_cannot_override_is_left_alone(
    machine, backend, install, place
):
    install(place, "web.service")
    reason = f"systemd would use /{place}/systemd/system/web.service instead"
    await assert_is_left_alone(machine, backend, "web.service", reason)


async def test_file_left_from_before_a_reboot_does_not_claim_the_machines_unit(machine, install):
    (machine.directory / "kept").mkdir()
    (machine.directory / "kept/web.service").write_text(SLEEPER.text)
    install("lib", "web.service")
    machine.systemctl("start", "web")
    async with opened(machine, "kept") as backend:
        await assert_is_left_alone(machine, backend, "web.service")


async def test_stopped_unit_of_a_package_is_overridden(machine, backend, install):
    install("lib", HELLO)
    await load(backend, HELLO, SLEEPER)
    await backend.start(HELLO)
    await wait_for_state(backend, HELLO, RUNNING)
    assert description(machine, HELLO) == "Sleeper"
    assert await backend.units() == {HELLO: SLEEPER.hash}


async def test_masked_unit_of_the_fleet_can_still_be_stopped(machine, backend):
    await load(backend, HELLO, SLEEPER)
    await backend.start(HELLO)
    await wait_for_state(backend, HELLO, RUNNING)
    machine.systemctl("mask", HELLO)
    try:
        await backend.unload(HELLO)
        await wait_for_state(backend, HELLO, RunState("masked", "inactive", "dead"))
    finally:
        machine.systemctl("unmask", HELLO)


async def test_running_unit_whose_file_was_deleted_is_loaded_again(machine, backend):
    await load(backend, HELLO, SLEEPER)
    await backend.start(HELLO)
    await wait_for_state(backend, HELLO, RUNNING)
    (machine.directory / "units" / HELLO).unlink()
    assert await backend.units() == {}
    await load(backend, HELLO, SLEEPER)
    assert await backend.units() == {HELLO: SLEEPER.hash}


async def start_from(machine, directory):
    """Leave a running unit and its directory, as a killed daemon does."""
    earlier = new_backend(machine, directory)
    await load(earlier, HELLO, parse(f"{SLEEPER.text}\n[Install]\nWantedBy=multi-user.target\n"))
    await earlier.start(HELLO)
    await wait_for_state(earlier, HELLO, RUNNING)
    (machine.directory / directory / HANDOVER_FILE).touch()
    units = await earlier.units()
    await earlier.close()
    return units


@pytest.mark.parametrize("fate", ["kept", "renamed", "deleted"])
async def test_unit_from_another_directory_is_adopted_and_can_be_unloaded(machine, fate):
    old, new = machine.directory / f"{fate}-old", machine.directory / f"{fate}-new"
    units = await start_from(machine, old.name)
    run = machine.systemctl("show", "-P", "InvocationID", HELLO)
    if fate == "renamed":
        old.rename(new)
    elif fate == "deleted":
        shutil.rmtree(old)
    async with opened(machine, new.name) as later:
        assert await later.adopt([HELLO])
        assert not await later.adopt([HELLO])
        found = await later.units()
        assert (found.keys(), found == units) == ({HELLO}, fate != "deleted")
        assert machine.systemctl("show", "-P", "InvocationID", HELLO) == run
        await later.unload(HELLO)
        await wait_for_state(later, HELLO, NOT_FOUND)
    assert not list((machine.root / "run/systemd/system").rglob(HELLO))


async def test_units_of_another_fleet_or_of_the_machine_are_not_adopted(machine, backend, install):
    units = await start_from(machine, "other")
    machine.systemctl("enable", "--runtime", "--now", str(install("opt", "web.service")))
    async with opened(machine, "other") as other:
        assert not await backend.adopt(["web.service", "missing.service"])
        await assert_is_left_alone(machine, backend, "web.service")
        with pytest.raises(BackendError, match="runs another unit of that name"):
            await backend.load(HELLO, SLEEPER)
        assert await other.units() == units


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
        monkeypatch.setenv("XDG_RUNTIME_DIR", "/run/user/0")
        m.systemctl("start", "user.service")
        backend = SystemdBackend(str(tmp_path / "units"), user=True, root=str(m.root))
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
