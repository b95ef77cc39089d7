"""Mutants of fleet, flannel, confd and the client's locks."""

from __future__ import annotations

import math
from typing import Any, Final

from jepsen_like.mutants.mutant import Function, LayerRuns, Patch, define, replaces, wraps
from kvraft.client.lock_queue import QueueEntry
from kvraft.client.refresher import Refresher
from kvraft.layers.confd import watcher
from kvraft.layers.confd.watcher import after_run
from kvraft.layers.flannel.leases import LostLeases
from kvraft.layers.fleet import agent
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.scheduler import LostMachines


@wraps(LostMachines, "update")
def _never_given_up(original: Function, lost: LostMachines, *seen: Any) -> Any:
    lost._wait_s = math.inf
    return original(lost, *seen)


def _started_too_early() -> list[Patch]:
    return [(agent, "start_blocker", lambda *_: "")]


@wraps(LostMachines, "update")
def _outage_counts_as_silence(
    original: Function, lost: LostMachines, fleet: Any, departed: Any, now_s: float, _: float
) -> Any:
    return original(lost, fleet, departed, now_s)


@replaces(Registry, "_write")
async def _newer_order_overwritten(
    registry: Registry, name: str, part: str, value: str, _: Any
) -> int:
    done = await registry._store.set(registry._keys.job(name, part), value)
    return done.node.modified_index


def _lost_leases_forgotten() -> list[Patch]:
    return [(LostLeases, "with_held", lambda _, leases, now_s: list(leases))]


@wraps(QueueEntry, "_read_keys_ahead")
async def _second_in_line_counts(original: Function, place: QueueEntry) -> Any:
    found, index = await original(place)
    return found[1:], index


@replaces(Refresher, "_run")
async def _lock_never_expires(refresher: Refresher) -> None:
    refresher.deadline_s = math.inf


def _failed_run_forgotten() -> list[Patch]:
    return [(watcher, "after_run", lambda p, index, _, now_s: after_run(p, index, None, now_s))]


MUTANTS: Final = (
    define(
        "a silent machine keeps its units",
        "The units of a machine that has died are never started elsewhere.",
        _never_given_up,
        LayerRuns("fleet", "after one fault .* runs nowhere"),
    ),
    define(
        "a unit begins before it has ended",
        "A machine starts a unit at once, though it still ends on another one.",
        _started_too_early,
        LayerRuns("fleet", r"began on m\d at [\d.]+ and lived on m\d", seeds=80),
    ),
    define(
        "an outage counts as silence",
        "After the store was away, machines that are not back yet are taken for lost.",
        _outage_counts_as_silence,
        LayerRuns("fleet", "only the store was away, and .*unload", seeds=80),
        origin="a slow store moves healthy units",
    ),
    define(
        "a late order wins", "A request that comes late overwrites what was ordered after it.",
        _newer_order_overwritten,
        LayerRuns("fleet", "the registry has .* and was told"),
    ),
    define(
        "a lost lease ends the way",
        "A host removes the ways to all whose leases end, though they are just taking them back.",
        _lost_leases_forgotten,
        LayerRuns("flannel", "removed 10.5"),
    ),
    define(
        "the second in line has the lock",
        "Of those who wait for a lock, the second one does not see the first.",
        _second_in_line_counts,
        LayerRuns("locks", "got what .* still hold"),
    ),
    define(
        "a lock is believed in for ever",
        "A holder that cannot refresh its key goes on after its time.",
        _lock_never_expires,
        LayerRuns("locks", "got what .* still hold"),
    ),
    define(
        "a failed run is forgotten",
        "A file that could not be made is made again only when a key changes.",
        _failed_run_forgotten,
        LayerRuns("confd", "the file says|last reloaded with"),
    ),
)  # fmt: skip
