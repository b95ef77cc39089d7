"""Log messages about membership and the cluster version."""

import logging

import pytest

from kvraft.core.replica.changes import LeaderChanges
from kvraft.core.replica.membership import version_record
from kvraft.core.replica.outcomes import ChangeKind, MemberChange
from kvraft.lib.versions import Downgrade
from kvraft.server.runtime import announcer
from kvraft.server.runtime.announcer import Announcer
from tests.core.replica.replicas import Cluster, Completion


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    logging.getLogger("etcdserver").propagate = True
    caplog.set_level(logging.DEBUG)
    return caplog


def taken(lines: pytest.LogCaptureFixture) -> list[str]:
    texts = [record.getMessage() for record in lines.records]
    lines.clear()
    return texts


def test_bootstrap_is_logged(lines: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(1)
    logger = Announcer(cluster[1], 0xC1)
    logger.log_changes()
    cluster[1].core.campaign()
    while not cluster[1].core.leader:
        work = cluster[1].take_work()
        assert work is not None
        if work.persist:
            cluster[1].persisted(work.persist)
        cluster[1].apply(work.committed)
    logger.log_changes()
    cluster.settle()
    logger.log_changes()
    logger.log_changes()
    assert taken(lines) == [
        "added local member 1 [http://127.0.0.1:2381] to cluster c1",
        "1 became leader at term 2",
        "1 elected leader 1 at term 2",
        "setting up the initial cluster version to 2.3",
        "published {Name:m1 ClientURLs:[http://127.0.0.1:4001]} to cluster c1",
        "set the initial cluster version to 2.3",
    ]


def test_membership_changes_are_logged(lines: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.tick(2)
    logger = Announcer(cluster[1], 0xC1)
    logger.log_changes()
    taken(lines)
    changes = (
        MemberChange(ChangeKind.ADD, 0, ("http://n:1",)),
        MemberChange(ChangeKind.UPDATE, 1, ("http://a:1", "http://b:1")),
        MemberChange(ChangeKind.REMOVE, 3),
    )
    done: list[Completion] = []
    for change in changes:
        done.append(cluster.change(1, change))
        cluster.tick()
        logger.log_changes()
    assert taken(lines) == [
        f"added member {done[0].outcome.id:x} [http://n:1] to cluster c1",
        "updated local member 1 [http://a:1 http://b:1] in cluster c1",
        "removed member 3 from cluster c1",
    ]
    member = done[0].outcome.id
    cluster.join(member, "n")
    cluster.tick(3)
    logger.log_changes()
    assert taken(lines) == [f"member {member:x} has caught up and is now a voter"]


def test_new_member_logs_its_publication_once_it_votes(
    lines: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(1)
    cluster.elect(1)
    done = cluster.add(1, "http://n:1")
    cluster.tick()
    new = cluster.join(done.outcome.id, "n")
    logger, core = Announcer(new, 0xC1), new.core
    with monkeypatch.context() as patch:
        patch.setattr(LeaderChanges, "_promote_learner", lambda _: None)
        cluster.tick(4)
    assert new.members[core.member_id].client_urls
    for votes in (False, True):
        logger.log_changes()
        assert (core.member_id in core.membership.voters) is votes
        assert any(line.startswith("published") for line in taken(lines)) is votes
        cluster.tick(2)


def test_a_removal_is_logged_once(lines: pytest.LogCaptureFixture) -> None:
    logger = Announcer(Cluster(1)[1], 0xC1)
    logger.log_removal()
    logger.log_removal()
    assert taken(lines) == [
        "the member has been permanently removed from the cluster",
        "the data-dir used by this member must be removed.",
    ]


def test_newer_cluster_version_raises_downgrade() -> None:
    cluster = Cluster(1)
    cluster.elect(1)
    logger = Announcer(cluster[1], 0xC1)
    logger.log_changes()
    cluster[1].store.apply(version_record("2.4.0"))
    with pytest.raises(Downgrade) as raised:
        logger.log_changes()
    assert str(raised.value) == (
        "cluster cannot be downgraded (current version: 2.3.8 is lower than determined cluster "
        "version: 2.4)."
    )
    for version in ("2.3.0", "2.3.99", "2.2.0", "1.9.9"):
        announcer.check_version(version)
    for version in ("2.4.0", "3.0.0", "10.0.0"):
        with pytest.raises(Downgrade):
            announcer.check_version(version)
