"""Fleets written as text, and what becomes of them when a plan is carried out.

machine m1 role=web              a machine with its metadata
a.service on m1 Conflicts=b*     a unit that runs there, with its options of [X-Fleet]
b.service                        one that is to run, but has no machine yet
c.service starting on m1         its machine has not brought it that far yet
d.service inactive on m1         is to be nowhere; `loaded` and `unknown` are other wanted states
"""

from dataclasses import replace

from kvraft.layers.fleet import requirements
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit, UnitState
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.scheduler import Schedule
from kvraft.layers.fleet.unit_file import parse

KEYS = KeyLayout()
NOTHING = parse("[Service]\nExecStart=/bin/true\n")
WANTED = {"inactive": DesiredState.INACTIVE, "loaded": DesiredState.LOADED, "unknown": None}


def read_fleet(text):
    machines = {}
    units = {}
    starting = set()
    for line in filter(None, map(str.strip, text.splitlines())):
        name, *words = line.split()
        if name == "machine":
            machines[words[0]] = make_machine(*words)
        else:
            units[name] = make_unit(name, *words)
            if "starting" in words:
                starting.add(name)
    return bring_up(Fleet(units, machines), units.keys() - starting)


def make_machine(name, *metadata):
    return Machine(name, metadata=dict(pair.split("=") for pair in metadata))


def make_unit(name, *words):
    file = parse("\n".join(["[X-Fleet]", *(word for word in words if "=" in word)]))
    desired = next((WANTED[word] for word in words if word in WANTED), DesiredState.LAUNCHED)
    target = words[words.index("on") + 1] if "on" in words else ""
    return a_unit(name, file, desired, target)


def a_unit(name, file=NOTHING, desired=DesiredState.LAUNCHED, target="", started_by=""):
    return Unit(name, file, requirements.read(file, name), desired, target, started_by)


def a_state(unit, machine, file=NOTHING):
    return UnitState(unit, machine, "loaded", "active", "running", file.hash)


def a_fleet(*values):
    """A fleet of machines, units and states."""
    return Fleet(
        {each.name: each for each in values if isinstance(each, Unit)},
        {each.id: each for each in values if isinstance(each, Machine)},
        {each[:2]: each for each in values if isinstance(each, UnitState)},
    )


def bring_up(fleet, names):
    """The machines of units bring them as far as they are to be."""
    units = dict(fleet.units)
    states = dict(fleet.states)
    for unit in (units[name] for name in names):
        if unit.target in fleet.machines:
            started_by = unit.target if unit.desired is DesiredState.LAUNCHED else ""
            units[unit.name] = replace(unit, started_by=started_by)
            states[unit.name, unit.target] = a_state(unit.name, unit.target, unit.file)
    return replace(fleet, units=units, states=states)


def apply_plan(fleet, tasks):
    """The fleet after a plan; a task has to fit what the registry has."""
    units = dict(fleet.units)
    for task in tasks:
        unit = units[task.unit]
        assert unit.target == ("" if isinstance(task, Schedule) else task.machine), task
        target = task.machine if isinstance(task, Schedule) else ""
        units[task.unit] = replace(unit, target=target)
    return replace(fleet, units=units)


def write_script(path, text):
    """Write an executable stand-in for a command."""
    path.write_text(text)
    path.chmod(0o755)
