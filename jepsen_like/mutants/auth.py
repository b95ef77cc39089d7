"""Mutants of the rules that keep a server from ignoring auth."""

from __future__ import annotations

from typing import Final

from jepsen_like.mutants.mutant import Function, LayerRuns, define, replaces, wraps
from kvraft.core.replica.reads import Readiness
from kvraft.server.api.keys import Keys
from kvraft.server.observer.replica import ObserverState


@wraps(Keys, "_propose")
def _held_write_keeps_its_verdict(original: Function, keys: Keys, *args: object) -> None:
    if keys._service.accepting():
        original(keys, *args)
    else:
        keys._startup.hold(lambda: original(keys, *args), args[-1])  # type: ignore[arg-type]


@wraps(Readiness, "accepting")
def _serves_without_a_leader(original: Function, readiness: Readiness) -> bool:
    return bool(original(readiness)) or (readiness.is_unconfirmed() and readiness.has_replayed())


@replaces(ObserverState, "accepting")
def _observer_serves_any_copy(state: ObserverState) -> bool:
    return True


_LEAK_AT_MEMBER: Final = r"at m\d .* has received the protected value"

MUTANTS: Final = (
    define(
        "held write not authorized again", "A write that has waited keeps its earlier permission.",
        _held_write_keeps_its_verdict, LayerRuns("auth", "has changed a protected key"),
    ),
    define(
        "unconfirmed member serves", "A member that finds no leader serves the data that it has.",
        _serves_without_a_leader, LayerRuns("auth", "has not found an existing key"),
        LayerRuns("auth", _LEAK_AT_MEMBER),
    ),
    define(
        "unconfirmed observer serves", "An observer serves before a source has confirmed its copy.",
        _observer_serves_any_copy, LayerRuns("auth", r"at o\d .* has not found an existing key"),
    ),
)  # fmt: skip
