"""Mutants of fleet, flannel, confd and the client's locks."""

import math
from typing import Any, Final

from jepsen_like.mutants.mutant import Function, LayerRuns, Patch, define, replaces, wraps
from kvraft.client.claim import _ClaimedKey
from kvraft.client.election import LeaderChanges
from kvraft.client.errors import DidNotHappen, OutcomeUnknown
from kvraft.client.lock_queue import QueueEntry
from kvraft.client.refresher import Refresher
from kvraft.errors import CallerError
from kvraft.layers.confd import watcher
from kvraft.layers.confd.backends.store import Store
from kvraft.layers.confd.errors import ReloadFailed, RunError, retry_delay_s
from kvraft.layers.confd.staged_file import ReloadMarker
from kvraft.layers.confd.update import Updater
from kvraft.layers.confd.watcher import after_run
from kvraft.layers.flannel import daemon
from kvraft.layers.flannel.leases import LostLeases
from kvraft.layers.fleet import agent
from kvraft.layers.fleet.engine import START_GRACE_S
from kvraft.layers.fleet.handover import Handover
from kvraft.layers.fleet.reconciler import previously_started
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.scheduler import LostMachines, _Planner, starting_units


@wraps(LostMachines, "update")
def _never_given_up(original: Function, lost: LostMachines, *seen: Any) -> Any:
    lost._wait_s = math.inf
    return original(lost, *seen)


def _started_too_early() -> list[Patch]:
    return [(agent, "start_blocker", lambda *_: "")]


@wraps(LostMachines, "update")
def _outage_counts_as_silence(
    original: Function, lost: LostMachines, fleet: Any, departed: Any, now_s: float, *_: float
) -> Any:
    return original(lost, fleet, departed, now_s)


@wraps(agent.Agent, "_adopt_units")
async def _every_active_unit_is_launched(
    original: Function, adopter: agent.Agent, fleet: Any, found: Any
) -> Any:
    states = await adopter._backend.states(found)
    adopter._handover.save(Handover(previously_started(adopter._machine, fleet.units, states)))
    return await original(adopter, fleet, found)


@replaces(Registry, "_write")
async def _newer_order_overwritten(
    registry: Registry, name: str, part: str, value: str, _: Any
) -> int:
    done = await registry._store.set(registry._keys.job(name, part), value)
    return done.node.modified_index


@wraps(Registry, "_write")
async def _unknown_outcome_reported_as_failure(original: Function, *arguments: Any) -> Any:
    try:
        return await original(*arguments)
    except OutcomeUnknown:
        raise DidNotHappen("no response") from None


@wraps(LostMachines, "_move_due_s")
def _given_up_late(original: Function, lost: LostMachines, since_s: float) -> Any:
    return original(lost, since_s) + 6


@wraps(LostMachines, "update")
def _start_awaited(original: Function, lost: LostMachines, fleet: Any, *seen: Any) -> Any:
    absent = original(lost, fleet, *seen)
    if not absent:
        lost._wait_s = START_GRACE_S if starting_units(fleet) else 0.0
    return absent


@wraps(_Planner, "_reason_to_leave")
def _constrained_unit_pinned(original: Function, planner: _Planner, unit: Any, place: str) -> Any:
    if unit.needs.conflicts and place and place not in planner._machines:
        return ""
    return original(planner, unit, place)


def _routes_repaired_late() -> list[Patch]:
    return [(daemon, "REPAIR_INTERVAL_S", 10.9)]


def _lost_leases_forgotten() -> list[Patch]:
    return [(LostLeases, "with_held", lambda _, leases, now_s: list(leases))]


@wraps(QueueEntry, "_read_keys_ahead")
async def _second_in_line_counts(original: Function, place: QueueEntry) -> Any:
    found, index = await original(place)
    return found[1:], index


@replaces(Refresher, "_run")
async def _lock_never_expires(refresher: Refresher) -> None:
    refresher.deadline_s = math.inf


@wraps(Refresher, "mark_lost")
def _missing_key_counts_as_refreshed(original: Function, refresher: Refresher, reason: str) -> None:
    if reason == "the key has expired or was deleted":
        refresher.deadline_s = refresher._clock() + refresher._ttl
        refresher._next_refresh_s = refresher._clock() + refresher._interval_s
    else:
        original(refresher, reason)


@replaces(_ClaimedKey, "_preempted_ttl_s")
def _preempted_holder_forgotten(claimed: _ClaimedKey, node: Any) -> int:
    return 0


@wraps(QueueEntry, "release")
async def _mark_reused(original: Function, place: QueueEntry) -> None:
    mark = place._mark
    await original(place)
    place._mark = mark


@wraps(QueueEntry, "_create")
async def _key_outlasts_ttl(original: Function, place: QueueEntry) -> Any:
    created = await original(place)
    await place._operations.refresh(created.key, place._ttl + 1)
    return created


@wraps(LeaderChanges, "__anext__")
async def _leader_announced_again(original: Function, changes: LeaderChanges) -> Any:
    changes._has_yielded = False
    return await original(changes)


@replaces(Store, "_get")
def _local_read(store: Store, key: str) -> Any:
    return store._ensure_client().blocking.get(key, recursive=True, sorted=True)


def _failed_run_retried_late() -> list[Patch]:
    return [(watcher, "retry_delay_s", lambda error: retry_delay_s(error) and 5.0)]


@wraps(watcher, "after_change")
def _run_postponed(original: Function, progress: Any, change: Any, now_s: float, _: float) -> Any:
    postponed = original(progress._replace(due_s=None), change, now_s, 3.0)
    return progress if postponed.due_s is None else postponed


@wraps(Updater, "_check")
def _check_retried_like_reload(original: Function, updater: Updater, change: Any) -> None:
    try:
        original(updater, change)
    except CallerError as error:
        raise RunError(str(error), change.resource.reload_retry_s or retry_delay_s(error)) from None


@wraps(watcher, "retry_delay_s")
def _reload_retried_late(original: Function, error: Any) -> Any:
    delay_s = original(error)
    return 2 * delay_s if delay_s and isinstance(error, ReloadFailed) else delay_s


@replaces(Updater, "_plan_retry")
def _failed_reload_not_repeated(*_: object) -> None:
    return None


@replaces(ReloadMarker, "is_set")
def _pending_reload_forgotten(marker: ReloadMarker) -> bool:
    return False


def _failed_run_forgotten() -> list[Patch]:
    return [(watcher, "after_run", lambda p, index, _, now_s: after_run(p, index, None, now_s))]


MUTANTS: Final = (
    define(
        "a silent machine keeps its units",
        "The units of a dead machine are never rescheduled.",
        _never_given_up,
        LayerRuns("fleet", "after one fault .* runs nowhere"),
    ),
    define(
        "a unit begins before it has ended",
        "A machine starts a unit while it is still stopping on another machine.",
        _started_too_early,
        LayerRuns("fleet", "started on m\\d at [\\d.]+ while still running on m\\d", seeds=80),
    ),
    define(
        "an outage counts as silence",
        "After a store outage, machines that have not reconnected yet are treated as lost.",
        _outage_counts_as_silence,
        LayerRuns("fleet", "only the store was unavailable, yet .*unload", seeds=80),
        origin="a slow store moves healthy units",
    ),
    define(
        "every active unit counts as launched",
        "A restarted fleetd stops the loaded units that run because others need them.",
        _every_active_unit_is_launched,
        LayerRuns("fleet", "the restart left .*(db|data|backup)-\\S+ inactive"),
    ),
    define(
        "a late order wins", "A delayed request overwrites a later command.",
        _newer_order_overwritten,
        LayerRuns("fleet", "the registry has .* but the commands were"),
    ),
    define(
        "a timeout counts as a failure",
        "A command whose write has an unknown outcome reports that it changed nothing.",
        _unknown_outcome_reported_as_failure,
        LayerRuns("fleet", "the registry has .* but the commands were"),
    ),
    define(
        "a failover is late",
        "The units of a dead machine are rescheduled 6 s late.",
        _given_up_late,
        LayerRuns("fleet", "after one fault .* runs nowhere"),
    ),
    define(
        "a start delays a failover",
        "A machine that fails while a unit is starting keeps its units for the start timeout.",
        _start_awaited,
        LayerRuns("fleet", "after one fault .* runs nowhere", seeds=240),
    ),
    define(
        "a unit with conflicts is pinned",
        "A unit with `Conflicts` stays on its dead machine, although another one is eligible.",
        _constrained_unit_pinned,
        LayerRuns("fleet", "after one fault .* runs nowhere", seeds=240),
    ),
    define(
        "a route is restored late",
        "A route that other software has deleted stays missing for almost 11 s.",
        _routes_repaired_late,
        LayerRuns("flannel", "has not restored"),
    ),
    define(
        "a lost lease ends the way",
        "A host removes the routes to hosts whose leases expired, although they are renewing "
        "them.",
        _lost_leases_forgotten,
        LayerRuns("flannel", "removed 10.5"),
    ),
    define(
        "the second in line has the lock",
        "The second waiter for a lock ignores the first.",
        _second_in_line_counts,
        LayerRuns("locks", "acquired what .* still hold"),
    ),
    define(
        "a lock is believed in for ever",
        "A holder that cannot refresh its key keeps the lock after its TTL.",
        _lock_never_expires,
        LayerRuns("locks", "acquired what .* still hold"),
    ),
    define(
        "a missing key counts as refreshed",
        "A holder keeps its lock although a refresh finds that the store has lost its key.",
        _missing_key_counts_as_refreshed,
        LayerRuns("locks", "hold after their refreshes"),
    ),
    define(
        "a preempted holder is forgotten",
        "A claim deletes or resumes its key while the holder that it preempted is still working.",
        _preempted_holder_forgotten,
        LayerRuns("locks", "acquired what .* still hold"),
    ),
    define(
        "a released key is adopted",
        "A lock adopts the key that it could not delete at its last release.",
        _mark_reused,
        LayerRuns("locks", "has fence \\d+ after", seeds=80),
    ),
    define(
        "a lock outlasts its TTL",
        "The key of a dead holder expires a second late.",
        _key_outlasts_ttl,
        LayerRuns("locks", "outlasts its TTL"),
    ),
    define(
        "a leader is announced again",
        "An observer reports the same leader again, for example after a lost connection.",
        _leader_announced_again,
        LayerRuns("locks", "was announced after"),
    ),
    define(
        "confd reads locally",
        "confd renders the stale keys of a lagging member.",
        _local_read,
        LayerRuns("confd", "older than before"),
    ),
    define(
        "a failed run is retried late",
        "A file that failed to render stays outdated for more than 5 s.",
        _failed_run_retried_late,
        LayerRuns("confd", "the file contains|last reloaded with"),
    ),
    define(
        "each change postpones the run",
        "confd waits until no key has changed for 3 s, so frequent changes keep a file outdated.",
        _run_postponed,
        LayerRuns("confd", "the file contains"),
    ),
    define(
        "a failed check waits for reload_retry",
        "A file whose check failed stays outdated for `reload_retry`, although no reload failed.",
        _check_retried_like_reload,
        LayerRuns("confd", "the file contains", seeds=80),
    ),
    define(
        "a failed reload is retried late",
        "A failed reload is retried after twice `reload_retry`.",
        _reload_retried_late,
        LayerRuns("confd", "last reloaded with", seeds=80),
    ),
    define(
        "a failed run is forgotten",
        "A file that failed to render is retried only when a key changes.",
        _failed_run_forgotten,
        LayerRuns("confd", "the file contains|last reloaded with", seeds=80),
    ),
    define(
        "a pending reload is forgotten",
        "A reload that could not start after its file was replaced never runs.",
        _pending_reload_forgotten,
        LayerRuns("confd", "last reloaded with", seeds=80),
    ),
    define(
        "a failed reload is not repeated",
        "Without `reload_retry`, a service whose reload failed once keeps its old file.",
        _failed_reload_not_repeated,
        LayerRuns("confd", "last reloaded with", seeds=80),
    ),
)  # fmt: skip
