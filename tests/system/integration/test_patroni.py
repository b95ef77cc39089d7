"""Patroni keeps its leader in kvraft: docs/patroni.md, with real databases."""

from __future__ import annotations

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


def test_databases_change_their_leader_only_when_they_lose_it(
    start_cluster: StartCluster,
    database: MakeDatabase,
    record_property: Callable[[str, object], None],
) -> None:
    check_failover(start_cluster(3), "etcd", key_renewal, database, record_property)


@pytest.mark.parametrize("old", ["raft", pytest.param("etcd", marks=pytest.mark.realetcd)])
def test_patroni_moves_here_while_the_databases_run(
    old: str, start_cluster: StartCluster, database: MakeDatabase, tmp_path: Path
) -> None:
    new = store_of(start_cluster(1))
    with Cluster(ETCD, 1, tmp_path) as etcd:
        if old == "etcd":
            stores = [store_of(etcd.start())] * 2
        else:
            places = [f"{LOCALHOST}:{port}" for port in free_ports(2)]
            stores = [
                {"raft": {"data_dir": ".", "self_addr": own, "partner_addrs": [other]}}
                for own, other in (places, places[::-1])
            ]
        one, two = (database(f"pg{n}", store) for n, store in enumerate(stores, 1))
        one.start()
        two.start()
        until("one of them leads", lambda: one.leads() or two.leads())
        leader, follower = (one, two) if one.leads() else (two, one)
        until("the other one follows", follower.follows)
        leader.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        before = leader.state()
        assert patronictl(leader, "pause", "demo", "--wait")
        leader.move(new)
        until("it leads there", leader.leads)
        follower.move(new)
        until("the other one follows", follower.follows)
        # The leader writes the settings, the pause among them, some time after it leads.
        until("the pause ends", lambda: patronictl(leader, "resume", "demo", "--wait"))
    until("it has the row", lambda: follower.sql("SELECT n FROM t") == "1")
    after = leader.state()
    for same in ("role", "timeline", "postmaster_start_time"):
        assert after[same] == before[same]


def test_the_section_for_etcd_3_needs_the_v3_api(
    start_cluster: StartCluster, database: MakeDatabase
) -> None:
    wrong = database("pg1", store_of(start_cluster(1), "etcd3"))
    wrong.start()
    message = "Detected Etcd version 2.3.8 is lower than 3.0.4"
    until("it says why", lambda: message in wrong.log.read_text())
