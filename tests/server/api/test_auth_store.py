"""Users and roles in the log: indices, conflicts, caches and what is logged."""

import logging
import random
from collections.abc import Callable

import pytest

from kvraft.core.auth import model
from kvraft.core.auth.model import Access, AuthError, Role, User
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.server.api import auth_store as module
from kvraft.server.api.auth_store import Busy
from tests.core.auth.members import Log, Member


@pytest.fixture
def member() -> Member:
    return Log(1).members[0]


def take_over(member: Member) -> None:
    """Replace the store with a restored copy, as a received snapshot does."""
    old, member.store = member.store, Store.restore(member.store.snapshot().chunks(100))
    member.store.take_over(old)


def error_of(change: Callable[..., None], *what: str) -> object:
    """Return the error of a change that completes immediately, or None."""
    errors: list[object] = []
    change(*what, errors.append)
    (only,) = errors
    return only


def put_role(member: Member, role: Role) -> list[tuple[object, Role | None, bool]]:
    results: list[tuple[object, Role | None, bool]] = []
    member.auth.put_role(role, lambda *result: results.append(result))
    return results


def text_of(error: object) -> str:
    assert isinstance(error, AuthError), error
    return error.text


def test_first_auth_change_creates_the_initial_records(member: Member) -> None:
    assert member.put_user(User("u", "p")) == [(None, User("u", "hash of p"), True)]
    assert member.store.index == 5
    assert member.store.records() == {
        b"/2": b"",
        b"/2/users": b"",
        b"/2/roles": b"",
        b"/2/enabled": b"false",
        b"/2/users/u": b'{"user":"u","password":"hash of p","roles":null}',
    }
    member.put_user(User("v", "p"))
    assert member.store.index == 6


def test_deleting_an_unknown_user_creates_the_initial_records_once(member: Member) -> None:
    assert text_of(error_of(member.auth.delete_user, "u")) == "auth: User u does not exist"
    assert member.store.index == 4
    assert text_of(error_of(member.auth.delete_user, "u")) == "auth: User u does not exist"
    assert member.store.index == 4


def test_invalid_change_writes_nothing(member: Member) -> None:
    assert member.put_user(User("u"))[0][0]
    assert member.put_user(User("u", grant=("r",)))[0][0]
    assert put_role(member, Role("root"))[0][0]
    assert put_role(member, Role("r", grant=Access(("/a",), None)))[0][0]
    assert (
        text_of(error_of(member.auth.enable)) == "auth: No root user available, please create one"
    )
    assert text_of(error_of(member.auth.disable)) == "auth: already disabled"
    assert (member.store.index, member.passwords.hashed) == (0, 0)


def test_a_password_above_72_bytes_cannot_be_set() -> None:
    member, longest = Log(1).members[0], "\u00e9" * 36
    for _ in range(2):  # a new user, and then a change
        before = member.store.index
        [(error, _, _)] = member.put_user(User("u", longest + "x"))
        assert "more than 72 bytes" in text_of(error)
        assert member.store.index == before
        member.put_user(User("u", longest))
        assert member.auth.user("u").password == f"hash of {longest}"


def test_missing_initial_records_are_created(member: Member) -> None:
    member.store.apply(Request(Op.PUT_RECORD, b"/2", b"", directory=True))
    member.store.apply(Request(Op.PUT_RECORD, b"/2/roles", b"", directory=True))
    member.put_user(User("u", "p"))
    assert member.store.index == 5
    assert all(member.store.get_record(name) is not None for name, _ in model.FIRST_RECORDS)


def test_enabling_auth_gives_a_missing_guest_no_access_and_keeps_an_existing_one() -> None:
    member = Log(1).members[0]
    member.put_user(User("root", "p"))
    empty = b'{"role":"guest","permissions":{"kv":{"read":[],"write":[]}}}'
    for _ in range(2):
        assert error_of(member.auth.enable) is None
        assert member.store.get_record(b"/2/roles/guest") == empty, "guests have access"
        assert error_of(member.auth.delete_role, "guest") is None
        assert error_of(member.auth.disable) is None
    reader = Role("guest", Access(("/*",), ()))
    put_role(member, reader)
    assert error_of(member.auth.enable) is None
    assert member.auth.role("guest") == reader


def test_enabling_auth_creates_the_guest_role_once(
    member: Member, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "kvraft.auth")
    assert member.auth.guarded, "nothing is known yet"
    assert not member.auth.enabled
    assert not member.auth.guarded
    member.put_user(User("root", "p"))
    assert error_of(member.auth.enable) is None
    assert (member.auth.guarded, member.auth.enabled) == (True, True)
    assert member.auth.role("guest") == model.GUEST_ROLE
    assert member.store.index == 7
    assert text_of(error_of(member.auth.enable)) == "auth: already enabled"
    assert text_of(error_of(member.auth.delete_user, "root")) == (
        "auth: Cannot delete root user while auth is enabled."
    )
    assert error_of(member.auth.disable) is None
    assert member.auth.guarded, "re-evaluated lazily"
    assert not member.auth.enabled
    assert error_of(member.auth.enable) is None
    assert error_of(member.auth.disable) is None
    assert error_of(member.auth.delete_user, "root") is None
    assert member.store.index == 11
    assert [(record.levelno, record.getMessage()) for record in caplog.records] == [
        (25, "created user root"),
        (20, "no guest role access found, creating default"),
        (25, "created new role guest"),
        (25, "auth: enabled auth"),
        (25, "auth: disabled auth"),
        (25, "auth: enabled auth"),
        (25, "auth: disabled auth"),
        (25, "deleted user root"),
    ]
    assert {record.name for record in caplog.records} == {"kvraft.auth"}


def test_changes_are_logged(member: Member, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "kvraft.auth")
    member.put_user(User("bob", "p"))
    member.put_user(User("bob", grant=("r",)))
    put_role(member, Role("r"))
    put_role(member, Role("r", grant=Access(("/a",), None)))
    assert error_of(member.auth.delete_role, "r") is None
    assert text_of(error_of(member.auth.delete_role, "r")) == "auth: Role r doesn't exist."
    kept = error_of(member.auth.delete_role, "root")
    assert text_of(kept) == "auth: Cannot modify role root: is root role."
    assert [record.getMessage() for record in caplog.records] == [
        "created user bob",
        "updated user bob",
        "created new role r",
        "updated role r",
        "updated user bob",
        "deleted role r",
    ]


def test_a_parsed_record_is_kept_until_it_changes(member: Member) -> None:
    member.put_user(User("u", "p"))
    member.put_user(User("v", "p"))
    put_role(member, Role("r", Access(("/a",), None)))
    auth = member.auth
    before = auth.user("u"), auth.user("v"), auth.role("r"), auth.rules("r")
    assert auth.user("u") is before[0]
    assert auth.rules("r") is before[3]
    member.put_user(User("u", "q"))
    assert auth.user("u") == User("u", "hash of q", ())
    assert auth.user("v") is before[1]
    put_role(member, Role("r", grant=Access(("/b",), None)))
    rules = auth.rules("r")
    assert rules is not None
    assert rules.allow(b"/b", write=False, recursive=False)
    auth.delete_role("r", lambda _: None)
    assert (auth.role("r"), auth.rules("r")) == (None, None)
    assert auth.role("root") is model.ROOT_ROLE
    for name in ("nobody", "\udcff"):
        assert auth.user(name) is None
    assert set(auth._users) == {"u", "v"}, "unknown names are not cached"


def test_received_snapshot_invalidates_the_cache(member: Member) -> None:
    member.put_user(User("root", "p"))
    user = member.auth.user("root")
    assert not member.auth.enabled
    take_over(member)
    assert member.auth.guarded, "it may have been switched on meanwhile"
    assert not member.auth.enabled
    assert member.auth.user("root") == user
    assert member.auth.user("root") is not user
    assert error_of(member.auth.enable) is None
    assert member.auth.enabled, "the successor reports its changes, too"


def test_changes_report_an_unavailable_cluster(member: Member) -> None:
    member.unavailable = Unavailable("etcdserver: request timed out")
    assert member.put_user(User("root", "p")) == [(member.unavailable, None, False)]
    member.unavailable = None
    member.put_user(User("root", "p"))
    member.unavailable = Unavailable("etcdserver: request timed out")
    assert member.put_user(User("root", "q")) == [(member.unavailable, None, False)]
    assert error_of(member.auth.enable) is member.unavailable
    assert not member.auth.enabled


def test_change_fails_with_busy_when_the_hash_queue_is_full(member: Member) -> None:
    member.passwords.busy = True
    ((rejected, _, _),) = member.put_user(User("u", "p"))
    assert isinstance(rejected, Busy)
    assert member.store.index == 0


def test_number_of_users_and_roles_is_limited(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_AUTH_RECORDS", 5)
    member.put_user(User("u", "p"))
    assert text_of(member.put_user(User("v", "p"))[0][0]).startswith("auth: There are too many")
    assert text_of(put_role(member, Role("r"))[0][0]).startswith("auth: There are too many")
    assert member.put_user(User("u", "q"))[0][0] is None


# --- several members ---------------------------------------------------------------------------


def test_concurrent_grants_are_both_kept() -> None:
    log = Log(2)
    first, second = log.members
    first.put_user(User("u", "p"))
    put_role(first, Role("r"))
    log.applies_at_once = False
    users = [m.put_user(User("u", grant=(f"r{n}",))) for n, m in enumerate(log.members)]
    roles = [
        put_role(m, Role("r", grant=Access((f"/{n}",), None))) for n, m in enumerate(log.members)
    ]
    log.apply_all()
    user = User("u", "hash of p", ("r0", "r1"))
    assert [result[0] for result in users] == [
        (None, User("u", "hash of p", ("r0",)), False),
        (None, user, False),
    ]
    assert first.auth.user("u") == second.auth.user("u") == user
    assert roles[1][0][1] == second.auth.role("r") == Role("r", Access(("/0", "/1"), ()))
    assert first.store.digest() == second.store.digest()


def test_second_of_two_identical_changes_is_rejected() -> None:
    log = Log(2)
    first, second = log.members
    log.applies_at_once = False
    created = [member.put_user(User("u", "p", ("r",))) for member in log.members]
    log.apply_all()
    assert created[0][0][0] is None
    assert text_of(created[1][0][0]) == "auth: User u already exists."
    granted = [member.put_user(User("u", grant=("x",))) for member in log.members]
    log.apply_all()
    assert granted[0][0][0] is None
    assert text_of(granted[1][0][0]) == "auth: Granting duplicate role x for user u"
    deleted: list[object] = []
    for member in log.members:
        member.auth.delete_user("u", deleted.append)
    log.apply_all()
    assert deleted[0] is None
    assert text_of(deleted[1]) == "auth: User u does not exist"
    assert first.store.index == second.store.index == 7


def test_second_concurrent_enable_is_rejected() -> None:
    log = Log(2)
    log.members[0].put_user(User("root", "p"))
    log.applies_at_once = False
    errors: list[object] = []
    for member in log.members:
        member.auth.enable(errors.append)
    log.apply_all()
    assert errors[0] is None
    assert text_of(errors[1]) == "auth: already enabled"
    assert all(member.auth.enabled for member in log.members)


def test_change_fails_with_busy_after_repeated_conflicts(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_RECORD_ATTEMPTS", 3)
    member.put_user(User("u", "p"))
    member.log.applies_at_once = False
    results = member.put_user(User("u", grant=("r",)))
    for number in range(3):
        assert not results
        document = b'{"user":"u","password":"%d"}' % number
        member.store.apply(Request(Op.PUT_RECORD, b"/2/users/u", document))
        member.apply(len(member.log.requests))
    assert isinstance(results[0][0], Busy)


@pytest.mark.parametrize("seed", range(20))
def test_no_concurrent_grant_is_lost(seed: int) -> None:
    """Any number of grants, on any members, applied in any batches."""
    rng = random.Random(seed)
    log = Log(3)
    log.members[0].put_user(User("u", "p"))
    log.applies_at_once = False
    results = []
    expected = set()
    for number in range(30):
        name = f"r{number}"
        expected.add(name)
        results.append(rng.choice(log.members).put_user(User("u", grant=(name,))))
        if rng.random() < 0.3:
            member = rng.choice(log.members)
            member.apply(rng.randint(member.applied, len(log.requests)))
    log.apply_all()
    assert [result[0][0] for result in results] == [None] * 30, f"seed {seed}"
    for member in log.members:
        user = member.auth.user("u")
        assert user is not None
        assert set(user.roles or ()) == expected, f"seed {seed}"


def test_snapshot_without_a_role_ends_its_cached_permissions(member: Member) -> None:
    put_role(member, Role("r", Access(("/a",), None)))
    assert member.auth.rules("r") is not None
    old, member.store = member.store, Store()
    member.store.take_over(old)
    assert member.auth.rules("r") is None


def test_change_is_proposed_only_after_its_client_is_authorized_again(member: Member) -> None:
    waiting: list[Callable[[], None]] = []

    class Authorizer:
        def reauthorize(self, request: None, resume: Callable[[], None]) -> None:
            waiting.append(resume)

    member.auth.put_user(User("u", "p"), lambda *_: None, Authorizer())
    assert member.auth.user("u") is None
    waiting.pop()()
    assert member.auth.user("u") is not None


def test_deleted_user_leaves_no_record(member: Member) -> None:
    member.put_user(User("u", "p"))
    assert error_of(member.auth.delete_user, "u") is None
    assert model.user_record("u") not in member.store.records()
