"""Fakes for the layer simulations and their unit tests.

They are fleet's backend and hosts, a store that can stall or lose data, a link to it, and flannel's
kernel.
"""

import asyncio
import copy
import math
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface
from typing import Any

from jepsen_like.sim.layers.run import LayerRun
from kvraft.client.errors import DidNotHappen, EtcdError, OutcomeUnknown
from kvraft.client.model import Result, Resync, WatchEvent
from kvraft.layers.flannel.interface import Interface
from kvraft.layers.flannel.kernel import KernelError
from kvraft.layers.flannel.routes import Attachment, Entry, Tunnel
from kvraft.layers.fleet.backend import NOT_FOUND, BackendError, RunState
from kvraft.layers.fleet.daemon import Daemon
from kvraft.layers.fleet.handover import HandoverFile
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.requirements import expand
from kvraft.layers.fleet.settings import FleetSettings
from kvraft.layers.fleet.settings import parse as parse_options
from kvraft.layers.fleet.trusted_registry import TrustedRegistry
from kvraft.layers.fleet.unit_file import UnitFile, parse
from kvraft.testing.fakekeys import CALLER_TIMEOUT_S, LATENCY_S, FakeKeys, FakeWatch
from kvraft.testing.virtual import now

DEAD = RunState("loaded", "inactive", "dead")
RUNNING = RunState("loaded", "active", "running")
FAILED = RunState("loaded", "failed", "failed")
STOPPING = RunState("loaded", "deactivating", "stop")


def unit(text: str = "") -> UnitFile:
    """A unit with these options in [X-Fleet], one per line."""
    return parse(f"[Service]\nExecStart=/bin/sleep 1000\n[X-Fleet]\n{text}\n")


class FakeBackend:
    """A fleet backend in memory. It outlives agents, as systemd does.

    `refused` maps names, or actions on names (`start web.service`), to the reason why they fail.
    `slow_s` has the time that units take to stop. `on_begin` is called for each unit that starts.

    As in systemd, a unit starts the units that it `Requires`, and stopping those stops it. A unit
    with `RuntimeMaxSec` exits after that time, and `fire` triggers the running timers.
    """

    def __init__(self) -> None:
        self.on_begin: Callable[[str], None] = lambda name: None
        self.files: dict[str, UnitFile] = {}
        self.run_states: dict[str, RunState] = {}
        self.changed_s: dict[str, float] = {}
        self.calls: list[str] = []
        self.refused: dict[str, str] = {}
        self.slow_s: dict[str, float] = {}
        self.lines: dict[str, list[str]] = {}
        # These timers end the units that do not exit at once.
        self._ends: list[asyncio.TimerHandle] = []

    @property
    def running(self) -> list[str]:
        return sorted(name for name, state in self.run_states.items() if state == RUNNING)

    @property
    def alive(self) -> list[str]:
        """The units that are running or still stopping."""
        alive = (RUNNING, STOPPING)
        return sorted(name for name, state in self.run_states.items() if state in alive)

    def fail(self, name: str) -> None:
        self.run_states[name] = FAILED

    def reboot(self) -> None:
        """Restart the machine, which loses all units."""
        for end in self._ends:
            end.cancel()
        self._ends.clear()
        self.files.clear()
        self.run_states.clear()

    async def adopt(self, names: Iterable[str]) -> bool:
        return False

    async def units(self) -> Mapping[str, str]:
        await asyncio.sleep(0)
        return {name: file.hash for name, file in self.files.items()}

    async def load(self, name: str, file: UnitFile) -> None:
        await self._call("load", name)
        self.files[name] = file
        self.run_states[name] = DEAD

    async def unload(self, name: str) -> None:
        await self._call("unload", name)
        self.files.pop(name, None)
        self._end(name)

    async def reload(self) -> None:
        self.calls.append("reload")

    async def start(self, name: str) -> None:
        await self._call("start", name)
        self._check(name)
        self._begin(name)

    def _begin(self, name: str) -> None:
        if self.run_states.get(name) != RUNNING:
            self.run_states[name] = RUNNING
            self.changed_s[name] = now()
            self.on_begin(name)
            for seconds in self._option(name, "Service", "RuntimeMaxSec"):
                loop = asyncio.get_running_loop()
                self._ends.append(loop.call_later(float(seconds), self._ended, name))
        for other in self._option(name, "Unit", "Requires"):
            if other in self.files:
                self._begin(other)

    def _option(self, name: str, section: str, option: str) -> list[str]:
        file = self.files.get(name)
        return expand(" ".join(file.values(section, option)), name).split() if file else []

    def fire(self) -> None:
        for name in self.running:
            if name.endswith(".timer"):
                self._begin(f"{name.removesuffix('.timer')}.service")

    def crash(self, name: str) -> None:
        """A unit exits by itself, and its supervisor restarts it at once."""
        self.lose(name)
        self._begin(name)

    def crash_all(self) -> None:
        """Crash each running unit, except those that are already stopping with another one."""
        for name in self.running:
            if self.run_states[name] == RUNNING:
                self.crash(name)

    def lose(self, name: str) -> None:
        self._ended(name)
        self.run_states[name] = DEAD

    async def stop(self, name: str) -> None:
        await self._call("stop", name)
        self._check(name)
        self._end(name)

    def _end(self, name: str) -> None:
        """Stop a unit, at once or after its `slow_s`."""
        for other in self.running:
            if name in self._option(other, "Unit", "Requires"):
                self._end(other)
        if self.run_states.get(name) == RUNNING and name in self.slow_s:
            self.run_states[name] = STOPPING
            loop = asyncio.get_running_loop()
            self._ends.append(loop.call_later(self.slow_s[name], self._ended, name))
        elif self.run_states.get(name) != STOPPING:
            self._ended(name)

    def _ended(self, name: str) -> None:
        """Mark a unit as stopped, and stop the units that are bound to it, as systemd does."""
        if name in self.alive:
            self.changed_s[name] = now()
        if name in self.files:
            self.run_states[name] = DEAD
        else:
            self.run_states.pop(name, None)
        for other in self.alive:
            if name in self._option(other, "Unit", "BindsTo"):
                self._end(other)

    async def states(self, names: Iterable[str]) -> Mapping[str, RunState]:
        if "states" in self.refused:
            raise BackendError(self.refused["states"])
        return {name: self.run_states.get(name, NOT_FOUND) for name in names}

    async def unchanged_for_s(self, name: str) -> float:
        return now() - self.changed_s.get(name, 0.0)

    async def status(self, name: str) -> tuple[str, int]:
        state = self.run_states.get(name, NOT_FOUND)
        return f"{name}: {state.active} ({state.sub})\n", 0 if state.active == "active" else 3

    async def journal(
        self, name: str, lines: int, *, follow: bool = False, output: str = "short"
    ) -> AsyncIterator[str]:
        for line in self.lines.get(name, [])[-lines:]:
            yield line

    async def close(self) -> None:
        self.calls.append("close")

    async def _call(self, action: str, name: str) -> None:
        self.calls.append(f"{action} {name}")
        await asyncio.sleep(0)
        for what in (name, f"{action} {name}"):
            if what in self.refused:
                raise BackendError(self.refused[what])

    def _check(self, name: str) -> None:
        if name not in self.files:
            raise BackendError(f"Unit {name} not found.")


class RestorableKeys(FakeKeys):
    """A store whose disks can stall, and that can return to an earlier state.

    Each watch of a `Link` then yields a Resync, as after every lost connection. So it makes no
    difference whether the store keeps its cluster ID.
    """

    def __init__(self) -> None:
        super().__init__()
        self._disks = ""  # "full" or "hung" during a stall
        self._pending_writes: list[Callable[[], Result]] = []

    async def stall(self, run: LayerRun, seconds: float) -> None:
        """The fault: reads and watches work, but no write commits and no key expires.

        Full disks reject writes. With hung disks they time out, and most commit afterwards.
        """
        self._disks = run.rng.choice(("full", "hung"))
        run.log(f"the store's disks are {self._disks} for {seconds:.1f} s")
        self._next_expiry_s = math.inf
        await asyncio.sleep(seconds)
        self._disks, self._next_expiry_s = "", 0.0
        if run.rng.random() < 0.5:
            self.expire()
        while self._pending_writes:
            write = self._pending_writes.pop(0)
            if run.rng.random() < 0.8:
                with suppress(EtcdError):
                    write()
        self._wake()

    def expire(self) -> None:
        if self._disks:
            self._next_expiry_s = math.inf
        super().expire()

    async def _run_with_fault(
        self, name: str, action: Callable[[], Result], changes: bool = True
    ) -> Result:
        if not (self._disks and changes):
            return await super()._run_with_fault(name, action, changes)
        self.calls.append(name)
        if self._disks == "full":
            await asyncio.sleep(LATENCY_S)
            raise DidNotHappen("no space left on device")
        self._pending_writes.append(action)
        await asyncio.sleep(CALLER_TIMEOUT_S)
        raise OutcomeUnknown("no response")

    def backup(self) -> FakeKeys:
        saved = copy.copy(self)
        saved.nodes = dict(self.nodes)
        return saved

    def restore(self, backup: FakeKeys, other_writes: int = 0) -> None:
        """Load a backup. `other_writes` advance the index before any watch reconnects."""
        self.nodes, self.index = dict(backup.nodes), backup.index + other_writes
        self.events = []
        self._next_expiry_s = 0.0
        self._wake()

    def lose_data(self, run: LayerRun, backup: FakeKeys) -> None:
        """The fault: load a backup, after which the index may pass its old value unobserved."""
        before = self.index
        self.restore(backup, run.rng.choice((0, 0, before)))
        run.log(f"the store returns to {len(self.nodes)} keys, from index {before} to {self.index}")


class Link:
    """One machine's link to a shared store. While it is `cut`, requests fail and watches stall.

    Missed events arrive afterwards, as after a delay, unless the connections were dropped.
    """

    def __init__(self, store: FakeKeys) -> None:
        self.store = store
        self.connection = 0  # counts the dropped connections
        self.connected = asyncio.Event()
        self.connected.set()

    @property
    def cut(self) -> bool:
        return not self.connected.is_set()

    @cut.setter
    def cut(self, cut: bool) -> None:
        (self.connected.clear if cut else self.connected.set)()

    def drop_connections(self) -> None:
        """Make each watch yield a Resync, as `resync_on_reconnect` does for all real layers."""
        self.connection += 1
        self.store._wake()

    def __getattr__(self, name: str) -> Any:
        async def request(*args: object, **more: object) -> object:
            if self.cut:
                await asyncio.sleep(CALLER_TIMEOUT_S)
                raise DidNotHappen("the link is cut")
            return await getattr(self.store, name)(*args, **more)

        return request

    def watch(
        self,
        key: str,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        initial: bool = False,
    ) -> FakeWatch:
        return _LinkedWatch(self, key, recursive, after_index, initial)


class _LinkedWatch(FakeWatch):
    def __init__(
        self, link: Link, key: str, recursive: bool, after_index: int | None, initial: bool
    ) -> None:
        super().__init__(link.store, key, recursive, after_index, initial)
        self._link = link
        self._held: WatchEvent | Resync | None = None
        self._history = link.store.events
        self._connection = link.connection

    def _is_current(self) -> bool:
        link = self._link
        return self._history is link.store.events and self._connection == link.connection

    async def __anext__(self) -> WatchEvent | Resync:
        store = self._link.store
        if self._initial:
            self._held = await super().__anext__()
        elif self._held is None:
            await asyncio.sleep(LATENCY_S)
        while self._held is None and self._is_current():
            self._held = store.next_event(self._key, self._recursive, self._after)
            self._after = self._held.index if self._held else max(self._after, store.index)
            if self._held is None:
                await store.wait_for_news()
        await self._link.connected.wait()
        held, self._held = self._held, None
        if held is None or not self._is_current():
            self._history, self._connection = store.events, self._link.connection
            return self.resync("reconnected")
        return held


async def cut_links(run: LayerRun, links: Sequence[Link], seconds: float, spread_s: float) -> None:
    """Cut these links for a while, then put each back as it was, within `spread_s`."""

    async def cut(link: Link) -> None:
        was_cut, link.cut = link.cut, True
        if run.rng.random() < 0.7:
            link.drop_connections()
        await asyncio.sleep(seconds + run.rng.uniform(0, spread_s))
        link.cut = was_cut

    await asyncio.gather(*map(cut, links))


class Host:
    """A machine with a fleetd, in virtual time. Its units keep running when fleetd exits."""

    def __init__(self, store: FakeKeys, name: str, *words: str) -> None:
        self.name = name
        self.link = Link(store)
        self.backend = FakeBackend()
        options = parse_options(["--public-ip", "10.0.0.1", *words], {}, _no_file)
        assert isinstance(options, FleetSettings)
        self._options = options
        self._trusted_registry = TrustedRegistry("", KeyLayout().replaces)
        self.handover = HandoverFile()
        self._work: asyncio.Task[None] | None = None
        # A host is lost from the kill of its fleetd until the next start.
        self.is_lost = False

    def start(self) -> None:
        self.is_lost = False
        if self._work is None:
            self.daemon = Daemon(
                self._options,
                self.name,
                self.link,
                self.backend,
                handover=self.handover,
                trusted_registry=self._trusted_registry,
                clock=now,
            )
            self._work = asyncio.create_task(self.daemon.run())

    @property
    def failure(self) -> str:
        """The reason why its fleetd exited unexpectedly; "" if it has not."""
        if self._work is None or not self._work.done() or self._work.cancelled():
            return ""
        return repr(self._work.exception())

    async def kill(self) -> None:
        self.is_lost = True
        if await self._end():
            await self.daemon.close()

    async def stop(self) -> None:
        """Take it out of the fleet, with its units."""
        if await self._end():
            await self.daemon.leave()

    async def _end(self) -> bool:
        """Cancel fleetd; returns whether it was running."""
        work, self._work = self._work, None
        if work is not None:
            work.cancel()
            await asyncio.wait((work,))
        return work is not None


def _no_file(path: str) -> bytes:
    raise FileNotFoundError(path)


async def until(reached: Callable[[], object], within_s: float = 20.0) -> None:
    """Let time pass until `reached` returns something true."""
    async with asyncio.timeout(within_s):
        while not reached():  # noqa: ASYNC110 - what is waited for is whatever the test asks
            await asyncio.sleep(0.1)


def kernel_key(entry: Entry) -> tuple[type, object]:
    """The key under which the kernel knows an entry: subnet, address or MAC."""
    return type(entry), getattr(entry, entry.__slots__[0])


class FakeKernel:
    """flannel's `Kernel` in memory. It rejects the entries whose text is in `refused`.

    `on_remove` is called for each entry that a daemon removes.
    """

    def __init__(self, number: int = 1) -> None:
        address = IPv4Interface(f"192.168.77.{number}/24")
        self.on_remove: Callable[[Entry], None] = lambda entry: None
        self.installed: set[Entry] = set()
        self.tunnels: dict[str, Tunnel] = {}
        self.addresses: dict[str, tuple[IPv4Interface, int]] = {}
        self.refused: set[str] = set()
        self.reads = 0
        self.net_admin = True
        self._interfaces = [Interface("eth0", 1500, (address,))]

    @property
    def state(self) -> list[str]:
        return sorted(map(str, self.installed))

    def set_interfaces(self, *interfaces: Interface) -> None:
        self._interfaces = list(interfaces)

    def has_net_admin(self) -> bool:
        return self.net_admin

    def claim(self, device: str) -> None:
        self.claimed = device

    def forwards_packets(self) -> bool:
        return True

    async def interfaces(self) -> list[Interface]:
        return self._interfaces

    async def interface(self, name: str) -> Interface | None:
        return next((each for each in self._interfaces if each.name == name), None)

    async def default_devices(self) -> list[str]:
        return ["eth0"]

    async def device_to(self, host: IPv4Address) -> str:
        return "eth0"

    async def tunnel(self, name: str) -> Tunnel | None:
        return self.tunnels.get(name)

    async def make_tunnel(self, tunnel: Tunnel) -> None:
        assert tunnel.name not in self.tunnels
        self.tunnels[tunnel.name] = tunnel

    async def remove_device(self, name: str) -> None:
        self.tunnels.pop(name, None)
        self.installed = {entry for entry in self.installed if entry.device != name}

    async def set_up(
        self, device: str, address: IPv4Interface, mtu: int, keep: Iterable[IPv4Interface] = ()
    ) -> None:
        self.addresses[device] = (address, mtu)

    async def entries(self, place: Attachment) -> set[Entry]:
        self.reads += 1
        return set(self.installed)

    async def put(self, entry: Entry) -> None:
        if str(entry) in self.refused:
            raise KernelError(f"Error adding {entry}: network is unreachable")
        replaced = [old for old in self.installed if kernel_key(old) == kernel_key(entry)]
        # Like the kernel, replace only one of several entries with the same key.
        self.installed -= set(replaced[:1])
        self.installed.add(entry)

    async def remove(self, entry: Entry) -> None:
        self.installed.discard(entry)
        self.on_remove(entry)
