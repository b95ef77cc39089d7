"""`restore` and `verify` on v3 databases and logs that are built here, intact and corrupt.

tests/system/sidebyside/test_v3_import_random.py uses those of a real etcd.
"""

import base64
import bz2
import contextlib
import gzip
import hashlib
import io
import lzma
import os
import random
import re
import struct
import sys

import bcrypt
import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.messages import KeyValue, PutRequest, RequestOp, TxnRequest
from kvraft.core.storage import etcd_buckets as etcd
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt, ForeignData
from kvraft.lib.go import bbolt
from kvraft.lib.go.bbolt_writer import Writer
from kvraft.lib.protobuf import encode
from kvraft.server.v3 import messages as v3
from kvraft.tools.admin import etcd_database, etcd_import
from kvraft.tools.admin.etcd_v3_replay import Request, _Header, _PasswordChange, _UserAdd
from tests.support.admin import THREE, URLS, contents, flipped, store_of, values_of
from tests.tools.admin.etcd_logs import build, commit, entry, log_of, save_snapshot, write

PAGE = bbolt.PAGE_BYTES
AUTH_REVISION = 9
AUTH = {
    etcd.AUTH: {etcd.AUTH_ENABLED: b"\1", etcd.AUTH_REVISION: etcd.UINT64.pack(AUTH_REVISION)},
    etcd.USERS: {
        b"root": encode(etcd.StoredUser("root", "hash", ["root"])),
        b"web": encode(etcd.StoredUser("web", "hash", ["app"], etcd.UserOptions(True))),
    },
    etcd.ROLES: {b"app": encode(etcd.StoredRole("app", [m.Permission(m.READWRITE, b"a", b"b")]))},
}
LEASE = {etcd.LEASES: {etcd.INT64.pack(7): encode(etcd.StoredLease(7, 60))}}


def name(revision):
    return etcd.REVISION_NAME.pack(revision, etcd.SEPARATOR, 0)


def put(key, revision, value=b"v", lease=0):
    return KeyValue(key, revision, revision, 1, value, lease)


def database(records=(), index=0, scheduled=0, finished=0, tables=None):
    marks = {etcd.SCHEDULED_COMPACTION: scheduled, etcd.FINISHED_COMPACTION: finished}
    buckets = {etcd.KEYS: {}, etcd.META: {key: name(at) for key, at in marks.items() if at}}
    buckets[etcd.META][etcd.CONSISTENT_INDEX] = etcd.UINT64.pack(index)
    for record in records:
        if record.key and not record.version:
            buckets[etcd.KEYS][name(record.mod_revision) + b"t"] = encode(KeyValue(record.key))
        else:
            buckets[etcd.KEYS][name(record.mod_revision)] = encode(record) if record.key else b""
    buckets |= tables or {}
    writer = Writer({key: lambda it=it: sorted(it.items()) for key, it in buckets.items()})
    list(writer.measure())
    return b"".join(writer.pieces())


def with_hash(content):
    return content + hashlib.sha256(content).digest()


def keys_of(store, revision=0):
    keyspace = store.v3.keyspace
    revision = revision or keyspace.revision
    spans = keyspace.index.spans(b"", None, 100)
    return {it.key: it for page, low, high in spans for it in page.records(low, high, revision)}


def reloaded(store):
    return Store.restore(store.snapshot().chunks(SNAPSHOT_CHUNK_NODES))


@pytest.fixture
def load(tmp_path):
    def loader(content, progress=lambda text: None):
        (tmp_path / "db").write_bytes(content)
        return etcd_import.read_file(str(tmp_path / "db"), progress)

    return loader


@pytest.fixture(scope="module")
def large():
    """A database with a branch, overflow pages and all kinds of records."""
    records = [put(b"k%d" % at, at, bytes(9000 if at == 40 else 300), 7) for at in range(2, 42)]
    records.append(KeyValue(b"k3", 0, 42))
    return database(records, 50, 5, 5, AUTH | LEASE)


# --- files ----------------------------------------------------------------------------------


def test_snapshot_gives_all_members_the_same_state(run, tmp_path, large):
    (source := tmp_path / "snapshot.db").write_bytes(with_hash(large))
    summary = r"v3 keys +39, revision 42\n +v3 leases +1\n(.*\n){2} +v3 auth +enabled, 2 users, 1"
    assert re.search(summary, run("verify", source).out)
    results = set()
    for member, url in URLS.items():
        words = "--name", member, "--initial-cluster", THREE, "--initial-advertise-peer-urls", url
        done = run("restore", source, "--data-dir", tmp_path / member, *words, "--bump-revision=0")
        assert re.search(summary, done.out)
        assert "--enable-v3" in done.err
        assert "no checksum" not in done.err
        store = store_of(tmp_path / member)
        results.add((re.search(r"new cluster (\w+)", done.out)[1], store.digest()))
    assert len(results) == 1
    assert store.v3.auth.users["web"].password_hash == ""


def test_bump_and_progress_apply_to_a_snapshot(run, tmp_path, large, monkeypatch):
    (source := tmp_path / "db").write_bytes(large)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    bump = "--bump-revision", 100, "--mark-compacted"
    done = run("restore", source, "--data-dir", tmp_path / "new", *bump)
    assert "\x1b[Kwriting: 0 MiB" in done.err
    assert "has no checksum" in done.err
    keyspace = store_of(tmp_path / "new").v3.keyspace
    assert (keyspace.revision, keyspace.compacted, keyspace.index.live_count()) == (142, 142, 39)


def test_random_history_keeps_what_an_unfinished_compaction_would(load, seed):
    rng = random.Random(seed)
    for _ in range(10):
        records, states = [], {1: {}}
        for revision in range(2, 40):
            key, state = b"%d" % rng.randrange(6), dict(states[revision - 1])
            if key in state and rng.random() < 0.4:
                records.append(KeyValue(state.pop(key).key, 0, revision))
            else:
                state[key] = put(key, revision, rng.randbytes(rng.choice([0, 9, 5000])))
                records.append(state[key])
            states[revision] = state
        compacted = rng.randrange(2, 40)
        store = reloaded(load(database(records, 1, compacted, rng.randrange(compacted))).store)
        assert (store.v3.keyspace.compacted, store.v3.keyspace.revision) == (compacted, 39)
        assert all(keys_of(store, at) == states[at] for at in range(compacted, 40))
        assert sum(store.v3.keyspace.changes(compacted, 39), []) == records[compacted - 2 :]


@pytest.mark.parametrize(
    ("records", "mark", "revision"), [([], 0, 1), ([], 8, 8), ([KeyValue(mod_revision=9)], 8, 9)]
)
def test_revision_is_the_largest_of_the_marks_and_records(load, records, mark, revision):
    store = load(database(records, finished=mark)).store
    assert (store.v3.keyspace.revision, keys_of(store)) == (revision, {})


def test_what_kvraft_cannot_hold_is_dropped_with_a_note(load):
    alarms = {encode(m.AlarmMember(5, kind)): b"" for kind in (1, 2)}
    records = [put(b"old", 2, lease=3), put(b"old", 3), put(b"orphan", 4, lease=4)]
    found = load(database(records, tables=AUTH | {etcd.ROLES: {}, etcd.ALARMS: alarms}))
    store = reloaded(found.store)
    assert (keys_of(store)[b"orphan"].lease, keys_of(store, 2)[b"old"].lease) == (0, 3)
    assert store.v3.alarms == [m.AlarmMember(5, m.NOSPACE)]
    for text in ("lease is missing (1)", "missing role 'app'", "CORRUPT", "alarm disarm"):
        assert text in "\n".join(found.notes)


def patched(content, offset, layout, *values):
    data = struct.pack(layout, *values)
    return content[:offset] + data + content[offset + len(data) :]


def pages_of(content):
    """Return the offsets of the branch of the bucket `key`, and of its first leaf."""
    _, value = bbolt.Reader(io.BytesIO(content)).buckets[etcd.KEYS]
    branch = bbolt.BUCKET_HEADER.unpack(value)[0] * PAGE
    return branch, bbolt.BRANCH_ELEMENT.unpack_from(content, branch + 16)[2] * PAGE


CORRUPTIONS = {
    "is used twice": lambda it, branch, leaf: patched(it, branch + 24, "<Q", branch // PAGE),
    "page \\d+ is used": lambda it, branch, leaf: patched(it, branch + 40, "<Q", leaf // PAGE),
    "outside the file": lambda it, branch, leaf: patched(it, branch + 24, "<Q", 1 << 60),
    "do not fit": lambda it, branch, leaf: patched(it, leaf + 10, "<H", 65535),
    "does not match": lambda it, branch, leaf: patched(it, leaf + 10, "<H", 0),
    "invalid offset": lambda it, branch, leaf: patched(it, leaf + 10, "<H", 1),
    "overflow pages": lambda it, branch, leaf: patched(it, leaf + 12, "<I", (1 << 32) - 1),
    "offset, size": lambda it, branch, leaf: patched(it, leaf + 28, "<I", (1 << 32) - 1),
    "ascending order": lambda it, branch, leaf: it.replace(name(4), name(2)),
    "revision 2 is invalid": lambda it, branch, leaf: it.replace(b"\x18\2\x20\1", b"\x18\3\x20\1"),
    "'key' is missing": lambda it, branch, leaf: it.replace(b"key", b"kex"),
    "unknown auth setting": lambda it, branch, leaf: it.replace(b"authEnabled", b"authEnablee"),
    "truncated": lambda it, branch, leaf: it[:-PAGE],
    "not a SHA-256": lambda it, branch, leaf: with_hash(it)[:-1],
    "checksum mismatch": lambda it, branch, leaf: flipped(with_hash(it), leaf + 600),
}


@pytest.mark.parametrize("reason", CORRUPTIONS)
def test_corruption_is_rejected_with_file_and_offset(run, tmp_path, large, reason):
    (source := tmp_path / "db").write_bytes(CORRUPTIONS[reason](large, *pages_of(large)))
    done = run("restore", source, "--data-dir", tmp_path / "new")
    assert done.code == 1
    assert re.search(rf"{source}: .*{reason}.* \(at byte \d+\)", done.err), done.err
    assert not (tmp_path / "new").exists()


def test_a_checksum_mismatch_is_reported_instead_of_its_effects(run, tmp_path, large):
    _, leaf = pages_of(large)
    (source := tmp_path / "db").write_bytes(patched(with_hash(large), leaf + 10, "<H", 65535))
    done = run("restore", source, "--data-dir", tmp_path / "new")
    assert done.code == 1
    assert "checksum mismatch" in done.err
    assert "do not fit" not in done.err


def test_one_corrupt_meta_page_is_reported(run, tmp_path, large):
    (source := tmp_path / "db").write_bytes(flipped(large, 16))
    done = run("verify", source)
    assert (done.code, "revision 42" in done.out) == (1, True)
    assert "a meta page" in done.err


@pytest.mark.parametrize(("module", "program"), [(gzip, "gzip"), (lzma, "xz"), (bz2, "bzip2")])
def test_compressed_file_is_named_as_such(run, tmp_path, module, program):
    (source := tmp_path / "db").write_bytes(module.compress(b"data"))
    assert f"compressed with {program}" in run("verify", source).err


def test_fuzzed_database_is_rejected_or_gives_a_valid_store(load, large, seed):
    rng = random.Random(seed)
    used = [at for at, byte in enumerate(large) if byte or at % PAGE < 64]
    for _ in range(4 * int(os.environ.get("FUZZ_EXAMPLES", "20"))):
        content = bytearray(large)
        for at in rng.sample(used, rng.choice([1, 1, 3])):
            origin = rng.choice(used)
            patches = [bytes([large[at] ^ 1 << rng.randrange(8)]), b"\xff" * 4, bytes(8)]
            patch = rng.choice([*patches, rng.randbytes(2), large[origin : origin + 16]])
            content[at : at + len(patch)] = patch
        store = None
        with contextlib.suppress(Corrupt, ForeignData):
            store = load(content).store
        if store is not None:
            assert reloaded(store).digest() == store.digest()


@pytest.mark.parametrize("compacted", [0, 250])
def test_commit_during_the_read_gives_the_later_state(load, tmp_path, monkeypatch, compacted):
    records = [put(b"k%d" % at, at) for at in range(2, 200)]
    kept = records[1:] if compacted else [*records, KeyValue(b"k2", 0, 200)]
    later = database([*kept, put(b"new", 250, bytes(9000))], 2, compacted, compacted)
    monkeypatch.setattr(etcd_database, "_BATCH_ITEMS", 100)
    found = load(database(records), lambda text: (tmp_path / "db").write_bytes(later))
    assert set(keys_of(found.store)) == {b"new", *(it.key for it in records[1:])}


# --- directories ----------------------------------------------------------------------------


def logged(user="root", revision=AUTH_REVISION, **request):
    return encode(Request(_Header(1, user, revision), **request))


def logged_put(key, user="root", revision=AUTH_REVISION, **fields):
    return logged(user, revision, put=PutRequest(key, **fields))


def logged_alarm(action, kind=m.NOSPACE):
    return logged("", alarm=m.AlarmRequest(action, 5, kind))


def nested(key):
    inner = TxnRequest(success=[RequestOp(request_put=PutRequest(key))])
    return TxnRequest(success=[RequestOp(request_txn=inner)])


@pytest.fixture
def replay(tmp_path):
    def replayer(*requests, version=b"3.5.0"):
        source = tmp_path / "etcd"
        build(source, log_of(write(b"/0/version", version), logged_put(b"included"), *requests))
        (source / "member/snap").mkdir()
        content = database([put(b"leased", 2, lease=7)], 2, tables=AUTH | LEASE)
        (source / "member/snap/db").write_bytes(content)
        return etcd_import.read(str(source), None, lambda text: None, False, "left")

    return replayer


GRANT_X = v3.GrantRequest("app", m.Permission(m.WRITE, b"x"))
OUTCOMES = {
    "denied": (
        [logged_put(b"x", "web"), logged_put(b"a", "web"), logged_put(b"y", "")],
        "a leased",
    ),
    "missing lease": ([logged_put(b"x", lease=8)], "leased"),
    "outdated": (
        [
            logged(role_grant_permission=GRANT_X),
            logged_put(b"a", "web"),
            logged_put(b"x", "web", AUTH_REVISION + 1),
        ],
        "leased x",
    ),
    "changes that keep the auth revision": (
        [
            logged(auth_enable=m.EmptyRequest()),
            logged(user_grant_role=v3.GrantRoleRequest("web", "app")),
            logged("web", role_grant_permission=GRANT_X),
            logged_put(b"a", "web"),
        ],
        "a leased",
    ),
    "disabled": ([logged(auth_disable=m.EmptyRequest()), logged_put(b"x", "", 0)], "leased x"),
    "no space": (
        [
            logged_alarm(m.ALARM_ACTIVATE),
            logged_put(b"x"),
            logged(txn=nested(b"y")),
            logged(delete=m.DeleteRangeRequest(b"leased")),
            logged_alarm(m.ALARM_DEACTIVATE),
            logged_put(b"z"),
        ],
        "y z",
    ),
    "corrupt": ([logged_alarm(m.ALARM_ACTIVATE, 2), logged(lease_revoke=m.LeaseRef(7))], "leased"),
    "denied revocation": ([logged("web", lease_revoke=m.LeaseRef(7))], "leased"),
    "expiry": ([logged(lease_revoke=m.LeaseRef(7))], ""),
    "anonymous grant": (
        [logged("", 0, lease_grant=m.LeaseGrantRequest(60, 8)), logged_put(b"x", lease=8)],
        "leased x",
    ),
}


@pytest.mark.parametrize("case", OUTCOMES)
def test_log_is_applied_with_the_outcomes_of_etcd(replay, case):
    requests, keys = OUTCOMES[case]
    assert sorted(keys_of(reloaded(replay(*requests).store))) == keys.encode().split()


def test_logged_compaction_needs_no_user(replay):
    store = replay(logged_put(b"x"), logged("", 0, compaction=m.CompactionRequest(3))).store
    assert store.v3.keyspace.compacted == 3


@pytest.mark.parametrize(("version", "outcome"), [(b"3.4.0", "applied"), (b"3.5.0", "omitted")])
def test_transaction_that_only_recent_releases_deny_is_reported(replay, version, outcome):
    found = replay(logged("web", txn=nested(b"x")), version=version)
    assert (b"x" in keys_of(found.store)) == (outcome == "applied")
    assert f"entry 3 is {outcome}" in "\n".join(found.notes)


@pytest.mark.parametrize(("version", "outcome"), [(b"3.4.0", "omitted"), (b"3.5.0", "applied")])
def test_outdated_revocation_by_root_depends_on_the_release(replay, version, outcome):
    requests = logged(role_grant_permission=GRANT_X), logged(lease_revoke=m.LeaseRef(7))
    found = replay(*requests, version=version)
    assert (b"leased" in keys_of(found.store)) == (outcome == "omitted")
    assert f"entry 4 is {outcome}" in "\n".join(found.notes)


@pytest.mark.parametrize(("other_key", "is_uncertain"), [(b"a", True), (b"c", False)])
def test_repeated_grant_is_reported_if_another_range_has_its_key(replay, other_key, is_uncertain):
    grants = m.Permission(m.READ, other_key), m.Permission(m.READ, b"a", b"b")
    requests = (logged(role_grant_permission=v3.GrantRequest("app", each)) for each in grants)
    found = replay(logged(auth_disable=m.EmptyRequest()), *requests)
    assert set(found.store.v3.auth.roles["app"].permissions) == set(grants)
    assert ("the v3 role 'app': entry 5 " in "\n".join(found.notes)) == is_uncertain


@pytest.mark.ci
def test_logged_passwords_get_the_same_hash_on_all_members(replay, tmp_path):
    first = replay(
        logged(user_add=_UserAdd("old", b"secret")),
        logged(user_add=_UserAdd("new", hashed_password=base64.b64encode(b"$2a$hash"))),
        logged(user_passwd=_PasswordChange("web", b"ignored")),
    ).store
    again = etcd_import.read(str(tmp_path / "etcd"), None, lambda text: None, False, "left").store
    users = first.v3.auth.users
    assert users == again.v3.auth.users
    assert bcrypt.checkpw(b"secret", users["old"].password_hash.encode())
    assert (users["new"].password_hash, users["web"].password_hash) == ("$2a$hash", "")


@pytest.mark.parametrize("flags", [(), ("--committed-only",)])
def test_one_restore_brings_v2_and_v3_and_lists_uncommitted_writes(run, tmp_path, flags):
    requests = write(b"/1/k", b"v2"), logged_put(b"a"), logged_put(b"late")
    build(tmp_path / "etcd", [*map(entry, (1, 2, 3), requests, strict=True), commit(1), commit(2)])
    before = contents(tmp_path / "etcd")
    done = run("restore", tmp_path / "etcd/member", "--data-dir", tmp_path / "new", *flags)
    assert "entry 3: v3 put late" in done.err
    assert values_of(tmp_path / "new") == {b"/k": b"v2"}
    assert set(keys_of(store_of(tmp_path / "new"))) == ({b"a"} if flags else {b"a", b"late"})
    assert contents(tmp_path / "etcd") == before


def test_directory_without_v3_data_keeps_the_format_of_v2(run, tmp_path):
    mark = save_snapshot(tmp_path / "etcd", 5, 1, "/1/k")
    build(tmp_path / "etcd", [mark, commit(5)])
    (tmp_path / "etcd/member/snap/db").write_bytes(database(index=5))
    assert (
        "--enable-v3" not in run("restore", tmp_path / "etcd", "--data-dir", tmp_path / "new").err
    )
    assert store_of(tmp_path / "new").v3 is None


def test_database_must_reach_the_snapshot(run, tmp_path):
    source, snap = tmp_path / "etcd", tmp_path / "etcd/member/snap"
    build(source, [save_snapshot(source, 5, 1, "/1/k"), entry(6, logged_put(b"c")), commit(6)])
    lost = run("verify", source)
    assert (lost.code, "only the v2 data can be restored" in lost.err) == (1, True)
    (snap / "db").write_bytes(b"not bbolt")
    assert "meta pages are invalid" in run("verify", source).err
    (snap / "db").write_bytes(database([put(b"a", 2)], 3))
    assert "0000000000000005.snap.db is missing" in run("verify", source).err
    (snap / "0000000000000005.snap.db").write_bytes(database([put(b"a", 2), put(b"b", 3)], 5))
    assert re.search(r"v3 keys +3, revision 4\n", run("verify", source).out)


def test_log_that_is_behind_the_database_or_has_none_is_a_gap(run, tmp_path):
    source, file = tmp_path / "etcd", tmp_path / "etcd/member/snap/db"
    version = entry(6, write(b"/0/version", b"3.5.0"))
    build(source, [save_snapshot(source, 5, 1, "/1/k"), version, commit(6)])
    for index, gap in ((None, "is missing or outdated"), (99, "reaches entry 99"), (0, "")):
        if index is not None:
            file.write_bytes(database([], index))
        verified = run("verify", source)
        restored = run("restore", source, "--data-dir", tmp_path / str(index))
        assert (verified.code, gap in verified.err) == (bool(gap), True)
        assert (restored.code, "WARNING" in restored.err) == (0, bool(gap))


def test_user_name_that_is_not_utf_8_is_escaped(load):
    record = encode(etcd.StoredUser("ren?", "hash")).replace(b"?", b"\xe9")
    found = load(database(tables=AUTH | {etcd.USERS: AUTH[etcd.USERS] | {b"ren\xe9": record}}))
    assert reloaded(found.store).v3.auth.users["ren\\xe9"].password_hash == "hash"
    assert any("is renamed to" in note for note in found.notes)
