"""Metrics, slow requests and the log level of real processes."""

import re
import signal
import threading
import time

import pytest

from jepsen_like.cluster.members import Member, call, wait_until
from tests.system.integration.conftest import StartCluster
from tests.system.integration.support import (
    log_of,
    wait_for_log,
)

pytestmark = pytest.mark.timeout(120)


def metric(member: Member, name: str) -> float:
    """The value of one sample."""
    text = member.call("GET", "/metrics").body.decode()
    (value,) = re.findall(rf"^{re.escape(name)} (\S+)$", text, re.MULTILINE)
    return float(value)


def test_cluster_reports_metrics_debug_state_and_slow_writes(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3, "--slow-request-ms", "300", "--enable-pprof")
    leader, followers = cluster.leader(), cluster.followers()

    before = metric(leader, "etcd_wal_last_index_saved")
    for number in range(10):
        assert leader.call("PUT", f"/v2/keys/k{number}", {"value": "v"}).status == 201
    assert leader.call("GET", "/v2/keys/none").status == 404
    assert metric(leader, "etcd_wal_last_index_saved") >= before + 10
    assert metric(leader, 'etcd_http_received_total{method="PUT"}') == 10
    assert metric(leader, 'etcd_http_successful_duration_second_count{method="PUT"}') == 10
    assert metric(leader, 'etcd_http_failed_total{code="404",method="GET"}') == 1
    assert metric(leader, "kvraft_db_keys") == 10
    assert metric(leader, "etcd_server_file_descriptors_used_total") > 10
    assert metric(followers[0], "process_open_fds") > 10
    assert sum(metric(member, "kvraft_is_leader") for member in cluster.members) == 1
    text = leader.call("GET", "/metrics").body.decode()
    assert len(re.findall(r"^kvraft_peer_connected\{.*\} 1$", text, re.MULTILINE)) == 2
    assert re.search(r'message_sent_latency_seconds_count\{msgType="MsgApp"', text)
    assert leader.call("GET", "/debug/pprof/goroutine").status == 200

    status = leader.call("GET", "/debug/vars").body["raft.status"]
    assert (status["raftState"], len(status["progress"])) == ("StateLeader", 3)

    changed = leader.call("PUT", "/config/local/log")
    assert changed.status == 400
    check_slow_write(leader, followers)


def check_slow_write(leader: Member, followers: list[Member]) -> None:
    """A write that has to wait for a quorum is logged, with the reason and without its value."""
    before = metric(leader, "kvraft_slow_requests_total")  # a busy machine may have caused some
    for follower in followers:
        follower.process.send_signal(signal.SIGSTOP)
    try:
        writer = threading.Thread(
            target=leader.call, args=("PUT", "/v2/keys/slow", {"value": "confidential"})
        )
        writer.start()
        wait_until(
            "the write waits", lambda: metric(leader, "etcd_server_pending_proposal_total") > 0
        )
        time.sleep(0.4)  # more than --slow-request-ms
    finally:
        for follower in followers:
            follower.process.send_signal(signal.SIGCONT)
    writer.join()
    wait_for_log(leader, "PUT /v2/keys/slow took")
    (line,) = re.findall(r"^.* slow request: PUT /v2/keys/slow .*$", log_of(leader), re.M)
    assert re.search(
        r" W \| etcdhttp: slow request: PUT /v2/keys/slow took \d+\.\d{3}s: "
        r"waited for a quorum \(\d of 3 members are connected\)",
        line,
    )
    assert "confidential" not in log_of(leader)
    assert metric(leader, "kvraft_slow_requests_total") > before


def test_log_level_can_be_changed_at_run_time(start_cluster: StartCluster) -> None:
    (member,) = start_cluster(1).members

    def set_level(level: str) -> int:
        return call(member.client_url, "PUT", "/config/local/log", document={"Level": level}).status

    assert set_level("debug") == 204
    assert 'N | etcdhttp: globalLogLevel set to "DEBUG"' in log_of(member)
    assert set_level("CRITICAL") == 204
    assert set_level("loud") == 400
    assert "CRITICAL" not in log_of(member), "that line is below the level it sets"
    assert set_level("INFO") == 204
    assert 'globalLogLevel set to "INFO"' in log_of(member)
