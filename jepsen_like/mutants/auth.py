"""Mutants of the rules that keep a server from ignoring auth."""

from typing import Final

from jepsen_like.mutants.mutant import Function, LayerRuns, OneTest, Patch, define, replaces, wraps
from kvraft.core.auth import model
from kvraft.core.auth.model import User
from kvraft.core.replica.reads import Readiness
from kvraft.server.api.access import AccessControl
from kvraft.server.api.keys import Keys
from kvraft.server.api.watch_permission import WatchPermission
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


@replaces(WatchPermission, "is_valid")
def _watch_keeps_its_permission(permission: WatchPermission) -> bool:
    return True


@wraps(AccessControl, "permits")
def _watch_keeps_its_password(
    original: Function, access: AccessControl, admitted: User | None, needed: object
) -> object:
    return original(access, admitted and access.auth.user(admitted.name) or admitted, needed)


def _open_guest() -> list[Patch]:
    return [(model, "GUEST_ROLE", model.ROOT_ROLE._replace(name=model.GUEST))]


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
    define(
        "watch authorized only once", "A watch outlives its permission.",
        _watch_keeps_its_permission, LayerRuns("auth", "has outlived its permission"),
    ),
    define(
        "watch outlives its password", "A new password does not end the user's watches.",
        _watch_keeps_its_password, LayerRuns("auth", "has outlived its permission"),
    ),
    define(
        "guests get full access", "Enabling auth creates the role guest with all permissions.",
        _open_guest,
        OneTest(
            "tests/server/api/test_auth_store.py"
            "::test_enabling_auth_gives_a_missing_guest_no_access_and_keeps_an_existing_one",
            "guests have access",
        ),
    ),
)  # fmt: skip
