"""`kvraft backup --until`: the state at an earlier index or time."""

import json
import random
import re
from contextlib import closing
from datetime import UTC, datetime
from itertools import pairwise

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import Entry
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.storage import PosixFiles
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.tools.admin import new_cluster
from tests.core.mvcc.drive import encode
from tests.core.replica.replicas import Completion
from tests.support.admin import flipped
from tests.tools.admin.recorded import RecordedCluster

pytestmark = pytest.mark.ci
SECOND = 10**9


@pytest.fixture
def cluster(tmp_path):
    cluster = RecordedCluster(tmp_path / "data", digests=True)
    with closing(cluster.storage):
        yield cluster


@pytest.fixture
def until(run, tmp_path):
    """Runs the command; after a success, the result has the backup as `saved`."""

    def back_up(moment):
        file = tmp_path / "until.backup"
        result = run("backup", "--data-dir", tmp_path / "data", "--until", moment, "--out", file)
        if result.code == 0:
            result.saved = new_cluster.verify_backup(PosixFiles(), str(file))
            result.index = result.saved.info.meta.index
        return result

    return back_up


def random_v2(rng):
    path = b"/" + b"/".join(rng.choices([b"a", b"b", b"_h"], k=rng.randint(1, 3)))
    op = rng.choice([Op.SET, Op.SET, Op.CREATE, Op.UPDATE, Op.DELETE, Op.CREATE_IN_ORDER])
    return Request(
        op,
        path,
        rng.randbytes(rng.randrange(60)),
        directory=rng.random() < 0.2,
        recursive=rng.random() < 0.5,
        ttl_seconds=rng.choice([None, None, None, 1]),
    )


def random_v3(rng, revision):
    put = m.PutRequest(rng.choice([b"a", b"ab", b"\xff"]), rng.randbytes(9), rng.choice([0, 0, 1]))
    delete = m.DeleteRangeRequest(b"a", b"b")
    txn = m.TxnRequest(
        [m.Compare(key=b"a")], [m.RequestOp(None, put)], [m.RequestOp(None, None, delete)]
    )
    name, request = rng.choice(
        [
            *[("put", put)] * 3,
            ("delete_range", delete),
            ("txn", txn),
            ("compaction", m.CompactionRequest(rng.randint(1, revision))),
            ("grant", m.LeaseGrantRequest(1, 1)),
            ("revoke", m.LeaseRef(1)),
            ("auth", m.AuthChange(m.USER_ADD, rng.choice("uv"))),
        ]
    )
    return Request.v3(encode(**{name: request}), timed=name == "grant")


@pytest.mark.parametrize("v3", [False, True])
@pytest.mark.parametrize("seed", range(2))
def test_backup_until_each_index_has_the_digest_of_the_live_store(tmp_path, until, seed, v3):
    """With snapshots, purges, compactions, expiries, and entries that a new leader replaces."""
    rng = random.Random(seed)
    cluster = RecordedCluster(tmp_path / "data", 3, digests=True, enable_v3=v3)
    snapshots = []
    for step in range(1, 66):
        store = cluster[1].store
        is_v3 = v3 and rng.random() < 0.7
        cluster.request(random_v3(rng, store.v3.keyspace.revision) if is_v3 else random_v2(rng))
        store.reclaim(10)
        cluster.tick(rng.choice([0, 0, 0, 1, 6]))
        if step % 15 == 0:
            snapshots.append(cluster.snapshot())
            cluster.storage.purge(3, 1 + 10 * seed)
        if step == 50:
            cluster.isolate(1)
            cluster[1].propose(Request(Op.SET, b"/replaced"), Completion())
            cluster.tick(30)
            cluster.heal()
            cluster.tick(5)
    cluster.tick()
    with closing(cluster.storage):
        first = int(re.search(r"oldest moment available is raft index (\d+)", until(0).err)[1])
        last = cluster[1].applied_index
        assert first <= snapshots[-2]
        for index in range(first, last + 1):
            result = until(index)
            assert result.code == 0, result.err
            assert (result.index, result.saved.summary.digest) == (index, cluster.digests[index])
        assert (until(first - 1).code, until(last + 1).code) == (1, 1)


def test_time_selects_the_changes_up_to_it_after_idle_periods(cluster, until):
    times = []
    for key in (b"/a", b"/b", b"/c"):
        cluster.clock.advance(3600 * SECOND)
        index = cluster.v2(Op.SET, key)
        cluster.clock.advance(3599 * SECOND)
        times.append((cluster.now(), index))
    assert [(time, until(time).index) for time, _ in times] == times
    assert until("2020-01-01T03:30:00+02:00").index == times[0][1]
    assert "after the end of the log" in until("2999-01-01T00:00:00Z").err


def test_clock_that_was_set_back_lets_no_later_change_in(cluster, until):
    before, time = cluster.v2(Op.SET, b"/a"), cluster.now()
    cluster.clock.advance(60 * SECOND)
    cluster.v2(Op.DELETE, b"/a")
    cluster.clock.jump(-3600 * SECOND)
    cluster.v2(Op.SET, b"/b")
    assert until(time).index == before


def test_error_names_the_oldest_moment_and_that_one_works(cluster, until, tmp_path):
    for _ in range(4):
        cluster.clock.advance(60 * SECOND)
        cluster.v2(Op.SET, b"/a", bytes(3000))
        cluster.snapshot()
    cluster.storage.purge(2, 1)
    result = until("2020-01-01T00:01:30Z")
    index, time = re.search(r"available is raft index (\d+) or time (\S+);", result.err).groups()
    assert result.code == 1
    assert not (tmp_path / "until.backup").exists()
    assert int(index) <= until(time).index


def test_undated_changes_count_only_before_an_earlier_stamp(cluster, until, run):
    """As in a stored log whose leader stamped only for TTLs, and without its wall clock."""
    begin_ns, last = cluster.clock.wall_ns(), cluster[1].applied_index
    requests = [
        Request(Op.SET, b"/a"),
        Request.sync(begin_ns + 10 * SECOND),
        Request(Op.DELETE, b"/a"),
        Request.sync(begin_ns + 3600 * SECOND),
    ]
    entries = [Entry(9, last + n, 0, encode_request(n, r)) for n, r in enumerate(requests, 1)]
    cluster.storage.save(cluster.storage._wal.state._replace(term=9), entries, True)
    result = until("2020-01-01T00:30:00Z")
    assert (result.index, result.saved.summary.keys) == (last + 2, 1)
    assert "time is unknown: 1" in result.out
    assert ">2020-01-01T00:00:10." in run("log", cluster.path, "--since", last + 3).out


def test_uncommitted_entries_and_a_torn_tail_are_left_out(tmp_path, until):
    cluster = RecordedCluster(tmp_path / "data", 3)
    last = cluster.v2(Op.SET, b"/a")
    cluster.isolate(1)
    cluster.v2(Op.DELETE, b"/a")
    cluster.storage.close()
    with max(cluster.path.glob("member/wal/*.wal")).open("ab") as segment:
        segment.write(b"kvR\x03torn")
    assert until(cluster.now()).index == last
    assert until(last + 1).code == 1


def test_log_says_that_it_omits_uncommitted_entries(tmp_path, run):
    cluster = RecordedCluster(tmp_path / "data", 3)
    last = cluster.v2(Op.SET, b"/a")
    cluster.isolate(1)
    cluster.v2(Op.DELETE, b"/a")
    cluster.storage.close()
    assert f"omitted raft index {last + 1}" in run("log", cluster.path).err
    assert "omitted" not in run("log", cluster.path, "--until", last - 1).err


def test_log_does_not_mention_an_uncommitted_time_stamp(tmp_path, run):
    cluster = RecordedCluster(tmp_path / "data", 3)
    last = cluster.v2(Op.SET, b"/a")
    cluster.isolate(1)
    cluster.v2(Op.SYNC, b"")
    cluster.storage.close()
    assert cluster[1].core.log.last > last
    assert "omitted" not in run("log", cluster.path).err


def test_both_sides_of_a_received_snapshot_are_replayed_and_the_gap_is_named(tmp_path, until, run):
    cluster = RecordedCluster(tmp_path / "data", 3, digests=True, others=[tmp_path / "other"])
    earlier = cluster.v2(Op.SET, b"/earlier")
    cluster[1].transfer_leadership(2)
    cluster.tick(10)
    cluster.isolate(1)
    cluster.put(2, b"/missed")
    cluster.tick()
    missed_at, received = cluster.now(), cluster.snapshot(2)
    cluster.heal()
    cluster.tick(15)
    assert f"available is raft index {received}" in until(received - 1).err
    last = cluster.v2(Op.SET, b"/later")
    cluster.tick()
    cluster.close()
    for index in (earlier, received, last):
        assert until(index).saved.summary.digest == cluster.digests[index]
    assert "may be in a gap" in until(missed_at).err
    for limits in ((), ("--since", earlier)):
        listed = run("log", cluster.path, "--key", "/", "--json", *limits)
        assert [json.loads(line)["key"] for line in listed.out.splitlines()] == [
            "/earlier",
            "/later",
        ]
        assert re.search(rf"warning: .* lacks raft index \d+ to {received};", listed.err)


def test_time_reached_is_printed_with_a_warning_if_the_log_ends_there(cluster, until):
    for _ in range(2):
        cluster.clock.advance(60 * SECOND)
        cluster.v2(Op.SET, b"/a")
    assert until("2020-01-01T00:01:30Z").out.endswith("included is 2020-01-01T00:01:00.100Z\n")
    assert "warning: the log ends before that time" in until("2020-01-01T00:02:30Z").out


def test_clock_that_was_ahead_is_reported_with_the_index_to_use(cluster, until):
    for step_s in (7200, -7190, 10):
        cluster.clock.jump(step_s * SECOND)
        last = cluster.v2(Op.SET, b"/a")
    assert re.search(rf"warning: .* clock went back .* --until {last}\n", until(cluster.now()).out)


def test_change_that_may_be_after_the_time_is_reported(cluster, until):
    cluster.clock.advance(SECOND)
    before, time = cluster.v2(Op.SET, b"/a"), cluster.now()
    cluster.clock.advance(SECOND // 10)
    cluster.v2(Op.DELETE, b"/a")
    assert f"to omit it, use --until {before}\n" in until(time).out


def test_before_saves_the_state_before_an_index(cluster, run, tmp_path):
    index = cluster.v2(Op.SET, b"/a")
    words = ("backup", "--data-dir", cluster.path, "--out", tmp_path / "b", "--before")
    assert run(*words, index).out.endswith(f"raft index {index - 1}\n")
    assert "--before is after the end" in run(*words, index + 2).err
    assert "--before is outside" in run(*words, -1).err
    assert run(*words, index, "--until", index).code == 2


def random_history(rng, cluster):
    """Write through restarts, snapshots and a wrong clock.

    Returns true times, each with the indices that are right for it: the last write before it, and
    the entries from there to the next write.
    """
    moments, error_ns = [], 0

    def write():
        leader = max(
            cluster.replicas.values(), key=lambda r: (r.core.role is Role.LEADER, r.core.term)
        )
        done = cluster.put(leader.core.member_id, b"/%d" % rng.randrange(9), rng.randbytes(99))
        cluster.settle()
        assert not isinstance(done.outcome, Exception | Unavailable)
        cluster.clock.advance(rng.choice([20, 100, 2000]) * 10**6)
        time = datetime.fromtimestamp((cluster.clock.wall_ns() - error_ns) / 1e9, UTC)
        moments.append((time.isoformat(), leader.applied_index))
        cluster.clock.advance(50 * 10**6)

    for _ in range(8):
        member, fault = rng.randint(1, 3), rng.choice(["restart", "lag", "lag", "none"])
        if rng.random() < 0.1:
            error_ns = rng.choice([-7200, 7200]) * SECOND
            cluster.clock.jump(error_ns)
        if fault == "lag":
            cluster.isolate(member)
        elif fault == "restart":
            cluster.reopen(member)
        cluster.tick(40)
        for _ in range(rng.randint(1, 4)):
            write()
        cluster.clock.jump(-error_ns)
        error_ns = 0
        for number in {1, 2, 3} - {member}:
            cluster.snapshot(number)
        cluster.heal()
        cluster.tick(40)
        write()
    cluster.tick()
    return [(time, range(index, later)) for (time, index), (_, later) in pairwise(moments)]


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, 12))]
)
def test_undo_on_any_member_is_exact_or_says_why_not(tmp_path, run, seed):
    paths, file = [tmp_path / name for name in "abc"], tmp_path / "backup"
    cluster = RecordedCluster(paths[0], 3, digests=True, others=paths[1:])
    moments = random_history(random.Random(seed), cluster)
    cluster.close()

    def back_up(path, moment):
        result = run("backup", "--data-dir", path, "--until", moment, "--out", file)
        if result.code:
            assert re.search("gap|outside the retained log|after the end", result.err), result.err
            return None, True
        saved = new_cluster.verify_backup(PosixFiles(), str(file))
        assert saved.summary.digest == cluster.digests[saved.info.meta.index]
        return saved.info.meta.index, "warning" in result.out

    for time, right in moments:
        assert {back_up(path, right[0])[0] for path in paths} - {None} == {right[0]}
        for path in paths:
            index, is_doubtful = back_up(path, time)
            assert is_doubtful or index in right, (path, time)


@pytest.mark.parametrize("pattern", ["wal/*.wal", "snap/*.snap"])
def test_corrupt_old_file_only_shortens_the_period(cluster, until, pattern):
    for _ in range(4):
        cluster.v2(Op.SET, b"/a", bytes(3000))
        cluster.snapshot()
    cluster.storage.purge(4, 4)
    oldest = min((cluster.path / "member").glob(pattern))
    oldest.write_bytes(flipped(oldest.read_bytes(), 40))
    index = cluster[1].applied_index - 1
    result = until(index)
    assert result.saved.summary.digest == cluster.digests[index]
    assert f"skipped the corrupt file {oldest}" in result.out


@pytest.mark.parametrize("moment", ["yesterday", "2020-01-01T00:00:00", "2020-13-01T00:00:00Z"])
def test_malformed_moment_is_a_usage_error(until, moment):
    result = until(moment)
    assert (result.code, moment in result.err) == (2, True)


def test_until_combines_with_the_format_of_etcd(tmp_path, run):
    cluster, file = RecordedCluster(tmp_path / "data", enable_v3=True), tmp_path / "snapshot.db"
    index = cluster.v3(put=m.PutRequest(b"a"))
    cluster.v3(delete_range=m.DeleteRangeRequest(b"a"))
    cluster.storage.close()
    run("backup", "--data-dir", cluster.path, "--until", index, "--format", "etcd", "--out", file)
    assert "v3 keys 1, revision 2" in " ".join(run("verify", file).out.split())


def test_until_needs_a_data_directory(run):
    result = run("backup", "--endpoint", "http://127.0.0.1:1", "--until", 5, "--out", "x")
    assert (result.code, "--until requires --data-dir" in result.err) == (2, True)


def test_a_forgotten_wal_dir_is_the_first_advice(tmp_path, until):
    snapshots = tmp_path / "data/member/snap"
    snapshots.mkdir(parents=True)
    (snapshots / f"{1:016x}-{9:016x}.snap").touch()
    assert "held a member; if the member has a --wal-dir, specify it" in until(9).err
