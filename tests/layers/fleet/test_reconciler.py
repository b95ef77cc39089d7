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


def desired(name, how, started_by=""):
    return a_unit(name, NEW, how, "m1", started_by)


@pytest.mark.parametrize(
    ("found", "inactive", "loaded", "launched"),
    [
        ("missing", "", "load", "load"),
        ("other content", "unload", "unload", "unload"),
        ("loaded", "unload", "", "start"),
        ("launched", "unload", "stop", ""),
    ],
)
def test_each_case_has_its_step(found, inactive, loaded, launched):
    there = {"missing": {}, "other content": {WEB: OLD.hash}}.get(found, {WEB: NEW.hash})
    started = {WEB} if found == "launched" else set()
    for how, step in zip(DesiredState, (inactive, loaded, launched), strict=True):
        tasks = next_tasks([desired(WEB, how)], there, started)
        assert [task.action for task in tasks] == ([step] if step else []), how


def test_files_come_first_and_names_in_order():
    units = [
        desired("b.service", DesiredState.LAUNCHED),
        desired("a.service", DesiredState.LAUNCHED),
        desired("new.service", DesiredState.LAUNCHED),
        desired("quiet.service", DesiredState.LOADED),
    ]
    there = dict.fromkeys(("a.service", "b.service", "gone.service", "quiet.service"), NEW.hash)
    tasks = next_tasks(units, there, {"quiet.service", "gone.service"})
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
    ("there", "started", "how"),
    list(itertools.product(({}, {WEB: OLD.hash}, {WEB: NEW.hash}), (set(), {WEB}), DesiredState)),
)
def test_steps_lead_to_what_is_wanted(there, started, how):
    there, started = dict(there), started & there.keys()
    for _ in range(4):
        for task in next_tasks([desired(WEB, how)], there, started):
            if task.action is Action.LOAD:
                there[task.name] = task.file.hash
            elif task.action is Action.UNLOAD:
                del there[task.name]
                started.discard(task.name)
            elif task.action is Action.START:
                started.add(task.name)
            else:
                started.remove(task.name)
    assert there == ({} if how is DesiredState.INACTIVE else {WEB: NEW.hash})
    assert started == ({WEB} if how is DesiredState.LAUNCHED else set())


def test_units_that_an_earlier_agent_has_started_are_known_again():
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
