"""Mutants of the rules that keep a server without data from ignoring auth."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from unittest.mock import patch

from jepsen_like.mutants.mutant import Function, LayerRuns, Patch, define, replaces, wraps
from kvraft.core.replica.reads import Readiness
from kvraft.server.api.held_watch import HeldWatch
from kvraft.server.api.keys import Keys
from kvraft.server.feed import feeds


@wraps(Keys, "_propose")
def _held_write_keeps_its_verdict(original: Function, keys: Keys, *args: object) -> None:
    if keys._service.accepting():
        original(keys, *args)
    else:
        keys._startup.hold(lambda: original(keys, *args), args[-1])  # type: ignore[arg-type]


@wraps(Readiness, "auth_is_current")
def _readiness_latches(original: Function, readiness: Readiness) -> bool:
    is_current = bool(original(readiness))
    readiness._auth_is_current |= is_current
    return is_current


@replaces(HeldWatch, "hold")
def _watch_is_not_held(watch: HeldWatch) -> None:
    pass


@replaces(HeldWatch, "withholds_events")
def _only_an_empty_store_withholds(watch: HeldWatch) -> bool:
    return watch._began_empty


def _ignores_replay(owner: type, name: str) -> Callable[[], list[Patch]]:
    """During this method, `is_replaying` is False."""

    def method(original: Function, *args: object) -> object:
        with patch.object(Readiness, "is_replaying", lambda _: False):
            return original(*args)

    return wraps(owner, name)(method)


@wraps(feeds.Feeds, "_source")
def _observer_replays_the_log(original: Function, source: feeds.Feeds, feed: feeds.Feed) -> object:
    if source._replica.readiness.is_replaying():
        return original(source, feed)
    with patch.object(feeds, "FIRST_TERM", -1):
        return original(source, feed)


_LEAK_AT_MEMBER: Final = r"at m\d .* has received the protected value"
_LEAK_AT_OBSERVER: Final = r"at o\d .* has received the protected value"

MUTANTS: Final = (
    define(
        "held write not authorized again", "A write that has waited keeps its earlier permission.",
        _held_write_keeps_its_verdict, LayerRuns("auth", "has changed a protected key"),
    ),
    define(
        "readiness of an empty store kept",
        "A member that has served its empty store keeps serving during its refill.",
        _readiness_latches, LayerRuns("auth", "has not found an existing key"),
    ),
    define(
        "watch of an empty store not held",
        "A watch that began on an empty store is never authorized.",
        _watch_is_not_held, LayerRuns("auth", f"wait=true.* {_LEAK_AT_MEMBER}"),
    ),
    define(
        "watch of an outdated store not held",
        "A watch keeps its events while its member catches up with a change of auth.",
        _only_an_empty_store_withholds, LayerRuns("auth", "which was written under auth"),
    ),
    define(
        "old states served", "A member that loses its leader during a refill serves that state.",
        _ignores_replay(Readiness, "_may_serve_without_leader"), LayerRuns("auth", _LEAK_AT_MEMBER),
    ),
    define(
        "empty observer replays the log", "An observer without data gets no snapshot.",
        _observer_replays_the_log, LayerRuns("auth", _LEAK_AT_OBSERVER),
    ),
    define(
        "old state sent to an observer", "A member feeds an empty observer during its own refill.",
        _ignores_replay(feeds.Feeds, "_source"), LayerRuns("auth", _LEAK_AT_OBSERVER),
    ),
)  # fmt: skip
