"""The next step of an agent, case by case."""

import itertools

import pytest

from jepsen_like.sim.layers.fakes import DEAD, FAILED, RUNNING, unit
from kvraft.layers.fleet.backend import RunState
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.reconciler import Action, next_tasks, previously_started
from tests.layers.fleet.fleets import a_unit

OLD, NEW = unit(), unit("MachineMetadata=disk=ssd")
WEB = "web.service"


def desired(name, state, started_by=""):
    return a_unit(name, NEW, state, "m1", started_by)


@pytest.mark.parametrize(
    ("found", "inactive", "loaded", "launched"),
    [
        ("missing", "", "load", "load"),
        ("other content", "unload", "unload", "unload"),
        ("loaded", "unload", "", "start"),
        ("launched", "unload", "stop", ""),
    ],
)
def test_next_task_depends_on_current_and_desired_state(found, inactive, loaded, launched):
    on_disk = {"missing": {}, "other content": {WEB: OLD.hash}}.get(found, {WEB: NEW.hash})
    started = {WEB} if found == "launched" else set()
    for state, step in zip(DesiredState, (inactive, loaded, launched), strict=True):
        tasks = next_tasks([desired(WEB, state)], on_disk, started)
        assert [task.action for task in tasks] == ([step] if step else []), state


def test_tasks_are_ordered_by_action_then_name():
    units = [
        desired("b.service", DesiredState.LAUNCHED),
        desired("a.service", DesiredState.LAUNCHED),
        desired("new.service", DesiredState.LAUNCHED),
        desired("quiet.service", DesiredState.LOADED),
    ]
    on_disk = dict.fromkeys(("a.service", "b.service", "gone.service", "quiet.service"), NEW.hash)
    tasks = next_tasks(units, on_disk, {"quiet.service", "gone.service"})
    assert [f"{task.action} {task.name}" for task in tasks] == [
        "unload gone.service",
        "load new.service",
        "stop quiet.service",
        "start a.service",
        "start b.service",
    ]
    assert [task.file for task in tasks] == [None, NEW, None, None, None]


def test_a_unit_with_an_unknown_desired_state_is_left_alone():
    assert next_tasks([desired(WEB, None)], {WEB: OLD.hash}, {WEB}) == []
    assert next_tasks([desired(WEB, None)], {}, set()) == []


@pytest.mark.parametrize(
    ("on_disk", "started", "state"),
    list(itertools.product(({}, {WEB: OLD.hash}, {WEB: NEW.hash}), (set(), {WEB}), DesiredState)),
)
def test_tasks_converge_to_desired_state(on_disk, started, state):
    on_disk, started = dict(on_disk), started & on_disk.keys()
    for _ in range(4):
        for task in next_tasks([desired(WEB, state)], on_disk, started):
            if task.action is Action.LOAD:
                on_disk[task.name] = task.file.hash
            elif task.action is Action.UNLOAD:
                del on_disk[task.name]
                started.discard(task.name)
            elif task.action is Action.START:
                started.add(task.name)
            else:
                started.remove(task.name)
    assert on_disk == ({} if state is DesiredState.INACTIVE else {WEB: NEW.hash})
    assert started == ({WEB} if state is DesiredState.LAUNCHED else set())


def test_units_started_by_previous_agent_are_recognized():
    states = {
        "runs": RUNNING,
        "begins": RunState("loaded", "activating", "start-pre"),
        "failed": FAILED,
        "ended": DEAD,
        "never": DEAD,
        "elsewhere": DEAD,
    }
    units = {
        "ended": desired("ended", DesiredState.LAUNCHED, started_by="m1"),
        "never": desired("never", DesiredState.LAUNCHED),
        "elsewhere": desired("elsewhere", DesiredState.LAUNCHED, started_by="m2"),
    }
    assert previously_started("m1", units, states) == {"runs", "begins", "failed", "ended"}
