"""Running members compare their data; injected corruption stops the right member."""

import asyncio
import logging
from pathlib import Path
from typing import Any

import pytest

from kvraft.core.mvcc.messages import PutRequest
from kvraft.core.replica.digests import CheckReport, CheckVerdict, DigestComparison
from kvraft.core.store import limits as store_limits
from kvraft.core.store.node import File
from kvraft.server.runtime import corruption
from kvraft.server.runtime.corruption import Diverged
from tests.core.mvcc.drive import command
from tests.server.inprocess import Cluster, Running, running
from tests.support.compiled import shorten
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(60)]


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(corruption, "CHECK_PAUSE_S", 0)
    shorten(monkeypatch, store_limits, "SNAPSHOT_CHUNK_NODES", 10)
    monkeypatch.setattr(corruption, "CHECK_INLINE_BYTES", 50)


def corrupt(member: Running, key: str) -> None:
    """Flip one bit of a value, as broken memory would."""
    children = member.replica.store.get(b"/").children
    old = children[key.encode()]
    assert type(old) is File
    flipped = bytes([old.value[0] ^ 1]) + old.value[1:]
    children[old.name] = File(old.name, flipped, old.modified, old.created, old.expiration_ns)


async def fill_and_get_leader(cluster: Cluster) -> Running:
    """Write keys, and return the leader once all members are connected and have applied them."""
    writer = await cluster.leader()
    await asyncio.gather(*(writer.put(f"k{number}") for number in range(50)))
    leader = await cluster.leader()
    await connected(leader, len(cluster.members) - 1)
    await cluster.settled()
    return leader


async def connected(leader: Running, count: int) -> None:
    await until(lambda: len(leader.member._hub.connected()) == count)


async def compared(leader: Running) -> DigestComparison:
    result = await leader.member.corruption.compare()
    assert result is not None
    return result


def critical(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [r.getMessage() for r in caplog.records if r.levelno == logging.CRITICAL]


@pytest.mark.ci
async def test_check_of_identical_members_passes_without_changing_the_store(
    cluster: Cluster,
) -> None:
    leader = await fill_and_get_leader(cluster)
    index, stats = leader.replica.store.index, leader.replica.store.stats_body()
    applied = leader.replica.applied_index
    result = await compared(leader)
    assert result.deviating == ()
    assert len(result.agreeing) == 3
    assert leader.member.metrics.checks == 1
    assert leader.member.metrics.check_index == applied + 1
    await until(lambda: all(m.member.metrics.check_index for m in cluster.members))
    assert not any(m.member.metrics.check_failures or m.fatal for m in cluster.members)
    assert leader.replica.store.index == index
    assert leader.replica.store.stats_body() == stats
    assert not leader.replica.store._views.any_open()
    await leader.put("after")
    await cluster.settled()


@pytest.mark.ci
async def test_follower_with_a_flipped_bit_is_detected_and_stops(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = await fill_and_get_leader(cluster)
    victim = cluster.others(leader)[0]
    corrupt(victim, "k7")
    result = await compared(leader)
    assert result.deviating == (victim.member.member_id,)
    await until(lambda: bool(victim.fatal))
    (error,) = victim.fatal
    assert isinstance(error, Diverged)
    assert "remove it from the cluster" in str(error)
    assert "may have the only copy" in str(error)
    assert f"log index {leader.replica.applied_index} " in str(error)
    assert leader.member.metrics.check_failures == 1
    assert victim.member.metrics.check_failures == 1
    assert not any(m.fatal for m in cluster.others(victim))
    (line,) = critical(caplog)
    assert f"the data of member {victim.member.member_id:x} differs" in line


@pytest.mark.ci
async def test_a_difference_in_the_v3_keys_is_found(cluster: Cluster) -> None:
    leader = await fill_and_get_leader(cluster)
    victim = cluster.others(leader)[0]
    for member in cluster.members:
        member.replica.store.enable_v3()
        command(member.replica.store.v3, put=PutRequest(b"k", b"1" if member is victim else b"0"))
    assert (await compared(leader)).deviating == (victim.member.member_id,)
    await until(lambda: bool(victim.fatal))


@pytest.mark.ci
async def test_corrupt_leader_stops_itself(cluster: Cluster) -> None:
    leader = await fill_and_get_leader(cluster)
    corrupt(leader, "k0")
    result = await compared(leader)
    assert result.deviating == (leader.member.member_id,)
    assert [type(error) for error in leader.fatal] == [Diverged]
    others = cluster.others(leader)
    await until(lambda: all(member.member.metrics.check_index for member in others))
    assert not any(member.fatal for member in others)


@pytest.mark.ci
async def test_without_a_majority_no_member_stops(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with running(2, tmp_path) as cluster:
        leader = await fill_and_get_leader(cluster)
        corrupt(leader, "k0")
        result = await compared(leader)
        assert result.majority is None
        assert len(result.deviating) == 2
        assert leader.member.metrics.check_failures == 1
        (line,) = critical(caplog)
        assert "decide which member to trust" in line
        await leader.put("goes on")
        assert not any(member.fatal for member in cluster.members)


@pytest.mark.ci
async def test_the_leader_does_not_wait_for_members_that_it_cannot_reach(cluster: Cluster) -> None:
    leader = await fill_and_get_leader(cluster)
    stopped = cluster.others(leader)[0]
    await stopped.stop()
    await connected(leader, 1)
    result = await compared(leader)
    assert len(result.agreeing) == 2
    await stopped.start()
    await connected(leader, 2)
    # The restarted member finds an old check in the log; its report on that must be ignored.
    await cluster.settled()
    result = await compared(leader)
    assert len(result.agreeing) == 3


@pytest.mark.ci
async def test_late_digests_do_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(corruption, "CHECK_GRACE_S", 2.0)
    async with running(3, tmp_path) as cluster:
        leader = await fill_and_get_leader(cluster)
        late = cluster.others(leader)[0]
        late.replica.checks = None
        result = await compared(leader)
        assert late.member.member_id not in result.agreeing
        assert len(result.agreeing) == 2


@pytest.mark.ci
async def test_a_leader_that_steps_down_stops_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(corruption, "CHECK_GRACE_S", corruption.CHECK_TIMEOUT_S)
    async with running(3, tmp_path) as cluster:
        leader = await fill_and_get_leader(cluster)
        comparing = asyncio.create_task(leader.member.corruption.compare())
        for member in cluster.others(leader):
            await member.stop()
        assert await asyncio.wait_for(comparing, corruption.CHECK_TIMEOUT_S / 4) is None


@pytest.mark.ci
async def test_digests_of_other_versions_are_not_compared(cluster: Cluster) -> None:
    leader = await fill_and_get_leader(cluster)
    newer = cluster.others(leader)[0]
    newer.member.corruption._version = b"next"
    corrupt(newer, "k0")  # simulates a different encoding of the same data
    result = await compared(leader)
    assert result.deviating == ()
    assert len(result.agreeing) == 2


@pytest.mark.ci
async def test_only_a_leader_with_followers_runs_the_check(tmp_path: Path) -> None:
    async with running(3, tmp_path) as cluster:
        leader = await fill_and_get_leader(cluster)
        for member in cluster.others(leader):
            assert await member.member.corruption.compare() is None
    async with running(1, tmp_path / "alone") as alone:
        assert await (await fill_and_get_leader(alone)).member.corruption.compare() is None


@pytest.mark.ci
async def test_checks_repeat_periodically_under_writes(cluster: Cluster) -> None:
    for member in cluster.members:
        member.member.corruption.start(0.02)
    leader = await fill_and_get_leader(cluster)
    writes = [asyncio.ensure_future(leader.put(f"w{number}")) for number in range(100)]
    await until(lambda: leader.member.metrics.checks >= 3)
    await asyncio.gather(*writes)
    assert not any(m.member.metrics.check_failures or m.fatal for m in cluster.members)


@pytest.mark.ci
async def test_check_runs_soon_after_a_member_has_restarted(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(corruption, "RESTART_POLL_S", 0.01)
    leader = await fill_and_get_leader(cluster)
    await until(lambda: all(info.client_urls for info in leader.replica.members.values()))
    leader.member.corruption.start(3600)
    await until(lambda: leader.member.metrics.checks == 1)  # for the leader's own start
    follower = cluster.others(leader)[0]
    await follower.stop()
    await follower.start()
    await until(lambda: follower.member.metrics.check_index > 0)
    assert leader.member.metrics.checks > 1


@pytest.mark.ci
async def test_follower_stops_only_on_a_valid_report_from_the_current_leader(
    cluster: Cluster,
) -> None:
    leader = await fill_and_get_leader(cluster)
    await leader.member.corruption.compare()
    follower = cluster.others(leader)[0]
    await until(lambda: follower.member.metrics.check_index > 0)
    latest: Any = follower.member.corruption._last_report
    core = follower.replica.core
    verdict = CheckVerdict(
        core.member_id, core.leader, core.term, latest.number, latest.at, False, b"other"
    )
    impostor = next(m for m in core.membership.voters if m not in (core.leader, core.member_id))
    for invalid in (
        verdict._replace(sender=impostor),
        verdict._replace(term=core.term - 1),
        verdict._replace(number=latest.number + 1),
        verdict._replace(at=latest.at + 1),
        verdict._replace(digest=latest.digest),
        CheckReport(core.member_id, impostor, core.term, 1, 1, b"", b""),
    ):
        follower.replica.receive(invalid)
    assert not follower.fatal
    follower.replica.receive(verdict)
    assert [type(error) for error in follower.fatal] == [Diverged]
