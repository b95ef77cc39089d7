"""A fleet: `kvraft-fleetd` on several machines, and an operator who starts and destroys units.

Some units must run all the time; others come, change and go. Twice a second the running processes
are sampled, and `check/units.py` checks the samples.
"""

import asyncio
import contextlib
import os
import time
from collections import defaultdict
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.check.result import CheckResult
from jepsen_like.check.units import NOT_AT_ALL, FleetSample, check_units
from jepsen_like.cluster.daemon import Daemon, retire
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.members import LOCALHOST, call, free_ports, release_ports
from jepsen_like.workloads import fleet_machine
from jepsen_like.workloads.fleet_machine import UnitProcesses
from jepsen_like.workloads.workload import AGENT_TTL_S, BEGIN_S, RECOVERY_S, Context, set_within

MACHINES: Final = 4
STEADY: Final = 6
"""Units that are to run all the time."""
ORDERED: Final = 3
"""Units that the operator changes."""
SAMPLE_S: Final = 0.5
ORDER_S: Final = (2.0, 8.0)  # from one order to the next
RESPONSE_TIMEOUT_S: Final = 10.0
TAKEN_S: Final = 90.0  # an order outlasts the longest fault
RETRY_S: Final = 0.2


class FleetUnits:
    name = "fleet"

    def __init__(
        self,
        context: Context,
        size: int = MACHINES,
        steady: int = STEADY,
        agent_ttl_s: int = AGENT_TTL_S,
    ) -> None:
        """On so many machines, with so many units that are to run all the time."""
        self._context = context
        self._cluster = context.cluster
        self._steady = steady
        self._ports = free_ports(size)
        self._cluster.on_close(lambda: release_ports(self._ports))
        self._processes = UnitProcesses(f"{os.getpid()}-{self._ports[0]}")
        self._machines = [
            fleet_machine.new_machine(self._cluster, number, port, agent_ttl_s)
            for number, port in enumerate(self._ports)
        ]
        self._urls = {
            machine.name: f"http://{LOCALHOST}:{port}"
            for machine, port in zip(self._machines, self._ports, strict=True)
        }
        self._cluster.daemons += self._machines
        self._wanted: dict[str, int] = {}
        self._versions: dict[str, int] = defaultdict(int)
        self._orders = 0
        self._problems: list[str] = []
        self._samples: list[FleetSample] = []
        self._fault_counts = {machine.name: 0 for machine in self._machines}
        self._silent: set[str] = set()
        self._incarnations: list[int] = []
        self._written = 0

    # --- meanwhile ----------------------------------------------------------------------------

    async def begin(self) -> None:
        """Start all machines and the permanent units. Raises Violation if they do not start in
        time.
        """
        for machine in self._machines:
            machine.start()
        for number in range(self._steady):
            await self._order(f"steady{number}.service", 1)
        deadline = Deadline(BEGIN_S + self._steady, SAMPLE_S)
        while len(await asyncio.to_thread(self._processes.running)) < self._steady:
            await deadline.wait("the units are not running")
        for machine in self._machines:
            machine.active = True

    async def run(self, stopped: asyncio.Event) -> None:
        await self.begin()
        async with asyncio.TaskGroup() as group:
            operating = group.create_task(self._operate(stopped))
            while not operating.done():
                await self._sample(clients_write=not stopped.is_set())

    async def _sample(self, *, clients_write: bool) -> None:
        """Record which units run and which machines had a fault; then pause."""
        wanted = dict(self._wanted)
        running = await asyncio.to_thread(self._processes.running)
        certain = {unit: version for unit, version in wanted.items() if unit in self._wanted}
        await asyncio.gather(*map(self._update_silence, self._machines))
        cluster = self._cluster
        incarnations, self._incarnations = (
            self._incarnations,
            [cluster.incarnation(number) for number in cluster.numbers()],
        )
        down = set(cluster.numbers()) - set(cluster.running()) | cluster.paused
        written, self._written = self._written, self._context.recorder.acknowledged
        stalled = clients_write and written == self._written  # e.g. during a partition
        fails = bool(down) or self._incarnations != incarnations or stalled
        silent = frozenset(self._silent)
        leaving = frozenset(machine.name for machine in self._machines if machine.leaving)
        self._samples.append(
            FleetSample(time.monotonic(), running, certain, silent, leaving, fails)
        )
        await asyncio.sleep(SAMPLE_S)

    async def _update_silence(self, machine: Daemon) -> None:
        """A machine is silent from a fault until it responds again."""
        affected = machine.fault_count != self._fault_counts[machine.name]
        self._fault_counts[machine.name] = machine.fault_count
        if affected:
            self._silent.add(machine.name)
        elif machine.name in self._silent and machine.running and not machine.paused:
            with contextlib.suppress(OSError):
                url = self._urls[machine.name]
                await asyncio.to_thread(call, url, "GET", "/metrics", None, SAMPLE_S)
                self._silent.discard(machine.name)

    async def _operate(self, stopped: asyncio.Event) -> None:
        """Send commands one after the other, each until it is accepted."""
        rng = self._context.rng
        while not await set_within(stopped, rng.uniform(*ORDER_S)):
            unit = f"ordered{rng.randrange(ORDERED)}.service"
            self._versions[unit] += 1
            await self._order(unit, rng.choice((self._versions[unit], NOT_AT_ALL)))

    async def _order(self, unit: str, version: int) -> None:
        """Request this version of a unit, or none; retry until a machine acknowledges it."""
        self._wanted.pop(unit, None)
        path = f"/fleet/v1/units/{unit}"
        options = self._processes.unit(version)
        document, method = None, "DELETE"
        if version:
            document = {"name": unit, "desiredState": "launched", "options": options}
            method = "PUT"
        deadline = Deadline(TAKEN_S, RETRY_S)
        while True:
            url = self._context.rng.choice(list(self._urls.values()))
            try:
                status, _, body = await asyncio.to_thread(
                    call, url, method, path, timeout_s=RESPONSE_TIMEOUT_S, document=document
                )
            except OSError as error:
                status, body = 503, repr(error)
            if status < 300 or (status == 404 and not version):
                break
            if status < 500:
                raise Violation(f"{method} {unit}: {status} {body!r}")
            await deadline.wait(f"no daemon accepts the command for {unit}: {body!r}")
        self._wanted[unit] = version
        self._orders += 1

    # --- the end ------------------------------------------------------------------------------

    async def finish(self) -> None:
        """Keep sampling until the desired units run, and each machine reports that."""
        deadline = Deadline(2 * RECOVERY_S, 0.0)
        try:
            while problem := await self._differs():
                await self._sample(clients_write=False)
                await deadline.wait(problem)
        except Violation as violation:
            self._problems.append(str(violation))
        await retire(self._machines)

    async def _differs(self) -> str:
        """Describe how running, desired and reported units differ; empty if they agree."""
        running = await asyncio.to_thread(self._processes.running)
        real = {unit: sorted(p.machine for p in programs) for unit, programs in running.items()}
        right = {unit for unit, version in self._wanted.items() if version}
        if real.keys() != right or any(len(places) > 1 for places in real.values()):
            return f"expected {sorted(right)} to run, but found {real}"
        for name, url in self._urls.items():
            try:
                response = await asyncio.to_thread(
                    call, url, "GET", "/kvraft/v1/fleet", None, RESPONSE_TIMEOUT_S
                )
                reported = active(response.body)
            except (OSError, TypeError, KeyError) as error:
                return f"{name} does not report its units: {error!r}"
            if reported != real:
                return f"{name} reports {reported}, but {real} are running"
        return ""

    def check(self) -> CheckResult:
        report = check_units(self._samples, RECOVERY_S)
        text = (
            f"{self._orders} commands; {len(self._samples)} samples of {len(self._machines)} "
            f"machines, {report.moves} unit starts, at most {report.longest_wait_s:.1f} s to "
            "reach the desired state"
        )
        return CheckResult.from_problems(self._problems + report.problems, text, self._samples)


def active(cluster: dict[str, Any]) -> dict[str, list[str]]:
    """The machines on which each unit is active, as a fleetd reports it."""
    found: dict[str, list[str]] = defaultdict(list)
    for state in cluster["states"]:
        if state["systemdActiveState"] == "active":
            found[state["name"]].append(state["machineID"])
    return {unit: sorted(places) for unit, places in found.items()}
