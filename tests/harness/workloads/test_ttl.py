"""Keys that expire too early or too late."""

from __future__ import annotations

from jepsen_like.base import SECOND_NS
from jepsen_like.check.coverage import ReceivedEvent, Session
from jepsen_like.check.history import Outcome
from jepsen_like.workloads.ttl import Lease, check_not_early, check_not_late, expiry_times
from kvraft.core.store.request import Op, Request
from tests.harness.workloads.test_checks import done

KEY = b"/c/ttl/t1"
ERROR_NS = SECOND_NS // 2


def lease(*changes: tuple[float, int, Outcome]) -> dict[bytes, Lease]:
    """Seconds of the beginning, ttl and outcome of each write."""
    made = Lease(KEY)
    for number, (at_s, ttl_s, outcome) in enumerate(changes):
        request = Request(Op.UPDATE, KEY, b"v", ttl_seconds=ttl_s)
        at_ns = round(at_s * SECOND_NS)
        made.extend(done(request, at=at_ns, outcome=outcome, index=10 + number))
    return {KEY: made}


def expired(*times_s: float) -> dict[bytes, int]:
    """The key's expiry, as members have reported it at these times."""
    session = Session(0, 1)
    document = {"action": "expire", "node": {"key": KEY.decode()}}
    session.events = [ReceivedEvent(20, b"", document, round(at_s * SECOND_NS)) for at_s in times_s]
    return expiry_times([session], {KEY})


def test_in_time() -> None:
    ends = expired(2.3, 2.1, 9.0)
    assert ends[KEY] == round(2.1 * SECOND_NS)
    leases = lease((0, 2, Outcome.OK))
    assert check_not_early(leases, ends, ERROR_NS) == []
    assert check_not_late(leases.values(), ends, SECOND_NS) == []


def test_too_early() -> None:
    ends = expired(1.4)
    assert "too early" in check_not_early(lease((0, 2, Outcome.OK)), ends, ERROR_NS)[0]
    assert not check_not_early(lease((0, 2, Outcome.OK)), ends, SECOND_NS)


def test_a_refresh_counts_once_it_is_acknowledged() -> None:
    ends = expired(3.5)
    assert (
        "too early"
        in check_not_early(lease((0, 2, Outcome.OK), (2, 3, Outcome.OK)), ends, ERROR_NS)[0]
    )
    for outcome in (Outcome.UNKNOWN, Outcome.REFUSED, Outcome.FAILED):
        assert not check_not_early(lease((0, 2, Outcome.OK), (2, 3, outcome)), ends, ERROR_NS)


def test_a_refresh_that_may_have_shortened_it() -> None:
    ends = expired(2.0)
    doubtful = lease((0, 4, Outcome.OK), (1, 1, Outcome.UNKNOWN))
    assert not check_not_early(doubtful, ends, ERROR_NS)
    assert not doubtful[KEY].certain


def test_too_late_and_never() -> None:
    leases = lease((0, 1, Outcome.OK)).values()
    assert "late" in check_not_late(leases, expired(5), SECOND_NS)[0]
    assert "not told" in check_not_late(leases, {}, SECOND_NS)[0]
