"""A member process with --enable-v3: its settings apply, and v2 clients still work."""

import pytest

from jepsen_like.cluster.members import Observer, Proxy, call, free_ports, wait_until
from kvraft.client.sync import SyncClient
from tests.system.integration.support import kvraftctl, put, start, value_of


def v3(member, path, **request):
    return call(member.client_url, "POST", f"/v3/{path}", document=request)


def test_v3_settings_apply_and_keys_survive_a_start_without_the_flag(one):
    one.environment = {"ETCD_MAX_TXN_OPS": "1", "ETCD_AUTO_COMPACTION_RETENTION": "1ms"}
    start(one, "--enable-v3")
    for _ in range(2):
        assert v3(one, "kv/put", key="keyA").status == 200
    assert "too many operations" in v3(one, "kv/txn", compare=[{"key": "keyA"}] * 2).body["error"]
    wait_until("it compacts", lambda: v3(one, "kv/range", key="keyA", revision=2).status == 400)
    one.terminate()
    start(one)
    assert one.call("GET", "/version").body["etcdcluster"] == "2.3.0"
    assert "--enable-v3" in str(v3(one, "kv/range", key="keyA").body)
    one.kill()
    start(one, "--enable-v3")
    assert v3(one, "kv/range", key="keyA").body["kvs"][0]["version"] == "2"


@pytest.mark.slow
def test_v2_clients_work_with_a_member_that_reports_version_3_5(one, tmp_path):
    url, export = start(one, "--enable-v3").client_url, str(tmp_path / "export")
    with SyncClient(url) as client:
        client.set("/k", "v")
        assert client.version() == {"etcdserver": "3.5.33", "etcdcluster": "3.5.0"}
    assert v3(one, "kv/range", key="AA==", range_end="AA==").body.keys() == {"header"}
    assert one.call("GET", "/ui/").status == 200
    for line in ("get /k", "cluster-health", "member list", "ls", f"export -o {export}"):
        done = kvraftctl("--endpoints", url, *line.split())
        assert done.returncode == 0, done.stderr
    observer = Observer(one.command, "observer", tmp_path, tuple(free_ports(2)))
    observer.initial_cluster = one.initial_cluster
    for front in (Proxy(tmp_path, one.initial_cluster), observer):
        try:
            put(start(front), front.name, "v")
            assert value_of(front, f"{front.name}?quorum=true") == "v"
        finally:
            front.kill()
