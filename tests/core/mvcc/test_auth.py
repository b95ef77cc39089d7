"""Users, roles and tokens in the state machine, and the permissions that commands need."""

import random

import pytest

from kvraft.core.mvcc import auth, errors
from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.slices import SLICE_US, finish
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.store.store import Store
from tests.core.mvcc.drive import apply, command, encode, keys_of, with_empty_tree

ROOT, APP = m.Caller("root"), m.Caller("app")
DENIED = errors.PERMISSION_DENIED[1]


def change(store, action, user="", role="", permission=None):
    return command(store, caller=ROOT, auth=m.AuthChange(action, user, role, "hash", permission))


def protected(*roles):
    """The user `app` has one role for each list of permissions. Lease 1 has the key `secret`."""
    store = MvccStore()
    for lease in (1, 2):
        command(store, grant=m.LeaseGrantRequest(60, lease))
    command(store, put=m.PutRequest(b"secret", b"v", 1))
    for user in ("root", "app"):
        change(store, m.USER_ADD, user)
    change(store, m.USER_GRANT_ROLE, "root", "root")
    for number, permissions in enumerate(roles):
        change(store, m.ROLE_ADD, role=str(number))
        change(store, m.USER_GRANT_ROLE, "app", str(number))
        for permission in permissions:
            change(store, m.ROLE_GRANT_PERMISSION, "", str(number), m.Permission(*permission))
    change(store, m.AUTH_ENABLE)
    return store


def chunks(store):
    return list(with_empty_tree(store).snapshot().chunks(10))


def permits(check, *arguments):
    try:
        check(*arguments)
    except RpcError:
        return False
    return True


@pytest.mark.parametrize("seed", range(40))
def test_the_union_of_roles_must_cover_every_key_of_an_interval_or_lease(seed):
    rng = random.Random(seed)
    bounds = [b"a", b"a\0", b"b", b"b\0", b"c", b"c\0", b"d"]
    universe = [key + suffix for key in bounds for suffix in (b"", b"\0")]

    def interval():
        key = rng.choice(bounds)
        return key, rng.choice([b"", b"\0", *(end for end in bounds if end > key)])

    def keys(key, end):
        return {k for k in universe if (k >= key and (end == b"\0" or k < end)) or k == key}

    roles = [{interval(): rng.randrange(3) for _ in range(3)} for _ in range(2)]
    store = protected(*([(access, *each) for each, access in role.items()] for role in roles))
    attached = set(rng.sample(universe, 2))
    for key in attached:
        command(store, caller=ROOT, put=m.PutRequest(key, lease=2))
    for access in (m.READ, m.WRITE):
        granted = [each for role in roles for each in role if role[each] in (access, m.READWRITE)]
        allowed = set().union(*(keys(*each) for each in granted))
        rights = store.rights(APP)
        assert permits(rights.require_lease, access, 2) == (attached <= allowed)
        for wanted in (interval() for _ in range(20)):
            assert permits(rights.require_range, access, *wanted) == (keys(*wanted) <= allowed)


OWN_PUT = m.RequestOp(request_put=m.PutRequest(b"own"))
FORBIDDEN_OPS = [
    m.RequestOp(m.RangeRequest(b"secret")),
    m.RequestOp(m.RangeRequest(b"own", b"\0", count_only=True)),
    m.RequestOp(request_put=m.PutRequest(b"read-only")),
    m.RequestOp(request_put=m.PutRequest(b"write-only", prev_kv=True)),
    m.RequestOp(request_put=m.PutRequest(b"write-only", lease=1)),
    m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"secret")),
    m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"write-only", prev_kv=True)),
    m.RequestOp(request_txn=m.TxnRequest([m.Compare(key=b"write-only")])),
]


@pytest.fixture
def store():
    return protected([(m.READWRITE, b"own"), (m.READ, b"read-only"), (m.WRITE, b"write-only")])


@pytest.mark.parametrize("op", FORBIDDEN_OPS)
@pytest.mark.parametrize("responds", [True, False], ids=["proposer", "other member"])
def test_a_txn_is_checked_in_both_branches_at_every_depth(store, op, responds):
    for _ in range(3):
        for txn in (m.TxnRequest([], [OWN_PUT, op]), m.TxnRequest([], [OWN_PUT], [op])):
            assert apply(store, encode(caller=APP, txn=txn), responds=responds) == DENIED
        op = m.RequestOp(request_txn=m.TxnRequest([], [], [op]))
    assert keys_of(store) == [b"secret"]


@pytest.mark.parametrize(
    "request_",
    [
        {"put": m.PutRequest(b"own", lease=1)},
        {"delete_range": m.DeleteRangeRequest(b"own", b"p")},
        {"revoke": m.LeaseRef(1)},
        {"keep_alive": m.LeaseRef(1)},
        {"compaction": m.CompactionRequest(2)},
        {"alarm": m.AlarmRequest(m.ALARM_ACTIVATE, 7, m.NOSPACE)},
        {"auth": m.AuthChange(m.USER_GRANT_ROLE, "app", "root")},
    ],
    ids=lambda request: next(iter(request)),
)
def test_a_denied_command_changes_nothing(store, request_):
    before = chunks(store)
    assert command(store, caller=APP, **request_) == DENIED
    assert command(store, caller=m.Caller("stranger"), **request_) == DENIED
    assert command(store, **request_) == errors.USER_EMPTY[1]
    assert chunks(store) == before
    assert not isinstance(command(store, caller=ROOT, **request_), str)


@pytest.mark.parametrize("action", [m.ROLE_REVOKE_PERMISSION, m.ROLE_GRANT_PERMISSION])
def test_a_revoked_or_narrowed_permission_ends_at_once(store, action):
    assert permits(store.rights(APP).require_range, m.WRITE, b"own")
    change(store, action, "", "0", m.Permission(m.READ, b"own"))
    require = store.rights(APP).require_range
    assert not permits(require, m.WRITE, b"own")
    assert permits(require, m.READ, b"own") == (action == m.ROLE_GRANT_PERMISSION)
    assert permits(require, m.WRITE, b"write-only")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((m.USER_ADD, ""), errors.USER_EMPTY),  # the name of anonymous callers
        ((m.USER_ADD, "app"), errors.USER_EXISTS),
        ((m.ROLE_ADD, "", ""), errors.ROLE_EMPTY),
        ((m.ROLE_ADD, "", "0"), errors.ROLE_EXISTS),
        ((m.USER_GRANT_ROLE, "app", "future"), errors.ROLE_NOT_FOUND),
        ((m.USER_REVOKE_ROLE, "app", "root"), errors.ROLE_NOT_GRANTED),
        ((m.ROLE_REVOKE_PERMISSION, "", "0", m.Permission()), errors.PERMISSION_NOT_GRANTED),
    ],
)
def test_an_auth_change_with_a_wrong_name_is_rejected(store, arguments, error):
    assert change(store, *arguments) == error.message


def test_no_token_outlasts_a_period_without_auth(store):
    login = m.TokenUse(b"digest", 10, True)
    command(store, caller=APP, token=login)
    assert store.auth.tokens
    change(store, m.AUTH_DISABLE)
    assert command(store, caller=APP, token=login) == errors.AUTH_NOT_ENABLED.message
    change(store, m.AUTH_ENABLE)
    renewal = login._replace(is_new=False)
    assert command(store, caller=APP, token=renewal) == errors.INVALID_TOKEN.message


def test_each_password_has_its_own_revision():
    store, revisions = MvccStore(), {0}  # 0 stands for a certificate, and matches any password
    for action in (m.USER_ADD, m.USER_CHANGE_PASSWORD, m.USER_CHANGE_PASSWORD):
        change(store, action, "app")
        revisions.add(store.auth.users["app"].password_revision)
    assert len(revisions) == 4


def test_leases_reveal_keys_only_to_their_readers_and_expire_without_a_user(store):
    assert finish(store.time_to_live(m.LeaseTimeToLiveRequest(1), 0, APP)).ttl == 60
    assert not permits(finish, store.time_to_live(m.LeaseTimeToLiveRequest(1, True), 0, APP))
    assert not permits(finish, store.list_leases(APP))
    for log_ns in (1, 61 * 10**9):
        store.leases.advance(log_ns)
    for expiry in store.expiry_commands(61 * 10**9):
        apply(store, expiry)
    assert keys_of(store) == []


@pytest.mark.parametrize("actions", [[m.USER_CHANGE_PASSWORD], [m.USER_DELETE, m.USER_ADD]])
def test_a_command_in_flight_is_rejected_after_its_password_is_replaced(store, actions):
    caller = m.Caller("app", store.auth.users["app"].password_revision)
    assert command(store, caller=caller, grant=m.LeaseGrantRequest(5, 3)).id == 3
    for action in actions:
        change(store, action, "app")
    assert command(store, caller=caller, grant=m.LeaseGrantRequest(5, 4)) == errors.INVALID_TOKEN[1]


@pytest.mark.ci
def test_tokens_are_limited_and_renewal_does_not_revive_an_expired_one(store):
    def use(digest, *, is_new=True):
        return command(store, caller=APP, token=m.TokenUse(digest, 10, is_new))

    use(b"old")
    store.leases.advance(10)
    use(b"first")
    assert use(b"old", is_new=False) == errors.INVALID_TOKEN[1]
    for number in range(auth.MAX_TOKENS):
        store.auth.use_token(m.TokenUse(b"%d" % number, 10, True), APP, 10)
    assert (len(store.auth.tokens), next(iter(store.auth.tokens))) == (auth.MAX_TOKENS, b"0")
    change(store, m.AUTH_DISABLE)
    assert not store.auth.tokens


def test_users_and_roles_are_limited_in_size(store):
    name = "x" * (auth.MAX_RECORD_BYTES - 1000)
    assert change(store, m.USER_ADD, name * 2) == errors.AUTH_RECORD_TOO_LARGE[1]
    outcomes = [change(store, m.ROLE_ADD, role=f"{name}{number}") for number in range(33)]
    assert outcomes[-1] == errors.TOO_MANY_AUTH_RECORDS[1] != outcomes[-2]
    change(store, m.ROLE_DELETE, role=f"{name}0")
    assert not isinstance(change(store, m.USER_ADD, name), str)


def test_a_snapshot_has_users_roles_and_tokens_as_of_its_start(store):
    command(store, caller=APP, token=m.TokenUse(b"digest", 10, True))
    expected, view = chunks(store), with_empty_tree(store).snapshot()
    change(store, m.ROLE_DELETE, role="0")
    assert command(store, caller=APP, put=m.PutRequest(b"own")) == DENIED
    copy = Store.restore(view.chunks(10)).v3
    assert chunks(copy) == expected
    assert copy.auth.tokens == store.auth.tokens != {}
    assert command(copy, caller=APP, put=m.PutRequest(b"own")).header.revision == 3
    assert command(copy, caller=APP, put=m.PutRequest(b"secret")) == DENIED


def test_deleting_a_role_visits_only_its_holders():
    class UnlistableUsers(dict):
        __iter__ = values = items = None

    store = protected([], [])
    for user in ("revoked", "deleted"):
        change(store, m.USER_ADD, user)
        change(store, m.USER_GRANT_ROLE, user, "0")
    change(store, m.USER_REVOKE_ROLE, "revoked", "0")
    change(store, m.USER_DELETE, "deleted")
    restored = Store.restore(chunks(store)).v3
    for each in (store, restored):
        each.auth.users = UnlistableUsers(each.auth.users)
        change(each, m.ROLE_DELETE, role="0")
        assert each.auth.users["app"].roles == ("1",)
        each.auth.users = dict(dict.items(each.auth.users))
    assert store.auth._size_bytes == Store.restore(chunks(store)).v3.auth._size_bytes


def test_each_renewal_of_a_batch_is_authorized(store):
    for _ in range(100):  # more than a slice
        assert command(store, caller=ROOT, keep_alive=m.LeaseRef(1)).ttl == 60
    assert command(store, caller=APP, keep_alive=m.LeaseRef(1)) == DENIED
    assert command(store, caller=APP, keep_alive=m.LeaseRef(99)).ttl == 0
    assert command(store, caller=APP, keep_alive=m.LeaseRef(1)) == DENIED
    assert store.leases.renewals == 100


def test_a_revoked_role_ends_a_run_of_renewals():
    store = protected([(m.WRITE, b"secret")])
    for _ in range(3):
        assert command(store, caller=APP, keep_alive=m.LeaseRef(1)).ttl == 60
    change(store, m.USER_REVOKE_ROLE, "app", "0")
    assert command(store, caller=APP, keep_alive=m.LeaseRef(1)) == DENIED


def test_only_users_may_read_the_ttl_of_a_lease(store):
    assert not permits(finish, store.time_to_live(m.LeaseTimeToLiveRequest(1), 0))


def test_a_revoked_role_ends_a_listing_of_leases(store):
    change(store, m.USER_GRANT_ROLE, "app", "root")
    for lease in range(3, SLICE_US + 2):
        store.leases.renew(lease, 60)
    command(store, caller=ROOT, put=m.PutRequest(b"secret", lease=SLICE_US + 1))
    listing = store.list_leases(APP)
    next(listing)
    change(store, m.USER_REVOKE_ROLE, "app", "root")
    assert not permits(finish, listing)


def test_a_store_that_drops_its_keys_still_checks_permissions(store):
    require = store.without_keys().rights(APP).require_range
    assert permits(require, m.READ, b"own")
    assert not permits(require, m.READ, b"secret")
