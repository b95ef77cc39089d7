"""Incidents on real servers: each alert is silent, fires, and clears after the runbook's remedy."""

import os
import resource
import shutil
import signal
import socket
import ssl
import struct
import subprocess
import sys
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from jepsen_like.cluster import probes, strace
from jepsen_like.cluster.config import ClusterConfig, DiskMode, NetworkMode
from jepsen_like.cluster.link_faults import Rule
from jepsen_like.cluster.members import Proxy, call, raise_file_limit, wait_until
from jepsen_like.cluster.process_cluster import BALLAST, ProcessCluster
from jepsen_like.cluster.proxy import UNNAMED
from kvraft.lib.net import x509
from tests.server.inprocess import value
from tests.system.packaging.files import panel_query
from tests.system.packaging.promtool import NEEDS_PROMTOOL, Monitor

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.timeout(400), NEEDS_PROMTOOL]

MB = 1_000_000
SMALL_QUOTA = f"--quota-backend-bytes={20 * MB}"


class Stage(ExitStack):
    """Starts the servers of a test, and kills them afterwards."""

    def __init__(self, directory):
        super().__init__()
        self._directory = directory
        self._servers = []

    def create(self, size, *flags, needs=(), **features):
        config = ClusterConfig(**features)
        if reason := probes.missing(*needs, *config.needs()):
            pytest.skip(reason)
        self.cluster = self.enter_context(ProcessCluster(size, self._directory, flags, config))
        self._servers += self.cluster.members
        return self.cluster.members

    def start(self, size, *flags, **features):
        servers = self.create(size, *flags, **features)
        self.cluster.start(self.cluster.servers())
        self.cluster.wait_ready()
        return servers

    def start_proxy(self):
        proxy = Proxy(self._directory, self.cluster.initial_cluster())
        proxy.start()
        self.callback(proxy.kill)
        proxy.wait_ready()
        self._servers.append(proxy)
        return proxy

    def monitor(self, *names):
        return Monitor(self._directory, self._servers, names)


@pytest.fixture
def stage(tmp_path):
    with Stage(tmp_path) as stage:
        yield stage


def by_role(members):
    """Return the members, the leader first."""
    leader = wait_until("a member leads", lambda: [m for m in members if m.is_leader()])[0]
    return [leader, *(member for member in members if member is not leader)]


def metric(server, name):
    return value(server.call("GET", "/metrics").body.decode(), name)


def put(server, size=1, timeout_s=30):
    with suppress(TimeoutError):
        server.call("POST", "/v2/keys/data", {"value": "x" * size}, timeout_s)


def v3(member, path, **document):
    return call(member.client_url, "POST", f"/v3/{path}", document=document)


def write_entries(member, count):
    target = metric(member, "kvraft_commit_index") + count
    bench = [
        sys.executable,
        "-m",
        "kvraft_cli.main",
        "--no-sync",
        "-C",
        member.client_url,
        "bench",
    ]
    while metric(member, "kvraft_commit_index") < target:
        subprocess.run([*bench, "--kinds=put", "--seconds=1"], capture_output=True, check=True)


def set_limit(server, kind, soft=None):
    hard = resource.prlimit(server.pid, kind)[1]
    resource.prlimit(server.pid, kind, (hard if soft is None else int(soft), hard))


def leak_connections(server, count):
    with ExitStack() as leaked:
        for _ in range(int(count)):
            one = leaked.enter_context(socket.create_connection((server.host, server.ports[0])))
            # Close with a reset, so that TIME_WAIT does not use up the ports of later tests.
            one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        return leaked.pop_all()


# --- members and networks ---------------------------------------------------------------------


def test_quorum_loss(stage):
    survivor, *lost = stage.start(3)
    names = "KvraftDown", "KvraftPeerLost", "KvraftNoLeader", "KvraftProposalsFail"
    with stage.monitor(*names) as monitor:
        for member in lost:
            member.kill()
        monitor.expect_alerts(lost[0], "KvraftDown")
        monitor.expect_alerts(survivor, "KvraftPeerLost", "KvraftNoLeader")
        with ThreadPoolExecutor(10) as clients:
            list(clients.map(put, [survivor] * 10))
        monitor.expect_alerts(survivor, "KvraftProposalsFail")
        for member in lost:
            member.start()


def test_leaders_that_stall(stage):
    members = stage.start(3)
    with stage.monitor("KvraftManyLeaderChanges") as monitor:
        before = metric(members[0], "kvraft_leader_changes_total")
        while metric(members[0], "kvraft_leader_changes_total") < before + 4:
            leader, *followers = by_role(members)
            leader.process.send_signal(signal.SIGSTOP)
            by_role(followers)
            leader.process.send_signal(signal.SIGCONT)
        monitor.expect_alerts(members[0], "KvraftManyLeaderChanges")


def test_slow_network_that_causes_an_election(stage):
    members = stage.start(3, network=NetworkMode.PROXY)
    network = stage.cluster.network
    with stage.monitor("KvraftPeersSlow") as monitor:
        network.set_rules({(number, UNNAMED): Rule(delay_ms=600) for number in range(3)})
        leader, *followers = by_role(members)
        monitor.expect_alerts(followers[0], "KvraftPeersSlow")
        # The replies to the leader's last heartbeats arrive only after it has been replaced.
        links = [(members.index(follower), members.index(leader)) for follower in followers]
        network.set_rules(dict.fromkeys(links, Rule(clogged=True)))
        by_role(followers)
        network.heal()


def test_wrong_clock(stage):
    members = stage.start(2, own_clocks=True)
    with stage.monitor("KvraftClocksDiffer") as monitor:
        stage.cluster.clocks.jump(0, 5)
        monitor.expect_alerts(members[0], "KvraftClocksDiffer")
        stage.cluster.clocks.heal()


def test_observer_that_is_cut_off(stage):
    _, observer = stage.start(1, observers=1, network=NetworkMode.PROXY)
    with stage.monitor("KvraftObserverStale") as monitor:
        stage.cluster.network.refuse([0])
        assert stage.cluster.network.hang_up([(None, 0), (1, 0)])
        monitor.expect_alerts(observer, "KvraftObserverStale")
        stage.cluster.network.heal()


def test_proxy_without_members(stage):
    (member,), proxy = stage.start(1), stage.start_proxy()
    with stage.monitor("KvraftProxyWithoutMembers") as monitor:
        monitor.workload = lambda: put(proxy)
        member.kill()
        monitor.expect_alerts(proxy, "KvraftProxyWithoutMembers")
        member.start()


# --- disks and quotas -------------------------------------------------------------------------


def test_disk_that_fills_up(stage):
    (member,) = stage.start(1, disk=DiskMode.SMALL)
    with stage.monitor("KvraftDiskNearlyFull", "KvraftDiskFull") as monitor:
        stage.cluster.disks.fill(0)
        ballast = member.data_dir.parent / BALLAST
        os.truncate(ballast, ballast.stat().st_size - shutil.disk_usage(ballast).total // 10)
        monitor.expect_alerts(member, "KvraftDiskNearlyFull")
        monitor.expect_silence("KvraftDiskFull")
        while not metric(member, "kvraft_disk_full"):
            put(member, MB, timeout_s=1)
        monitor.expect_alerts(member, "KvraftDiskFull")
        stage.cluster.disks.heal()


def test_no_space_for_snapshots(stage, tmp_path):
    (member,) = stage.start(1, f"--wal-dir={tmp_path / 'wal'}", disk=DiskMode.SMALL)
    with stage.monitor("KvraftSnapshotsFail") as monitor:
        stage.cluster.disks.fill(0)
        write_entries(member, 11_000)
        monitor.expect_alerts(member, "KvraftSnapshotsFail")
        stage.cluster.disks.heal()
        wait_until("a snapshot is saved", lambda: metric(member, "kvraft_snapshot_index"))


def test_slow_disk(stage):
    (member,) = stage.start(1, needs=["strace"])
    monitor = stage.monitor("KvraftDiskSlow")
    monitor.workload = lambda: put(member)
    with monitor, strace.delayed_syncs(member.pid, 0.2):
        monitor.expect_alerts(member, "KvraftDiskSlow")


def test_follower_whose_disk_hangs(stage):
    members = stage.start(3, needs=["strace"])
    with stage.monitor("KvraftDiskHangs", "KvraftMemberFallsBehind") as monitor:
        leader, follower, _ = by_role(members)
        with strace.delayed_syncs(follower.pid, strace.HUNG_S):
            write_entries(leader, 11_000)
            monitor.expect_alerts(follower, "KvraftDiskHangs", "KvraftMemberFallsBehind")


def test_v2_keys_that_fill_the_quota(stage):
    (member,) = stage.start(1, SMALL_QUOTA)
    with stage.monitor("KvraftV2QuotaNearlyFull", "KvraftV2QuotaExceeded") as monitor:
        for _ in range(15):
            put(member, MB)
        monitor.expect_alerts(member, "KvraftV2QuotaNearlyFull")
        monitor.expect_silence("KvraftV2QuotaExceeded")
        for _ in range(10):
            put(member, MB)
        monitor.expect_alerts(member, "KvraftV2QuotaExceeded")
        assert member.log_file.read_text().count("rejected a write: the v2 keys fill") == 1
        member.call("DELETE", "/v2/keys/data?recursive=true")


def test_v3_history_that_fills_the_quota(stage):
    (member,) = stage.start(1, "--enable-v3", SMALL_QUOTA)
    record = {"key": "aw==", "value": b64encode(bytes(MB)).decode()}
    with stage.monitor("KvraftQuotaNearlyFull", "KvraftQuotaExceeded") as monitor:
        for _ in range(17):
            revision = v3(member, "kv/put", **record).body["header"]["revision"]
        monitor.expect_alerts(member, "KvraftQuotaNearlyFull")
        monitor.expect_silence("KvraftQuotaExceeded")
        for _ in range(5):
            v3(member, "kv/put", **record)
        monitor.expect_alerts(member, "KvraftQuotaExceeded")
        v3(member, "kv/compaction", revision=revision)
        for alarm in v3(member, "maintenance/alarm").body["alarms"]:
            v3(member, "maintenance/alarm", action="DEACTIVATE", **alarm)


# --- processes --------------------------------------------------------------------------------


def test_tight_memory_limit(stage):
    servers = stage.start(1, observers=1)
    with stage.monitor("KvraftMemoryRunsOut") as monitor:
        for server in servers:
            pages = int(Path(f"/proc/{server.pid}/statm").read_text().split()[0])
            set_limit(server, resource.RLIMIT_AS, pages * resource.getpagesize() / 0.85)
            monitor.expect_alerts(server, "KvraftMemoryRunsOut")
            set_limit(server, resource.RLIMIT_AS)


def test_cpu_starvation(stage):
    (member,) = stage.start(1)

    def throttle():
        stage.cluster.pause(0)
        time.sleep(0.3)
        stage.cluster.resume(0)

    with stage.monitor("KvraftLoopLate") as monitor:
        monitor.workload = throttle
        monitor.expect_alerts(member, "KvraftLoopLate")
        monitor.workload = lambda: None


def test_leaked_connections(stage):
    raise_file_limit()
    servers = *stage.start(1, observers=1), stage.start_proxy()
    with stage.monitor("KvraftConnectionsRunOut") as monitor:
        for server in servers:
            with leak_connections(server, 0.75 * metric(server, "kvraft_connections_limit")):
                monitor.expect_alerts(server, "KvraftConnectionsRunOut")


def test_tight_descriptor_limit(stage):
    (member,) = stage.start(1)
    with leak_connections(member, 200), stage.monitor("KvraftDescriptorsRunOut") as monitor:
        set_limit(member, resource.RLIMIT_NOFILE, metric(member, "process_open_fds") / 0.85)
        monitor.expect_alerts(member, "KvraftDescriptorsRunOut")
        set_limit(member, resource.RLIMIT_NOFILE)


def test_expiring_certificate(stage, tmp_path):
    def period(days):
        now = datetime.now(UTC)
        return x509.Period(now - timedelta(days=1), now + timedelta(days=days))

    def issue(days):
        pem = x509.Authority(ca, ca_key).issue("member", key, [member.host], period(days))
        file.write_bytes(pem + key)
        if member.running:
            member.process.send_signal(signal.SIGHUP)

    file, ca_key, key = tmp_path / "member.pem", x509.new_key(), x509.new_key()
    ca = x509.ca_certificate("CA", ca_key, period(365))
    (member,) = stage.create(1, f"--cert-file={file}", f"--key-file={file}")
    member.client_url = member.client_url.replace("http:", "https:")
    member.context = ssl.create_default_context(cadata=ca.decode())
    issue(32)
    member.start()
    member.wait_ready()
    with stage.monitor("KvraftCertificateExpiresSoon", "KvraftCertificateExpires") as monitor:
        issue(9)
        monitor.expect_alerts(member, "KvraftCertificateExpiresSoon")
        monitor.expect_silence("KvraftCertificateExpires")
        issue(6)
        monitor.expect_alerts(member, "KvraftCertificateExpires")
        issue(365)


# --- the dashboard ----------------------------------------------------------------------------


def test_top_row_follows_the_loss_of_all_members(stage):
    survivor, *lost = stage.start(3)
    monitor = stage.monitor()
    scraped, leaders, leaderless = map(
        panel_query, ("Members scraped", "Leaders", "Members without a leader")
    )
    quiet = map(panel_query, ("Leader changes in an hour", "Disks full", "Data mismatches"))
    monitor.expect_values({scraped: 3, leaders: 1, leaderless: 0} | dict.fromkeys(quiet, 0))
    for member in lost:
        member.kill()
    monitor.expect_values({scraped: 1, leaders: 0, leaderless: 1})
    survivor.kill()
    monitor.expect_values({scraped: 0, leaders: 0})


def test_rates_count_each_request_once(stage):
    member, *_, observer = stage.start(3, "--enable-v3", observers=1)

    def workload():
        for server in (member, observer):
            put(server)
            v3(server, "kv/put", key="YQ==")
            v3(server, "kv/range", key="YQ==")
        member.call("GET", "/v2/keys/missing")
        v3(observer, "lease/revoke", ID=1)

    def per_minute(title, aggregation="sum"):
        return f"round(60 * {aggregation}({panel_query(title)}), 0.1)"

    monitor = stage.monitor()
    monitor.workload = workload
    monitor.expect_values(
        {
            per_minute("Requests"): 3,
            per_minute("Failed requests"): 1,
            per_minute("Writes"): 2,
            per_minute("Forwarded requests"): 3,
            per_minute("v3 calls"): 5,
            per_minute("v3 calls at observers"): 3,
            per_minute("Failed v3 calls", "max"): 1,
        }
    )
