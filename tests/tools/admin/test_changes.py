"""`kvraft log`: which changes it lists, and how it prints them."""

import base64
import json
import shlex
import subprocess
import sys
from contextlib import closing

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.store.request import Op, Request
from kvraft.tools.admin import changes
from tests.core.replica.replicas import Completion
from tests.tools.admin.recorded import RecordedCluster

pytestmark = pytest.mark.ci
SECOND = 10**9
ALICE = m.Caller("alice")


@pytest.fixture
def cluster(tmp_path):
    cluster = RecordedCluster(tmp_path / "data", enable_v3=True)
    with closing(cluster.storage):
        yield cluster


@pytest.fixture
def log(run, tmp_path):
    return lambda *words: run("log", tmp_path / "data", *words)


@pytest.fixture
def rows(log):
    """Runs the command with --json, and returns these fields of each line."""

    def fields(names, *words):
        result = log("--json", *words)
        assert result.code == 0, result.err
        documents = map(json.loads, result.out.splitlines())
        return [tuple(map(document.get, names.split())) for document in documents]

    return fields


def test_text_names_index_time_and_user_and_the_index_before(cluster, log):
    cluster.v3(put=m.PutRequest(b"/app/a", b"hidden"))
    cluster.clock.advance(90 * SECOND)
    index = cluster.v3(delete_range=m.DeleteRangeRequest(b"/app/", b"/app0"), caller=ALICE)
    result = log("--key", "/app")
    header, _, deletion = (" ".join(line.split()) for line in result.out.splitlines())
    assert header == "RAFT INDEX TIME USER API OPERATION KEY"
    assert deletion == (
        f"{index} 2020-01-01T00:01:30.100Z alice v3 delete /app/a (revision 3, range from /app/)"
    )
    assert "hidden" not in result.out + log("--json").out
    assert "/app/a = hidden" in log("--values").out
    assert f"covers raft index 1 to {index}, with times from 2020-01-01T00:00:00" in result.err
    assert f"--until {index - 1}\n" in result.err


def test_hint_names_the_last_deletion_or_else_the_last_change(cluster, log):
    cluster.v2(Op.SET, b"/app/a")
    deletion = cluster.v2(Op.DELETE, b"/app/a")
    later = cluster.v2(Op.SET, b"/app/b")
    assert log("--key", "/app").err.endswith(f"--until {deletion - 1}\n")
    assert log("--key", "/app/b").err.endswith(f"--until {later - 1}\n")


def test_hint_is_a_command_that_covers_a_run_of_deletions(cluster, log, run, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for number in range(6):
        cluster.v2(Op.SET, b"/%d" % number, b"v")
    cluster.v2(Op.DELETE, b"/5")
    cluster.clock.advance(3600 * SECOND)
    for number in range(5):
        cluster.v2(Op.COMPARE_AND_DELETE, b"/%d" % number, prev_value=b"v")
        cluster.v2(Op.SET, b"/other")
        cluster.clock.advance(20 * SECOND)
    wal = (cluster.path / "member/wal").rename(tmp_path / "a wal")
    for _ in range(2):
        sentence, command = log("--wal-dir", wal).err.splitlines()[-2:]
        assert "the last 5 deletions" in sentence
        assert run(*shlex.split(command)[1:]).code == 0
    assert len(list(tmp_path.glob("before*.backup"))) == 2
    assert "keys 5 " in " ".join(run("verify", "before.backup").out.split())


def test_hint_does_not_go_back_beyond_the_last_value_of_a_deleted_key(cluster, log):
    for _ in range(2):
        cluster.v2(Op.SET, b"/a")
        deletion = cluster.v2(Op.DELETE, b"/a")
    assert log().err.endswith(f"--until {deletion - 1}\n")
    assert "leaves out" not in log().err


@pytest.mark.parametrize("pause_s", [0, 3600])
def test_hint_names_the_deletions_of_the_same_mistake_that_it_leaves_out(cluster, log, pause_s):
    for number in range(6):
        cluster.v2(Op.SET, b"/%d" % number)
    first, *_, last = (cluster.v2(Op.DELETE, b"/%d" % number) for number in range(4))
    cluster.v2(Op.SET, b"/1")
    cluster.clock.advance(pause_s * SECOND)
    rewrite = cluster.v2(Op.SET, b"/4")
    for key in (b"/4", b"/5"):
        cluster.v2(Op.DELETE, key)
    notes = log().err
    assert notes.endswith(f"--until {rewrite}\n")
    assert (f"deletion of /0, /2, /3 (raft index {first} to {last})" in notes) == (not pause_s)
    assert (f"kvraft log --until {rewrite}\n" in notes) == (not pause_s)
    assert log("--until", rewrite).err.endswith(f"--until {first - 1}\n")


def test_since_lists_a_change_that_may_be_later_than_its_stamp(cluster, rows):
    cluster.clock.advance(SECOND)
    cluster.v2(Op.SET, b"/a")
    cluster.clock.advance(SECOND // 10)
    time = cluster.now()
    cluster.clock.advance(SECOND // 10)
    cluster.v2(Op.DELETE, b"/a")
    assert rows("operation", "--since", time) == [("delete",)]


def test_extreme_times_work_and_a_unix_time_is_explained(cluster, log, rows):
    cluster.v2(Op.SET, b"/a")
    for since in ("0001-01-01T00:00:00Z", "0001-01-01T00:00:00+14:00", 0):
        assert rows(
            "key", "--key", "/", "--since", since, "--until", "9999-12-31T23:59:59-12:00"
        ) == [("/a",)]
    assert "if it is a Unix time, write 2020-01-01T00:00:00.000Z" in log("--since", 1577836800).err


def test_v3_put_is_matched_by_its_key_and_not_by_its_value(cluster, rows):
    cluster.v3(put=m.PutRequest(b"other", b"app/"))
    cluster.v3(put=m.PutRequest(b"other", bytes(300)), quota_bytes=2**33)
    index = cluster.v3(put=m.PutRequest(b"app/a", bytes(300)), quota_bytes=2**33)
    assert rows("index revision", "--key", "app/") == [(index, 4)]


def test_progress_is_only_for_a_terminal(cluster, log, run, tmp_path, monkeypatch):
    last = cluster.v2(Op.SET, b"/a")
    assert "\r" not in log().err
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    saved = run("backup", "--data-dir", cluster.path, "--until", last, "--out", tmp_path / "b")
    for result in (log(), saved):
        assert f"ing the log: raft index {last} of {last}\r\x1b[K" in result.err


def test_v2_deletions_and_expiries_match_the_keys_that_they_removed(cluster, rows):
    for path in (b"/d/x", b"/d/_hidden/y"):
        cluster.v2(Op.SET, path)
    cluster.v2(Op.DELETE, b"/d")  # fails, because it is a directory
    cluster.v2(Op.DELETE, b"/d", recursive=True)
    cluster.v2(Op.SET, b"/d", directory=True, ttl_seconds=1)
    cluster.v2(Op.SET, b"/d/z")
    cluster.tick(20)
    assert rows("operation", "--key", "/d/x") == [("set",), ("delete",)]
    assert rows("operation", "--key", "d/_hidden/y") == [("set",), ("delete",)]
    assert rows("operation", "--key", "/d/z") == [("set",), ("expire",)]
    assert rows("operation", "--key", "/d/never") == []
    assert rows("operation key", "--key", "/d/")[-2:] == [("expire", "/d"), ("expire", "/d/z")]


def test_mass_expiry_beyond_the_event_history_is_listed_in_full(cluster, rows):
    for number in range(1100):
        cluster.put(1, b"/%d" % number, ttl=1)
    cluster.tick(20)
    assert rows("operation").count(("expire",)) == 1100


def test_v3_deletions_match_the_keys_that_they_removed_after_a_compaction(cluster, rows):
    everything = m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"a", b"\0"))
    cluster.v3(put=m.PutRequest(b"txn"))
    cluster.v3(txn=m.TxnRequest([m.Compare(key=b"txn")], [everything]))  # the compare fails
    cluster.v3(txn=m.TxnRequest(success=[everything]), caller=ALICE)
    cluster.v3(put=m.PutRequest(b"failed", lease=9))
    for lease, key in ((1, b"revoked"), (2, b"expired")):
        cluster.v3(grant=m.LeaseGrantRequest(1, lease))
        cluster.v3(put=m.PutRequest(key, lease=lease))
    cluster.v3(revoke=m.LeaseRef(1))
    cluster.tick(30)
    cluster.v3(compaction=m.CompactionRequest(7))
    assert rows("operation user", "--key", "txn") == [("put", None), ("delete", "alice")]
    assert rows("operation revision", "--key", "rev") == [("put", 4), ("delete", 6)]
    assert rows("operation", "--key", "expired") == [("put",), ("expire",)]
    assert rows("operation", "--key", "failed") == rows("operation", "--key", "b") == []
    others = [operation for operation, key in rows("operation key") if key is None]
    assert others[1:] == ["lease grant", "lease grant", "lease revoke", "lease expire", "compact"]


def test_members_and_auth_are_listed_without_secrets(cluster, log, rows):
    first = cluster.request(Request.put_record(b"/2/users/bob", b'{"password":"SECRET"}', new=True))
    cluster.request(Request.put_record(b"/2/enabled", b"true"))
    cluster.v3(auth=m.AuthChange(m.USER_ADD, "eve\x1b[2J", password_hash="SECRET"), caller=ALICE)
    cluster.v3(auth=m.AuthChange(m.USER_DELETE, "nobody"))
    cluster.v3(token=m.TokenUse(b"SECRET", SECOND, is_new=True), caller=m.Caller("eve\x1b[2J", 2))
    added = cluster.add(1, "http://u:SECRET@127.0.0.1:9")
    cluster.settle()
    assert rows("operation detail", "--since", first) == [
        ("user add", "bob"),
        ("auth enable", None),
        ("user add", '"eve\\x1b[2J"'),
        ("member add", f"{added.outcome.id:x} http://***@127.0.0.1:9"),
    ]
    for words in ((), ("--json",), ("--key", "/2"), ("--key", "/"), ("--key", "")):
        assert "SECRET" not in log("--values", *words).out


@pytest.mark.parametrize("text", [b"\x1b[2J", b"a\nb", "\u202e\x9b".encode(), b"\xff", b"\\xff"])
def test_keys_and_values_are_safe_in_text_and_lossless_in_json(cluster, log, rows, text):
    cluster.v2(Op.SET, b"/%b/x" % text)
    cluster.v2(Op.DELETE, b"/" + text, recursive=True)
    cluster.v3(put=m.PutRequest(b"/" + text, text), caller=m.Caller("\x1b"))
    for words in ((), ("--json",)):
        lines = log("--values", "--key", "/", *words).out.split("\n")
        assert all(line.isprintable() for line in lines)
        assert len(lines) == 6 - len(words)
    key, key_base64, value, value_base64 = rows("key key_base64 value value_base64", "--values")[-1]
    assert (base64.b64decode(key_base64) if key_base64 else key.encode()) == b"/" + text
    assert (base64.b64decode(value_base64) if value_base64 else value.encode()) == text


def test_since_and_until_are_inclusive_for_indices_and_times(cluster, rows):
    for key in (b"/a", b"/b", b"/c"):
        cluster.clock.advance(2 * SECOND)
        cluster.v2(Op.SET, key)
        cluster.snapshot()
    for moment in rows("index time", "--key", "/b")[0]:
        assert rows("key", "--since", moment, "--until", moment) == [("/b",)]
        assert rows("key", "--since", moment) == [("/b",), ("/c",)]


def test_listing_continues_with_a_warning_after_a_purge(cluster, log, monkeypatch):
    for number in range(6):
        cluster.v2(Op.SET, b"/%d" % number, bytes(3000))
        if number < 5:
            cluster.snapshot()
    apply = changes.ChangeFinder.apply

    def purge_and_apply(finder, entries):
        cluster.storage.purge(2, 1)
        return apply(finder, entries)

    monkeypatch.setattr(changes.ChangeFinder, "apply", purge_and_apply)
    result = log("--key", "/", "--json")
    assert [json.loads(line)["key"] for line in result.out.splitlines()] == ["/4", "/5"]
    assert (result.code, "was purged before it could be read" in result.err) == (0, True)


def test_state_machine_breaks_neither_log_nor_backup(tmp_path, rows, run):
    class Machine:
        def apply(self, command, index):
            return None

        def snapshot(self):
            return [b"state"]

    cluster = RecordedCluster(tmp_path / "data", 1, {1: Machine()})
    first = cluster.snapshot()
    cluster[1].submit(b"command", Completion())
    last = cluster.v2(Op.SET, b"/a")
    cluster.storage.close()
    assert rows("operation", "--since", first + 1) == [("command",), ("set",)]
    result = run("backup", "--data-dir", cluster.path, "--until", last, "--out", tmp_path / "b")
    assert "omitted the state of the application's state machine" in result.out


def test_closed_pipe_ends_the_listing_quietly_and_no_file_changes(cluster):
    for number in range(3000):
        cluster.put(1, b"/%d" % number)
    cluster.settle()
    files = {path: path.stat().st_mtime_ns for path in cluster.path.rglob("*")}
    command = [sys.executable, "-m", "kvraft", "log", str(cluster.path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout.readline().startswith(b"RAFT INDEX")
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == (b"", 0)
    assert files == {path: path.stat().st_mtime_ns for path in cluster.path.rglob("*")}
