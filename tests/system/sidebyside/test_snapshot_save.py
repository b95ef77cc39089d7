"""`etcdctl snapshot save` on kvraft, and a real etcd that is restored from the file."""

import contextlib
import random

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, call
from tests.system.sidebyside.gateway import EVERYTHING, LEASES, USERS, Gateway, b64, run

pytestmark = [
    pytest.mark.realetcd,
    pytest.mark.timeout(400),
]
VERSIONS = [
    pytest.param((ETCD, "etcdctl", "etcdctl"), id="3.4"),
    pytest.param(
        (etcd35.COMMAND, etcd35.BIN / "etcdctl", etcd35.BIN / "etcdutl"),
        id="3.5",
        marks=pytest.mark.etcd35,
    ),
]


def write_randomly(v3, rng, transactions):
    for _ in range(transactions):
        operations = []
        for number in rng.sample(range(3000), rng.choice([1, 5, 120])):
            key = b64(b"key/%d" % number)
            size = rng.choices([0, 10, 2100, 70_000], [50, 900, 50, 1])[0]
            lease = rng.choice([0] * 20 + [*LEASES])
            put = {"request_put": {"key": key, "value": b64(rng.randbytes(size)), "lease": lease}}
            operations.append(put if rng.random() < 0.8 else {"request_delete_range": {"key": key}})
        v3("kv/txn", success=operations)


def protect(v3):
    for role in ("app", "root"):
        v3("auth/role/add", name=role)
    for access, key, end in (("READ", b"a", b"\0"), ("READWRITE", b"app", b"")):
        permission = {"permType": access, "key": b64(key), "range_end": b64(end)}
        v3("auth/role/grant", name="app", perm=permission)
    for name, password in USERS.items():
        v3("auth/user/add", name=name, password=password)
        v3("auth/user/grant", user=name, role=name)
    v3("auth/user/add", name="certificate", options={"no_password": True})
    v3("auth/enable")
    v3.log_in("root")


@contextlib.contextmanager
def running_kvraft(directory):
    with Cluster((*KVRAFT, "--enable-v3"), 1, directory) as cluster:
        yield Gateway(cluster.start().members[0])


@contextlib.contextmanager
def restored_etcd(version, file, *flags):
    command, _, etcdutl = version
    directory = file.with_suffix(".etcd")
    directory.mkdir()
    with Cluster(command, 1, directory) as cluster:
        (member,) = cluster.members
        run(etcdutl, "snapshot", "status", file)
        run(
            *(etcdutl, "snapshot", "restore", file, *flags),
            *("--name", member.name, "--data-dir", member.data_dir),
            *("--initial-cluster", member.initial_cluster),
            *("--initial-advertise-peer-urls", member.peer_url),
        )
        cluster.start()
        yield Gateway(member)


def etcdctl(version, v3, *words):
    login = ["--user", "root:secret"] if v3.headers else []
    return run(
        version[1], "--endpoints", v3.member.client_url, "--command-timeout=2m", *login, *words
    )


@pytest.mark.parametrize("version", VERSIONS)
def test_etcd_serves_the_same_state_and_keeps_working(version, seed, tmp_path):
    rng = random.Random(seed)
    with running_kvraft(tmp_path) as v3:
        call(v3.member.client_url, "PUT", "/v2/keys/old", {"value": "v2"})
        for number, lease in enumerate(LEASES):
            v3("lease/grant", ID=lease, TTL=3000 + number)
        write_randomly(v3, rng, 200)
        v3("kv/put", key=b64(b"large"), value=b64(rng.randbytes(1_400_000)))
        compacted = v3.revision
        write_randomly(v3, rng, 200)
        v3("kv/compaction", revision=compacted)
        protect(v3)
        expected = v3.state(compacted)
        etcdctl(version, v3, "snapshot", "save", tmp_path / "ours.db")
    with restored_etcd(version, tmp_path / "ours.db") as v3:
        for name in ("app", "root"):
            v3.log_in(name)
        assert v3.state(compacted) == expected
        write_randomly(v3, rng, 50)
        compacted = v3.current_revision()
        v3("kv/compaction", revision=compacted, physical=True)
        etcdctl(version, v3, "snapshot", "save", tmp_path / "theirs.db")
        run(version[2], "snapshot", "status", tmp_path / "theirs.db")
        keys = v3("kv/range", **EVERYTHING)
        etcdctl(version, v3, "defrag")
        assert v3("kv/range", **EVERYTHING) == keys
    ours, theirs = (run(*KVRAFT, "verify", tmp_path / name) for name in ("ours.db", "theirs.db"))
    assert ("  keys            1\n" in ours, "outdated" in ours) == (True, False)
    assert ("  keys            0\n" in theirs, "outdated" in theirs) == (True, True)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("deletes", [False, True], ids=["empty", "only a deletion"])
def test_etcd_continues_at_the_revision_of_a_store_without_keys(version, deletes, tmp_path):
    with running_kvraft(tmp_path) as v3:
        if deletes:
            v3("kv/put", key="YQ==")
            v3("kv/deleterange", key="YQ==")
            v3("kv/compaction", revision=3)
        revision = v3.current_revision()
        etcdctl(version, v3, "snapshot", "save", tmp_path / "ours.db")
    with restored_etcd(version, tmp_path / "ours.db") as v3:
        assert (v3("kv/range", **EVERYTHING), v3.revision) == ({}, revision)
        v3("kv/put", key="YQ==")
        assert v3.revision == revision + 1


@pytest.mark.etcd35
def test_etcdutl_bumps_the_revision_of_an_empty_store(tmp_path):
    (version,) = VERSIONS[1].values
    with running_kvraft(tmp_path) as v3:
        etcdctl(version, v3, "snapshot", "save", tmp_path / "ours.db")
    bump = "--bump-revision=1000", "--mark-compacted"
    with restored_etcd(version, tmp_path / "ours.db", *bump) as v3:
        assert v3.current_revision() == 1001
