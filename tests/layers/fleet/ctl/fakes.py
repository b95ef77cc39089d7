"""An in-memory fleet whose clock advances only in `sleep`, and helpers to run fleetctl on it."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

from kvraft.layers.fleet import names, requirements
from kvraft.layers.fleet.constraints import local_units
from kvraft.layers.fleet.ctl import main
from kvraft.layers.fleet.ctl.context import Clock
from kvraft.layers.fleet.ctl.driver import DriverError, UnitStatus
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit, UnitState
from kvraft.layers.fleet.scheduler import Schedule, plan
from kvraft.layers.fleet.unit_file import parse
from tests.cli.conftest import Ran, Stream

MACHINES = (
    Machine("0682a8f2b6f04ae5a1bbdc6ce4a49a65", "192.168.0.10"),
    Machine("72bda15890c14ee89b15214c1b87d71f", "192.168.0.11"),
    Machine("90c1e40ca1e749abbc23fa8b2391ce27", "192.168.0.12"),
)
STEP_S = 0.25  # the interval at which the engine and the agents run
REPORT_S = 1.0  # the delay before a unit's state change is reported


class FakeFleet:
    """Implements `kvraft.layers.fleet.ctl.driver`; the engine and the agents run in `sleep`.

    `final_states` overrides the state that a unit reaches after it starts. If `down` is set, every
    request fails with that error. `statuses` has the units' status texts and exit statuses on the
    `connected` machine, which by default is each unit's own.
    """

    def __init__(self, *machines):
        self.machines = {machine.id: machine for machine in machines or MACHINES}
        self.units = {}
        self.states = {}
        self.final_states = {}
        self.down = ""
        self.leader = ""
        self.tails = {}
        self.statuses = {}
        self.connected = ""
        self.now_s = 0.0
        self._due_s = {}
        self._actions = {}

    def all(self):
        return Fleet(self.units.copy(), self.machines.copy(), self.states.copy(), self.leader)

    def run(self, name, text=""):
        """Create and start a unit; `text` is its [X-Fleet] section."""
        file = parse(f"[Service]\nExecStart=/bin/true\n[X-Fleet]\n{text}")
        self.create(name, file, DesiredState.LAUNCHED)
        self.sleep(2 * REPORT_S)

    def later(self, seconds, action):
        """Call a function while a command waits, as another client would."""
        self._actions[self.now_s + seconds] = action

    # --- as a driver --------------------------------------------------------------------

    def fleet(self, *parts, names=None):
        self._check()
        found = self.all()
        if names is not None:
            found = replace(
                found, units={name: unit for name, unit in self.units.items() if name in names}
            )
        empty = {
            part: {} for part in ("units", "machines", "states") if parts and part not in parts
        }
        return replace(found, **empty)

    def create(self, name, file, desired):
        self._check()
        if not file.options:
            raise DriverError("googleapi: Error 409: unit does not exist and options field empty")
        before = self.units.get(name)
        needs = requirements.read(file, name)
        self.units[name] = (
            replace(before, file=file, needs=needs, desired=desired)
            if before
            else Unit(name, file, needs, desired)
        )

    def set_desired_state(self, name, desired):
        self._check()
        if names.split(name).is_template and desired is not DesiredState.INACTIVE:
            raise DriverError(f'googleapi: Error 400: cannot activate template "{name}"')
        self.units[name] = replace(self.units[name], desired=desired, once=0)

    def launch_once(self, name):
        self._check()
        self.units[name] = replace(self.units[name], once=1)

    def destroy(self, name):
        self._check()
        del self.units[name]

    def set_metadata(self, machine, name, value):
        before = self.machines[machine]
        changed = {**before.metadata, name: value or ""}
        metadata = {key: each for key, each in changed.items() if each}
        self.machines[machine] = replace(before, metadata=metadata)

    def tail(self, name):
        return self.tails.get(name)

    def local_status(self, name):
        if name not in self.statuses:
            return None
        return UnitStatus(*self.statuses[name], self.connected or self.units[name].target)

    def local_journal(self, name, query, write):
        write(f"{name} {' '.join(query.values())}\n".encode())

    def close(self):
        pass

    def _check(self):
        if self.down:
            raise DriverError(self.down)

    # --- engine and agents --------------------------------------------------------------

    def sleep(self, seconds):
        end_s = self.now_s + seconds
        while self.now_s < end_s:
            self.now_s = min(self.now_s + STEP_S, end_s)
            for due_s in [each for each in self._actions if each <= self.now_s]:
                self._actions.pop(due_s)()
            self._place()
            self._run()

    def _place(self):
        for task in plan(self.all()):
            target = task.machine if isinstance(task, Schedule) else ""
            self.units[task.unit] = replace(self.units[task.unit], target=target, started_by="")

    def _run(self):
        current = {}
        for machine in self.machines:
            for unit in local_units(self.all(), machine):
                launched = unit.desired is DesiredState.LAUNCHED
                end = self.final_states.get(unit.name, ("loaded", "active", "running"))
                state = end if launched else ("loaded", "inactive", "dead")
                current[unit.name, machine] = UnitState(unit.name, machine, *state, unit.file.hash)
                if not unit.needs.is_global:
                    self.units[unit.name] = replace(unit, started_by=machine if launched else "")
        for key in {**current, **self.states}:
            self._report(key, current.get(key))

    def _report(self, key, state):
        """Publish a new unit at once, and a change only when it is noticed."""
        if state == self.states.get(key):
            self._due_s.pop(key, None)
        elif state is not None and key not in self.states:
            self.states[key] = UnitState(*key, state.load, "inactive", "dead", state.hash)
        elif self.now_s >= self._due_s.setdefault(key, self.now_s + REPORT_S):
            del self._due_s[key]
            self.states.pop(key)
            if state is not None:
                self.states[key] = state


def run(*args, environ=None, terminal=False, **more):
    """Run one command in this process, on the fleet that it names."""
    streams = Stream(), Stream(terminal=terminal), Stream(terminal=terminal)
    code = main.run(args, *streams, environ=environ or {}, **more)
    return Ran(code, streams[1].text(), streams[2].text())


def fleetctl(fleet, *args, environ=None, terminal=False):
    """Run one command on a fleet in memory."""
    return run(
        *args,
        environ=environ,
        terminal=terminal,
        connect=lambda _options, _warn: fleet,
        clock=Clock(lambda: fleet.now_s, fleet.sleep),
    )


@contextmanager
def serving_once(path, reply):
    """A server at a path that responds to one request; the future has the request."""
    with (
        socket.create_server(path, family=socket.AF_UNIX) as listening,
        ThreadPoolExecutor() as pool,
    ):

        def serve():
            connection, _ = listening.accept()
            with connection:
                request = connection.recv(1000)
                connection.sendall(reply)
            return request

        yield pool.submit(serve)
