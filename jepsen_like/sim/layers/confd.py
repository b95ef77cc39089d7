"""confd under faults: keys change, the store fails or loses data, commands fail, confd is killed.

Readers must always find a complete file, never an older one than before, although local reads are
stale. Each change must reach the file and its service within 5 s of the change or the last fault.
The time of commands does not count, and a failed reload gives the service its retry's delay more.

A restart or a lost connection changes nothing: a file is never replaced with the same content, and
each replacement causes at most one reload that succeeds. Without `reload_retry`, a reload that has
started is repeated at most three times, each after its delay, and never by a later process.

The updater is blocking code, so virtual time advances whenever it calls into the simulation.
"""

import asyncio
import math
import os
import tempfile
import threading
from bisect import bisect_right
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
# Each run picks one of these limits for its check and reload commands.
COMMANDS_S: Final = (0.3, 0.3, 0.3, 2.0, 8.0)
# A reload waits up to this long for other commands to start.
START_S: Final = 0.3
RETRIES_S: Final = (0.5, 2.0, 10.0, 30.0)  # `reload_retry` of the resource
# These are the delays in docs/confd.md, for a resource without `reload_retry`.
REPEATS_S: Final[Sequence[float]] = (10.0, 60.0, 300.0)
# After the other faults, this many reloads of a last change fail, so no later change hides them.
LAST_FAILURES: Final = (0,) * 10 + (1, 1, 1, 2, 4)
# This is the limit in docs/guarantees.md.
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
        self.retry_s = run.rng.choice(RETRIES_S) if run.rng.random() < 0.5 else None
        self._command_s = run.rng.choice(COMMANDS_S)
        self._run = run
        self._dest = dest
        self._outage_until_s = 0.0
        self._outages = 0
        # Deadlines use this clock, which stops during commands and outages.
        self._counted_s = 0.0
        self._fault_s = 0.0  # the last fault, by that clock
        self._changes_s = [0.0]  # each change up to `index`, by that clock
        self._reload_delay_s = 0.0  # from the last failed reload to its retry
        self._repeats_s = REPEATS_S  # those that remain for this file and process
        self._earliest_repeat_s = 0.0
        self._has_reload_started = False
        self._last_failures = 0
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
        run.log(f"commands take up to {self._command_s} s, reload_retry is {self.retry_s}")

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
        self._changes_s.append(self._counted_s)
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
        self._changes_s.append(self._counted_s)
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
        if self._has_reload_started and not self.retry_s:
            self._record_reload()
        self._repeats_s = REPEATS_S
        raise Killed

    def _end_faults(self) -> None:
        self.faulty = False
        self._outage_until_s = 0.0
        self._run.log("all is well")
        self._last_failures = self._run.rng.choice(LAST_FAILURES)
        if self._last_failures:
            self._change()

    def change_during_absence(self) -> None:
        """Perhaps change keys while confd does not run."""
        for _ in range(self._run.rng.randrange(3)):
            self._change()

    def pass_time(self, seconds: float, *, is_command: bool = False) -> None:
        """Advance time and run due events. Raises Killed, or Closed at the end of the run."""
        end_s = now() + seconds
        while self._events and self._events[0][0] <= end_s:
            time_s, happen = self._events.pop(0)
            self._set_clock(time_s, is_command)
            self.check_file()
            if happen != self._change:
                self._fault_s = self._counted_s
            happen()
        self._set_clock(end_s, is_command)
        self.check_file()
        if not self._events and self._due_index(self._reload_limit_s) == self.index:
            raise Closed

    def _set_clock(self, time_s: float, is_command: bool) -> None:
        if not is_command:
            self._counted_s += max(0.0, time_s - max(now(), self._outage_until_s))
        loop = cast(VirtualLoop, asyncio.get_running_loop())
        loop.now_s = max(loop.now_s, time_s)

    def check_file(self) -> None:
        """Read the file, as an application may at any time."""
        if not self._dest.exists():
            self._check_current("")
            return
        inode, text = self._dest.stat().st_ino, self._dest.read_text()
        self._check_current(text)
        if (inode, text) != self._file:
            if text == self._file[1]:
                self.problems.append(f"the file was replaced with the same content: {text!r}")
            self._file, self._needs_reload = (inode, text), True
            self._repeats_s, self._earliest_repeat_s = REPEATS_S, 0.0
            self._has_reload_started = False
        if text not in self._indexes:
            self.problems.append(f"the file is incomplete: {text!r}")
        elif newer := [index for index in self._indexes[text] if index >= self._shown]:
            self._shown = newer[0]
        else:
            self.problems.append(f"the file is older than before: {text!r}")

    @property
    def _reload_limit_s(self) -> float:
        return CURRENT_S + self._reload_delay_s

    def _due_index(self, limit_s: float) -> int:
        """The latest change whose deadline has passed; 0 if a fault has postponed all deadlines."""
        since_s = self._counted_s - limit_s
        return bisect_right(self._changes_s, since_s) if self._fault_s <= since_s else 0

    def _check_current(self, file: str) -> None:
        for what, text, limit_s in (
            ("the file contains", file, CURRENT_S),
            ("the service was last reloaded with", self._reloaded_with, self._reload_limit_s),
        ):
            if max(self._indexes.get(text, [0])) < (due := self._due_index(limit_s)):
                self.problems.append(f"at {now():.1f} {what} {text!r}, which lacks change {due}")

    # --- the store, as a `Backend` --------------------------------------------------------------

    def read(self, wanted: Sequence[str]) -> Listing:
        self.calls.append(f"read {now():.3f}")
        self.pass_time(READ_S)
        if now() < self._outage_until_s or (self.faulty and self._run.rng.random() < 0.1):
            self.pass_time(READ_TIMEOUT_S)
            self._fault_s = self._counted_s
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
            end_s = math.inf if wait_s is None else now() + wait_s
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
        self.pass_time(self._run.rng.uniform(0, START_S))
        if not self._needs_reload or now() < self._earliest_repeat_s:
            self.problems.append(f"a needless reload at {now():.1f}")
        if on_start:
            on_start()
        if self.faulty and self._run.rng.random() < 0.1:
            self._run.log("the reload cannot be started")
            self._fault_s, self._reload_delay_s = self._counted_s, self.retry_s or 0.0
            self._has_reload_started = False
            raise CommandNotStarted("out of processes")
        self._has_reload_started = True
        try:
            self._command("reload")
        except CommandError:
            self._expect_retry()
            raise
        self._reload_delay_s = 0.0
        self._record_reload()

    def _expect_retry(self) -> None:
        if self.retry_s:
            self._reload_delay_s = self.retry_s
        elif self._repeats_s:
            self._reload_delay_s, self._repeats_s = self._repeats_s[0], self._repeats_s[1:]
            self._earliest_repeat_s = now() + self._reload_delay_s
        else:
            self._record_reload()

    def _record_reload(self) -> None:
        self._reloaded_with, self._needs_reload = self._dest.read_text(), False
        if self.faulty:
            self._run.is_empty = False

    def _command(self, what: str) -> None:
        self.calls.append(f"{what} {now():.3f}")
        self.pass_time(self._run.rng.uniform(0, self._command_s), is_command=True)
        must_fail = what == "reload" and self._last_failures > 0
        self._last_failures -= must_fail
        if must_fail or (self.faulty and self._run.rng.random() < 0.1):
            self._run.log(f"the {what} fails")
            self._fault_s = self._counted_s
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
            reload_retry_s=sim.retry_s,
        )  # fmt: skip
        while not _run_program(sim, resource):
            sim.change_during_absence()
            run.log("the program begins anew")
    if sim.problems:
        raise Violation(sim.problems[0])
    return sim.calls


def _run_program(sim: ConfdSim, resource: Resource) -> bool:
    """Run confd; return False if it was killed."""
    updater = Updater(sim, None, cast(Commands, sim), RunSettings(clock=now))
    try:
        GroupWatcher(sim, updater, (resource,), NeverStopped(sim), now).run()
    except Killed:
        return False
    return True
