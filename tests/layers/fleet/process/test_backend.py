"""Units of real processes, as an agent sees them."""

import json
import os

import pytest

from kvraft.layers.fleet.backend import BAD_UNIT_STATE, NOT_FOUND, BackendError, RunState
from kvraft.layers.fleet.process.backend import ProcessBackend
from kvraft.layers.fleet.process.lifecycle import Result, State
from kvraft.layers.fleet.process.unit_directory import (
    PLAN,
    START,
    STATUS,
    STOP,
    UNIT,
    Status,
    UnitDirectory,
    start_id,
)
from tests.layers.fleet.process.units import at_rest, backend_in, logged, service, unit_in

pytestmark = pytest.mark.asyncio

SLEEPER = service("ExecStart=/bin/sleep 1000")


@pytest.mark.ci
async def test_unit_is_loaded_started_stopped_and_unloaded(backend, tmp_path):
    assert await backend.units() == {}
    await backend.load("a.service", SLEEPER)
    assert await backend.units() == {"a.service": SLEEPER.hash}
    assert await backend.states(["a.service", "b.service"]) == {
        "a.service": RunState("loaded", "inactive", "dead"),
        "b.service": NOT_FOUND,
    }
    await backend.start("a.service")
    assert await backend.states(["a.service"]) == {
        "a.service": RunState("loaded", "active", "running")
    }
    await backend.stop("a.service")
    assert await at_rest(unit_in(tmp_path, "a.service")) == "dead"
    await backend.unload("a.service")
    assert await backend.units() == {}
    assert not backend._supervised


@pytest.mark.ci
async def test_only_the_owner_may_read_the_files_of_a_unit(backend, tmp_path):
    await backend.load("a.service", service("Environment=SECRET=hunter2", "ExecStart=/bin/true"))
    await backend.start("a.service")
    await at_rest(unit_in(tmp_path, "a.service"))
    modes = {each.name: each.stat().st_mode & 0o777 for each in tmp_path.glob("units/a.service/*")}
    assert modes.keys() >= {UNIT, PLAN, STATUS}
    assert modes == dict.fromkeys(modes, 0o600)


async def test_unsupported_unit_is_loaded_and_reports_the_reason(backend):
    with pytest.raises(BackendError, match="not found"):
        await backend.start("a.service")
    await backend.load("a.timer", SLEEPER)
    await backend.load("a.service", service("Type=forking", "ExecStart=/bin/true"))
    assert await backend.states(["a.service", "a.timer"]) == {
        "a.service": BAD_UNIT_STATE,
        "a.timer": BAD_UNIT_STATE,
    }
    for name, reason in (("a.timer", "only services"), ("a.service", "Type=forking needs sys")):
        with pytest.raises(BackendError, match=reason):
            await backend.start(name)
        assert reason in (await logged(backend, name))[0]
        text, code = await backend.status(name)
        assert reason in text
        assert code == 3


@pytest.mark.ci
async def test_new_backend_adopts_running_unit(tmp_path):
    """Loading and starting the unit again changes nothing."""
    async with backend_in(tmp_path) as first:
        await first.load("a.service", SLEEPER)
        await first.start("a.service")
        (tmp_path / "units" / ".registry").write_text("a file of the daemon's own")
        main = unit_in(tmp_path, "a.service").status().main
        await first.close()
        async with backend_in(tmp_path) as second:
            assert await second.units() == {"a.service": SLEEPER.hash}
            await second.load("a.service", SLEEPER)
            await second.start("a.service")
            assert (await second.states(["a.service"]))["a.service"].sub == "running"
            assert unit_in(tmp_path, "a.service").status().main == main


async def test_disk_error_on_load_raises_backend_error(tmp_path):
    (tmp_path / "units").write_text("no directory")
    backend = ProcessBackend(str(tmp_path / "units"), "0682a8f2")
    with pytest.raises(BackendError, match="units"):
        await backend.load("a.service", SLEEPER)


async def test_directives_without_effect_are_logged_once(backend):
    for _ in range(2):
        await backend.load("a.service", service("ExecStart=/bin/true", "CPUShares=9"))
    [line] = await logged(backend, "a.service")
    assert line.startswith("CPUShares= in [Service] has no effect without systemd: ")
    assert await backend.status("b.service") == ("Unit b.service could not be found.\n", 4)
    assert [line async for line in backend.journal("b.service", 9)] == ["-- No entries --"]


async def test_plans_of_earlier_releases_are_rebuilt(tmp_path):
    """A stored unit may have directives that this release rejects."""
    async with backend_in(tmp_path) as before:
        await before.load("a.service", service("ExecStart=/bin/true", "DynamicUser=yes"))
        commands = {"ExecStart": [{"words": ["/bin/true"]}]}
        unit_in(tmp_path, "a.service").write(PLAN, json.dumps({"name": "a", "commands": commands}))
        async with backend_in(tmp_path) as after:
            assert list(await after.units()) == ["a.service"]
            assert await after.states(["a.service"]) == {"a.service": BAD_UNIT_STATE}
            with pytest.raises(BackendError, match="DynamicUser=yes in .* create a user"):
                await after.start("a.service")


# --- The directory of a unit ----------------------------------------------------------------------


@pytest.fixture
def unit(tmp_path):
    found = UnitDirectory(str(tmp_path / "units"), "a.service")
    with found.locked(create=True):
        found.write(UNIT, "")
    return found


async def test_status_becomes_lost_when_runner_exits(unit):
    running = Status(State.RUNNING, boot_id=start_id(), runner=7)
    with unit.locked():
        runner = unit.listen()
        unit.write(STATUS, running.to_json())
    assert unit.status() == running
    os.close(runner)
    assert unit.status() == running._replace(state=State.FAILED, result=Result.LOST)


async def test_status_is_discarded_after_reboot(unit):
    ended = Status(State.FAILED, Result.SIGNAL, boot_id=start_id())
    unit.write(STATUS, ended.to_json())
    assert unit.status() == ended
    for state in (State.FAILED, State.RUNNING):
        unit.write(STATUS, Status(state, boot_id="another").to_json())
        assert unit.status() == Status()


async def test_commands_are_sent_to_current_runner(unit):
    assert not unit.send(START)
    first = unit.listen()
    watcher = unit.open_runner_pipe()
    assert unit.send(START)
    assert unit.send(STOP)
    assert os.read(first, 99) == b"start\nstop\n"
    second = unit.listen()
    os.close(first)
    with pytest.raises(BrokenPipeError):  # the next runner is not the one that was watched
        os.write(watcher, b"x")
    assert unit.send(START)
    os.close(second)
    assert not unit.send(START)
    os.close(watcher)


async def test_removed_unit_is_not_loaded_and_leaves_no_directory(unit):
    assert unit.is_loaded()
    with unit.locked():
        unit.forget()
        assert not unit.is_loaded()
        unit.remove()
    assert unit.name not in os.listdir(unit.directory)
    with pytest.raises(FileNotFoundError), unit.locked():
        pass


def files_below(directory):
    return sorted(path for path in directory.rglob("*") if path.is_file())


async def test_unrelated_directories_are_not_removed(backend, tmp_path):
    """The units directory may contain unrelated files."""
    files = [tmp_path / "units" / name for name in ("notes/plan.json", "notes/todo", "x/unit.txt")]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("{}")
    await backend.load("a.service", service("ExecStart=/bin/true"))
    (tmp_path / "units" / "a.service" / UNIT).unlink()
    assert await backend.units() == {}
    assert files_below(tmp_path) == sorted(files)


async def test_specifier_has_the_current_host_name(backend, tmp_path, monkeypatch):
    renamed = os.uname_result(("Linux", "renamed", *os.uname()[2:]))
    monkeypatch.setattr(os, "uname", lambda: renamed)
    await backend.load("a.service", service("ExecStart=/bin/echo %H"))
    (command,) = unit_in(tmp_path, "a.service").plan().commands["ExecStart"]
    assert command.words[-1] == "renamed"
