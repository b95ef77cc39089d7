"""confd under faults: keys change, the store fails or loses data, commands fail, confd is killed.

Readers must always find a complete file, never an older one than before, although local reads are
stale. 5 s after each fault, the file must match the keys, and its service must have been reloaded.
A restart or a lost connection changes nothing: a file is never replaced with the same content, and
each replacement causes at most one reload that succeeds. Only `reload_retry` repeats a reload that
has started.

The updater is blocking code, so virtual time advances whenever it calls into the simulation.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, cast

from jepsen_like.base import Violation
from jepsen_like.sim.layers.run import LayerRun
from kvraft.client.errors import ReadFailed
from kvraft.client.model import KeyNode, Result
from kvraft.layers.confd.backends.listing import Change, Closed, Digests, Listing, NextChange, Read
from kvraft.layers.confd.backends.store import Store
from kvraft.layers.confd.commands import CommandError, CommandNotStarted, Commands
from kvraft.layers.confd.resource import Resource
from kvraft.layers.confd.update import RunSettings, Updater
from kvraft.layers.confd.watcher import GroupWatcher
from kvraft.testing.virtual import VirtualLoop, now

TEMPLATE: Final = '{{range gets "/app/*"}}{{.Key}}={{.Value}}\n{{end}}end\n'
# Files are kept in memory, because syncs to a disk would take most of a run's time.
MEMORY: Final = "/dev/shm"
TEMP_ROOT: Final = MEMORY if os.path.isdir(MEMORY) else None
KEYS: Final = 5
EVENTS: Final = 60
BETWEEN_S: Final = 2.0
READ_S: Final = 0.01
READ_TIMEOUT_S: Final = 1.0  # timeout of a read
LONGEST_S: Final = 20.0  # outage
# A check or reload command takes at most this long.
COMMAND_S: Final = 0.3
RETRY_S: Final = 2.0  # `reload_retry` of the resource
# The file must match its keys within this time after each fault or change.
CURRENT_S: Final = 5.0


class Killed(BaseException):
    """confd was killed."""


class ConfdSim:
    """The store, the clock and the commands that confd uses, and their faults."""

    def __init__(self, run: LayerRun, dest: Path) -> None:
        self.calls: list[str] = []
        self.problems: list[str] = []
        self.values = {"/app/k0": "first"}
        # `index` counts all changes. The store's own index is lower by `_lost_changes`.
        self.index = 1
        self._lost_changes = 0
        self._backups = [(1, dict(self.values))]
        self.faulty = True
        self.retries = run.rng.random() < 0.5  # whether the resource has `reload_retry`
        self._run = run
        self._dest = dest
        self._outage_until_s = 0.0
        self._outages = 0
        self._disturbed_s = now()  # time of the last fault or change
        # Reads go through confd's own backend, whose client is this object.
        self._store = Store(["simulated"], cast(Any, None), plain=False)
        self._store._client_thread = cast(Any, SimpleNamespace(blocking=self))
        # At the last check, the file showed the keys as of this index.
        self._shown = 0
        self._reloaded_with = ""  # what the service has been reloaded with
        self._file = 0, ""  # inode and content at the last check
        self._needs_reload = False
        self._indexes = defaultdict(list, {text_of(self.values): [1]})
        self._events = self._plan()
        self._end_s = self._events[-1][0] + CURRENT_S

    def _plan(self) -> list[tuple[float, Callable[[], None]]]:
        rng, time_s = self._run.rng, now()
        events: list[tuple[float, Callable[[], None]]] = []
        for _ in range(EVENTS):
            time_s += rng.expovariate(1 / BETWEEN_S)
            kinds = (self._change, self._change, self._change, self._begin_outage, self._die)
            events.append((time_s, self._lose_data if rng.random() < 0.05 else rng.choice(kinds)))
        return [*events, (time_s, self._end_faults)]

    # --- what happens ---------------------------------------------------------------------------

    def _change(self) -> None:
        rng = self._run.rng
        key = f"/app/k{rng.randrange(KEYS)}"
        self.index += 1
        if key in self.values and key != "/app/k0" and rng.random() < 0.3:
            del self.values[key]
        else:
            self.values[key] = f"v{self.index}"
        self._indexes[text_of(self.values)].append(self.index)
        self._run.log(f"{key} is {self.values.get(key, 'gone')}")
        self._backups.append((self.index - self._lost_changes, dict(self.values)))

    def _lose_data(self) -> None:
        del self._backups[self._run.rng.randint(1, len(self._backups)) :]
        index, values = self._backups[-1]
        self.index += 1
        self._lost_changes, self.values = self.index - index, dict(values)
        self._indexes[text_of(values)].append(self.index)
        self._run.log(f"the store returns to index {index}")

    def _begin_outage(self) -> None:
        seconds = self._run.rng.uniform(0, LONGEST_S)
        self._outage_until_s = now() + seconds
        self._outages += 1
        self._run.log(f"the store is away for {seconds:.1f} s")

    def _die(self) -> None:
        self._run.log("the program dies")
        raise Killed

    def _end_faults(self) -> None:
        self.faulty = False
        self._outage_until_s = 0.0
        self._run.log("all is well")

    def change_during_absence(self) -> None:
        """Perhaps change keys while confd does not run."""
        for _ in range(self._run.rng.randrange(3)):
            self._change()

    def pass_time(self, seconds: float) -> None:
        """Advance time and run due events. Raises Killed, or Closed at the end of the run."""
        end_s = now() + seconds
        while self._events and self._events[0][0] <= end_s:
            time_s, happen = self._events.pop(0)
            self._set_clock(time_s)
            self.check_file()
            self._disturbed_s = now()
            happen()
        self._set_clock(end_s)
        self.check_file()
        if now() >= self._end_s:
            raise Closed

    def _set_clock(self, time_s: float) -> None:
        loop = cast(VirtualLoop, asyncio.get_running_loop())
        loop.now_s = max(loop.now_s, time_s)

    def check_file(self) -> None:
        """Read the file, as an application may at any time."""
        if now() >= max(self._disturbed_s, self._outage_until_s) + CURRENT_S:
            self._check_current()
        if not self._dest.exists():
            return
        inode, text = self._dest.stat().st_ino, self._dest.read_text()
        if (inode, text) != self._file:
            if text == self._file[1]:
                self.problems.append(f"the file was replaced with the same content: {text!r}")
            self._file, self._needs_reload = (inode, text), True
        if text not in self._indexes:
            self.problems.append(f"the file is incomplete: {text!r}")
        elif newer := [index for index in self._indexes[text] if index >= self._shown]:
            self._shown = newer[0]
        else:
            self.problems.append(f"the file is older than before: {text!r}")

    def _check_current(self) -> None:
        wanted = text_of(self.values)
        text = self._dest.read_text() if self._dest.exists() else ""
        if text != wanted:
            self.problems.append(f"at {now():.1f} the file contains {text!r}, not {wanted!r}")
        elif self._reloaded_with != wanted:
            self.problems.append(
                f"at {now():.1f} the service was last reloaded with {self._reloaded_with!r}"
            )

    # --- the store, as a `Backend` --------------------------------------------------------------

    def read(self, wanted: Sequence[str]) -> Listing:
        self.calls.append(f"read {now():.3f}")
        self.pass_time(READ_S)
        if now() < self._outage_until_s or (self.faulty and self._run.rng.random() < 0.1):
            self.pass_time(READ_TIMEOUT_S)
            self._disturbed_s = now()
            raise ReadFailed("no answer")
        listing = self._store.read(wanted)
        return listing._replace(digests=_digests(listing.values))

    def get(self, key: str, *, quorum: bool = False, **_: bool) -> Result:
        """Respond as a member does. While there are faults, it may lag by any amount."""
        index, values = self.index - self._lost_changes, self.values
        if self.faulty and not quorum:
            index, values = self._run.rng.choice(self._backups)
        files = tuple(KeyNode(name, value, False) for name, value in sorted(values.items()))
        return Result("get", KeyNode(key, None, True, nodes=files), None, index)

    def snapshot(self, wanted: Sequence[str]) -> Read:
        listing = self.read(wanted)
        return lambda _: listing

    @contextmanager
    def follow(self, wanted: Sequence[str], index: int) -> Iterator[NextChange]:
        seen, lost = index + self._lost_changes, self._lost_changes
        outages = self._outages

        def changed(wait_s: float | None) -> Change | None:
            nonlocal seen, lost, outages
            end_s = self._end_s if wait_s is None else now() + wait_s
            while now() < self._outage_until_s or (self.index <= seen and outages == self._outages):
                if now() >= end_s:
                    return None
                self.pass_time(min(0.1, end_s - now()))
            is_resync = (lost, outages) != (self._lost_changes, self._outages)
            seen, lost, outages = self.index, self._lost_changes, self._outages
            return Change(seen - lost, is_resync, _digests(self.values) if is_resync else None)

        yield changed

    def close(self) -> None:
        """Nothing is open."""

    # --- the commands of the resource -----------------------------------------------------------

    def check(self, text: str, src: str, dest: str, timeout_s: float | None, name: str) -> None:
        self._command("check")
        if Path(src).read_text() not in self._indexes:
            self.problems.append("an incomplete file was passed to the check command")

    def reload(
        self, text: str, dest: str, timeout_s: float | None, on_start: Callable[[], object] | None
    ) -> None:
        self.pass_time(self._run.rng.uniform(0, COMMAND_S))  # other commands are starting
        if not self._needs_reload:
            self.problems.append(f"a needless reload at {now():.1f}")
        if on_start:
            on_start()
        if self.faulty and self._run.rng.random() < 0.1:
            self._run.log("the reload cannot be started")
            self._disturbed_s = now()
            raise CommandNotStarted("out of processes")
        if not self.retries:
            # Without `reload_retry`, a reload that has started counts even if it fails.
            self._record_reload()
        self._command("reload")
        self._record_reload()

    def _record_reload(self) -> None:
        self._reloaded_with, self._needs_reload = self._dest.read_text(), False
        if self.faulty:
            self._run.is_empty = False

    def _command(self, what: str) -> None:
        self.calls.append(f"{what} {now():.3f}")
        self.pass_time(self._run.rng.uniform(0, COMMAND_S))
        if self.faulty and self._run.rng.random() < 0.1:
            self._run.log(f"the {what} fails")
            self._disturbed_s = now()
            raise CommandError("exit status 1")


class NeverStopped(threading.Event):
    """confd's stop event, which is never set. Waiting for it advances virtual time."""

    def __init__(self, sim: ConfdSim) -> None:
        super().__init__()
        self._sim = sim

    def wait(self, timeout: float | None = None) -> bool:
        self._sim.pass_time(timeout or 0.0)
        return False


def _digests(values: Mapping[str, str]) -> Digests:
    return {"/app": hash(text_of(values))}


def text_of(values: Mapping[str, str]) -> str:
    """The output of the template for these keys."""
    return "".join(f"{key}={value}\n" for key, value in sorted(values.items())) + "end\n"


async def execute(run: LayerRun) -> list[str]:
    with tempfile.TemporaryDirectory(prefix="kvraft-sim-", dir=TEMP_ROOT) as name:
        directory = Path(name)
        template = directory / "a.tmpl"
        template.write_text(TEMPLATE)
        sim = ConfdSim(run, directory / "out")
        resource = Resource(
            "a.toml", str(template), str(directory / "out"), "/", ("/app",),
            check_cmd="check", reload_cmd="reload",
            reload_retry_s=RETRY_S if sim.retries else None,
        )  # fmt: skip
        while not _run_program(sim, resource):
            sim.change_during_absence()
            run.log("the program begins anew")
    if sim.problems:
        raise Violation(sim.problems[0])
    return sim.calls


def _run_program(sim: ConfdSim, resource: Resource) -> bool:
    """Run confd; return False if it was killed."""
    updater = Updater(sim, None, cast(Commands, sim), RunSettings())
    try:
        GroupWatcher(sim, updater, (resource,), NeverStopped(sim), now).run()
    except Killed:
        return False
    return True
