"""Mistakes in the layers: fleets, networks for containers, locks, files that follow keys."""

from __future__ import annotations

import math
from typing import Any, Final

from jepsen_like.mutants.mutant import LayerRuns, Mutant, Patch
from kvraft.client.lock_queue import QueueEntry
from kvraft.client.refresher import Refresher
from kvraft.layers.confd import watcher
from kvraft.layers.confd.watcher import after_run
from kvraft.layers.flannel.leases import LostLeases
from kvraft.layers.fleet import agent
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.scheduler import LostMachines


def _never_given_up() -> list[Patch]:
    original = LostMachines.update

    def update(lost: LostMachines, *seen: Any) -> frozenset[str]:
        lost._wait_s = math.inf
        return original(lost, *seen)

    return [(LostMachines, "update", update)]


def _started_too_early() -> list[Patch]:
    return [(agent, "start_blocker", lambda *_: "")]


def _outage_counts_as_silence() -> list[Patch]:
    original = LostMachines.update

    def update(
        lost: LostMachines, fleet: Any, departed: Any, now_s: float, _: float
    ) -> frozenset[str]:
        return original(lost, fleet, departed, now_s)

    return [(LostMachines, "update", update)]


def _newer_order_overwritten() -> list[Patch]:
    async def write(registry: Registry, name: str, part: str, value: str, _: Any) -> int:
        done = await registry._store.set(registry._keys.job(name, part), value)
        return done.node.modified_index

    return [(Registry, "_write", write)]


def _lost_leases_forgotten() -> list[Patch]:
    return [(LostLeases, "counted", lambda _, leases, now_s: list(leases))]


def _second_in_line_counts() -> list[Patch]:
    original = QueueEntry._ahead

    async def ahead(place: QueueEntry) -> Any:
        found, index = await original(place)
        return found[1:], index

    return [(QueueEntry, "_ahead", ahead)]


def _lock_believed_for_ever() -> list[Patch]:
    async def run(refresher: Refresher) -> None:
        refresher.deadline_s = math.inf

    return [(Refresher, "_run", run)]


def _failed_run_forgotten() -> list[Patch]:
    return [(watcher, "after_run", lambda p, index, _, now_s: after_run(p, index, None, now_s))]


MUTANTS: Final[tuple[Mutant, ...]] = (
    Mutant(
        "a silent machine keeps its units",
        "The units of a machine that has died are never started elsewhere.",
        "",
        _never_given_up,
        (LayerRuns("fleet", "after one fault .* runs nowhere"),),
    ),
    Mutant(
        "a unit begins before it has ended",
        "A machine starts a unit at once, though it still ends on another one.",
        "",
        _started_too_early,
        (LayerRuns("fleet", r"began on m\d at [\d.]+ and lived on m\d", seeds=80),),
    ),
    Mutant(
        "an outage counts as silence",
        "After the store was away, machines that are not back yet are taken for lost.",
        "a slow store moves healthy units",
        _outage_counts_as_silence,
        (LayerRuns("fleet", "only the store was away, and .*unload", seeds=80),),
    ),
    Mutant(
        "a late order wins",
        "A request that comes late overwrites what was ordered after it.",
        "",
        _newer_order_overwritten,
        (LayerRuns("fleet", "the registry has .* and was told"),),
    ),
    Mutant(
        "a lost lease ends the way",
        "A host removes the ways to all whose leases end, though they are just taking them back.",
        "",
        _lost_leases_forgotten,
        (LayerRuns("flannel", "removed 10.5"),),
    ),
    Mutant(
        "the second in line has the lock",
        "Of those who wait for a lock, the second one does not see the first.",
        "",
        _second_in_line_counts,
        (LayerRuns("locks", "got what .* still hold"),),
    ),
    Mutant(
        "a lock is believed in for ever",
        "A holder that cannot refresh its key goes on after its time.",
        "",
        _lock_believed_for_ever,
        (LayerRuns("locks", "got what .* still hold"),),
    ),
    Mutant(
        "a failed run is forgotten",
        "A file that could not be made is made again only when a key changes.",
        "",
        _failed_run_forgotten,
        (LayerRuns("confd", "the file says|last reloaded with"),),
    ),
)
