"""fleet under faults: whole daemons with engine and agent, and all kinds of units.

The seed picks one of five scenarios. `anything`: an operator sends commands while machines crash,
are cut off or leave, and the store loses requests, stalls or is unreachable. `the_store_alone`:
only the store fails, in varying rhythms. `one_fault_at_a_time`: each fault hits a fleet that is
idle or is just starting a new unit. `restarts`: one daemon restarts, and its machine must
run the same as one whose daemon does not. `data_loss`: the store returns to an earlier or empty
state. In all five, a unit never starts on one machine before it has stopped on another, unless one
of them was unreachable.

The names of the scenario and fault functions are part of a run's log and fingerprint.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Coroutine, Iterable, Mapping, Set
from contextlib import suppress
from functools import partial
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.sim.layers.fakes import Host, RestorableKeys, cut_links, unit
from jepsen_like.sim.layers.run import POLL_S, RECOVERED_S, LayerRun, wait_until_valid
from jepsen_like.sim.layers.unit_commands import DONE, UnitCommands
from kvraft.client.errors import ClientError
from kvraft.client.model import Resync
from kvraft.layers.fleet.constraints import DRAIN, Placement, rejection_reasons
from kvraft.layers.fleet.daemon import HEARTBEAT_TTLS
from kvraft.layers.fleet.model import DesiredState, Fleet, Unit
from kvraft.layers.fleet.records import KeyLayout, decode_job_hash
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.layers.fleet.scheduler import plan
from kvraft.layers.fleet.unit_file import UnitFile, parse
from kvraft.testing.fakekeys import LATE_S, FakeKeys, Fault
from kvraft.testing.virtual import now

KEYS: Final = KeyLayout()
# Short TTLs expose bugs sooner, and fit more events into a run.
TTLS_S: Final = (10, 10, 15, 30)
ROLES: Final = ("web", "web", "db", "db", "cache")  # of the machines, in order
SLOWEST_S: Final = 12.0  # maximum time for a unit to stop
# A lost machine's unit must run again within the TTL plus this time.
TAKEOVER_S: Final = 5.0
# This exceeds the time for which a unit that does not stop can delay its machine's shutdown.
HEALED_S: Final = 150.0
RETRY_S: Final = 2.0  # a failed request and the pause after it
QUIET_S: Final = 10.0  # period in which no unit may move


class FleetSim:
    def __init__(self, run: LayerRun) -> None:
        rng = run.rng
        self.run = run
        self.rng = rng
        self.store = RestorableKeys()
        self.registry = Registry(self.store, KEYS)
        self.commands = UnitCommands(self.registry)
        self.ttl_s = rng.choice(TTLS_S)
        # The guarantees assume that a machine reports within half of `agent_ttl` after an outage.
        self.reconnect_s = self.ttl_s / 2 - RETRY_S
        self.hosts = [self._host(number) for number in range(rng.randint(3, 5))]
        self.names = [f"u{number}.service" for number in range(rng.randint(5, 12))]
        self.unpaired = ""  # the unit that the next one with `Conflicts` names
        self.duplicates: list[str] = []
        self.has_started_unit = False
        self._healed_s = dict.fromkeys((host.name for host in self.hosts), 0.0)
        self._works: set[asyncio.Task[None]] = set()

    def _host(self, number: int) -> Host:
        words = ["--agent-ttl", f"{self.ttl_s}s", "--metadata", f"role={ROLES[number]}"]
        is_lean = number > 0 and self.rng.random() < 0.1
        # At most one host has no engine, because another engine must be able to replace m0's.
        if is_lean and number == 1:
            words.append("--disable-engine")
        host = Host(self.store, f"m{number}", *words)
        host.backend.on_begin = partial(self._check_duplicate, host)
        host.backend.slow_s = {
            f"u{n}.service": self.rng.uniform(0, SLOWEST_S) for n in range(0, len(ROLES) * 3, 3)
        }
        return host

    def _check_duplicate(self, host: Host, name: str) -> None:
        """A unit begins on a machine: it must not be alive elsewhere."""
        self.has_started_unit = True
        file = host.backend.files.get(name)
        if file is None or file.values("X-Fleet", "Global"):
            return
        for other in self.hosts:
            if other is not host and name in other.backend.alive:
                if self._is_in_sync(host) and self._is_in_sync(other):
                    self.duplicates.append(
                        f"{name} started on {host.name} at {now():.1f} while still running on "
                        f"{other.name}"
                    )

    def _is_in_sync(self, host: Host) -> bool:
        """Whether a machine has been healthy long enough to know what others have taken over."""
        # The guarantee of a single instance excludes a machine that was unresponsive.
        silent = host.link.cut or host.is_lost
        return not silent and now() - self._healed_s[host.name] > self.ttl_s + TAKEOVER_S

    # --- what can be done -----------------------------------------------------------------------

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a background task."""
        task = asyncio.create_task(work)
        self._works.add(task)
        task.add_done_callback(self._works.discard)

    async def done(self) -> None:
        """Wait for all background tasks."""
        while self._works:
            await asyncio.gather(*self._works)

    async def outage(self, seconds: float) -> None:
        """Make the store unreachable: requests fail, and watches stall."""
        self.run.log(f"the store is away for {seconds:.1f} s")
        self.store.down = True
        asyncio.get_running_loop().call_later(seconds, setattr, self.store, "down", False)
        spread_s = self.rng.choice((0, self.reconnect_s))
        await cut_links(self.run, [host.link for host in self.hosts], seconds, spread_s)
        # A late machine that is cut off again before it renews its key has not reconnected in time.
        await asyncio.sleep(spread_s and self.ttl_s / 3)

    def heal(self, host: Host) -> None:
        """Bring a machine back into the fleet, whatever was done to it."""
        if host.link.cut or host.is_lost:
            self._healed_s[host.name] = now()
            host.link.drop_connections()
        host.link.cut = False
        host.start()

    async def power_off(self, host: Host) -> None:
        """A machine dies with its units."""
        await host.kill()
        host.backend.reboot()

    def registry_state(self) -> Fleet:
        view = RegistryView(KEYS)
        view.apply(Resync(self.store.tree(KEYS.root), self.store.index, "initial"))
        return view.fleet()

    async def problems(self) -> list[str]:
        if ended := [f"{host.name}: {host.failure}" for host in self.hosts if host.failure]:
            return ended
        fleet = self.registry_state()
        found = misplaced(fleet, self.hosts) + self.commands.problems(fleet.units.values())
        return found + unused_contents(self.store, KEYS)

    def moves(self) -> list[str]:
        """Every change of the machine that a unit is assigned to."""
        events = self.store.events
        return [f"{each.action} {each.key}" for each in events if each.key.endswith("/target")]

    async def converge(self) -> None:
        """Wait until the fleet is in its desired state and stays there. Raises Violation."""
        self.run.log("all are well")
        await self.done()
        if self.duplicates:
            raise Violation("; ".join(self.duplicates))
        await wait_until_valid(HEALED_S, self.problems)
        before = len(self.moves())
        await asyncio.sleep(QUIET_S)
        if moved := self.moves()[before:]:
            raise Violation(f"units moved without a fault or command: {moved}")
        if found := self.duplicates + await self.problems():
            raise Violation(f"the fleet is idle, yet {'; '.join(found)}")


async def execute(run: LayerRun) -> list[str]:
    sim = FleetSim(run)
    for host in sim.hosts:
        host.start()
    scene = run.rng.choice(
        (anything, anything, the_store_alone, one_fault_at_a_time, restarts, data_loss)
    )
    run.log(f"{scene.__name__}: {len(sim.hosts)} machines, agent_ttl {sim.ttl_s} s")
    try:
        await scene(sim)
    finally:
        for host in sim.hosts:
            host.link.cut = False
            await host.kill()
    return sim.store.calls


# --- anything -------------------------------------------------------------------------------------

EVENTS: Final = 40
BETWEEN_S: Final = 3.0  # two events, on average
REQUESTS: Final = 5  # per command, at most
GRACEFUL_FAULTS: Final = ("stop", "start", "start", "crash")
ABRUPT_FAULTS: Final = ("kill", "power", "cut", "cut", "away", "stall")


def _needs(sim: FleetSim) -> str:
    """The options of a unit of any kind, beside its service."""
    rng, other = sim.rng, sim.rng.choice(sim.names)
    return rng.choice(
        (
            "",
            "",
            "Conflicts=u1*",
            f"Conflicts={other}",
            f"MachineOf={other}",
            f"MachineOf={other}\nConflicts={rng.choice(sim.names)}",
            f"MachineOf={other}\n[Unit]\nBindsTo={other}",
            f"MachineOf={other}\n[Unit]\nBindsTo={other}",
            "Global=true",
            "Global=true\nMachineMetadata=role=web",
            f"Global=true\nConflicts={other}",
            f"MachineMetadata=role={rng.choice(ROLES)}",
            f"MachineID={rng.choice(sim.hosts).name}",
            f"Replaces={other}",
            "Avoid=u*",
        )
    )


async def anything(sim: FleetSim) -> None:
    """Send commands while machines and requests fail."""
    sim.store.faults = sim.run.request_faults(30, 50_000)
    faults = GRACEFUL_FAULTS if sim.rng.random() < 0.4 else GRACEFUL_FAULTS + ABRUPT_FAULTS
    for event in range(2 * EVENTS):
        # The faults continue for longer if they have not met a running unit yet.
        if event >= EVENTS and sim.has_started_unit:
            break
        await sim.run.pause(BETWEEN_S)
        if sim.rng.random() < 0.6:
            send_command(sim)
        else:
            await inject(sim, sim.rng.choice(faults))
    sim.store.faults = {}
    sim.run.is_empty = not sim.has_started_unit
    for host in sim.hosts:
        sim.heal(host)
    await sim.done()
    for host in sim.hosts:
        sim.heal(host)
        await sim.registry.set_metadata(host.name, DRAIN, None)
    await asyncio.sleep(LATE_S)  # requests that are still under way
    await sim.converge()
    if not any(host.backend.running for host in sim.hosts):  # a dead fleet would converge too
        await sim.commands.submit("last.service", unit(""), DesiredState.LAUNCHED)
        await sim.converge()


def send_command(sim: FleetSim) -> None:
    """Send a command without waiting for its outcome."""
    rng, name = sim.rng, sim.rng.choice(sim.names)
    if rng.random() < 0.2:
        machine, drained = rng.choice(sim.hosts).name, rng.choice(("1", None))
        sim.run.log(f"{machine} gets the metadata drain={drained}")
        sim.begin(_ignore_errors(sim.registry.set_metadata(machine, DRAIN, drained)))
    else:
        sim.begin(_command(sim, name))


async def _command(sim: FleetSim, name: str) -> None:
    """Send a command for a unit. After an unknown outcome, often send another at once."""
    rng, commands = sim.rng, sim.commands
    outcome = ""
    while outcome != DONE and (not outcome or rng.random() < 0.7):
        what = rng.choice(("submit", "submit", "submit", "want", "destroy"))
        desired = rng.choice(
            (
                DesiredState.LAUNCHED,
                DesiredState.LAUNCHED,
                DesiredState.LOADED,
                DesiredState.INACTIVE,
            )
        )
        if what == "submit":
            needs = _needs(sim)
            what += f" ({' '.join(needs.split())})"
            # Each content is unique: a command that has nothing to write replaces nothing.
            seconds = len(sim.store.calls)
            file = parse(f"[Service]\nExecStart=/bin/sleep {seconds}\n[X-Fleet]\n{needs}\n")
            command = commands.submit(name, file, desired)
        elif what == "want":
            command = commands.set_desired_state(name, desired)
        else:
            command = commands.destroy(name)
        if sim.store.faults and rng.random() < 0.3:  # one of the requests that this takes
            late = len(sim.store.calls) + rng.randrange(REQUESTS)
            sim.store.faults[late] = Fault.LATE
        sim.run.log(f"{name}: {what} {desired}")
        outcome = await command
        sim.run.log(f"{name}: {what} {desired}: {outcome}")


async def _ignore_errors(change: Awaitable[int]) -> None:
    with suppress(ClientError):
        await change


async def inject(sim: FleetSim, fault: str) -> None:
    host = sim.rng.choice(sim.hosts)
    sim.run.log(f"{fault} {host.name}")
    if fault == "cut" and not host.link.cut:
        host.link.cut = True
    elif fault in ("cut", "start"):
        sim.heal(host)
    elif fault == "crash":
        host.backend.crash_all()
    elif fault == "stop":
        await host.stop()
    elif fault == "kill":
        await host.kill()
    elif fault == "power":
        await sim.power_off(host)
    elif fault == "away":
        await sim.outage(sim.rng.choice((1, 5, 15, 40)))
    else:
        stall = asyncio.create_task(sim.store.stall(sim.run, sim.rng.choice((1, 5, 15, 40))))
        send_command(sim)
        await stall


# --- the store alone ------------------------------------------------------------------------------

OUTAGES: Final = 5
DOWN_S: Final = (0.5, 1, 3, 8, 12, 20, 40)
UP_S: Final = (0.5, 1, 2, 3, 5, 8, 20)


async def the_store_alone(sim: FleetSim) -> None:
    """Nothing but the store fails: no unit is moved, stopped or started."""
    await _settled(sim)
    before = [len(host.backend.calls) for host in sim.hosts]
    moves = len(sim.moves())
    rhythm = sim.rng.choice(DOWN_S), sim.rng.choice(UP_S)
    steady = sim.rng.random() < 0.5
    for _ in range(OUTAGES):
        down_s, up_s = rhythm if steady else (sim.rng.choice(DOWN_S), sim.rng.choice(UP_S))
        outage = sim.rng.choice((sim.outage, sim.outage, partial(sim.store.stall, sim.run)))
        await outage(down_s * sim.rng.uniform(0.7, 1.3))
        await asyncio.sleep(up_s * sim.rng.uniform(0.7, 1.3))
    await asyncio.sleep(sim.ttl_s + TAKEOVER_S)
    found = [
        f"{host.name}: {call}"
        for host, start in zip(sim.hosts, before, strict=True)
        for call in host.backend.calls[start:]
        if call != "reload"
    ]
    if found or sim.moves()[moves:]:
        raise Violation(f"only the store was unavailable, yet {found or sim.moves()[moves:]}")
    await sim.converge()


# --- one fault at a time --------------------------------------------------------------------------

FAULTS: Final = 2
LOST_REQUESTS: Final = 3  # in a row: more is an outage
# A fault follows a start within one of these times, so it can hit each step of that start.
AFTER_START_S: Final = (0.0, 0.1, 0.5, 2.0)


async def one_fault_at_a_time(sim: FleetSim) -> None:
    """After each fault, every unit must run on a reachable machine soon after the TTL."""
    await _settled(sim)
    for _ in range(FAULTS):
        host = sim.rng.choice(sim.hosts)
        fault = sim.rng.choice((_killed, _off, _cut, _stopped, _crashed, _request_lost))
        if sim.rng.random() < 0.6:
            # docs/guarantees.md excludes a sidekick whose server crashes while it is starting.
            target = await _start_another(sim, may_be_sidekick=fault is not _crashed)
            if target and sim.rng.random() < 0.6:
                host = target
        sim.run.log(f"one fault: {host.name} {fault.__name__}")
        stop_s = host.backend.slow_s if fault is _stopped else {}
        began_s = now()
        sim.begin(fault(sim, host))
        for delay_s, name in sorted((stop_s.get(name, 0.0), name) for name in sim.names):
            await asyncio.sleep(max(0.0, began_s + sim.ttl_s + TAKEOVER_S + delay_s - now()))
            if not _runs_somewhere(sim, name):
                raise Violation(f"{now() - began_s:.1f} s after one fault {name} runs nowhere")
        await sim.done()
        sim.heal(host)
        await sim.converge()


async def _killed(_: FleetSim, host: Host) -> None:
    await host.kill()


async def _off(sim: FleetSim, host: Host) -> None:
    await sim.power_off(host)


async def _cut(_: FleetSim, host: Host) -> None:
    host.link.cut = True


async def _stopped(_: FleetSim, host: Host) -> None:
    await host.stop()


async def _crashed(_: FleetSim, host: Host) -> None:
    host.backend.crash_all()


async def _request_lost(sim: FleetSim, _: Host) -> None:
    """Fail one request, and perhaps the next ones."""
    first = len(sim.store.calls) + sim.rng.randrange(sim.rng.choice((5, 50)))
    count = sim.rng.randint(1, LOST_REQUESTS)
    faults = sim.run.request_faults(1, count + 1)
    sim.store.faults = {first + number: fault for number, fault in faults.items()}


def _runs_somewhere(sim: FleetSim, name: str) -> bool:
    """Whether a unit runs on a reachable machine."""
    return any(
        name in host.backend.running for host in sim.hosts if not (host.link.cut or host.is_lost)
    )


async def _settled(sim: FleetSim) -> None:
    """Launch units, and wait until they run."""
    for name in sim.names:
        await sim.commands.submit(name, _movable_unit(sim, name), DesiredState.LAUNCHED)
    await sim.converge()
    sim.run.is_empty = not sim.has_started_unit


async def _start_another(sim: FleetSim, *, may_be_sidekick: bool) -> Host | None:
    """Start a new unit, and return its machine before or just after it runs; None if global."""
    rng, name = sim.rng, f"u{len(sim.names)}.service"
    sim.names.append(name)
    file = _movable_unit(sim, name, may_be_sidekick=may_be_sidekick)
    if rng.random() < 0.3:
        await sim.commands.submit(name, file, DesiredState.LOADED)
        await asyncio.sleep(SETTLE_S)
    # The previous fault may still fail a request.
    while await sim.commands.submit(name, file, DesiredState.LAUNCHED) != DONE:
        pass
    sim.run.log(f"{name} is started")
    await asyncio.sleep(rng.uniform(0, rng.choice(AFTER_START_S)))
    fleet = sim.registry_state()
    planned = {task.unit: task.machine for task in plan(fleet)}
    target = planned.get(name, fleet.units[name].target)
    return next((host for host in sim.hosts if host.name == target), None)


def _movable_unit(sim: FleetSim, name: str, *, may_be_sidekick: bool = True) -> UnitFile:
    """A unit for which a machine is eligible after the loss of any one, wherever the others run."""
    leader = sim.names[0]
    if name != leader and may_be_sidekick and sim.rng.random() < 0.25:
        return unit(f"MachineOf={leader}\n[Unit]\nBindsTo={leader}")
    options = ["", "Avoid=u*", "Global=true", "MachineMetadata=role=web"]
    if name != leader:
        # At least two machines remain, so a unit may conflict with one unconstrained unit.
        options += ["Conflicts"] * 2
    option = sim.rng.choice(options)
    if option == "Conflicts":
        rival, sim.unpaired = sim.unpaired, "" if sim.unpaired else name
        option = f"Conflicts={rival}" if rival else ""
    return unit(option)


# --- restarts -------------------------------------------------------------------------------------

RESTARTS: Final = 4
# A command takes effect within this time, also on bound units.
SETTLE_S: Final = 8.0
ABSENT_TTLS: Final = (0.1, 0.5, 1.5, HEARTBEAT_TTLS + 1)  # the last outlasts every key
# Each unit's options and first desired state. `{}` stands for the machine, or "all" if global.
SERVICES: Final = {
    "web-{}.service": ("[Unit]\nRequires=db-{}.service data-{}.mount", DesiredState.LAUNCHED),
    "db-{}.service": ("", DesiredState.LOADED),
    "data-{}.mount": ("", DesiredState.LOADED),
    "backup-{}.timer": ("", DesiredState.LAUNCHED),
    "backup-{}.service": ("", DesiredState.LOADED),
    "cache-{}.service": ("", DesiredState.LAUNCHED),
    "announce-{}.service": ("[Unit]\nBindsTo=cache-{}.service", DesiredState.LAUNCHED),
    "migrate-{}.service": (
        "[Unit]\nRequires=db-{}.service\n[Service]\nType=oneshot\nRuntimeMaxSec=0.3",
        DesiredState.LAUNCHED,
    ),
}


async def restarts(sim: FleetSim) -> None:
    """Two machines get the same units and commands. Restarts of one daemon make no difference."""
    rng, (host, control, *others) = sim.rng, sim.hosts
    for other in others:
        await other.kill()
    places = rng.choice((["all"], [host.name, control.name]))
    starts = [_count_starts(each) for each in (host, control)]
    for place in places:
        needs = "Global=true" if place == "all" else f"MachineID={place}"
        for name, (options, _) in SERVICES.items():
            file = unit(f"{needs}\n{options}".replace("{}", place))
            await sim.commands.submit(name.format(place), file, DesiredState.LOADED)
    desired = {name: state for name, (_, state) in SERVICES.items()}

    async def command(*names: str) -> None:
        await asyncio.sleep(SETTLE_S)
        for name in names:
            sim.run.log(f"{name.format('*')}: {desired[name]}")
            for place in places:
                await sim.commands.set_desired_state(name.format(place), desired[name])

    async def toggle_one() -> None:
        name = rng.choice(list(SERVICES))
        is_launched = desired[name] is DesiredState.LAUNCHED
        desired[name] = DesiredState.LOADED if is_launched else DesiredState.LAUNCHED
        await command(name)

    await command(*SERVICES)
    for _ in range(RESTARTS):
        if rng.random() < 0.5:
            await toggle_one()
        await asyncio.sleep(SETTLE_S)
        for each in (host, control):
            each.backend.fire()
        await host.kill()
        # fleet's own daemon saves nothing, so the result is exact only while its keys exist.
        is_upgrade = rng.random() < 0.3
        if is_upgrade:
            host.handover.remove()
        absent_s = sim.ttl_s * rng.choice(ABSENT_TTLS[:-1] if is_upgrade else ABSENT_TTLS)
        sim.run.log(f"{'upgrade' if is_upgrade else 'restart'} {host.name} in {absent_s:.0f} s")
        absence = asyncio.create_task(asyncio.sleep(absent_s))
        if rng.random() < 0.5:
            await toggle_one()
        await absence
        host.start()
        await asyncio.sleep(SETTLE_S)
        found, expected = map(_outcome, (host, control), starts, strict=True)
        if found != expected:
            raise Violation(f"the restart left {found - expected} instead of {expected - found}")
    sim.run.is_empty = not any(starts)


def _count_starts(host: Host) -> Counter[str]:
    starts: Counter[str] = Counter()
    host.backend.on_begin = lambda name: starts.update((name,))
    return starts


def _outcome(host: Host, starts: Counter[str]) -> set[str]:
    """The state and the number of starts of each unit, without the machine in its name."""
    return {
        f"{name.replace(host.name, '*')} {state.active} after {starts[name]} starts"
        for name, state in host.backend.run_states.items()
    }


# --- data loss ------------------------------------------------------------------------------------


async def data_loss(sim: FleetSim) -> None:
    """The store loses data: no unit is touched, and later commands take effect."""
    rng, store = sim.rng, sim.store
    await _settled(sim)
    backup = rng.choice((store.backup(), store.backup(), FakeKeys()))
    # Other clients write too, so fleet alone does not soon reach the old index again.
    store.index += rng.choice((0, 10_000))
    for number in range(rng.randrange(6)):
        await sim.commands.submit(f"new{number}.service", unit(), DesiredState.LAUNCHED)
    await sim.converge()
    await asyncio.sleep(rng.choice((0, 0, sim.ttl_s * HEARTBEAT_TTLS)))
    units = dict(sim.registry_state().units)
    for host in sim.hosts:
        host.backend.calls.clear()
        host.link.cut = True
    await asyncio.sleep(rng.choice(DOWN_S))
    store.lose_data(sim.run, backup)
    await asyncio.gather(*(_reconnect(sim, host) for host in sim.hosts))
    await wait_until_valid(RECOVERED_S, partial(_unreported, sim))
    await asyncio.sleep(QUIET_S)
    destroyed = set()
    # The first unit is never destroyed, because other units are bound to it.
    for name in [sim.names[0], *rng.sample(sorted(units.keys() - sim.names[:1]), len(units) - 1)]:
        if KEYS.job(name, "object") not in store.nodes:
            sim.run.log(f"{name}: start again")
            await sim.commands.submit(name, units[name].file, DesiredState.INACTIVE)
            await sim.run.pause(1)
            await sim.commands.set_desired_state(name, DesiredState.LAUNCHED)
            await wait_until_valid(RECOVERED_S, partial(_unreported, sim))
        if name != sim.names[0] and rng.random() < 0.4:
            sim.run.log(f"{name}: destroy")
            await asyncio.sleep(POLL_S)
            await sim.commands.destroy(name)
            destroyed.add(f"unload {name}")
            await wait_until_valid(RECOVERED_S, partial(_survivors, sim, name))
    await sim.converge()
    if found := {call for host in sim.hosts for call in host.backend.calls} - {
        "reload",
        *destroyed,
    }:
        raise Violation(f"the store only lost data, yet {sorted(found)}")


async def _reconnect(sim: FleetSim, host: Host) -> None:
    """Reconnect a machine before its units may move, perhaps with a new daemon."""
    returned_s = now()
    if sim.rng.random() < 0.3:
        sim.run.log(f"restart {host.name}")
        await host.kill()
    # docs/operations/backup.md counts from the store's return, and the old daemon exits slowly.
    await asyncio.sleep(returned_s + sim.rng.uniform(0, sim.reconnect_s) - now())
    sim.heal(host)


async def _unreported(sim: FleetSim) -> list[str]:
    """Running units that `list-units` would omit, or for which `start` would still wait."""
    sim.store.expire()
    fleet = sim.registry_state() if sim.store.nodes else Fleet()
    return [
        f"{name} runs on {host.name}, but is not reported as launched"
        for host in sim.hosts
        for name in host.backend.running
        if (name, host.name) not in fleet.states
        or (
            name in fleet.units
            and fleet.current_state(fleet.units[name]) not in (None, DesiredState.LAUNCHED)
        )
    ]


async def _survivors(sim: FleetSim, name: str) -> list[str]:
    return [
        f"{name} was destroyed, but runs on {host.name}"
        for host in sim.hosts
        if name in host.backend.alive
    ]


def misplaced(fleet: Fleet, hosts: Iterable[Host]) -> list[str]:
    """Units that run elsewhere, too often, or not at all."""
    running = {host.name: set(host.backend.running) for host in hosts}
    found = [f"the fleet has no machine {name}" for name in running if name not in fleet.machines]
    if found:
        return found
    board = Placement(fleet.units.values(), fleet.machines)
    for one in fleet.units.values():
        found += _misplaced(fleet, one, board, running)
    found += [
        f"{name} runs on {machine}, but is not in the registry"
        for machine, names in running.items()
        for name in sorted(names - fleet.units.keys())
    ]
    found += [
        f"{name} is reported on {machine}"
        for name, machine in sorted(fleet.states)
        if name not in fleet.units
    ]
    return found


def _misplaced(
    fleet: Fleet, unit: Unit, board: Placement, running: Mapping[str, Set[str]]
) -> list[str]:
    there = [machine for machine in running if unit.name in running[machine]]
    desired = []
    if unit.desired is DesiredState.LAUNCHED:
        desired = [machine for machine in running if unit.name in board.units_on[machine]]
    found = []
    leaders = unit.bound_to()
    if there != desired and all(leaders <= running[machine] for machine in desired):
        found.append(f"{unit.name}, {unit.desired}, runs on {there}, not on {desired}")
    if unit.needs.is_global or unit.desired not in (DesiredState.LOADED, DesiredState.LAUNCHED):
        return found
    against = rejection_reasons(fleet, unit)
    if unit.target in against:
        found.append(f"{unit.name} is on {unit.target}: {against[unit.target]}")
    if not unit.target and len(against) < len(fleet.machines):
        free = sorted(fleet.machines.keys() - against.keys())
        found.append(f"{unit.name} is unscheduled, although {free} could run it")
    return found


def unused_contents(store: FakeKeys, keys: KeyLayout) -> list[str]:
    """Unit files in the registry that no unit has."""
    jobs = [node.value for key, node in store.nodes.items() if key.endswith("/object")]
    used = {keys.content(decode_job_hash(job)) for job in jobs if "UnitHash" in job}
    return [
        f"{key} belongs to no unit" for key in store.keys(f"{keys.root}/unit") if key not in used
    ]
