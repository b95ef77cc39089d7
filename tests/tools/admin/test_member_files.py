"""`--env-file`, `restore --replace`, the owner of new files, and `force-new-cluster`."""

import os
import shlex
from contextlib import closing, contextmanager
from shutil import copytree, rmtree

import pytest

from kvraft.core.mvcc.messages import PutRequest
from kvraft.core.storage import PosixFiles, Storage
from kvraft.core.storage.datadir import Paths, next_start
from kvraft.core.store.request import Op
from kvraft.lib.limits import REVISION_BUMP
from kvraft.server.bootstrap.force_new_cluster import is_leftover
from kvraft.server.bootstrap.initial_state import load_data
from kvraft.tools.admin import member_files
from kvraft.tools.admin.new_cluster import stored_position
from tests.server import directories
from tests.support.admin import THREE, URLS, row
from tests.support.sockets import closed_url
from tests.tools.admin.recorded import RecordedCluster

pytestmark = pytest.mark.ci


@pytest.fixture
def restore(run, tmp_path):
    """Restores a backup of one key into `data` and `wal`, as member b of three."""
    cluster, file, settings = RecordedCluster(tmp_path / "source"), tmp_path / "b", tmp_path / "env"
    cluster.v2(Op.SET, b"/key")
    cluster.close()
    run("backup", "--data-dir", cluster.path, "--out", file)
    settings.write_text(
        f'# a comment\nETCD_NAME="b"\nETCD_INITIAL_CLUSTER={THREE}\n'
        f"ETCD_INITIAL_ADVERTISE_PEER_URLS={URLS['b']}\n"
        f"ETCD_DATA_DIR={tmp_path}/data\nETCD_WAL_DIR={tmp_path}/wal\n"
    )
    return lambda *words: run("restore", file, "--env-file", settings, *words)


@pytest.fixture
def member(tmp_path):
    return str(tmp_path / "data"), str(tmp_path / "wal")


def test_replace_keeps_the_old_member_as_a_readable_directory(restore, run, member, tmp_path):
    assert "on a, c" in restore().out
    old = run("verify", member[0], "--wal-dir", member[1]).out
    assert "add --replace" in restore().err
    assert restore("--replace", "--initial-cluster-token", "new").code == 0
    data, wal = sorted(tmp_path.glob("*/replaced-*"))
    assert run("verify", data, "--wal-dir", wal).out.splitlines()[1:] == old.splitlines()[1:]
    new = run("verify", member[0], "--wal-dir", member[1])
    assert (new.code, new.out == old) == (0, False)


@pytest.fixture(params=["verify", "log", "backup --out saved --data-dir"])
def read(request, restore, run, tmp_path, monkeypatch):
    """Runs each command that reads a directory, beside a member in `data` and `wal`."""
    restore()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(member_files, "SERVICE_DATA_DIR", f"{tmp_path}/service")
    return lambda *words: run(*request.param.split(), *words)


@pytest.mark.parametrize("source", ["variable", "configuration file", "service"])
def test_settings_select_the_log_of_the_member_but_not_of_a_copy(read, member, tmp_path, source):
    if source == "configuration file":
        (tmp_path / "yaml").write_text(f"data-dir: {member[0]}\nwal-dir: {member[1]}\n")
        (tmp_path / "env").write_text(f"ETCD_CONFIG_FILE={tmp_path}/yaml")
    elif source == "service":
        (tmp_path / "env").write_text(f"ETCD_WAL_DIR={member[1]}")
        (tmp_path / "service").symlink_to("data")
    result = read("data", "--env-file", "env")
    assert (result.code, result) == (0, read("data", "--wal-dir", "wal"))
    copytree("data", "copy")
    result = read("copy", "--env-file", "env")
    assert (result.code, "with --wal-dir" in result.err) == (2, True)
    (tmp_path / "wal").rename("copied-wal")
    assert read("copy", "--env-file", "env", "--wal-dir", "copied-wal").code == 0


def test_settings_that_name_only_the_wal_directory(read, member, tmp_path):
    (tmp_path / "env").write_text(f"ETCD_WAL_DIR={member[1]}")
    # The service's directory is left over, and has its own log.
    copytree("source", "service")
    result = read("data", "--env-file", "env")
    assert (result.code, "lacks ETCD_DATA_DIR" in result.err) == (0, True)
    copytree("data/member", "data/replaced-1/member")
    assert [read(path, "--env-file", "env").code for path in ("data/replaced-1", "source")] == [
        2,
        2,
    ]


@pytest.mark.parametrize(
    ("text", "path", "code"),
    [("DATA_DIR=/other", "source", 0), ("WAL_DIR=wal", "data", 2), ("CONFIG_FILE=b", "data", 1)],
)
def test_settings_without_a_usable_wal_directory(read, tmp_path, text, path, code):
    (tmp_path / "env").write_text(f"ETCD_{text}")
    assert read(path, "--env-file", "env").code == code


def test_settings_do_not_select_an_endpoint_to_back_up(run, tmp_path):
    result = run("backup", "--env-file", "env", "-C", closed_url(), "--out", tmp_path / "b")
    assert (result.code, "requires --data-dir" in result.err) == (2, True)


@pytest.mark.parametrize("layout", ["default", "separate", "linked"])
@pytest.mark.parametrize("renames", range(6))
def test_repeated_replace_prints_the_command_that_verifies_the_old_member(
    restore, run, tmp_path, layout, renames
):
    data, wal = tmp_path / "my data", tmp_path / "my data/member/wal"
    place = (data, "--wal-dir", tmp_path / "wal") if layout == "separate" else (data,)
    words = ("restore", tmp_path / "b", "--data-dir", *place, "--replace")
    assert "kvraft verify" not in run(*words, "--initial-cluster-token", "oldest").err
    if layout == "linked":
        wal.symlink_to(wal.rename(tmp_path / "wal"))
    assert "kvraft verify" in run(*words, "--initial-cluster-token", "old").err
    old = run("verify", *place).out.splitlines()[1:]
    with interrupted_after(renames):
        run(*words)
    command = run(*words).err.partition("run: kvraft ")[2].splitlines()[0]
    assert run(*shlex.split(command)).out.splitlines()[1:] == old


def test_replace_changes_nothing_if_it_must_refuse(restore, member, tmp_path):
    restore()
    with closing(Storage.open(PosixFiles(), *member)[0]):
        next_start(PosixFiles(), member[0], 1)
        assert "the member is running" in restore("--replace").err
    before = [directories.contents(tmp_path / name) for name in ("data", "wal")]
    assert "use a new --initial-cluster-token" in restore("--replace").err
    (tmp_path / "b").write_bytes((tmp_path / "b").read_bytes()[:-9])
    assert restore("--replace", "--initial-cluster-token", "new").code == 1
    assert [directories.contents(tmp_path / name) for name in ("data", "wal")] == before


@pytest.mark.parametrize("api", ["v2", "v3"])
@pytest.mark.parametrize("has_log", [True, False])
def test_replace_refuses_to_take_the_index_back(run, tmp_path, api, has_log):
    cluster, data = RecordedCluster(tmp_path / "source", enable_v3=True), tmp_path / "data"
    cluster.tick(20)
    for day in ("monday", "tuesday"):
        if api == "v2":
            cluster.v2(Op.SET, b"/key")
        else:
            cluster.v3(put=PutRequest(b"key"))
        run("backup", "--data-dir", cluster.path, "--out", tmp_path / day)
    cluster.close()

    def restore(day, *words):
        return run("restore", tmp_path / day, "--data-dir", data, "--replace", *words)

    assert [restore(day).code for day in ("monday", "tuesday", "tuesday")] == [0, 0, 0]
    if not has_log:
        next(data.glob("member/wal/*.wal")).write_bytes(b"")
    before = directories.contents(data)
    refused = restore("monday")
    assert refused.code == 1
    assert f"the {'index' if api == 'v2' else 'v3 revision'} would go back" in refused.err
    assert refused.err.endswith("--bump-revision 2000000000\n")
    assert directories.contents(data) == before
    assert restore("monday", "--bump-revision", 2 * REVISION_BUMP).code == 0
    assert restore("tuesday").err.endswith("--bump-revision 3000000000\n")
    assert restore("tuesday", "--bump-revision", REVISION_BUMP).code == 0


def test_replace_counts_writes_that_are_not_recorded_as_committed(run, tmp_path):
    directories.make(tmp_path / "data", member_count=3, keys=5, commit=8)
    written = int(row(run("verify", tmp_path / "data").out, "etcd index")) + 5
    assert stored_position(PosixFiles(), Paths.of(str(tmp_path / "data"), None)) == (written, 0)


@contextmanager
def interrupted_after(renames):
    rename, left = PosixFiles.rename, iter(range(renames))

    def rename_or_stop(*arguments):
        if next(left, None) is None:
            raise KeyboardInterrupt
        rename(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PosixFiles, "rename", rename_or_stop)
        yield


@pytest.mark.parametrize("renames", range(5))
def test_repeated_replace_with_a_linked_wal_keeps_all_old_files(restore, run, tmp_path, renames):
    data, wal = tmp_path / "data", tmp_path / "data/member/wal"
    words = ("restore", tmp_path / "b", "--data-dir", data, "--replace", "--initial-cluster-token")
    run(*words, "old")
    next_start(PosixFiles(), str(data), 1)
    old = {path.read_bytes() for path in data.glob("member/*/*")}
    assert len(old) == 2  # the snapshot and the log
    wal.symlink_to(wal.rename(tmp_path / "ssd"))
    with interrupted_after(renames):
        assert run(*words, "new").code == 1
    assert (run(*words, "new").code, run("verify", data).code, wal.is_symlink()) == (0, 0, True)
    kept = [*data.glob("replaced-*/member/snap/*"), *wal.glob("replaced-*/*")]
    assert old <= {path.read_bytes() for path in kept}


@pytest.fixture(params=["separate", "linked"])
def replace_two_segments(request, restore, run, tmp_path):
    """Replaces a member in `data`, whose log has two segments in `wal`."""
    data, wal = tmp_path / "data", tmp_path / "wal"
    restore()
    (first,) = wal.glob("*.wal")
    (wal / f"{1:016x}-{99:016x}.wal").write_bytes(first.read_bytes())
    words = ["restore", tmp_path / "b", "--data-dir", data, "--replace"]
    if request.param == "linked":
        (data / "member/wal").symlink_to(wal)
    else:
        words += ["--wal-dir", wal]
    return lambda: run(*words)


@pytest.mark.parametrize("renames", range(3))
def test_repeated_replace_keeps_the_old_files_together(replace_two_segments, tmp_path, renames):
    with interrupted_after(renames):
        assert replace_two_segments().code == 1
    result = replace_two_segments()
    data, wal = sorted(tmp_path.glob("*/replaced-*"))
    assert (result.code, data.name, f"files to {data};" in result.err) == (0, wal.name, True)
    assert [len(list(each)) for each in (data.glob("member/snap/*"), wal.iterdir())] == [1, 2]


def test_second_interruption_does_not_split_the_old_log(replace_two_segments, tmp_path):
    create = PosixFiles.create

    def truncate_and_stop(files, path):
        files.close(create(files, path))
        raise KeyboardInterrupt

    while not list(tmp_path.glob("wal/replaced-*/*")):
        with interrupted_after(1):
            assert replace_two_segments().code == 1
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PosixFiles, "create", truncate_and_stop)
        assert replace_two_segments().code == 1
    assert replace_two_segments().code == 0
    assert [len(list(wal.iterdir())) for wal in tmp_path.glob("wal/replaced-*")] == [2]


def test_repeated_replace_overwrites_no_moved_file(replace_two_segments, tmp_path):
    with interrupted_after(2):
        replace_two_segments()
    moved = min(tmp_path.glob("wal/replaced-*/*"))
    old = moved.read_bytes()
    (tmp_path / "wal" / moved.name).write_bytes(old + bytes(8))
    assert replace_two_segments().code == 0
    assert moved.read_bytes() == old


def test_replace_ignores_a_marker_that_names_another_directory(replace_two_segments, tmp_path):
    (tmp_path / "data/incomplete").write_text("../elsewhere")
    assert replace_two_segments().code == 0
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize("words", [(), ("--replace",)])
def test_member_without_log_and_snapshot_can_be_restored(restore, run, member, tmp_path, words):
    directories.make(tmp_path / "data")
    next_start(PosixFiles(), member[0], 1)
    rmtree(tmp_path / "data/member/wal")
    assert restore(*words).code == 0
    assert run("verify", member[0], "--wal-dir", member[1]).code == 0


@pytest.mark.parametrize("renames", range(4))
def test_interrupted_replace_is_rejected_until_it_is_repeated(restore, run, member, renames):
    restore()
    words = ("--replace", "--initial-cluster-token", "new")
    verify = ("verify", member[0], "--wal-dir", member[1])
    old = run(*verify).out
    with interrupted_after(renames):
        assert restore(*words).code == 1
    between = run(*verify)
    assert between.code == 1 or between.out == old
    assert restore(*words).code == 0
    assert run(*verify).out not in (old, "")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("name: a\n", "is not a UTF-8 file of lines"),
        ("ETCD_DATA_DIR=d\n", "relative"),
        (f"ETCD_JOIN={URLS['a']}\nETCD_INITIAL_ADVERTISE_PEER_URLS={URLS['b']}", "does not list"),
    ],
)
def test_unusable_settings_file_is_a_usage_error(restore, tmp_path, text, error):
    (tmp_path / "env").write_text(text)
    result = restore()
    assert (result.code, error in result.err) == (2, True)


def test_files_that_root_creates_belong_to_the_member(restore, run, tmp_path, monkeypatch):
    given = set()
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(PosixFiles, "owner", lambda *_: 2379)
    monkeypatch.setattr(
        PosixFiles,
        "set_owner",
        lambda _, path, user, group: given.add((os.lstat(path).st_ino, user)),
    )
    (tmp_path / "data").mkdir()
    assert restore().code == 0
    created = [tmp_path / "wal", *tmp_path.glob("data/**/*"), *tmp_path.glob("wal/*")]
    assert {(path.stat().st_ino, 2379) for path in created} <= given


@pytest.fixture
def others_stopped(monkeypatch):
    async def no_responses(*_, **__):
        return []

    monkeypatch.setattr("kvraft.server.bootstrap.force_new_cluster.probe_members", no_responses)


@pytest.mark.usefixtures("others_stopped")
def test_force_new_cluster_removes_the_other_members_once(restore, run, member, tmp_path):
    force = ("force-new-cluster", "--env-file", tmp_path / "env")
    assert "there is no log" in run(*force).err
    restore("--initial-cluster", THREE.replace("a=", "a\x1bc="))
    with closing(Storage.open(PosixFiles(), *member)[0]):
        assert "the member is running" in run(*force).err
    for removed in (2, 0):
        result = run(*force)
        assert (result.code, result.out.count("removed member")) == (0, removed)
        assert f"({URLS['b']}) is the only member" in result.out
        assert "v2 auth is disabled; if the cluster had auth, run" in result.out
        assert (r" a\x1bc " in result.out) is bool(removed)
    verified = run("verify", member[0], "--wal-dir", member[1])
    assert (verified.code, row(verified.out, "keys")) == (0, "1")
    # The restore and each command have raised the index: a sole member's data may be an old copy.
    assert int(row(verified.out, "etcd index")) // REVISION_BUMP == 3


@pytest.mark.usefixtures("others_stopped")
def test_changes_before_a_forced_new_cluster_can_still_be_listed_and_saved(run, tmp_path):
    data, saved = tmp_path / "data", tmp_path / "saved"
    before = directories.make(data, member_count=3, keys=3, commit=9)
    assert run("force-new-cluster", "--data-dir", data).code == 0
    listed = run("log", data)
    assert (listed.code, "/dir/2" in listed.out) == (0, True)
    last = before.entries[-1].index
    assert run("backup", "--data-dir", data, "--before", last, "--out", saved).code == 0
    assert [row(run("verify", path).out, "keys") for path in (saved, data)] == ["3", "4"]


@pytest.mark.usefixtures("others_stopped")
@pytest.mark.parametrize(
    ("data_variable", "log", "in_file"),
    [
        ("data", "copy/member/wal", False),
        ("data", "copied-wal", False),
        ("copy", "copy/member/wal", False),
        ("", "copy/member/wal", False),
        ("", "copy/member/wal", True),
    ],
)
def test_forcing_a_copy_never_changes_the_log_of_the_original(
    restore, run, tmp_path, monkeypatch, data_variable, log, in_file
):
    restore()
    monkeypatch.chdir(tmp_path)
    copytree("data", "copy")
    copytree("wal", log)
    force = ["force-new-cluster", "--data-dir", "copy"]
    monkeypatch.setenv("ETCD_DATA_DIR", data_variable)
    if in_file:
        (tmp_path / "env").write_text(f"ETCD_WAL_DIR={tmp_path}/wal\n")
        force += ["--env-file", "env"]
    else:
        monkeypatch.setenv("ETCD_WAL_DIR", f"{tmp_path}/wal")
    before = directories.contents(tmp_path / "wal")
    result = run(*force)
    assert (result.code, "with --wal-dir" in result.err) == (2, True)
    assert run(*force, "--wal-dir", log).out.count("removed member") == 2
    assert directories.contents(tmp_path / "wal") == before


@pytest.mark.usefixtures("others_stopped")
@pytest.mark.parametrize("data_variable", ["", "./data/"])
@pytest.mark.parametrize("is_linked", [False, True])
def test_forcing_the_original_uses_its_wal_variable(
    restore, run, member, tmp_path, monkeypatch, data_variable, is_linked
):
    restore()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ETCD_DATA_DIR", data_variable)
    monkeypatch.setenv("ETCD_WAL_DIR", member[1])
    if is_linked:
        (tmp_path / "data/member/wal").symlink_to(member[1])
    assert run("force-new-cluster", "--data-dir", member[0]).out.count("removed member") == 2


@pytest.mark.parametrize("command", [("restore", "b"), ("force-new-cluster",)])
def test_data_dir_must_be_the_one_that_the_member_uses(
    restore, run, tmp_path, monkeypatch, command
):
    monkeypatch.chdir(tmp_path)
    result = run(*command, "--env-file", "env", "--data-dir", "other")
    assert (result.code, f"data directory {tmp_path}/data, not other" in result.err) == (2, True)
    assert not (tmp_path / "other").exists()
    assert run(*command, "--env-file", "env", "--data-dir", "./data/").code != 2


@pytest.mark.parametrize("where", ["settings file", "last start", "nowhere"])
def test_leftover_force_flag_does_not_shrink_the_restored_cluster(restore, member, tmp_path, where):
    restore()
    with closing(Storage.open(PosixFiles(), *member)[0]) as old:
        old.set_forced(where == "last start")
    with (tmp_path / "env").open("a") as settings:
        print(f"ETCD_FORCE_NEW_CLUSTER={where == 'settings file'}", file=settings)
    assert restore("--replace").code == 0
    storage, recovered, store = load_data(PosixFiles(), *member)
    with closing(storage):
        assert is_leftover(storage, recovered, store) == (where != "nowhere")


def test_settings_with_fewer_members_than_the_source_get_a_warning(restore, run, member, tmp_path):
    assert "warning" not in restore().err
    run("backup", "--data-dir", member[0], "--wal-dir", member[1], "--out", tmp_path / "b")
    assert "warning" not in restore("--replace").err
    result = restore("--replace", "--initial-cluster", f"b={URLS['b']}")
    assert (result.code, "had 3 members, but the new one has 1" in result.err) == (0, True)


def test_directory_of_a_proxy_is_moved_aside_or_reported(restore, tmp_path):
    proxy = tmp_path / "data" / "proxy"
    proxy.mkdir(parents=True)
    assert f"remove {proxy}" in restore().err
    rmtree(tmp_path / "data" / "member")
    rmtree(tmp_path / "wal")
    assert restore("--replace").code == 0
    assert (proxy.exists(), len(list(tmp_path.glob("data/replaced-*/proxy")))) == (False, 1)


def test_wal_directory_of_etcd_is_named_and_left_alone(restore, tmp_path):
    segment = tmp_path / "wal" / f"{0:016x}-{0:016x}.wal"
    segment.parent.mkdir()
    segment.write_bytes(bytes(8) + b"\x08\x04")
    result = restore("--replace")
    assert (result.code, f"{tmp_path}/wal contains etcd's files" in result.err) == (1, True)
    assert list(segment.parent.iterdir()) == [segment]


@pytest.fixture
def in_container(restore, run, tmp_path, monkeypatch):
    """Restores with the same settings as variables, and with those of the image."""
    for line in (tmp_path / "env").read_text().replace('"', "").splitlines()[1:]:
        monkeypatch.setenv(*line.split("=", 1))
    monkeypatch.setenv("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379")  # invalid by itself
    monkeypatch.setenv("ETCD_JOIN", URLS["a"])
    monkeypatch.chdir(tmp_path)
    return lambda *words: run("restore", "b", *words)


def members_of(result):
    assert result.code == 0, result.err
    return [line.split()[2] for line in result.out.splitlines() if line.startswith("  member ")]


def test_variables_give_the_same_member_as_the_settings_file(restore, in_container, tmp_path):
    expected = restore().out
    assert in_container("--replace").out == expected
    assert in_container("--replace", "--data-dir", tmp_path / "data").out == expected
    assert len(list(tmp_path.glob("wal/replaced-*"))) == 2


@pytest.mark.parametrize(
    ("words", "name", "warns"),
    [
        (("--initial-cluster", f"b={URLS['b']}"), "b", False),
        (("--name", "b", "--initial-advertise-peer-urls", URLS["b"]), "b", True),
        (("--data-dir", "rehearsal"), "default", True),
        (("--data-dir", "rehearsal", "--replace"), "default", True),
    ],
)
def test_single_member_can_be_restored_beside_variables(in_container, tmp_path, words, name, warns):
    result = in_container(*words)
    assert members_of(result) == [name]
    assert ("ignoring ETCD_INITIAL_CLUSTER" in result.err) == warns
    assert (tmp_path / "wal").exists() == (name == "b")


def test_variables_apply_to_a_replaced_member_in_another_directory(in_container):
    assert len(members_of(in_container("--data-dir", "other", "--initial-cluster", THREE))) == 3
    assert len(members_of(in_container("--data-dir", "other", "--replace"))) == 3


def test_variables_that_do_not_list_the_members_are_a_usage_error(in_container, monkeypatch):
    monkeypatch.delenv("ETCD_INITIAL_CLUSTER")
    result = in_container()
    assert (result.code, "add --initial-cluster" in result.err) == (2, True)
    assert members_of(in_container("--initial-cluster", f"b={URLS['b']}")) == ["b"]


def test_replacing_one_of_several_members_by_a_single_one_warns(restore, run, member, tmp_path):
    restore()
    words = ("restore", tmp_path / "b", "--data-dir", member[0], "--wal-dir", member[1])
    assert "the replaced member was one of 3" in run(*words, "--replace").err
    assert "warning" not in run(*words, "--replace").err


@pytest.mark.parametrize("wrong", [".", "data/below", "data/member", "data/member/snap"])
def test_replace_refuses_next_to_the_member(restore, run, tmp_path, wrong):
    restore()
    rmtree(tmp_path / "source")
    before, words = sorted(tmp_path.rglob("*")), ("restore", tmp_path / "b", "--data-dir")
    result = run(*words, tmp_path / wrong, "--replace")
    assert (result.code, f"Use --data-dir {tmp_path}/data," in result.err) == (1, True)
    assert sorted(tmp_path.rglob("*")) == before
    assert run(*words, tmp_path / wrong).code == 0


def test_replace_on_a_new_disk_says_that_nothing_was_replaced(restore, run, tmp_path):
    assert "nothing was replaced" in restore("--replace").err  # beside the source's directory
    assert "nothing was replaced" not in restore("--replace").err
    for name in ("data/member", "wal"):
        rmtree(tmp_path / name)
    words = ("restore", tmp_path / "b", "--data-dir", tmp_path / "data", "--replace")
    assert "nothing was replaced" in run(*words).err  # above the files that were moved aside
    rmtree(tmp_path / "data/member")
    (tmp_path / "source").rename(tmp_path / "data/saved")
    assert restore("--replace").code == 0  # the settings confirm the directory


@pytest.mark.parametrize("kind", ["link", "mount point"])
def test_replace_leaves_an_attached_wal_directory_in_place(
    restore, run, tmp_path, monkeypatch, kind
):
    data, wal = tmp_path / "data", tmp_path / "data/member/wal"
    words = ("restore", tmp_path / "b", "--data-dir", data, "--replace")
    run(*words)
    old = run("verify", data).out.splitlines()[1:]
    if kind == "link":
        wal.symlink_to(wal.rename(tmp_path / "ssd"))
    else:
        (tmp_path / "mounts").write_text(f"36 35 98:0 / {wal} rw - ext4 /dev/sdb1 rw\n")
        monkeypatch.setattr("kvraft.tools.admin.member_files._MOUNTINFO", f"{tmp_path}/mounts")
    inode = wal.stat().st_ino
    assert run(*words, "--initial-cluster-token", "new").code == 0
    assert (wal.stat().st_ino, run("verify", data).code) == (inode, 0)
    (old_data,), (old_wal,) = data.glob("replaced-*"), wal.glob("replaced-*")
    assert run("verify", old_data, "--wal-dir", old_wal).out.splitlines()[1:] == old
