"""From settings and a data directory to the state that a member starts with."""

import asyncio
import logging
from contextlib import closing

import pytest

from jepsen_like.sim.storage.history import DATA, IDENTITY, MEMBERS, SNAP, WAL
from kvraft.core.raft.entry import (
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    HardState,
    SnapshotMeta,
    encode_conf_change,
)
from kvraft.core.replica.membership import ChangeContext, encode_context
from kvraft.core.storage import Identity, PosixFiles, Storage
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt
from kvraft.lib.limits import REVISION_BUMP
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap.initial_state import load_data, open_member
from kvraft.server.bootstrap.replay import last_index, latest_members
from tests.core.storage.fakedisk import FIRST, STATE, FakeDisk, entry
from tests.server import directories
from tests.server.bootstrap.helpers import no_context, parsed
from tests.server.inprocess import FaultyFiles
from tests.support.loops import until
from tests.tools.admin.recorded import RecordedCluster

pytestmark = pytest.mark.asyncio

PEER = "http://127.0.0.1:1"


def _settings(directory, *more):
    words = ["--data-dir", str(directory / "data"), "--initial-advertise-peer-urls", PEER]
    if not {"--discovery", "--discovery-srv"} & {*more}:
        words += ["--initial-cluster", f"default={PEER}"]
    return parsed(*words, *more)


async def _open(given):
    opened = await open_member(given, no_context)
    opened.storage.close()
    return opened


async def _startup_errors(given):
    with pytest.raises(StartRefused) as caught:
        await _open(given)
    return [line.text for line in caught.value.lines]


async def test_restart_keeps_the_identity_of_a_bootstrapped_member(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    first = await _open(_settings(tmp_path))
    assert first.initial_member_ids == (first.recovered.identity.member_id,)
    assert any(text.startswith("starting member") for text in caplog.messages)
    caplog.clear()
    again = await _open(_settings(tmp_path))
    assert again.initial_member_ids == ()
    assert again.recovered.identity == first.recovered.identity
    assert again.incarnation > first.incarnation
    texts = caplog.messages
    assert any(text.startswith("restarting member") for text in texts)
    assert not any(text.startswith("initial cluster =") for text in texts)


async def test_data_directory_accessible_to_other_users_logs_a_warning(tmp_path, caplog):
    (tmp_path / "data").mkdir()
    (tmp_path / "data").chmod(0o755)
    await _open(_settings(tmp_path))
    (warning,) = [text for text in caplog.messages if "gives other users access" in text]
    assert "mode 0755" in warning


async def test_discovery_token_is_ignored_if_a_wal_exists(tmp_path, caplog):
    await _open(_settings(tmp_path))
    await _open(_settings(tmp_path, "--discovery", "http://127.0.0.1:1/token"))
    wal = f"{tmp_path}/data/member/wal"
    assert (
        "discovery token ignored since a cluster has already been initialized. "
        f'Valid log found at "{wal}"'
    ) in caplog.messages


async def test_invalid_settings_are_reported_before_any_file_is_created(tmp_path):
    given = _settings(tmp_path, "--name", "x")
    (text,) = await _startup_errors(given)
    assert text == 'couldn\'t find local name "x" in the initial cluster configuration'
    joining = _settings(tmp_path, "--initial-cluster-state", "existing", "--name", "x")
    assert await _startup_errors(joining) == [text]
    words = ("--discovery", "http://127.0.0.1:1/token", "--initial-cluster-state", "existing")
    (text,) = await _startup_errors(_settings(tmp_path, *words))
    assert text == "discovery URL should not be set when joining existing initial cluster"
    assert list((tmp_path / "data").iterdir()) == []


@pytest.mark.parametrize(
    "words",
    [
        ("--initial-cluster-token", "other"),
        ("--initial-cluster", "default=http://127.0.0.1:1", "--initial-cluster-token", "x"),
        ("--initial-cluster", "default=http://127.0.0.1:2"),
        ("--initial-cluster-state", "existing"),
        ("--discovery", "http://127.0.0.1:1/token"),
        ("--discovery-srv", "example.invalid"),
    ],
    ids=" ".join,
)
async def test_existing_member_ignores_bootstrap_flags(tmp_path, words):
    first = await _open(_settings(tmp_path))
    again = await _open(_settings(tmp_path, *words))
    assert again.recovered.identity == first.recovered.identity


async def test_flags_of_another_cluster_log_a_warning(tmp_path, caplog):
    """For example, the cluster was bootstrapped by discovery, so its IDs derive from a URL."""
    await _open(_settings(tmp_path, "--initial-cluster-token", "http://127.0.0.1:1/token"))
    await _open(_settings(tmp_path, "--initial-cluster-token", "other"))
    (text,) = [text for text in caplog.messages if "which does not match" in text]
    assert text.endswith("ignoring these flags because the cluster is already bootstrapped")


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("history", ["alone", "with a peer", "shrunk"])
async def test_longer_list_is_refused_unless_the_member_has_had_peers(
    tmp_path, caplog, history, has_snapshot
):
    with closing(RecordedCluster(tmp_path / "data", 1 if history == "alone" else 2)) as cluster:
        if history == "shrunk":
            cluster.remove(1, 2)
            cluster.settle()
            assert list(cluster[1].members) == [1]
        if has_snapshot:
            cluster.snapshot()
    words = ("--data-dir", str(cluster.path), "--initial-cluster")
    await _open(parsed(*words, f"default={PEER}"))
    assert "stays alone" not in caplog.text
    words += (f"default={PEER},b=http://127.0.0.1:2",)
    if history == "alone":
        with pytest.raises(StartRefused, match="holds a single-member cluster"):
            await _open(parsed(*words))
        words += ("--initial-cluster-state=existing",)
    await _open(parsed(*words))
    assert ("stays alone" in caplog.text) == (history == "alone")


async def test_a_start_on_a_full_disk_waits_for_space(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("kvraft.server.bootstrap.initial_state.START_RETRY_S", 0.01)
    first = await _open(_settings(tmp_path))
    files = FaultyFiles()
    files.full = ".wal"
    starting = asyncio.ensure_future(open_member(_settings(tmp_path), no_context, files))
    await until(lambda: "once there is space" in caplog.text)
    assert not starting.done()
    files.full = ""
    opened = await starting
    opened.storage.close()
    assert opened.recovered.identity == first.recovered.identity
    assert len([text for text in caplog.messages if "once there is space" in text]) == 1


async def test_locked_data_directory_fails_startup(tmp_path):
    await _open(_settings(tmp_path))
    files = PosixFiles()
    lock = files.lock(f"{tmp_path}/data/member/lock")
    first, second = await _startup_errors(_settings(tmp_path))
    files.close(lock)
    assert first == "open wal error: file already locked"
    assert f"{tmp_path}/data/member/lock" in second


async def test_failed_startup_releases_the_data_directory_lock(tmp_path):
    await _open(_settings(tmp_path))
    starts = tmp_path / "data" / "member" / "starts"
    starts.write_text("many")
    (text,) = await _startup_errors(_settings(tmp_path))
    assert "not a number" in text
    starts.unlink()
    await _open(_settings(tmp_path))


@pytest.mark.parametrize("keeps_flag", [True, False])
async def test_member_without_a_snapshot_refuses_to_start_without_its_log(tmp_path, keeps_flag):
    wal = tmp_path / "wal"
    settings = _settings(tmp_path, "--wal-dir", str(wal))
    await _open(settings)
    disk = wal.rename(tmp_path / "unmounted")
    (text,) = await _startup_errors(settings if keeps_flag else _settings(tmp_path))
    assert "the log is missing" in text
    assert not wal.exists()
    disk.rename(wal)
    assert not (await _open(settings)).initial_member_ids


async def test_first_start_can_be_repeated_after_an_interruption_before_its_log(tmp_path):
    class Interrupted(PosixFiles):
        def rename(self, *_):
            raise InterruptedError

    settings = _settings(tmp_path, "--wal-dir", str(tmp_path / "wal"))
    with pytest.raises(StartRefused):
        await open_member(settings, no_context, Interrupted())
    assert (tmp_path / "data/member/lock").exists()
    assert (await _open(settings)).initial_member_ids


def _disk_with_snapshots():
    """Two snapshots, without the log before them."""
    disk = FakeDisk()
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE, segment_bytes=1)
    for index in (2, 3):
        storage.save(HardState(1, 0, index), entry(index), True)
        writer = storage.snapshot_writer(SnapshotMeta(index, 1, MEMBERS))
        for chunk in Store().snapshot().chunks(10):
            writer.write(chunk)
        writer.commit()
    storage.purge(1, 1)
    storage.close()
    return disk, disk.paths(SNAP, ".snap")


async def test_intact_snapshot_is_read_once():
    disk, (_, newest) = _disk_with_snapshots()
    opened, open_read = [], disk.open_read
    disk.open_read = lambda path: opened.append(path) or open_read(path)
    load_data(disk, DATA)
    assert [path for path in opened if path.endswith(".snap")] == [newest]


@pytest.mark.parametrize("position", [0, 100, -1])
async def test_corrupt_snapshot_is_replaced_by_the_older_one(position):
    disk, (_, newest) = _disk_with_snapshots()
    disk.flip(newest, position)
    notes = []
    _, recovered, _ = load_data(disk, DATA, on_repair=notes.append)
    assert (recovered.snapshot.index, recovered.entries) == (2, entry(3))
    assert disk.paths(SNAP, ".broken") == [f"{newest}.broken"]
    assert len(notes) == 1


@pytest.mark.parametrize("repair", ["none", "preallocation", "torn tail", "orphan", "marker"])
async def test_nothing_is_repaired_without_an_intact_snapshot(repair):
    disk, snapshots = _disk_with_snapshots()
    for path in snapshots:
        disk.flip(path, -1)
    if tail := {"preallocation": bytes(5000), "torn tail": b"kvR"}.get(repair):
        last = disk.paths(WAL, ".wal")[-1]
        disk.put(last, disk.contents(last) + tail)
    elif repair != "none":
        disk.put(
            f"{SNAP}/{1:016x}-{9:016x}.snap" if repair == "orphan" else f"{DATA}/incomplete", b""
        )
    before = disk.state()
    with pytest.raises(Corrupt, match="corrupted snapshot file"):
        load_data(disk, DATA)
    assert disk.state() == before


async def test_corrupt_snapshot_that_stops_the_start_is_not_reported_as_set_aside():
    disk, snapshots = _disk_with_snapshots()
    for path in snapshots:
        disk.flip(path, -1)
    with pytest.raises(Corrupt, match="nothing was changed") as caught:
        load_data(disk, DATA)
    assert "set aside" not in str(caught.value)


@pytest.mark.parametrize("old_snapshots", [(), (10,), (20,)])
@pytest.mark.parametrize("new", ["snapshot", "log", "incomplete"])
async def test_old_wal_directory_does_not_undo_a_restore(tmp_path, old_snapshots, new):
    """The old log is complete, so it could be replayed without any snapshot."""
    directories.make(tmp_path / "old", snapshots_at=old_snapshots)
    data = tmp_path / "data"
    if new == "incomplete":
        (data / "member").mkdir(parents=True)
        (data / "incomplete").touch()
    else:
        meta = SnapshotMeta(10, 2, MEMBERS) if new == "snapshot" else None
        state = HardState(2, 0, 10 if meta else 0)
        Storage.create(PosixFiles(), str(data), Identity(7, 8), [], state, snapshot=meta).close()
    before = directories.contents(tmp_path)
    errors = await _startup_errors(_settings(tmp_path, "--wal-dir", f"{tmp_path}/old/member/wal"))
    assert "the WAL directory must not keep the previous log" in errors[-1]
    assert before.items() <= directories.contents(tmp_path).items()


async def test_empty_wal_directory_does_not_hide_the_log_but_a_copy_starts(tmp_path):
    first = await _open(_settings(tmp_path))
    separate = _settings(tmp_path, "--wal-dir", str(tmp_path / "wal"))
    assert "move those files into the WAL directory" in (await _startup_errors(separate))[-1]
    (tmp_path / "wal").mkdir()
    for segment in tmp_path.glob("data/member/wal/*.wal"):
        (tmp_path / "wal" / segment.name).write_bytes(segment.read_bytes())
    assert (await _open(separate)).recovered.identity == first.recovered.identity


async def test_force_flag_removes_members_again_only_after_a_start_without_it(tmp_path, caplog):
    async def members_after_start(*flags):
        opened = await _open(_settings(tmp_path, *flags))
        indices.append(opened.store.index)
        return len(latest_members(opened.recovered, opened.store))

    indices = []
    await _open(_settings(tmp_path))
    assert [await members_after_start("--force-new-cluster") for _ in range(2)] == [1, 1]
    assert "ignoring --force-new-cluster" not in caplog.text
    storage, recovered = Storage.open(PosixFiles(), str(tmp_path / "data"))
    context = encode_context(ChangeContext(("http://127.0.0.1:2",)))
    change = encode_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, 2, context))
    index = last_index(recovered) + 1
    storage.save(None, [Entry(recovered.hard_state.term, index, EntryKind.CONFIG, change)], True)
    storage.close()
    assert [await members_after_start("--force-new-cluster") for _ in range(2)] == [2, 2]
    assert "ignoring --force-new-cluster" in caplog.text
    assert await members_after_start() == 2
    assert await members_after_start("--force-new-cluster") == 1
    assert max(indices[:-1]) < REVISION_BUMP < indices[-1]


@pytest.mark.parametrize(("retention", "warns"), [("24", True), ("24h", False), ("0", False)])
async def test_wal_retention_of_a_few_seconds_logs_a_warning(tmp_path, retention, warns):
    lines = _settings(tmp_path, "--wal-retention", retention).lines
    assert any("is only 24 seconds" in line.text for line in lines) == warns


@pytest.mark.parametrize("flag", ["--discovery=http://127.0.0.1:1/token", "--discovery-srv=a.test"])
async def test_discovery_is_refused_after_a_start_without_settings(tmp_path, flag):
    words = ("--data-dir", str(tmp_path / "data"))
    await _open(parsed(*words))
    await _open(parsed(*words, flag))
    with pytest.raises(StartRefused, match="but discovery would make"):
        await _open(parsed(*words, flag, "--initial-advertise-peer-urls=http://10.0.0.1:2380"))
