"""Patroni keeps its leader lock in kvraft: docs/patroni.md, with real databases."""

from collections.abc import Callable
from pathlib import Path

import pytest

from jepsen_like.cluster.members import ETCD, LOCALHOST, Cluster, Member, free_ports
from tests.system.integration.conftest import StartCluster
from tests.system.integration.patroni import (
    MakeDatabase,
    check_failover,
    database,
    patronictl,
    store_of,
    until,
)

__all__ = ["database"]

pytestmark = [
    pytest.mark.patroni,
    pytest.mark.postgresql,
    pytest.mark.slow,
    pytest.mark.timeout(600),
]


def key_renewal(via: Member) -> Callable[[], bool]:
    def index() -> int:
        return int(via.call("GET", "/v2/keys/service/demo/leader").body["node"]["modifiedIndex"])

    before = index()
    return lambda: index() > before


def test_patroni_fails_over_only_when_the_primary_is_lost(
    start_cluster: StartCluster,
    database: MakeDatabase,
    record_property: Callable[[str, object], None],
) -> None:
    check_failover(start_cluster(3), "etcd", key_renewal, database, record_property)


@pytest.mark.parametrize("old", ["raft", pytest.param("etcd", marks=pytest.mark.realetcd)])
def test_patroni_migrates_to_kvraft_without_restarting_the_primary(
    old: str, start_cluster: StartCluster, database: MakeDatabase, tmp_path: Path
) -> None:
    new = store_of(start_cluster(1))
    with Cluster(ETCD, 1, tmp_path) as etcd:
        if old == "etcd":
            stores = [store_of(etcd.start())] * 2
        else:
            addresses = [f"{LOCALHOST}:{port}" for port in free_ports(2)]
            stores = [
                {"raft": {"data_dir": ".", "self_addr": own, "partner_addrs": [other]}}
                for own, other in (addresses, addresses[::-1])
            ]
        one, two = (database(f"pg{n}", store) for n, store in enumerate(stores, 1))
        one.start()
        two.start()
        until("one database is the primary", lambda: one.leads() or two.leads())
        leader, follower = (one, two) if one.leads() else (two, one)
        until("the replica is streaming", follower.follows)
        leader.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        before = leader.state()
        assert patronictl(leader, "pause", "demo", "--wait")
        leader.move(new)
        until("the primary holds the lock in kvraft", leader.leads)
        follower.move(new)
        until("the replica is streaming", follower.follows)
        # The leader writes the settings, including the pause, some time after it takes the lock.
        until("the pause ends", lambda: patronictl(leader, "resume", "demo", "--wait"))
    until("the replica has the row", lambda: follower.sql("SELECT n FROM t") == "1")
    after = leader.state()
    for same in ("role", "timeline", "postmaster_start_time"):
        assert after[same] == before[same]


def test_etcd3_section_requires_the_v3_api(
    start_cluster: StartCluster, database: MakeDatabase
) -> None:
    wrong = database("pg1", store_of(start_cluster(1), "etcd3"))
    wrong.start()
    message = "Detected Etcd version 2.3.8 is lower than 3.0.4"
    until("Patroni logs the reason", lambda: message in wrong.log.read_text())
