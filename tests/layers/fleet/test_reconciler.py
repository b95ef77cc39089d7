"""The next step of an agent, case by case."""

import itertools

import pytest

from jepsen_like.sim.layers.fakes import DEAD, FAILED, RUNNING, unit
from kvraft.layers.fleet.backend import RunState
from kvraft.layers.fleet.model import Wanted
from kvraft.layers.fleet.reconciler import Action, started_earlier, steps
from tests.layers.fleet.fleets import a_unit

OLD, NEW = unit(), unit("MachineMetadata=disk=ssd")
WEB = "web.service"


def wanted(name, how, started_by=""):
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
    for how, step in zip(Wanted, (inactive, loaded, launched), strict=True):
        tasks = steps([wanted(WEB, how)], there, started)
        assert [task.action for task in tasks] == ([step] if step else []), how


def test_files_come_first_and_names_in_order():
    units = [
        wanted("b.service", Wanted.LAUNCHED),
        wanted("a.service", Wanted.LAUNCHED),
        wanted("new.service", Wanted.LAUNCHED),
        wanted("quiet.service", Wanted.LOADED),
    ]
    there = dict.fromkeys(("a.service", "b.service", "gone.service", "quiet.service"), NEW.hash)
    tasks = steps(units, there, {"quiet.service", "gone.service"})
    assert [f"{task.action} {task.name}" for task in tasks] == [
        "unload gone.service",
        "load new.service",
        "stop quiet.service",
        "start a.service",
        "start b.service",
    ]
    assert [task.file for task in tasks] == [None, NEW, None, None, None]


def test_a_unit_with_an_unknown_wanted_state_is_left_alone():
    assert steps([wanted(WEB, None)], {WEB: OLD.hash}, {WEB}) == []
    assert steps([wanted(WEB, None)], {}, set()) == []


@pytest.mark.parametrize(
    ("there", "started", "how"),
    list(itertools.product(({}, {WEB: OLD.hash}, {WEB: NEW.hash}), (set(), {WEB}), Wanted)),
)
def test_steps_lead_to_what_is_wanted(there, started, how):
    there, started = dict(there), started & there.keys()
    for _ in range(4):
        for task in steps([wanted(WEB, how)], there, started):
            if task.action is Action.LOAD:
                there[task.name] = task.file.hash
            elif task.action is Action.UNLOAD:
                del there[task.name]
                started.discard(task.name)
            elif task.action is Action.START:
                started.add(task.name)
            else:
                started.remove(task.name)
    assert there == ({} if how is Wanted.INACTIVE else {WEB: NEW.hash})
    assert started == ({WEB} if how is Wanted.LAUNCHED else set())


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
        "ended": wanted("ended", Wanted.LAUNCHED, started_by="m1"),
        "never": wanted("never", Wanted.LAUNCHED),
        "elsewhere": wanted("elsewhere", Wanted.LAUNCHED, started_by="m2"),
    }
    assert started_earlier("m1", units, states) == {"runs", "begins", "failed", "ended"}
