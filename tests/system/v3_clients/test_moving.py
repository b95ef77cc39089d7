"""kube-apiserver moves with its objects from etcd to kvraft and back."""

import subprocess
from contextlib import closing

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import KVRAFT
from tests.system.v3_clients.apiserver import CACHED, UNCACHED, ApiServer, version_of

pytestmark = [pytest.mark.v3clients, pytest.mark.timeout(1200)]

PATHS = (CACHED, UNCACHED)


def restore(member, *command):
    """Give a stopped member a new data directory; its name and addresses stay."""
    member.data_dir = member.data_dir.with_suffix(member.data_dir.suffix + ".next")
    flags = {
        "data-dir": member.data_dir,
        "name": member.name,
        "initial-cluster": member.initial_cluster,
        "initial-advertise-peer-urls": member.peer_url,
    }
    subprocess.run([*command, *(f"--{name}={value}" for name, value in flags.items())], check=True)


def move_to_kvraft(cluster):
    source = cluster.leader().data_dir
    cluster.kill()  # so that etcd's database may lag its log
    for member in cluster.members:
        restore(member, *KVRAFT, "restore", source)
        member.command, member.extra_flags = KVRAFT, ("--enable-v3",)
    cluster.start()


def move_to_etcd(cluster):
    leader = cluster.leader()
    file = leader.data_dir.with_name("snapshot.db")
    save = (etcd35.BIN / "etcdctl", f"--endpoints={leader.client_url}", "snapshot", "save", file)
    subprocess.run(save, check=True)
    cluster.kill()
    for member in cluster.members:
        restore(member, etcd35.BIN / "etcdutl", "snapshot", "restore", file)
        member.command, member.extra_flags = etcd35.COMMAND, ()
    cluster.start()


def test_objects_and_watches_survive_a_move_to_kvraft_and_back(
    new_cluster, start_program, tmp_path
):
    if reason := etcd35.missing():  # the marker would also require --slow
        pytest.skip(reason)
    cluster = new_cluster(3, command=etcd35.COMMAND).start()
    server = ApiServer(cluster, start_program, tmp_path)
    server.start("--etcd-compaction-interval=0")
    first_version, events = version_of(server.get(UNCACHED)), []

    def create(name):
        for path in PATHS:
            server.create(path, name)
        events.append(("ADDED", server.get(f"{UNCACHED}/{name}")))

    for number, move in enumerate((move_to_kvraft, move_to_etcd)):
        version, seen = version_of(server.get(UNCACHED)), len(events)
        create(f"before-{number}")
        before = [server.get(path)["items"] for path in PATHS]
        server.kill()  # or its caches could hide a loss
        move(cluster)
        server.start("--etcd-compaction-interval=0")
        assert [server.get(path)["items"] for path in PATHS] == before
        create(f"after-{number}")
        for start, expected in ((version, events[seen:]), (first_version, events)):
            with closing(server.watch(UNCACHED, start)) as watch:
                assert [next(watch) for _ in expected] == expected
