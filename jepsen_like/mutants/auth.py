"""Mutants of the rules that keep a server from ignoring auth."""

from typing import Final

from jepsen_like.mutants.mutant import Function, LayerRuns, OneTest, Patch, define, replaces, wraps
from kvraft.core.auth import model
from kvraft.core.auth.model import User
from kvraft.core.replica.reads import Readiness
from kvraft.server.api import auth_store
from kvraft.server.api.access import AccessControl
from kvraft.server.api.keys import Keys
from kvraft.server.api.watch_permission import WatchPermission
from kvraft.server.observer.replica import ObserverState
from kvraft.server.runtime.member import Member
from kvraft.server.v3 import administrators
from kvraft.server.v3.backend import Backend
from kvraft.server.v3.call import Call
from kvraft.tools.admin import etcd_import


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


@replaces(Backend, "is_closed")
def _v3_stays_open(backend: Backend) -> bool:
    return False


@wraps(Call, "_is_shut_out")
def _admitted_call_stays_open(original: Function, call: Call) -> bool:
    return not call._has_begun and bool(original(call))


@wraps(Member, "submit_v3")
def _v3_write_is_authorized_once(original: Function, *args: object, timed: bool) -> None:
    original(*args[:-1], None, timed=timed)


@replaces(administrators, "is_password")
async def _token_needs_no_password(*_: object) -> bool:
    return True


@replaces(etcd_import, "_revoke_missing_roles")
def _import_keeps_missing_roles(records: dict[bytes, bytes]) -> list[str]:
    return []


def _long_passwords() -> list[Patch]:
    return [(auth_store, "MAX_PASSWORD_BYTES", 1 << 20)]


def _closed_api(test: str) -> OneTest:
    return OneTest(f"tests/server/v3/test_closed_api.py::{test}", "expected an error")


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
    define(
        "v3 open beside v2 auth", "v2 auth alone does not close the v3 API.", _v3_stays_open,
        _closed_api("test_a_member_denies_anonymous_calls_before_the_log"),
    ),
    define(
        "v3 call admitted only once", "An open call outlives the closing of the v3 API.",
        _admitted_call_stays_open,
        _closed_api("test_open_calls_get_nothing_once_the_api_is_closed"),
    ),
    define(
        "v3 write overtakes v2 auth", "A member that has missed the closing of v3 can write.",
        _v3_write_is_authorized_once,
        _closed_api("test_a_member_that_has_missed_the_closing_denies_writes_and_quorum_reads"),
    ),
    define(
        "v2 token without a password", "The name of an administrator opens the closed v3 API.",
        _token_needs_no_password,
        _closed_api("test_only_the_current_password_of_an_administrator_opens_the_api"),
    ),
    define(
        "import keeps deleted roles", "A user from etcd inherits a new role with an old name.",
        _import_keeps_missing_roles,
        OneTest(
            "tests/tools/admin/test_etcd_import.py::test_users_lose_the_roles_that_etcd_deleted",
            "a deleted role is still granted",
        ),
    ),
    define(
        "long password accepted", "A new password may have bytes that bcrypt ignores.",
        _long_passwords,
        OneTest(
            "tests/server/api/test_auth_store.py::test_a_password_above_72_bytes_cannot_be_set",
            "AuthError",
        ),
    ),
)  # fmt: skip
