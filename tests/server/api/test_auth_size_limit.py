"""The limit on the total size of v2 users and roles."""

import pytest

from kvraft.core.auth import model
from kvraft.core.auth.model import Access, Role, User
from kvraft.core.store.request import Request
from kvraft.server.api import auth_store
from tests.core.auth.members import Log

LIMIT_BYTES = 10_000
LARGE = Access(("/" + "p" * 4000,))  # two roles of this size fit
REFUSED = "auth: Users and roles would exceed"


@pytest.fixture
def log(monkeypatch):
    monkeypatch.setattr(auth_store, "MAX_AUTH_BYTES", LIMIT_BYTES)
    log = Log(2)
    log.members[0].put_user(User("root", "p"))
    return log


def put_role(member, role, authorizer=None):
    problems = []
    member.auth.put_role(role, lambda problem, *_: problems.append(problem), authorizer)
    return problems


def is_refused(problem):
    return problem is not None and problem.status == 403 and problem.text.startswith(REFUSED)


def test_growth_beyond_the_limit_is_refused_before_it_is_proposed(log):
    member = log.members[0]
    for name in "ab":
        assert put_role(member, Role(name, LARGE)) == [None]
    proposed = len(log.requests)
    assert is_refused(*put_role(member, Role("c", LARGE)))
    assert is_refused(*put_role(member, Role("a", grant=Access(write=LARGE.read))))
    assert is_refused(member.put_user(User("u", "p", LARGE.read))[0][0])
    assert is_refused(member.put_user(User("root", grant=LARGE.read))[0][0])
    assert len(log.requests) == proposed
    member.auth.delete_role("a", lambda _: None)
    assert put_role(member, Role("c", LARGE)) == [None]


def test_pending_changes_count_until_they_end(log):
    member = log.members[0]
    member.unavailable = "no leader"
    assert put_role(member, Role("a", LARGE)) == ["no leader"]
    member.unavailable, log.applies_at_once = None, False
    first, second, third = (put_role(member, Role(name, LARGE)) for name in "abc")
    assert is_refused(*third)
    log.applies_at_once = True
    log.apply_all()
    assert first == second == put_role(member, Role("small")) == [None]


@pytest.mark.parametrize("is_still_allowed", [True, False])
def test_a_change_that_its_authorizer_ends_no_longer_counts(log, monkeypatch, is_still_allowed):
    class Client:
        auth_records = 5
        is_allowed = True

        def reauthorize(self, _request, resume):
            if self.is_allowed:
                resume()

    member, client, authorizers, resumed = log.members[0], Client(), [], []
    put_role(member, Role("a", LARGE))
    with monkeypatch.context() as patch:
        patch.setattr(member, "propose", lambda *arguments: authorizers.append(arguments[2]))
        put_role(member, Role("b", LARGE), client)
    assert authorizers[0].auth_records == client.auth_records
    client.is_allowed = is_still_allowed
    authorizers[0].reauthorize(None, lambda: resumed.append(True))
    assert bool(resumed) == is_refused(*put_role(member, Role("c", LARGE))) == is_still_allowed


def test_records_beyond_the_limit_are_applied_and_can_be_shrunk_and_deleted(log):
    member, other = log.members
    member.put_user(User("u", "p", ("a", "b")))
    put_role(member, model.GUEST_ROLE)
    # A member without the limit proposes these.
    for name in "abcdef":
        record = model.role_json(Role(name, Access(LARGE.read, ("/old/one", "/old/two"))))
        other.propose(Request.put_record(model.role_record(name), record), lambda _: None)
    assert member.auth.role("f") is not None
    assert is_refused(*put_role(member, Role("small")))

    assert put_role(member, Role("a", revoke=Access(write=("/old/one",)))) == [None]
    narrower = Role("a", grant=Access(write=("/n",)), revoke=Access(write=("/old/two",)))
    assert put_role(member, narrower) == [None]
    assert member.put_user(User("u", "a longer password"))[0][0] is None
    problems = []
    member.auth.enable(problems.append)
    member.auth.disable(problems.append)
    member.auth.delete_role("b", problems.append)
    member.auth.delete_user("u", problems.append)
    assert problems == [None] * 4
    assert member.store.records() == other.store.records()


@pytest.mark.parametrize("limit", ["MAX_AUTH_BYTES", "MAX_AUTH_RECORDS"])
def test_auth_can_be_enabled_beyond_a_limit(monkeypatch, limit):
    monkeypatch.setattr(auth_store, limit, 0)
    member, problems = Log(1).members[0], []
    assert member.put_user(User("root", "p"))[0][0] is None
    member.auth.enable(problems.append)
    assert problems == [None]
    assert put_role(member, Role("other"))[0].status == 403


def test_the_guest_role_cannot_grow_beyond_the_limit(log):
    member = log.members[0]
    for name in ("a", "guest"):
        assert put_role(member, Role(name, LARGE)) == [None]
    assert is_refused(*put_role(member, Role("guest", grant=Access(write=LARGE.read))))
