"""`top`: the status of members as rows, and the output."""

import json
import os
import signal
import threading
import time

import pytest

from kvraft_cli.commands.top import _style
from kvraft_cli.main import run
from kvraft_cli.member_status import (
    COLUMNS,
    MemberSample,
    build_rows,
    fit_table,
    format_summary,
    format_table,
    format_v3_table,
    parse_metrics,
    to_document,
    with_observers,
    with_own_versions,
)
from tests.cli.conftest import Stream, kvraftctl
from tests.support.scripted import Stub, by_path, http_response

METRICS = """\
# TYPE kvraft_term gauge
kvraft_term 7.0
# TYPE kvraft_commit_index gauge
kvraft_commit_index 120.0
# TYPE kvraft_applied_index gauge
kvraft_applied_index 118.0
# TYPE kvraft_info gauge
kvraft_info{build="plain",version="0.7.1"} 1.0
# TYPE kvraft_peer_connected gauge
kvraft_peer_connected{remoteID="1"} 1.0
# TYPE process_resident_memory_bytes gauge
process_resident_memory_bytes 4.2e+07
"""


def member_sample(name, **what):
    return MemberSample(name, f"http://{name}", 10.0, **what)


def kvraft_sample(name, state="StateFollower", sets=50):
    return member_sample(
        name,
        version={"etcdserver": "2.3.8"},
        self_stats={"state": state, "leaderInfo": {"leader": "ab"}},
        store_stats={"setsSuccess": sets, "getsSuccess": 9, "expireCount": 2, "watchers": 3},
        headers={"x-raft-index": "5", "x-raft-term": "1"},
        metrics=METRICS,
        healthy=True,
    )


def test_row_of_a_kvraft_member_has_all_fields():
    before = {"http://a": kvraft_sample("a", sets=30)}
    before["http://a"].taken_s = 8.0
    (row,) = build_rows([kvraft_sample("a", "StateLeader")], before)
    assert (row.state, row.term, row.commit, row.applied, row.lag) == ("leader", 7, 120, 118, 2)
    assert (row.writes_per_s, row.watchers, row.memory_bytes) == (10.0, 3, 42_000_000)
    assert row.leader == "ab"
    assert format_summary([row]) == "1 member, 1 reachable, leader a, term 7"


def test_rows_of_etcd_and_unreachable_members_omit_unknown_fields():
    etcd = kvraft_sample("b")
    etcd.metrics = "no metrics at all {"
    etcd.healthy = False
    rows = build_rows([etcd, member_sample("c")], {})
    assert (rows[0].state, rows[0].term, rows[0].applied) == ("follower, unhealthy", 1, 5)
    assert rows[0].commit is None
    assert rows[1].state == "unreachable"
    lines = format_table(rows)
    assert (
        lines[0].split()
        == (
            "member state term commit applied lag writes/s watchers keys memory version endpoint"
        ).split()
    )
    assert lines[2].split() == ["c", "unreachable", *"-" * 9, "http://c"]
    assert format_summary(rows) == "2 members, 1 reachable, NO LEADER, term 1"


def test_v3_table_lists_only_members_with_v3():
    def with_v3(puts, taken_s):
        sample = kvraft_sample("a", "StateLeader")
        sample.taken_s = taken_s
        sample.metrics += f"""\
etcd_debugging_mvcc_keys_total 4
etcd_debugging_mvcc_current_revision 9
etcd_debugging_mvcc_watcher_total 6
etcd_mvcc_db_total_size_in_bytes 1.5e+06
etcd_server_quota_backend_bytes 2e+06
kvraft_leases 2
kvraft_nospace_alarm 1
grpc_server_started_total{{grpc_method="Put"}} {puts}
grpc_server_started_total{{grpc_method="Range"}} 3
"""
        return sample

    rows = build_rows(
        [with_v3("1.00001e+06", 10.0), kvraft_sample("b")], {"http://a": with_v3(999990, 8.0)}
    )
    _, _, line = format_v3_table(rows)
    assert line.split() == ["a", "4", "9", "1.5", "MB", "75%", "2", "10", "6", "NOSPACE"]
    assert format_summary(rows).endswith(", ALARM NOSPACE")
    assert ["v3" in member for member in to_document(rows)["members"]] == [True, False]
    assert format_v3_table(rows[1:]) == []


def test_state_reports_a_full_disk():
    full = kvraft_sample("a")
    full.healthy = False
    full.metrics = METRICS + "# TYPE kvraft_disk_full gauge\nkvraft_disk_full 1.0\n"
    assert build_rows([full], {})[0].state == "follower, disk full: takes no writes"


@pytest.mark.parametrize(
    ("quota", "shown"),
    [(0, ""), (10**9, ""), (1001, ", quota 99%"), (1000, ", quota exceeded: 100%")],
)
def test_state_column_shows_v2_quota_usage(quota, shown):
    sample = kvraft_sample("a")
    sample.metrics += f"kvraft_db_size_bytes 1000\nkvraft_db_quota_bytes {quota}\n"
    assert build_rows([sample], {})[0].state == f"follower{shown}"


def test_member_with_an_unresolvable_host_is_queried_at_the_given_endpoint():
    unresolvable = "http://infra0.invalid:2379"
    listed = [{"id": each, "name": f"n{each}", "clientURLs": [unresolvable]} for each in "ab"]
    routes = {
        "/v2/members": http_response(200, {"members": listed}),
        "/v2/stats/self": http_response(200, {"id": "a", "state": "StateLeader"}),
    }
    with Stub(by_path(routes)) as stub:
        ran = kvraftctl("--endpoints", stub.url, "top", "--json", "--interval", "0.1")
    rows = {row["name"]: row for row in json.loads(ran.out)["members"]}
    assert (rows["na"]["state"], rows["na"]["url"]) == ("leader", stub.url)
    assert (rows["nb"]["state"], rows["nb"]["url"]) == ("unreachable", unresolvable)


def test_summary_highlights_two_leaders():
    rows = build_rows([kvraft_sample("a", "StateLeader"), kvraft_sample("b", "StateLeader")], {})
    assert "2 LEADERS: a, b" in format_summary(rows)


def test_table_shows_the_kvraft_version_and_drops_columns_to_fit_the_terminal():
    rows = build_rows([kvraft_sample("a", "StateLeader"), kvraft_sample("b")], {})
    assert format_table(with_own_versions(rows))[1].split()[-2:] == ["0.7.1", "http://a"]
    assert "own_version" not in to_document(rows)["members"][0]
    head, leader, _ = fit_table(rows, 200)
    assert head == COLUMNS
    assert leader[-2:] == ("0.7.1", "http://a")
    for width, count in ((80, 10), (40, 5), (1, 2)):
        lines = fit_table(rows, width)
        assert lines[0][:2] == ("member", "state")
        assert {len(line) for line in lines} == {count}


def source(name, levels, more=0):
    """A member with observers; each observer lags one entry more than the previous one."""
    listed = [
        {"level": level, "name": f"{name}-{number}", "clientURLs": [f"http://{name}-{number}"]}
        | {"behind": number, "watchers": 5, "clients": 6}
        for number, level in enumerate(levels)
    ]
    return member_sample(name, observer_stats={"observers": listed, "more": more}, metrics=METRICS)


def test_observers_are_indented_below_their_source():
    rows = build_rows([source("a", [1, 2, 1]), kvraft_sample("b")], {})
    assert format_summary(rows).endswith(", term 7, 3 observers")
    lines = format_table(with_observers(rows))
    assert [len(line) - len(line.lstrip()) for line in lines] == [0, 0, 2, 4, 2, 0]
    assert lines[3].split() == ["a-1", "observer", *"---3-5---", "http://a-1"]
    members = to_document(rows)["members"]
    assert [len(member["observers"]) for member in members] == [3, 0]


def test_frozen_observer_is_shown_as_unresponsive():
    member = source("a", [1, 1])
    member.observer_stats["observers"][1]["unresponsive"] = True
    rows = with_observers(build_rows([member], {}))
    assert [row.state for row in rows[1:]] == ["observer", "unresponsive"]


def test_observer_rows_are_collapsed_so_that_all_members_fit():
    rows = build_rows([source("a", [1] * 200, more=7), source("b", [1, 1]), kvraft_sample("c")], {})
    assert len(with_observers(rows)) == 3 + 200 + 1 + 2
    listed = with_observers(rows, room=8)
    names = [row.name.strip() for row in listed]
    assert names == ["a", "a-0", "a-1", "a-2", "and 204 more", "b", "b-0", "b-1", "c"]
    assert listed[4].lag == 2 + 199, "the largest lag of the omitted observers"
    names = [row.name.strip() for row in with_observers(rows, room=0)]
    assert names == ["a", "and 207 more", "b", "and 2 more", "c"]


def test_observer_names_are_escaped_and_indentation_is_limited():
    member = source("a", [10**9])
    member.observer_stats["observers"][0]["name"] = "x\n\x1b[2J"
    name = with_observers(build_rows([member], {}))[1].name
    assert name.isprintable()
    assert len(name) < 50


def test_parse_metrics_reads_only_unlabeled_metrics():
    assert parse_metrics(METRICS)["kvraft_term"] == 7
    assert "kvraft_peer_connected" not in parse_metrics(METRICS)


def test_one_table_is_printed_without_a_terminal(start_member):
    member = start_member()
    ran = member.ctl("top", "--interval", "0.1")
    assert (ran.code, ran.err) == (0, "")
    lines = ran.out.splitlines()
    assert lines[0].startswith("1 member, 1 reachable, leader n0, term ")
    assert lines[2].split()[:2] == ["n0", "leader"]
    document = json.loads(member.ctl("top", "--json", "--interval", "0.1").out)
    (row,) = document["members"]
    assert row["state"] == "leader"
    assert row["lag"] == 0
    assert row["writes_per_s"] is not None


def test_credentials_are_not_sent_with_status_requests_to_advertised_urls():
    """A member may advertise any URL, and listing the members needs no credentials."""
    listed = {"id": "1a", "name": "n", "peerURLs": []}
    routes = {"/v2/members/leader": http_response(200, listed)}

    def respond(request):
        members = {"members": [{**listed, "clientURLs": [advertised.url]}]}
        return by_path({**routes, "/v2/members": http_response(200, members)})(request)

    with Stub(respond) as advertised, Stub(respond) as given:
        login = ("--endpoints", given.url, "-u", "al:pw")
        assert kvraftctl(*login, "top", "--once", "--interval", "0.1").code == 0
        assert kvraftctl(*login, "member", "list").code == 0
        kvraftctl(*login, "cluster-health")
        kvraftctl(*login, "bench", "--seconds", "0.1")
        assert len(advertised.seen) > 8
        assert all("authorization" not in request.headers for request in advertised.seen)
        kvraftctl(*login, "get", "/k")
        assert "authorization" in advertised.seen[-1].headers


@pytest.mark.parametrize(("metrics", "reads_keys"), [("kvraft_term 2\n", False), ("", True)])
def test_keys_are_requested_only_if_the_metrics_lack_the_term(metrics, reads_keys):
    """With auth enabled, a member logs each such request as an invalid access."""

    def respond(request):
        members = {"members": [{"id": "1a", "name": "n", "clientURLs": [stub.url]}]}
        bodies = {"/v2/members": members, "/metrics": metrics}
        return http_response(200, bodies.get(request.target, {}))

    with Stub(respond) as stub:
        assert kvraftctl("--endpoints", stub.url, "top", "--once", "--interval", "0.1").code == 0
        assert any(request.target == "/v2/keys/" for request in stub.seen) == reads_keys


class InterruptingTerminal(Stream):
    """A terminal that gets a Ctrl-C after the second frame."""

    frames = 0

    def write(self, text):
        if "1 member" in text:
            self.frames += 1
            if self.frames == 2:
                os.kill(os.getpid(), signal.SIGINT)
        return super().write(text)


def test_top_refreshes_on_a_terminal_until_ctrl_c(start_member):
    shown, errors = InterruptingTerminal(terminal=True), Stream(terminal=True)
    words = ("--endpoints", start_member().url, "top", "--interval", "0.1")
    assert run(words, Stream(), shown, errors) == 0
    assert errors.text() == ""
    assert shown.text().endswith("\x1b[?1049l")


def test_zero_interval_is_rejected():
    ran = kvraftctl("top", "--interval", "0")
    assert ran.code == 2
    assert "argument --interval: invalid value '0': expected at least 0.1s" in ran.err


def test_summary_names_learners_and_members_that_cannot_be_queried():
    links = {"b": 1, "c": 0, "d": 1, "e": 0}
    metrics = "".join(f'kvraft_peer_connected{{remoteID="{i}"}} {up}\n' for i, up in links.items())
    own = {"id": "a", "state": "StateFollower", "leaderInfo": {"leader": "b"}}
    routes = {
        "/v2/stats/self": http_response(200, own),
        "/metrics": http_response(200, f"kvraft_term 2\n{metrics}"),
        "/readyz/non_learner": http_response(503, "[-]non_learner failed"),
    }
    with Stub(by_path(routes)) as stub:
        listed = [{"id": i, "clientURLs": [stub.url] if i in "abc" else []} for i in "abcde"]
        routes["/v2/members"] = http_response(200, {"members": listed})
        ran = kvraftctl("--endpoints", stub.url, "top", "--json", "--interval", "0.1")
    document = json.loads(ran.out)
    assert document["summary"] == (
        "5 members, 1 reachable, leader b, term 2, 2 NOT CONNECTED (c, e), 1 unknown (b), "
        "1 without a client URL (d), 1 learner (a)"
    )
    rows = [(row["state"], row["term"]) for row in document["members"]]
    assert rows == [("follower", 2), ("unknown", None), ("unknown", None)]


@pytest.mark.ci
def test_endpoint_that_begins_to_hang_is_soon_unreachable():
    finished = threading.Event()

    def respond(request):
        if sum(each.target == "/v2/members" for each in stub.seen) > 1:
            finished.wait(60)
        return http_response(200, {"members": [{"id": "a", "clientURLs": [stub.url]}]})

    with Stub(respond) as stub:
        began_s = time.monotonic()
        ran = kvraftctl("--endpoints", stub.url, "top", "--json", "--interval", "0.1")
        finished.set()
    assert time.monotonic() - began_s < 60
    assert json.loads(ran.out)["members"][0]["state"] == "unreachable"


def test_a_quota_makes_only_an_unhealthy_row_red():
    states = "leader, quota 3%", "follower, quota 3%", "follower, quota 3%, unhealthy"
    assert list(map(_style, states)) == ["bold", "", "red"]
    assert _style("leader, quota exceeded: 100%") == "red"
