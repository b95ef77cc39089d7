"""A forecast of a renewal equals the response of the store that applies the same commands."""

import random

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.lease_forecast import MAX_NEW_KEYS, LeaseForecast
from kvraft.core.mvcc.slices import LONG_TXN_FIELDS
from kvraft.core.mvcc.store import MvccStore
from tests.core.mvcc.drive import QUOTA_BYTES, apply, command, encode

ROOT, USER = m.Caller("root"), m.Caller("user")
PERMISSION = m.Permission(m.READWRITE, b"own")
AUTH_SETUP = (
    m.AuthChange(m.USER_ADD, "root"),
    m.AuthChange(m.USER_GRANT_ROLE, "root", "root"),
    m.AuthChange(m.USER_ADD, "user"),
    m.AuthChange(m.ROLE_ADD, role="role"),
    m.AuthChange(m.ROLE_GRANT_PERMISSION, role="role", permission=PERMISSION),
    m.AuthChange(m.USER_GRANT_ROLE, "user", "role"),
    m.AuthChange(m.AUTH_ENABLE),
)


def random_command(rng, quota_bytes):
    lease = m.LeaseRef(rng.randint(1, 3))
    put = m.PutRequest(rng.choice((b"own", b"other")), b"value", lease.id)
    weighted = [
        (30, {"keep_alive": lease}),
        (15, {"grant": m.LeaseGrantRequest(rng.randint(1, 3), lease.id)}),
        (15, {"expire": lease}),
        (5, {"revoke": lease}),
        (5, {"put": put}),
        (5, {"txn": m.TxnRequest(success=[m.RequestOp(request_put=put)])}),
        (3, {"delete_range": m.DeleteRangeRequest(put.key)}),
        (1, {"alarm": m.AlarmRequest(m.ALARM_ACTIVATE, 7, m.NOSPACE)}),
        (1, {"auth": m.AuthChange(m.ROLE_DELETE, role="role")}),
    ]
    weights, requests = zip(*weighted, strict=True)
    [request] = rng.choices(requests, weights)
    return encode(quota_bytes, caller=rng.choice((ROOT, USER)), **request)


@pytest.mark.parametrize("quota_bytes", [QUOTA_BYTES, 6000])
@pytest.mark.parametrize("auth", [(), AUTH_SETUP], ids=["without auth", "with auth"])
def test_forecast_equals_the_applied_response(auth, quota_bytes):
    forecast_ttls = set()
    for seed in range(40):
        rng, stalled, current = random.Random(seed), MvccStore(), MvccStore()
        prefix = [encode(auth=change) for change in auth]
        for payload in prefix + [random_command(rng, quota_bytes) for _ in range(10)]:
            apply(stalled, payload)
            apply(current, payload)
        forecast, unapplied = LeaseForecast(stalled), []
        for step in range(1, 40):
            for leases in (forecast.leases, current.leases):
                leases.advance(step * 300_000_000)
            payload = random_command(rng, quota_bytes)
            expected, response = apply(current, payload), forecast.follow(payload)
            if response is not None:
                assert response._replace(header=None) == expected._replace(header=None), seed
                forecast_ttls.add(response.ttl)
            unapplied.append((step, payload))
            if seed % 2 and rng.random() < 0.6:  # the store follows at a distance
                earlier, payload = unapplied.pop(0)
                stalled.leases.advance(earlier * 300_000_000)
                apply(stalled, payload)
    assert forecast_ttls == {0, 1, 2, 3}


def test_new_lease_has_a_forecast_unless_the_quota_is_near():
    store = MvccStore()
    for quota_bytes, has_forecast in [(QUOTA_BYTES, True), (store.size_bytes + 1000, False)]:
        forecast = LeaseForecast(store)
        forecast.follow(encode(quota_bytes, grant=m.LeaseGrantRequest(5, 1)))
        assert (forecast.follow(encode(keep_alive=m.LeaseRef(1))) is not None) == has_forecast
    assert command(store, keep_alive=m.LeaseRef(1)).ttl == 0


def test_command_that_is_too_long_to_read_may_have_attached_any_key():
    store = MvccStore()
    for change in AUTH_SETUP:
        command(store, auth=change)
    command(store, caller=USER, grant=m.LeaseGrantRequest(5, 1))
    forecast, renewal = LeaseForecast(store), encode(caller=USER, keep_alive=m.LeaseRef(1))
    assert forecast.follow(renewal).ttl == 5
    puts = [m.RequestOp(request_put=m.PutRequest(b"other", b"", 1))] * (LONG_TXN_FIELDS // 3)
    assert forecast.follow(encode(caller=ROOT, txn=m.TxnRequest(success=puts))) is None
    assert forecast.follow(renewal) is None


def test_anonymous_renewal_has_no_forecast_once_auth_is_being_enabled():
    forecast, renewal = LeaseForecast(MvccStore()), encode(keep_alive=m.LeaseRef(1))
    forecast.follow(encode(grant=m.LeaseGrantRequest(5, 1)))
    for change in AUTH_SETUP:
        assert forecast.follow(renewal).ttl == 5
        forecast.follow(encode(auth=change))
    assert forecast.follow(renewal) is None


def test_renewal_has_no_forecast_if_there_are_too_many_new_keys_to_check():
    store = MvccStore()
    for change in AUTH_SETUP:
        command(store, auth=change)
    command(store, caller=USER, grant=m.LeaseGrantRequest(5, 1))
    forecast = LeaseForecast(store)
    for number in range(MAX_NEW_KEYS + 1):
        forecast.follow(encode(caller=ROOT, put=m.PutRequest(b"%d" % number, lease=1)))
    assert forecast.follow(encode(caller=ROOT, keep_alive=m.LeaseRef(1))).ttl == 5
    assert forecast.follow(encode(caller=USER, keep_alive=m.LeaseRef(1))) is None


def test_lease_of_a_denied_grant_has_no_forecast():
    store = MvccStore()
    for change in AUTH_SETUP:
        command(store, auth=change)
    forecast = LeaseForecast(store)
    forecast.follow(encode(grant=m.LeaseGrantRequest(5, 1)))
    assert forecast.follow(encode(caller=USER, keep_alive=m.LeaseRef(1))) is None
