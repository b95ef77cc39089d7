"""The directory of a unit."""

import os
from pathlib import Path

import pytest

from kvraft.layers.fleet.process.lifecycle import Result, State
from kvraft.layers.fleet.process.unit_directory import (
    START,
    STATUS,
    STOP,
    UNIT,
    Status,
    UnitDirectory,
    start_id,
)
from tests.layers.fleet.process.units import service


@pytest.fixture
def unit(tmp_path):
    found = UnitDirectory(str(tmp_path / "units"), "a.service")
    with found.locked(create=True):
        found.write(UNIT, "")
    return found


def test_a_run_goes_on_as_long_as_its_runner(unit):
    running = Status(State.RUNNING, boot_id=start_id(), runner=7)
    with unit.locked():
        runner = unit.listen()
        unit.write(STATUS, running.to_json())
    assert unit.status() == running
    os.close(runner)
    assert unit.status() == running._replace(state=State.FAILED, result=Result.LOST)


def test_a_status_counts_until_the_machine_starts_again(unit):
    ended = Status(State.FAILED, Result.SIGNAL, boot_id=start_id())
    unit.write(STATUS, ended.to_json())
    assert unit.status() == ended
    for state in (State.FAILED, State.RUNNING):
        unit.write(STATUS, Status(state, boot_id="another").to_json())
        assert unit.status() == Status()


def test_commands_reach_the_runner_that_there_is(unit):
    assert not unit.send(START)
    first = unit.listen()
    watcher = unit.watch()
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


def test_a_forgotten_unit_is_not_loaded_and_leaves_nothing(unit):
    assert unit.is_loaded()
    with unit.locked():
        unit.forget()
        assert not unit.is_loaded()
        unit.remove()
    assert not Path(unit.path).exists()
    with pytest.raises(FileNotFoundError), unit.locked():
        pass


def files_below(directory):
    return sorted(path for path in directory.rglob("*") if path.is_file())


@pytest.mark.asyncio
async def test_other_directories_are_left_alone(backend, tmp_path):
    """Other things may lie beside units."""
    files = [tmp_path / "units" / name for name in ("notes/plan.json", "notes/todo", "x/unit.txt")]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("{}")
    await backend.load("a.service", service("ExecStart=/bin/true"))
    (tmp_path / "units" / "a.service" / UNIT).unlink()
    assert await backend.units() == {}
    assert files_below(tmp_path) == sorted(files)
