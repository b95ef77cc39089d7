"""The status of all members, as any one of them serves it."""

import pytest

from jepsen_like.cluster.members import call, wait_until
from kvraft import __version__
from kvraft.core.replica.replica import Replica
from kvraft.server.feed.tree import MAX_REPORTED_OBSERVERS, Tree, own_entry
from kvraft.server.monitoring.metrics import Metrics
from kvraft.server.runtime.member import Member
from kvraft.server.webui import cluster as status
from kvraft.testing import Cluster
from tests.server.webui.patchable import PatchableCluster


def members(url: str) -> dict[str, dict]:
    return {each["name"]: each for each in call(url, "GET", "/ui/cluster").body["members"]}


def reports(url: str) -> dict[str, dict]:
    return {name: each["report"] for name, each in members(url).items() if "report" in each}


@pytest.fixture
def no_delay(monkeypatch) -> None:
    monkeypatch.setattr(status, "REFRESH_S", 0)


@pytest.mark.usefixtures("no_delay")
def test_follower_reports_all_members_and_marks_a_crashed_leader_unreachable() -> None:
    with PatchableCluster() as cluster:
        leader = cluster.wait_leader()
        url = cluster.url(next(name for name in cluster.members if name != leader))
        wait_until("all have reported", lambda: len(reports(url)) == 3)
        assert {report["version"] for report in reports(url).values()} == {__version__}
        wait_until(
            "the lag of all is known",
            lambda: any(len(each["raft"]["progress"]) == 3 for each in reports(url).values()),
        )
        cluster.kill(leader)
        wait_until(
            "the leader is marked unreachable",
            lambda: members(url)[leader]["fault"] == "unreachable",
        )
        wait_until(
            "two elections are listed",
            lambda: any(len(report["elections"]) > 1 for report in reports(url).values()),
        )


@pytest.mark.usefixtures("no_delay")
def test_a_stalled_member_is_unresponsive() -> None:
    with PatchableCluster() as cluster:
        cluster.pause("m3")
        url = cluster.url("m1")
        wait_until("m3 is marked", lambda: members(url)["m3"].get("fault") == "unresponsive")
        cluster.resume("m3")
        wait_until("m3 reports again", lambda: "m3" in reports(url))


@pytest.mark.ci
@pytest.mark.usefixtures("no_delay")
@pytest.mark.parametrize(
    ("fault", "alarm"),
    [
        ((Metrics, "pending_sync_s", lambda _: 1000), status.DISK_HANGS),
        ((Member, "read_barrier", lambda _, done: None), status.READS_FAIL),
        ((Member, "awaits_vote", True), status.AWAITS_VOTE),
        ((Replica, "awaits_v3", lambda _: True), status.AWAITS_V3),
    ],
    ids=["disk", "reads", "vote", "v3"],
)
def test_each_cause_of_ill_health_is_an_alarm_while_it_lasts(monkeypatch, fault, alarm) -> None:
    monkeypatch.setattr(status, "MAX_AGE_S", 1000)  # an alarm must not merely expire
    with PatchableCluster(enable_v3=True) as cluster:

        def alarms() -> list[tuple[str, bool]]:
            found = reports(cluster.url("m1")).values()
            return [(report["alarm"], report["rejectsWrites"]) for report in found]

        with monkeypatch.context() as patch:
            patch.setattr(*fault)
            wait_until("all have the alarm", lambda: alarms() == 3 * [(alarm, False)])
        wait_until("the alarms have ended", lambda: alarms() == 3 * [("", False)])


def test_reports_are_cached_across_requests(monkeypatch) -> None:
    monkeypatch.setattr(status, "REFRESH_S", 1000)
    monkeypatch.setattr(status, "MAX_AGE_S", 1000)
    monkeypatch.setattr(status, "FETCH_TIMEOUT_S", 1000)  # a failed fetch would not be repeated
    with PatchableCluster() as cluster:
        url = cluster.url("m1")
        wait_until("all have reported", lambda: len(reports(url)) == 3)
        clocks = {reports(url)["m2"]["clock"] for _ in range(20)}
    assert len(clocks) == 1


def test_request_count_excludes_requests_for_the_cluster_status() -> None:
    with Cluster(1, ui="read", enable_v3=True) as cluster:
        (url,) = cluster.urls
        before = reports(url)["m1"]
        cluster.client().set("/a", "1")
        assert call(url, "POST", "/v3/kv/put", document={"key": "YQ=="}).status == 200
        after = reports(url)["m1"]
    assert after["requests"] == before["requests"] + 2
    assert after["requestSeconds"] > before["requestSeconds"]
    assert after["memory"]["v2"]["bytes"] > before["memory"]["v2"]["bytes"]


@pytest.mark.slow
def test_observer_serves_the_cluster_status_and_is_listed_in_it() -> None:
    with Cluster(3, ui="read") as cluster:
        url = cluster.url(cluster.add_observer())

        def observers() -> list[tuple[str, str]]:
            found = [each for report in reports(url).values() for each in report["observers"]]
            return [(each["name"], each["version"]) for each in found]

        wait_until("the observer is listed", lambda: observers() == [("o1", __version__)])


def test_ui_routes_return_404_if_the_ui_is_off() -> None:
    with Cluster(1, ui="off", enable_v3=True) as cluster:
        assert call(cluster.urls[0], "GET", "/ui/cluster").status == 404
        assert call(cluster.urls[0], "POST", "/v3readonly/ui/names", document={}).status == 404


@pytest.mark.parametrize("name", ["rack-1", "\0" * 128], ids=["short", "long"])
def test_a_report_lists_all_observers_that_fit(monkeypatch, name) -> None:
    tree = Tree([own_entry(name, ["http://" + name[:99]], 0, 0)] * MAX_REPORTED_OBSERVERS, 0)
    monkeypatch.setattr(Member, "observer_stats", lambda *_, **__: tree.document())
    with PatchableCluster() as cluster:
        report = wait_until("m2 reports", lambda: reports(cluster.url("m1"))["m2"])
    assert len(report["observers"]) + report["moreObservers"] == MAX_REPORTED_OBSERVERS
    assert (report["moreObservers"] == 0) is (name == "rack-1")
