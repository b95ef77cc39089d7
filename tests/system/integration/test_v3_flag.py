"""A member process with --enable-v3: its settings apply, and v2 clients still work."""

import pytest

from jepsen_like.cluster.members import Observer, Proxy, call, free_ports, wait_until
from kvraft.client.sync import SyncClient
from tests.system.integration.support import (
    kvraftctl,
    log_of,
    put,
    start,
    value_of,
)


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


def test_disabled_v2_hides_old_keys_and_members_can_join(new_cluster, tmp_path):
    one, joiner = new_cluster(2).members
    one.initial_cluster = f"{one.name}={one.peer_url}"

    def set_log_level():
        return call(one.client_url, "PUT", "/config/local/log", document={"level": "INFO"}).status

    put(start(one), "old", "v")
    one.terminate()
    one.extra_flags = ("--enable-v3", "--enable-v2=false")
    assert start(one).call("GET", "/v2/keys/old").status == 404
    assert one.call("GET", "/ui/names/").status == 404
    assert set_log_level() == 204
    assert v3(one, "auth/user/add", name="root", password="pw").status == 200
    assert v3(one, "auth/user/grant", user="root", role="root").status == 200
    assert v3(one, "auth/enable").status == 200
    one.terminate()
    assert start(one).call("PUT", "/v2/keys/new", {"value": "v"}).status == 404
    assert one.call("PUT", "/v2/keys/_kvraft-joining-61", {"value": "v"}).status == 401
    assert set_log_level() == 401
    (password := tmp_path / "password").write_text("pw")
    joiner.initial_cluster, joiner.extra_flags = "", one.extra_flags
    start(joiner, f"--join={one.client_url}", f"--join-password-file={password}")
    for member in (one, joiner):
        assert member.call("PUT", "/v2/keys/new", {"value": "v"}).status == 404
    assert "any client can read and write v2 keys" not in log_of(joiner)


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
