"""A text notation for fleets, and helpers that apply scheduler plans to them.

machine m1 role=web              a machine with its metadata
a.service on m1 Conflicts=b*     a unit that runs there, with its options of [X-Fleet]
b.service                        a launched unit that is not scheduled yet
c.service starting on m1         a scheduled unit that has not started yet
d.service inactive on m1         the desired state: `inactive`, `loaded` or `unknown`
"""

from dataclasses import replace

from kvraft.layers.fleet import requirements
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit, UnitState
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.scheduler import Schedule
from kvraft.layers.fleet.unit_file import parse

KEYS = KeyLayout()
NOTHING = parse("[Service]\nExecStart=/bin/true\n")
DESIRED_STATES = {"inactive": DesiredState.INACTIVE, "loaded": DesiredState.LOADED, "unknown": None}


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
    desired = next(
        (DESIRED_STATES[word] for word in words if word in DESIRED_STATES), DesiredState.LAUNCHED
    )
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
    """Bring the named units to their desired state, as their machines would."""
    units = dict(fleet.units)
    states = dict(fleet.states)
    for unit in (units[name] for name in names):
        if unit.target in fleet.machines:
            started_by = unit.target if unit.desired is DesiredState.LAUNCHED else ""
            units[unit.name] = replace(unit, started_by=started_by)
            states[unit.name, unit.target] = a_state(unit.name, unit.target, unit.file)
    return replace(fleet, units=units, states=states)


def apply_plan(fleet, tasks):
    """The fleet after a plan; each task must match the unit's current target."""
    units = dict(fleet.units)
    for task in tasks:
        unit = units[task.unit]
        assert unit.target == ("" if isinstance(task, Schedule) else task.machine), task
        target = task.machine if isinstance(task, Schedule) else ""
        units[task.unit] = replace(unit, target=target)
    return replace(fleet, units=units)


def write_script(path, text):
    """Write an executable stub for a command."""
    path.write_text(text)
    path.chmod(0o755)
