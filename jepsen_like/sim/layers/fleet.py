"""A fleet under faults: whole daemons with engine and agent, and all kinds of units.

Three kinds of runs, chosen by the seed. *Anything*: an operator gives orders, machines die, are cut
off and leave, the store loses requests and is away. *The store alone* fails, in all rhythms. *One
fault at a time*, each from a fleet at rest. Whatever happens, no unit begins on a machine before it
has ended on another one, unless one of the two was silent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Set
from contextlib import suppress
from functools import partial
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.sim.layers.fakes import Host, unit
from jepsen_like.sim.layers.run import LayerRun, wait_until_right
from jepsen_like.sim.layers.unit_commands import DONE, OperatorOrders
from kvraft.client.errors import ClientError
from kvraft.client.model import Resync
from kvraft.layers.fleet.constraints import DRAIN, Board, objections
from kvraft.layers.fleet.model import Fleet, Unit, Wanted
from kvraft.layers.fleet.records import Keys, read_job
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registryview import RegistryView
from kvraft.layers.fleet.unitfile import parse
from kvraft.testing.fakekeys import LATE_S, FakeKeys, Fault
from kvraft.testing.virtual import now

KEYS: Final = Keys()
TTLS_S: Final = (10, 10, 15, 30)  # short ones fail sooner, and live through more in the same time
ROLES: Final = ("web", "web", "db", "db", "cache")  # of the machines, in order
SLOWEST_S: Final = 12.0  # for a unit to end
TAKEOVER_S: Final = 5.0  # beside the TTL, until a unit runs again
HEALED_S: Final = 150.0  # longer than a unit that does not end delays a machine that leaves
QUIET_S: Final = 10.0  # in which nothing moves any more


class FleetTrial:
    def __init__(self, run: LayerRun) -> None:
        rng = run.rng
        self.run = run
        self.rng = rng
        self.store = FakeKeys()
        self.registry = Registry(self.store, KEYS)
        self.orders = OperatorOrders(self.registry)
        self.ttl_s = rng.choice(TTLS_S)
        self.hosts = [self._host(number) for number in range(rng.randint(3, 5))]
        self.names = [f"u{number}.service" for number in range(rng.randint(5, 12))]
        self.twice: list[str] = []
        self.unanswered_s: dict[str, float] = {}  # when an order about a unit had no answer
        self._well_s = dict.fromkeys((host.name for host in self.hosts), 0.0)
        self._works: set[asyncio.Task[None]] = set()

    def _host(self, number: int) -> Host:
        words = ["--agent-ttl", f"{self.ttl_s}s", "--metadata", f"role={ROLES[number]}"]
        is_lean = number > 0 and self.rng.random() < 0.1
        if is_lean and number == 1:  # one at most: another has to take over from m0
            words.append("--disable-engine")
        host = Host(self.store, f"m{number}", *words)
        host.backend.on_begin = partial(self._look_for_twin, host)
        host.backend.slow_s = {
            f"u{n}.service": self.rng.uniform(0, SLOWEST_S) for n in range(0, len(ROLES) * 3, 3)
        }
        return host

    def _look_for_twin(self, host: Host, name: str) -> None:
        """A unit begins on a machine: it must not be alive elsewhere."""
        file = host.backend.files.get(name)
        if file is None or file.values("X-Fleet", "Global"):
            return
        for other in self.hosts:
            if other is not host and name in other.backend.alive:
                if self._is_heard(host) and self._is_heard(other):
                    self.twice.append(
                        f"{name} began on {host.name} at {now():.1f} and lived on {other.name}"
                    )

    def _is_heard(self, host: Host) -> bool:
        """Whether a machine has been well for so long that it knows what others have taken over."""
        silent = host.link.cut or host.is_lost
        return not silent and now() - self._well_s[host.name] > self.ttl_s + TAKEOVER_S

    # --- what can be done -----------------------------------------------------------------------

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """Begin something that takes a while, beside all else."""
        task = asyncio.create_task(work)
        self._works.add(task)
        task.add_done_callback(self._works.discard)

    async def done(self) -> None:
        """Wait for all that was begun."""
        while self._works:
            await asyncio.gather(*self._works)

    async def outage(self, seconds: float) -> None:
        """The store is away: requests fail, and watches are silent."""
        self.run.tell(f"the store is away for {seconds:.1f} s")
        before = [host.link.cut for host in self.hosts]
        self.store.down = True
        for host in self.hosts:
            host.link.cut = True
        await asyncio.sleep(seconds)
        self.store.down = False
        for host, cut in zip(self.hosts, before, strict=True):
            host.link.cut = cut

    def heal(self, host: Host) -> None:
        """Bring a machine back into the fleet, whatever was done to it."""
        if host.link.cut or host.is_lost:
            self._well_s[host.name] = now()
        host.link.cut = False
        host.start()

    async def power_off(self, host: Host) -> None:
        """A machine dies with its units."""
        await host.kill()
        host.backend.reboot()

    def picture(self) -> Fleet:
        view = RegistryView(KEYS)
        view.take(Resync(self.store.tree(KEYS.root), self.store.index, "initial"))
        return view.fleet()

    async def wrong(self) -> list[str]:
        if ended := [f"{host.name}: {host.failure}" for host in self.hosts if host.failure]:
            return ended
        fleet = self.picture()
        found = misplaced(fleet, self.hosts) + self.orders.wrong(fleet.units.values())
        return found + unused(self.store, KEYS)

    def moves(self) -> list[str]:
        """Every change of the machine that a unit is assigned to."""
        events = self.store.events
        return [f"{each.action} {each.key}" for each in events if each.key.endswith("/target")]

    async def comes_to_rest(self) -> None:
        """Wait until all is as it should be, and see that it stays so. Raises Violation."""
        self.run.tell("all are well")
        await self.done()
        if self.twice:
            raise Violation("; ".join(self.twice))
        await wait_until_right(HEALED_S, self.wrong)
        before = len(self.moves())
        await asyncio.sleep(QUIET_S)
        if moved := self.moves()[before:]:
            raise Violation(f"units move though nothing happens: {moved}")
        if found := self.twice + await self.wrong():
            raise Violation(f"nothing happens, and {'; '.join(found)}")


async def execute(run: LayerRun) -> list[str]:
    trial = FleetTrial(run)
    for host in trial.hosts:
        host.start()
    scene = run.rng.choice((anything, anything, the_store_alone, one_fault_at_a_time))
    run.tell(f"{scene.__name__}: {len(trial.hosts)} machines, agent_ttl {trial.ttl_s} s")
    try:
        await scene(trial)
    finally:
        for host in trial.hosts:
            host.link.cut = False
            await host.kill()
    return trial.store.calls


# --- anything -------------------------------------------------------------------------------------

EVENTS: Final = 40
BETWEEN_S: Final = 3.0  # two events, on average
REQUESTS: Final = 5  # that an order takes, at most
ORDERLY: Final = ("stop", "start", "start", "crash")
VIOLENT: Final = ("kill", "power", "cut", "cut", "away")


def _needs(trial: FleetTrial) -> str:
    """The options of a unit of any kind, beside its service."""
    rng, other = trial.rng, trial.rng.choice(trial.names)
    return rng.choice(
        (
            "",
            "",
            "Conflicts=u1*",
            f"Conflicts={other}",
            f"MachineOf={other}",
            f"MachineOf={other}\nConflicts={rng.choice(trial.names)}",
            f"MachineOf={other}\n[Unit]\nBindsTo={other}",
            f"MachineOf={other}\n[Unit]\nBindsTo={other}",
            "Global=true",
            "Global=true\nMachineMetadata=role=web",
            f"Global=true\nConflicts={other}",
            f"MachineMetadata=role={rng.choice(ROLES)}",
            f"MachineID={rng.choice(trial.hosts).name}",
            f"Replaces={other}",
            "Avoid=u*",
        )
    )


async def anything(trial: FleetTrial) -> None:
    """Give orders while machines and requests fail."""
    trial.store.faults = trial.run.request_faults(30, 50_000)
    faults = ORDERLY if trial.rng.random() < 0.4 else ORDERLY + VIOLENT
    for _ in range(EVENTS):
        await trial.run.pause(BETWEEN_S)
        if trial.rng.random() < 0.6:
            give_order(trial)
        else:
            await strike(trial, trial.rng.choice(faults))
    trial.store.faults = {}
    for host in trial.hosts:
        trial.heal(host)
    await trial.done()
    for host in trial.hosts:
        trial.heal(host)
        await trial.registry.set_metadata(host.name, DRAIN, None)
    await asyncio.sleep(LATE_S)  # requests that are still under way
    await trial.comes_to_rest()


def give_order(trial: FleetTrial) -> None:
    """Give an order, and do not wait for the answer."""
    rng, name = trial.rng, trial.rng.choice(trial.names)
    if rng.random() < 0.2:
        machine, drained = rng.choice(trial.hosts).name, rng.choice(("1", None))
        trial.run.tell(f"{machine} gets the metadata drain={drained}")
        trial.begin(_answered(trial.registry.set_metadata(machine, DRAIN, drained)))
    elif trial.orders.may_order(name):
        trial.begin(_order(trial, name))


async def _order(trial: FleetTrial, name: str) -> None:
    """Order something of a unit. Without an answer, often order something else at once."""
    rng, orders = trial.rng, trial.orders
    said = ""
    while said != DONE and (not said or rng.random() < 0.7):
        what = rng.choice(("submit", "submit", "submit", "want", "destroy"))
        wanted = rng.choice((Wanted.LAUNCHED, Wanted.LAUNCHED, Wanted.LOADED, Wanted.INACTIVE))
        if what == "submit":
            needs = _needs(trial)
            what += f" ({' '.join(needs.split())})"
            # No content is like another: an order that has nothing to write replaces nothing.
            seconds = len(trial.store.calls)
            file = parse(f"[Service]\nExecStart=/bin/sleep {seconds}\n[X-Fleet]\n{needs}\n")
            order = orders.submit(name, file, wanted)
        elif what == "want":
            await asyncio.sleep(max(0.0, trial.unanswered_s.get(name, 0.0) + LATE_S - now()))
            order = orders.want(name, wanted)
        else:
            order = orders.destroy(name)
        if trial.store.faults and rng.random() < 0.3:  # one of the requests that this takes
            late = len(trial.store.calls) + rng.randrange(REQUESTS)
            trial.store.faults[late] = Fault.LATE
        trial.run.tell(f"{name}: {what} {wanted}")
        said = await order
        trial.run.tell(f"{name}: {what} {wanted}: {said}")
        if said != DONE:
            trial.unanswered_s[name] = now()


async def _answered(change: Awaitable[int]) -> None:
    with suppress(ClientError):
        await change


async def strike(trial: FleetTrial, fault: str) -> None:
    host = trial.rng.choice(trial.hosts)
    trial.run.tell(f"{fault} {host.name}")
    if fault == "cut" and not host.link.cut:
        host.link.cut = True
    elif fault in ("cut", "start"):
        trial.heal(host)
    elif fault == "crash":
        host.backend.crash_all()
    elif fault == "stop":
        await host.stop()
    elif fault == "kill":
        await host.kill()
    elif fault == "power":
        await trial.power_off(host)
    else:
        await trial.outage(trial.rng.choice((1, 5, 15, 40)))


# --- the store alone ------------------------------------------------------------------------------

OUTAGES: Final = 5
DOWN_S: Final = (0.5, 1, 3, 8, 12, 20, 40)
UP_S: Final = (0.5, 1, 2, 3, 5, 8, 20)


async def the_store_alone(trial: FleetTrial) -> None:
    """Nothing but the store fails: no unit is moved, stopped or started."""
    await _settled(trial)
    before = [len(host.backend.calls) for host in trial.hosts]
    moves = len(trial.moves())
    rhythm = trial.rng.choice(DOWN_S), trial.rng.choice(UP_S)
    steady = trial.rng.random() < 0.5
    for _ in range(OUTAGES):
        down_s, up_s = rhythm if steady else (trial.rng.choice(DOWN_S), trial.rng.choice(UP_S))
        await trial.outage(down_s * trial.rng.uniform(0.7, 1.3))
        await asyncio.sleep(up_s * trial.rng.uniform(0.7, 1.3))
    await asyncio.sleep(trial.ttl_s + TAKEOVER_S)
    found = [
        f"{host.name}: {call}"
        for host, start in zip(trial.hosts, before, strict=True)
        for call in host.backend.calls[start:]
        if call != "reload"
    ]
    if found or trial.moves()[moves:]:
        raise Violation(f"only the store was away, and {found or trial.moves()[moves:]}")
    await trial.comes_to_rest()


# --- one fault at a time --------------------------------------------------------------------------

FAULTS: Final = 2
LOST_REQUESTS: Final = 3  # in a row: more is an outage


async def one_fault_at_a_time(trial: FleetTrial) -> None:
    """Each unit runs again, on a machine that the fleet hears from, within the TTL and a little."""
    await _settled(trial)
    for _ in range(FAULTS):
        host = trial.rng.choice(trial.hosts)
        fault = trial.rng.choice((_killed, _off, _cut, _stopped, _crashed, _request_lost))
        trial.run.tell(f"one fault: {host.name} {fault.__name__}")
        slowest_s = max(host.backend.slow_s.values()) if fault in (_stopped, _crashed) else 0.0
        began_s = now()
        await fault(trial, host)
        await asyncio.sleep(max(0.0, began_s + trial.ttl_s + TAKEOVER_S + slowest_s - now()))
        if missing := _missing(trial):
            raise Violation(f"{now() - began_s:.1f} s after one fault {'; '.join(missing)}")
        trial.heal(host)
        await trial.comes_to_rest()


Hit = Callable[[FleetTrial, Host], Awaitable[None]]


async def _killed(_: FleetTrial, host: Host) -> None:
    await host.kill()


async def _off(trial: FleetTrial, host: Host) -> None:
    await trial.power_off(host)


async def _cut(_: FleetTrial, host: Host) -> None:
    host.link.cut = True


async def _stopped(_: FleetTrial, host: Host) -> None:
    await host.stop()


async def _crashed(_: FleetTrial, host: Host) -> None:
    host.backend.crash_all()


async def _request_lost(trial: FleetTrial, _: Host) -> None:
    """Fail one request, and perhaps the next ones."""
    first = len(trial.store.calls) + trial.rng.randrange(50)
    count = trial.rng.randint(1, LOST_REQUESTS)
    faults = trial.run.request_faults(1, count + 1)
    trial.store.faults = {first + number: fault for number, fault in faults.items()}


def _missing(trial: FleetTrial) -> list[str]:
    """Wanted units that run on no machine that the fleet hears."""
    heard = [host for host in trial.hosts if not (host.link.cut or host.is_lost)]
    return [
        f"{name} runs nowhere"
        for name in sorted(trial.picture().units)
        if not any(name in host.backend.running for host in heard)
    ]


async def _settled(trial: FleetTrial) -> None:
    """Units that can run on any machine, running."""
    for number, name in enumerate(trial.names):
        file = unit(trial.rng.choice(("", "", "Avoid=u*", "Global=true")))
        if number and trial.rng.random() < 0.25:
            leader = trial.names[0]
            file = unit(f"MachineOf={leader}\n[Unit]\nBindsTo={leader}")
        await trial.orders.submit(name, file, Wanted.LAUNCHED)
    await trial.comes_to_rest()


def misplaced(fleet: Fleet, hosts: Iterable[Host]) -> list[str]:
    """Units that run elsewhere, too often, or not at all."""
    running = {host.name: set(host.backend.running) for host in hosts}
    found = [f"the fleet has no machine {name}" for name in running if name not in fleet.machines]
    if found:
        return found
    board = Board(fleet.units.values(), fleet.machines)
    for one in fleet.units.values():
        found += _misplaced(fleet, one, board, running)
    found += [
        f"{name} runs on {machine}, and the registry does not know it"
        for machine, names in running.items()
        for name in sorted(names - fleet.units.keys())
    ]
    found += [
        f"{name} is said to be on {machine}"
        for name, machine in sorted(fleet.states)
        if name not in fleet.units
    ]
    return found


def _misplaced(
    fleet: Fleet, unit: Unit, board: Board, running: Mapping[str, Set[str]]
) -> list[str]:
    there = [machine for machine in running if unit.name in running[machine]]
    wanted = []
    if unit.wanted is Wanted.LAUNCHED:
        wanted = [machine for machine in running if unit.name in board.units_on[machine]]
    found = []
    leaders = unit.bound_to()
    if there != wanted and all(leaders <= running[machine] for machine in wanted):
        found.append(f"{unit.name}, {unit.wanted}, runs on {there}, not on {wanted}")
    if unit.needs.everywhere or unit.wanted not in (Wanted.LOADED, Wanted.LAUNCHED):
        return found
    against = objections(fleet, unit)
    if unit.target in against:
        found.append(f"{unit.name} is on {unit.target}: {against[unit.target]}")
    if not unit.target and len(against) < len(fleet.machines):
        free = sorted(fleet.machines.keys() - against.keys())
        found.append(f"{unit.name} has no machine, and nothing speaks against {free}")
    return found


def unused(store: FakeKeys, keys: Keys) -> list[str]:
    """Unit files in the registry that no unit has."""
    jobs = [node.value for key, node in store.nodes.items() if key.endswith("/object")]
    used = {keys.content(read_job(job)) for job in jobs if "UnitHash" in job}
    return [f"{key} is of no unit" for key in store.keys(f"{keys.root}/unit") if key not in used]
