"""`restore` and `verify` on data directories of etcd.

`etcd-samples.tar.xz` has directories of etcd 2.3.8 and 3.4.23, without most of their preallocated
zeros, and what etcd listed for each. Other directories are built here, or by Debian's etcd.
"""

import base64
import contextlib
import fcntl
import itertools
import json
import re
import shutil
import subprocess
import tarfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import quote

import pytest

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, call, wait_until
from kvraft.core.auth import model
from kvraft.core.store.event import rfc3339
from kvraft.lib.protobuf import encode
from kvraft.tools.admin import etcd_files as files
from kvraft.tools.admin import etcd_import
from kvraft.tools.admin.etcd_import import _MemberChange, _V3Request
from tests.support import etcdctl as v3
from tests.support.admin import (
    THREE,
    URLS,
    contents,
    flipped,
    nodes_of,
    restore_cluster,
    store_of,
    values_of,
)
from tests.system.conformance.replay_v3 import KVRAFT_V3
from tests.tools.admin.etcd_logs import build, commit, entry, log_of, save_snapshot, write

SAMPLES = ("2.3-snapshot", "3.4-snapshot", "3.4-log-only")
YEAR_2001, YEAR_2100 = 10**18, 4102444800 * 10**9


@pytest.fixture(scope="module")
def samples(tmp_path_factory):
    directory = tmp_path_factory.mktemp("samples")
    with tarfile.open(Path(__file__).with_name("etcd-samples.tar.xz")) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(directory)
    return directory


# --- the samples ----------------------------------------------------------------------------


@pytest.mark.ci
@pytest.mark.parametrize("name", SAMPLES)
def test_imported_member_serves_the_same_data_as_etcd(run, samples, tmp_path, name):
    listed, before = json.loads((samples / f"{name}.json").read_text()), contents(samples)
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        done = restore_cluster(run, samples / name, cluster)
        assert f"etcd index {listed['etcd_index']}\n" in done.out
        assert contents(samples) == before
        (member,) = cluster.members
        nodes = nodes_of(member.data_dir)
        assert len(nodes) == len(listed["keys"])
        assert rfc3339(nodes[b"/session"].expiration_ns).decode() in json.dumps(listed)
        member.start()
        wait_until("the member serves", lambda: "cluster version to" in member.log_file.read_text())

        def get(path, user="root"):
            password = next(each["password"] for each in listed["users"] if each["user"] == user)
            login = base64.b64encode(f"{user}:{password}".encode()).decode()
            request = urllib.request.Request(
                f"{member.client_url}/v2{path}", headers={"Authorization": f"Basic {login}"}
            )
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as got:
                return json.load(got)

        member.wait_ready()
        for key in listed["keys"]:
            if key["key"] == "/session":  # overdue
                continue
            node = get("/keys" + quote(key["key"]))["node"]
            node |= {f"{each}_index": node[f"{each}Index"] for each in ("created", "modified")}
            if raw := key.pop("value_base64", None):
                assert nodes[key["key"].encode()].value == base64.b64decode(raw)
            assert {field: node.get(field) for field in key} == key
            assert ("ttl" in node) == ("expiration" in key)
        assert get("/auth/enable") == {"enabled": listed["auth_enabled"]}
        assert [r for r in get("/auth/roles")["roles"] if r["role"] != "root"] == listed["roles"]
        for user, shown in zip(listed["users"], get("/auth/users")["users"], strict=True):
            assert [role["role"] for role in shown["roles"]] == user["roles"]
            assert get("/keys/last", user["user"])
        missed = member.call("GET", f"/v2/keys/last?wait=true&waitIndex={listed['etcd_index']}")
        assert missed.body["errorCode"] == 401


@pytest.mark.ci
def test_all_restored_members_have_the_same_cluster_id_and_data(run, samples, tmp_path):
    clusters, digests = set(), set()
    for name, url in URLS.items():
        words = "--name", name, "--initial-cluster", THREE, "--initial-advertise-peer-urls", url
        done = run("restore", samples / "3.4-snapshot", "--data-dir", tmp_path / name, *words)
        assert "start the members with --enable-v3" in done.err
        clusters.add(re.search(r"new cluster (\w+)", done.out)[1])
        digests.add(store_of(tmp_path / name).digest())
    assert len(clusters) == len(digests) == 1


@pytest.mark.parametrize("corrupt", [lambda data: flipped(data, 5000), lambda data: b""])
@pytest.mark.ci
def test_import_replays_the_log_if_the_snapshot_is_corrupt(run, samples, tmp_path, corrupt):
    copy = shutil.copytree(samples / "2.3-snapshot", tmp_path / "etcd")
    intact = run("verify", copy)
    assert intact.code == 0
    assert re.search(r"last entry +term \d+, index 719\n", intact.out)
    (snapshot,) = copy.rglob("*.snap")
    snapshot.write_bytes(corrupt(snapshot.read_bytes()))
    shown = run("verify", copy)
    assert shown.code == 1
    assert f"corrupt: {snapshot}: " in shown.err
    assert re.search("etcd index.*", shown.out)[0] in intact.out
    assert str(snapshot) in run("restore", copy, "--data-dir", tmp_path / "new").err
    assert values_of(tmp_path / "new")[b"/last"] == b"the last write"


@pytest.mark.parametrize("name", ["2.3-snapshot", "3.4-snapshot"])
@pytest.mark.parametrize("pattern", ["*.snap", "*.wal"])
def test_a_single_file_of_etcd_is_rejected_with_a_pointer_to_the_directory(
    run, samples, tmp_path, name, pattern
):
    file = max((samples / name).rglob(pattern))
    for done in run("verify", file), run("restore", file, "--data-dir", tmp_path / "new"):
        assert (done.code, "specify etcd's data directory" in done.err) == (1, True)


# --- directories that are built here --------------------------------------------------------


def change(kind, member, url="", **more):
    return _MemberChange(
        1, kind, member, json.dumps({"peerURLs": [url or member], **more}).encode()
    )


@pytest.fixture
def restore(run, tmp_path):
    """Restores `tmp_path/etcd` as `tmp_path/new`; the result has the `values`."""

    def restorer(*words):
        done = run("restore", tmp_path / "etcd", "--data-dir", tmp_path / "new", *words)
        assert (tmp_path / "new").exists() == (done.code == 0)
        done.values = done.code or values_of(tmp_path / "new")
        return done

    return restorer


def test_users_lose_the_roles_that_etcd_deleted():
    held = {"root": ["root"], "ann": ["gone", "kept", "root"], "bob": ["gone"], "eve": None}
    documents = {
        model.user_record(name): json.dumps({"user": name, "password": "hash", "roles": roles})
        for name, roles in held.items()
    }
    documents |= {model.role_record(name): json.dumps({"role": name}) for name in ("gone", "kept")}
    writes = [write(record, document.encode()) for record, document in documents.items()]
    with TemporaryDirectory() as directory:  # A mutant runs this test too, without fixtures.
        build(Path(directory), log_of(*writes, write(b"/2/roles/gone", method=b"DELETE")))
        imported = etcd_import.read(directory, None, lambda *_: None, False, "left")
    records = imported.store.records()
    for name, roles in ("ann", ("kept", "root")), ("bob", ()):
        user = model.stored_user(name, records[model.user_record(name)])
        assert user == model.User(name, "hash", roles), "a deleted role is still granted"
    for record in map(model.user_record, ("root", "eve")):
        assert records[record] == documents[record].encode()
    assert [note for note in imported.notes if "role" in note] == [
        f"the v2 user {name!r} loses the missing role 'gone'" for name in ("ann", "bob")
    ]


POST, DEEP = write(b"/1/q", b"v", b"POST"), b"/1" + b"/d" * 200
SET, SOON = write(b"/1/a", b"1"), write(b"/1/a", b"1", expiration_ns=YEAR_2001 + 5)
UPDATE_DIRECTORY = write(b"/1/d", directory=True, prev_exist=1)


def sync(time_ns):
    return write(b"", method=b"SYNC", time_ns=YEAR_2001 + time_ns)


def version(text):
    return write(b"/0/version", text)


@pytest.mark.parametrize(
    ("requests", "index", "key"),
    [
        ([POST], 1, b"/q/1"),
        ([version(b"2.1.0"), POST], 2, b"/q/2"),
        ([version(b"2.1.0"), POST, version(b"2.2.0")], 3, b"/q/%020d" % 2),
        ([b"", write(b"/1/a", method=b"QGET"), encode(_V3Request(v2=SET))], 1, b"/a"),
        ([write(b"/1//x/../\xff/", b"1")], 1, b"/\xff"),
        ([SET, write(b"/1", method=b"DELETE", recursive=True), write(b"/0")], 1, b"/a"),
        ([write(b"/1/a", prev_exist=0, prev_index=9), write(b"/1/b", prev_exist=1)], 1, b"/a"),
        ([write(DEEP), write(b"/1/d", method=b"DELETE", recursive=True), POST], 3, b"/q/3"),
        ([sync(9), SOON, sync(4), write(b"/1/a", prev_value=b"1")], 2, b"/a"),
        ([SOON, sync(5), POST], 3, b"/q/3"),
        ([version(b"3.4.0"), write(b"/1/d/a"), UPDATE_DIRECTORY], 3, b"/d/a"),
        ([version(b"3.5.0"), write(b"/1/d/a"), UPDATE_DIRECTORY], 2, b"/d/a"),
        ([version(b"3.5.0"), SET, write(b"/1/a", prev_exist=1)], 3, b"/a"),
        (
            [change(0, 1), change(0, 1, "u"), change(0, 2, 1), change(2, 1), change(2, 3), SET],
            3,
            b"/a",
        ),
        (
            [
                change(0, 1),
                change(1, 1),
                change(1, 2),
                change(0, 1),
                write(b"/0/members/1/attributes"),
                SET,
            ],
            4,
            b"/a",
        ),
        (
            [
                *(change(3, n, isLearner=True) for n in (1, 2)),
                *[change(0, 1, isPromote=True)] * 2,
                SET,
            ],
            3,
            b"/a",
        ),
    ],
    ids=itertools.count(),
)
def test_entries_are_applied_as_in_etcd(restore, tmp_path, requests, index, key):
    build(tmp_path / "etcd", log_of(*requests))
    assert list(restore().values) == [key]
    assert store_of(tmp_path / "new").index == index


@pytest.mark.parametrize(
    ("words", "verb", "keys"),
    [((), "applied", [b"/a", b"/c\n"]), (("--committed-only",), "omitted", [b"/a"])],
)
def test_overwritten_entries_are_dropped_and_uncommitted_ones_reported(
    restore, tmp_path, words, verb, keys
):
    first = [entry(1, SET), commit(1), entry(2, write(b"/1/x")), entry(3, write(b"/1/y"))]
    build(tmp_path / "etcd", first, [commit(1), entry(2, write(b"/1/c\n"), term=2)])
    done = restore(*words)
    assert list(done.values) == keys
    assert re.search(rf"commit index 1 .* \(1\) are {verb}.*\n  entry 2: PUT /c\\n\n", done.err)


@pytest.mark.parametrize("is_marked", [False, True])
def test_only_a_committed_snapshot_is_used(run, restore, tmp_path, is_marked):
    etcd = tmp_path / "etcd"
    received = save_snapshot(etcd, 12, 2, "/1/b", "2100-01-01T05:30:00.00000001+05:30")
    uncommitted = save_snapshot(etcd, 14, 2, "/1/uncommitted")
    later = [entry(13, SET, term=1), received, commit(12), *[uncommitted] * is_marked]
    unneeded, last = build(etcd, log_of(SET), later)
    shown = run("verify", etcd)
    unneeded.write_bytes(b"")
    done = restore()
    assert done.values == {b"/b": b"old"}
    assert nodes_of(tmp_path / "new")[b"/b"].expiration_ns == YEAR_2100 + 10
    assert re.search("WARNING: the log ends at entry 12, .* reaches entry 14", done.err)
    assert (shown.code, "its log is cut off" in shown.err) == (1, True)

    save_snapshot(etcd, 13, 2, "/1/unmarked")  # no crash leaves two
    shutil.rmtree(tmp_path / "new")
    assert re.search(rf"{last}: the log ends .*byte {last.stat().st_size}\)", restore().err)


def test_keys_beyond_the_depth_limit_are_omitted_with_a_warning(restore, tmp_path):
    mark = save_snapshot(tmp_path / "etcd", 5, 1, "/1" + "/d" * 1200)
    deepest = b"/e" * 128
    build(tmp_path / "etcd", [entry(6, write(b"/1" + deepest)), commit(6), mark])
    done = restore()
    assert list(done.values) == [deepest]
    assert f"left behind everything below {'/d' * 128}: " in done.err
    assert "made by etcdctl backup" in done.err


def test_snapshot_restore_directory_is_not_mistaken_for_a_v2_backup(run, tmp_path):
    build(tmp_path / "etcd", [entry(1), commit(1), save_snapshot(tmp_path / "etcd", 1, 1, "/0/m")])
    shown = run("verify", tmp_path / "etcd").out
    assert "cluster version not set" in shown
    assert "etcdctl backup" not in shown


BIG = write(b"/1/big", b"x" * 2000)


@pytest.mark.parametrize(
    ("file", "corrupt", "error"),
    [
        (2, lambda data: data[:-1000], None),
        (2, lambda data: data[:44], None),
        (2, lambda data: data[:1024] + bytes(4096), None),
        (2, lambda data: flipped(data, 1000) + bytes(4096), r"14.wal: checksum mism.*byte 40\)"),
        (2, lambda data: flipped(data, 43), r"14.wal: incomplete record \(at byte 40\)"),
        (2, lambda data: flipped(data, 41) + bytes(65536), r"14.wal: .* \(at byte 40\)"),
        (1, lambda data: data[:-1000], r"0a.wal: incomplete record \(at byte 40\)"),
        (1, lambda data: data[:40], "14.wal: checksum mismatch with the end of the previous"),
        (1, None, r"log file 0000000000000001-\*.wal is missing"),
        (0, None, "no intact snapshot reaches"),
    ],
)
@pytest.mark.parametrize("lock", [fcntl.LOCK_UN, fcntl.LOCK_EX], ids=["stopped", "running"])
def test_a_torn_end_is_dropped_and_corruption_rejected(
    restore, tmp_path, file, corrupt, error, lock
):
    last = [entry(3, write(b"/1/last", b"x" * 2000))]
    paths = build(tmp_path / "etcd", log_of(SET), [entry(2, BIG), commit(2)], last)
    path = paths[file]
    path.write_bytes(corrupt(path.read_bytes())) if corrupt else path.unlink()
    with paths[-1].open() as held:
        fcntl.flock(held, lock)
        done = restore()
    assert re.search(error or "$", done.err)
    assert done.code == 1 if error else list(done.values) == [b"/a", b"/big"]


def test_a_record_that_etcd_wrote_during_the_read_is_not_corrupt(restore, tmp_path, monkeypatch):
    later = [entry(2, BIG), commit(2), entry(3, SET), commit(3), entry(4, SET)]
    (path,) = build(tmp_path / "etcd", log_of(SET) + later)
    content = path.read_bytes()
    path.write_bytes(content[:1024] + bytes(512) + content[1536:])

    def finish_write(_):
        path.write_bytes(content)
        return True

    monkeypatch.setattr(files, "_is_locked", finish_write)
    done = restore()
    assert (list(done.values), "etcd is still running" in done.err) == ([b"/a"], True)


@pytest.mark.parametrize("vote", [0, 7])
def test_a_flipped_bit_in_any_record_type_is_rejected(restore, tmp_path, vote):
    def state(index):
        return 3, encode(files._State(index, 2, vote))

    records = [(5, b""), entry(1, SET, 2), state(1), entry(2, BIG, 2), state(1), entry(3, term=2)]
    (path,) = build(tmp_path / "etcd", records)
    content = path.read_bytes()
    types = [found.end() for found in re.finditer(rb"\0\0\0[\0\x80-\x87]\x08(?=[\1-\3])", content)]
    assert len(types) == 6
    for at, bit in itertools.product(types, (1, 2, 4)):
        path.write_bytes(content[:at] + bytes([content[at] ^ bit]) + content[at + 1 :])
        done = restore()
        assert (done.code, f"(at byte {at - 9})" in done.err) == (1, True), (at, bit)


@pytest.mark.parametrize(
    ("sample", "free_bytes", "is_reported"),
    [("3.4-log-only", 0, True), ("3.4-log-only", 4096, False), ("2.3-snapshot", 0, False)],
)
def test_a_log_without_its_preallocated_space_is_reported(
    samples, tmp_path, sample, free_bytes, is_reported
):
    member = shutil.copytree(samples / sample / "member", tmp_path / "member")
    log = files.read_log(member, None, print)
    log.last_file.write_bytes(log.last_file.read_bytes()[: log.end_offset] + bytes(free_bytes))
    notes = files.read_log(member, None, print).notes
    assert ["may be cut off" in note for note in notes] == [True] * is_reported


def test_a_zeroed_sector_among_synced_records_is_rejected(run, samples, tmp_path):
    (path,) = shutil.copytree(samples / "3.4-log-only", tmp_path / "etcd").rglob("*.wal")
    content = path.read_bytes()
    path.write_bytes(content[:20480] + bytes(512) + content[20992:])
    offset = re.search(rf"{path}: .* \(at byte (\d+)\)", run("verify", tmp_path / "etcd").err)[1]
    path.write_bytes(content[: int(offset)])  # as the manual says
    assert run("verify", tmp_path / "etcd").code == 0


@pytest.mark.parametrize(
    ("records", "error"),
    [
        ([entry(1), entry(3), commit(1)], "log entry 2 is missing"),
        ([entry(1), commit(2)], "log entry 2 is missing"),
        ([entry(1), (9, b"x")], "unknown record type 9"),
        (log_of(b"\xff"), "not the data of etcd"),
    ],
)
def test_an_invalid_log_is_rejected(restore, tmp_path, records, error):
    build(tmp_path / "etcd", records)
    assert error in restore().err


@pytest.mark.parametrize("ttl", ["left", "restart", "drop"])
def test_ttl_flag_keeps_restarts_or_drops_overdue_ttls(restore, tmp_path, ttl):
    hour_ns = 3600 * 10**9
    directory = write(b"/1/d", directory=True, expiration_ns=YEAR_2001 + hour_ns)
    build(tmp_path / "etcd", log_of(directory, write(b"/1/d/a"), sync(0)))
    before_ns = time.time_ns()
    assert ("overdue TTL (2)" in restore("--ttl", ttl).err) == (ttl == "left")
    expected = {
        "left": [YEAR_2001 + hour_ns],
        "restart": range(before_ns + hour_ns, time.time_ns() + hour_ns),
        "drop": [0],
    }
    assert nodes_of(tmp_path / "new")[b"/d"].expiration_ns in expected[ttl]


def test_import_reads_other_wal_locations_and_explains_usage_errors(run, restore, tmp_path):
    etcd, wal, new = tmp_path / "etcd", tmp_path / "old/wal", tmp_path / "new"
    (etcd / "member/snap").mkdir(parents=True)
    (etcd / "member/snap/db").write_bytes(b"not bbolt")
    build(wal.parent, log_of(SET), layout="wal")
    assert "etcd data directory" in run("verify", wal.parent).out  # as in etcd 2.0.0
    assert run("verify", etcd, "--wal-dir", wal).code == 0
    assert "--source-wal-dir" in restore().err
    assert "cannot write to the source" in restore("--wal-dir", etcd / "wal").err
    words = "--name", "a", "--initial-cluster", THREE, "--initial-advertise-peer-urls", URLS["a"]
    assert "restore a single member" in restore("--ttl", "restart", *words).err
    assert "cannot tell whether" in restore("--source-wal-dir", wal).err
    assert "kvraft backup --data-dir" in run("restore", new, "--data-dir", tmp_path / "x").err
    (database := tmp_path / "snapshot.db").write_bytes(bytes(16) + bytes.fromhex("edda0ced02"))
    assert "meta pages are invalid" in run("restore", database, "--data-dir", tmp_path / "x").err
    assert run("restore", "file", "--data-dir", tmp_path / "x", "--committed-only").code == 2


# --- Debian's etcd --------------------------------------------------------------------------


@pytest.mark.realetcd
def test_no_acknowledged_write_is_lost_when_etcd_is_killed_under_load(run, tmp_path_factory):
    acknowledged = {}

    def load(url):
        with contextlib.suppress(OSError):
            for number in itertools.count():
                response = call(url, "POST", "/v2/keys/queue", {"value": f"{url} {number}"})
                if response.status == 201:
                    acknowledged[response.body["node"]["key"]] = response.body["node"]

    def last_entry(member):
        shown = run("verify", member.data_dir)
        assert shown.code == 0, shown.err
        return [*map(int, re.search(r"last entry +term (\d+), index (\d+)", shown.out).groups())]

    with (
        ThreadPoolExecutor(9) as pool,
        Cluster((*ETCD, "--snapshot-count", "100"), 3, tmp_path_factory.mktemp("etcd")) as old,
    ):
        loads = pool.map(load, [member.client_url for member in old.start().members] * 3)
        wait_until("etcd has taken writes", lambda: len(acknowledged) > 400, 90)
        assert "etcd is still running" in run("verify", old.members[0].data_dir).out
        for member in old.members:
            member.process.kill()
        list(loads)
    with Cluster(KVRAFT, 3, tmp_path_factory.mktemp("kvraft")) as new:
        restore_cluster(run, max(old.members, key=last_entry).data_dir, new)
        for member in new.start().members:
            nodes = member.call("GET", "/v2/keys/queue?quorum=true").body["node"]["nodes"]
            assert acknowledged == {n["key"]: n for n in nodes if n["key"] in acknowledged}
        assert member.call("POST", "/v2/keys/queue").body["node"]["key"] > max(acknowledged)


@pytest.mark.realetcd
@pytest.mark.etcdctl
def test_import_handles_member_changes_backups_and_v3_keys_of_real_etcd(
    run, tmp_path, tmp_path_factory
):
    with (
        Cluster((*ETCD, "--snapshot-count", "5"), 1, tmp_path) as old,
        Cluster(KVRAFT_V3, 1, tmp_path_factory.mktemp("kvraft")) as new,
    ):
        (member,) = old.start().members
        source, target = member.client_url, new.members[0].client_url
        assert "v3 keys" not in run("verify", member.data_dir).out
        v3.run(source, "put only-in-db 1")
        for _ in range(12):
            member.call("PUT", "/v2/keys" + "/d" * 200, {"value": "v"})
        member.terminate()
        member.command = ETCD  # no more snapshots
        old.start()
        _, added = v3.run(source, f"member add b --learner --peer-urls {target}")
        assert v3.run(source, f"member remove {added.split()[1]}")[0] == 0
        index = member.call("POST", "/v2/keys/queue").headers["x-etcd-index"]
        member.terminate()

        done = restore_cluster(run, member.data_dir, new)
        assert f"etcd index {index}\n" in done.out
        assert "--enable-v3" in done.err
        assert "etcdctl backup" not in done.err
        backup = "backup", "--data-dir", member.data_dir, "--backup-dir", tmp_path / "copy"
        subprocess.run([shutil.which("etcdctl"), *backup], env={"ETCDCTL_API": "2"}, check=True)
        assert "made by etcdctl backup" in run("verify", tmp_path / "copy").out

        new.start()
        assert v3.run(target, "get '' --prefix") == (0, "only-in-db\n1\n")
