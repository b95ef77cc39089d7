"""An observer follows a cluster that uses v3."""

from typing import Any

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.server.observer.replica import ClusterReplaced, SourceFrames
from tests.core.mvcc.drive import encode, keys_of
from tests.server.observer.sources import FakeLoop, Member, Wire, assert_same, follow, observed

LARGE = m.TxnRequest(
    success=[m.RequestOp(None, m.PutRequest(b"%d" % n, b"", int(n > 0))) for n in range(600)]
)


class V3Member(Member):
    def __init__(self) -> None:
        self.loop = FakeLoop()
        super().__init__(self.loop, leads=False)
        self.replica.settings = self.replica.settings._replace(enable_v3=True)
        self.replica.core.campaign()
        self.work()

    def submit(self, **request: Any) -> None:
        self.replica.submit_v3(encode(**request), lambda _: None, timed=True)
        self.work()
        self.loop.all()


def test_observer_receives_v3_data_from_the_log_and_from_a_snapshot() -> None:
    member, early, late = V3Member(), observed(), observed()
    follow(member, early)
    member.submit(grant=m.LeaseGrantRequest(5, 1))
    member.submit(txn=LARGE)
    member.forget_log()
    follow(member, late)
    member.submit(revoke=m.LeaseRef(1))
    member.put("/after", "v3")
    member.loop.all()
    for state in (early, late):
        assert_same(state, member)
        assert keys_of(state.replica.store.v3) == [b"0"]


def test_a_large_command_is_applied_in_slices_and_later_frames_wait() -> None:
    member, state = V3Member(), observed()
    frames, wire = SourceFrames(state), Wire(state)
    wire.write = frames.feed
    follow(member, state, wire)
    member.submit(grant=m.LeaseGrantRequest(5, 1))
    member.submit(txn=LARGE)
    member.put("/after", "v3")
    assert state.is_applying
    while state.is_applying:
        assert keys_of(state.replica.store.v3) == []
        frames.feed(b"")
    assert_same(state, member)


@pytest.mark.parametrize("values", [b"a", b"axc"])
def test_snapshot_with_different_revisions_is_detected_as_a_replaced_history(values: bytes) -> None:
    old, new, state = V3Member(), V3Member(), observed()
    follow(old, state)
    for member, written in ((old, b"ab"), (new, values)):
        for value in written:
            member.submit(put=m.PutRequest(b"key", bytes([value])))
    for lease in (1, 2):  # so that the log is longer
        new.submit(grant=m.LeaseGrantRequest(5, lease))
    new.forget_log()
    follow(new, state)
    with pytest.raises(ClusterReplaced):
        new.loop.all()
