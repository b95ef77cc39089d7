"""Plans for runners."""

import json
from signal import SIGKILL, SIGTERM

import pytest

from kvraft.layers.fleet.process.plan import (
    MAIN,
    Command,
    Condition,
    Exits,
    ManagedDirectory,
    Plan,
    Relations,
    from_json,
)

COMMAND = Command(("/bin/a", "b c"))
PLAN = Plan("a.service", commands={MAIN: (COMMAND,)}, relations=Relations(after=("b.service",)))
FULL = PLAN._replace(
    conditions=(Condition("PathExists", "/a", negated=True),),
    clean=Exits((1,), (2,)),
    folders=(ManagedDirectory("/run/a", "RUNTIME_DIRECTORY"),),
    limits={"NOFILE": (1, 2)},
    environ={"A": "1"},
)


def test_a_plan_survives_its_file():
    assert from_json(FULL.to_json()) == FULL


def test_a_plan_of_another_version_is_read():
    fields = {"name": "a.service", "commands": {MAIN: [{"words": ["x"], "new": 1}]}, "new": 2}
    assert from_json(json.dumps(fields)) == Plan("a.service", commands={MAIN: (Command(("x",)),)})


TOLERANT = PLAN._replace(clean=Exits((7,), (SIGKILL,)))
ENDS = [
    (PLAN, 0, 0, True, True),
    (PLAN, 1, 0, True, False),
    (PLAN, 0, SIGTERM, True, True),
    (PLAN, 0, SIGTERM, False, False),
    (PLAN, 0, SIGKILL, True, False),
    (PLAN._replace(oneshot=True), 0, SIGTERM, True, False),
    (TOLERANT, 7, 0, True, True),
    (TOLERANT, 8, 0, True, False),
    (TOLERANT, 0, SIGKILL, True, True),
]


@pytest.mark.parametrize(("plan", "code", "number", "main", "well"), ENDS)
def test_ends_of_processes(plan, code, number, main, well):
    assert plan.accepts(COMMAND, code, number, main=main) == well
    assert plan.accepts(COMMAND._replace(may_fail=True), code, number, main=main)
