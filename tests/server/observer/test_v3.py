"""An observer does not serve v3, but must keep following a cluster that uses it."""

from __future__ import annotations

from typing import Any

from kvraft.core.mvcc import messages as m
from tests.core.mvcc.drive import encode, keys_of
from tests.server.observer.sources import Member, Turns, assert_same, follow, observed


def test_v3_arrives_by_log_and_by_snapshot() -> None:
    turns, early, late = Turns(), observed(), observed()
    member = Member(turns, leads=False)
    member.replica.settings = member.replica.settings._replace(enable_v3=True)
    member.replica.core.campaign()
    member.work()
    follow(member, early)

    def submit(**request: Any) -> None:
        member.replica.submit_v3(encode(**request), lambda _: None, timed=True)
        member.work()
        turns.all()

    submit(grant=m.LeaseGrantRequest(5, 1))
    puts = [m.RequestOp(None, m.PutRequest(b"%d" % n, b"", int(n > 0))) for n in range(600)]
    submit(txn=m.TxnRequest(success=puts))
    member.forget_log()
    follow(member, late)
    submit(revoke=m.LeaseRef(1))
    member.put("/after", "v3")
    turns.all()
    for state in (early, late):
        assert_same(state, member)
        assert keys_of(state.replica.store.v3) == [b"0"]
