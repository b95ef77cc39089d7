"""Keys and leases across members; the recorded cases have the single requests."""

import pytest

from kvraft.core.mvcc.messages import DELETE, LeaseRef, LeaseTimeToLiveRequest
from tests.server.v3.services import serving


@pytest.mark.ci
@pytest.mark.asyncio
async def test_a_follower_renews_a_lease_and_reports_its_expiry(tmp_path):
    async with serving(tmp_path, 3) as [leader, follower, third]:
        await follower.grant(1000, 7)
        await follower.put(b"k", lease=7)
        watch, renewals = (
            await third.watch(b"k", b"", 3),
            await follower.open("Lease/LeaseKeepAlive"),
        )
        for _ in range(2):
            await leader.advance(600)
            for lease in (8, 7):
                renewals.send(LeaseRef(lease))
            assert [(await renewals.receive())[1:] for _ in range(2)] == [(8, 0), (7, 1000)]
        left = await third.call("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(7, keys=True))
        assert (left.granted_ttl, left.keys) == (1000, [b"k"])
        assert 800 < left.ttl <= 1000
        await leader.advance(1000)
        assert [event.type for event in (await watch.receive()).events] == [DELETE]
        renewals.send(LeaseRef(7))
        assert (await renewals.receive()).ttl == 0
