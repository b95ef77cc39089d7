"""Resources with `each`, which write one file per key: matching, naming and pruning."""

import os
import resource as rlimits
from pathlib import Path

import pytest

from kvraft.errors import CallerError, KvraftError
from kvraft.layers.confd.errors import RETRY_S, KeySkipped, RunError
from kvraft.layers.confd.resource import MAX_EACH_FILES, dest_for_key, matching_keys
from kvraft.layers.confd.staged_file import StagedFile
from kvraft.layers.confd.update import RunSettings, read_group
from kvraft.lib.atomic_file import AtomicFile
from tests.layers.confd.fakes import DEFAULT_SETTINGS, FakeStore, resource, updater_for

pytestmark = pytest.mark.ci

KEYS = ("/sites/a", "/sites/b/port", "/sites/b/user", "/sites", "/other/c")


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("/sites/*", ["/sites/a", "/sites/b"]),
        ("/sites/*/port", ["/sites/b/port"]),
        ("/*", ["/other", "/sites"]),
        ("/sites/[^a]", ["/sites/b"]),
        ("/none/*", []),
    ],
)
def test_pattern_matches_keys_and_directories(pattern, found):
    assert matching_keys(pattern, KEYS) == found


def test_number_of_matching_keys_is_limited():
    with pytest.raises(
        CallerError, match=f"keys match /a/\\*, and the limit is {MAX_EACH_FILES}: "
    ):
        matching_keys("/a/*", [f"/a/{number}" for number in range(MAX_EACH_FILES + 1)])


@pytest.mark.parametrize("name", ["example.com", "a_b-c", "user@host", "é", "10:80"])
def test_key_name_is_substituted_into_dest(name):
    assert dest_for_key(f"/sites/{name}", "/etc/{{ .name }}.conf") == f"/etc/{name}.conf"


@pytest.mark.parametrize("name", ["..", ".a", "-rf", "a b", "a;b", "$(a)", "a\nb", "'", "\udc80"])
def test_names_unsafe_for_the_shell_are_rejected(name):
    """Names appear in shell commands, so an unsafe name would allow command injection."""
    with pytest.raises(CallerError, match="skipping the key "):
        dest_for_key(f"/sites/{name}", "/etc/{{.name}}.conf")


def sites(directory, **settings):
    """One file for each site, with its port; the log gets a line for each reload."""
    (directory / "out").mkdir(exist_ok=True)
    defaults = {
        "template": '{{.name}} {{getv (print .key "/port")}}',
        "keys": (),
        "each": "/sites/*",
        "dest": str(directory / "out" / "{{.name}}.conf"),
        "reload_cmd": f"echo reload >> {directory}/log",
        "prune": True,
    }
    return resource(directory, **defaults | settings)


def update(config, values, settings=DEFAULT_SETTINGS, others=()):
    """Run with a new updater, as after a restart; `others` are the rest of the group."""
    store, group = FakeStore(values), (config, *others)
    updater_for(store, settings).make(group, read_group(store, group)[0])


def files(directory):
    """The files in the output directory, except hidden ones."""
    return {path.name: path.read_text() for path in (directory / "out").glob("[!.]*")}


def reloads(directory):
    log = directory / "log"
    return log.read_text().count("reload") if log.exists() else 0


def test_file_is_created_and_pruned_with_its_key(tmp_path):
    """The list of managed files survives a restart, and unmanaged files are kept."""
    config = sites(tmp_path)._replace(dest=f"{tmp_path}/out//{{{{.name}}}}.conf")
    unmanaged = tmp_path / "out" / "hand.conf"
    unmanaged.write_text("mine")
    update(config, {"/sites/a/port": "1", "/sites/b/port": "2"})
    assert files(tmp_path) == {"a.conf": "a 1", "b.conf": "b 2", "hand.conf": "mine"}
    update(config, {"/sites/b/port": "2"})
    assert files(tmp_path) == {"b.conf": "b 2", "hand.conf": "mine"}
    assert reloads(tmp_path) == 2
    update(config, {"/sites/b/port": "2"})
    assert reloads(tmp_path) == 2
    assert sorted(os.listdir(tmp_path / "out")) == [".{{.name}}.conf.made", "b.conf", "hand.conf"]


@pytest.mark.parametrize("change", [{}, {"mode": 0o600}, {"uid": 4321}, {"gid": 4321}])
def test_file_is_staged_only_if_it_differs(tmp_path, monkeypatch, change):
    config, staged = sites(tmp_path), []
    update(config, {"/sites/a/port": "1", "/sites/b/port": "22"})
    monkeypatch.setattr(StagedFile, "fill", lambda _, data, *rest: staged.append(data))
    update(config._replace(**change), {"/sites/a/port": "1", "/sites/b/port": "2"})
    assert staged == ([b"a 1", b"b 2"] if change else [b"b 2"])


def test_template_is_read_once_per_run(tmp_path, monkeypatch):
    config, fill = sites(tmp_path, template="old"), StagedFile.fill

    def edit_and_fill(*arguments):
        Path(config.src).write_text("new")
        fill(*arguments)

    monkeypatch.setattr(StagedFile, "fill", edit_and_fill)
    for text in ("old", "new"):
        update(config, {"/sites/a": "1", "/sites/b": "2"})
        assert files(tmp_path) == {"a.conf": text, "b.conf": text}


def test_key_does_not_overwrite_unmanaged_file(tmp_path):
    config = sites(tmp_path)
    (tmp_path / "out" / "a.conf").write_text("mine")
    with pytest.raises(
        KvraftError, match='key "/sites/a": .*a.conf was not created by this resource'
    ):
        update(config, {"/sites/a/port": "1", "/sites/b/port": "2"})
    assert files(tmp_path) == {"a.conf": "mine", "b.conf": "b 2"}
    update(config, {"/sites/b/port": "2"})
    assert files(tmp_path) == {"a.conf": "mine", "b.conf": "b 2"}


def test_pruned_file_is_logged_as_removed(tmp_path, caplog):
    update(sites(tmp_path), {"/sites/a/port": "1", "/sites/b/port": "2"})
    caplog.clear()
    with caplog.at_level("INFO"):
        update(sites(tmp_path), {"/sites/b/port": "3"})
    assert sorted(line for line in caplog.messages if "has been" in line) == [
        f"Target config {tmp_path}/out/a.conf has been removed",
        f"Target config {tmp_path}/out/b.conf has been updated",
    ]


def test_files_are_removed_only_with_prune(tmp_path):
    update(sites(tmp_path, prune=False), {"/sites/a/port": "1", "/sites/b/port": "2"})
    update(sites(tmp_path, prune=False), {"/sites/b/port": "2"})
    assert sorted(files(tmp_path)) == ["a.conf", "b.conf"]
    update(sites(tmp_path), {"/sites/b/port": "2"})
    assert sorted(files(tmp_path)) == ["b.conf"]


def test_nothing_is_pruned_below_min_keys(tmp_path):
    update(sites(tmp_path), {"/sites/a/port": "1", "/sites/b/port": "2"})
    with pytest.raises(KvraftError, match="min_keys is 2, but found 1 under /sites"):
        update(sites(tmp_path, min_keys=2), {"/sites/b/port": "3"})
    assert files(tmp_path) == {"a.conf": "a 1", "b.conf": "b 2"}


def test_failing_key_does_not_block_other_keys(tmp_path):
    """The key's old file is kept while rendering or the check fails."""
    good = {"/sites/a/port": "1", "/sites/b/port": "2"}
    update(sites(tmp_path), good)
    bad = {"/sites/a/user": "x", "/sites/b/port": "3", "/sites/../port": "4", "/sites/c/port": "no"}
    config = sites(tmp_path, check_cmd="! grep -q no {{.src}}")
    with pytest.raises(KvraftError) as caught:
        update(config, bad)
    assert files(tmp_path) == {"a.conf": "a 1", "b.conf": "b 3"}
    assert reloads(tmp_path) == 2
    missing, rejected, unnamed = str(caught.value).split("; ")
    assert unnamed.startswith('skipping the key "/sites/.."')
    assert missing.endswith("key does not exist: /sites/a/port")
    assert rejected.endswith("c.conf: Config check failed: exit status 1")


@pytest.mark.parametrize("method", ["fill", "replace"])
def test_next_run_cleans_up_after_interrupted_run(tmp_path, monkeypatch, method):
    """The run is killed after installing at most one of two files; then the keys are deleted."""
    calls = []
    original = getattr(StagedFile, method)

    def killed(self, *rest):
        calls.append(self)
        if len(calls) == 2:
            raise KeyboardInterrupt
        original(self, *rest)

    with monkeypatch.context() as patch:
        patch.setattr(StagedFile, method, killed)
        patch.setattr(AtomicFile, "__exit__", lambda self, *_: self._closed or self.close())
        with pytest.raises(KeyboardInterrupt):
            update(sites(tmp_path), {"/sites/a/port": "1", "/sites/b/port": "2"})
    assert list((tmp_path / "out").glob(".*.conf0*"))
    for left in (tmp_path / "out").iterdir():
        os.utime(left, (0, 0))
    update(sites(tmp_path), {"/sites/c/port": "3"})
    assert sorted(os.listdir(tmp_path / "out")) == [".{{.name}}.conf.made", "c.conf"]


def test_resource_with_each_also_reads_its_keys_setting(tmp_path):
    values = {"/sites/a/port": "1", "/global/domain": "org"}
    update(sites(tmp_path), values)
    config = sites(tmp_path, template='{{.name}}.{{getv "/global/domain"}}', keys=("/global",))
    update(config, values)
    assert files(tmp_path) == {"a.conf": "a.org"}
    with pytest.raises(KvraftError, match=r"Key not found \(/global\)"):
        update(config, {"/sites/b/port": "1"})


@pytest.mark.parametrize("group", ["", "web"])
@pytest.mark.parametrize("keys", [(), ("/sites",), ("/sites/a",), ("/global",)])
def test_missing_directory_is_treated_as_empty(tmp_path, keys, group):
    """Only `min_keys` keeps the files then, and other keys do not satisfy it."""
    config, rest = sites(tmp_path, keys=keys, reload_group=group), {"/global/domain": "org"}
    update(config, rest)
    update(config, rest | {"/sites/a/port": "1"})
    with pytest.raises(KvraftError, match="conf is unchanged$"):
        update(config._replace(min_keys=1), rest)
    assert files(tmp_path) == {"a.conf": "a 1"}
    update(config, rest)
    assert (files(tmp_path), reloads(tmp_path)) == ({}, 2)


@pytest.mark.parametrize(
    ("names", "retry_s"),
    [(["*.org"], None), (["é" * 126], None), (["a b", "-"], None), (["a b", "hand"], RETRY_S)],
)
def test_a_skipped_key_does_not_block_its_group(tmp_path, names, retry_s):
    config = sites(tmp_path, reload_group="web")
    (tmp_path / "out" / "hand.conf").write_text("mine")
    with pytest.raises(KeySkipped) as caught:
        update(config, {f"/sites/{name}/port": "1" for name in ("a", *names)})
    assert caught.value.retry_s == retry_s
    assert (files(tmp_path), reloads(tmp_path)) == ({"a.conf": "a 1", "hand.conf": "mine"}, 1)


def test_a_skipped_key_does_not_hide_a_failed_reload(tmp_path):
    config = sites(tmp_path, reload_retry_s=60)._replace(reload_cmd="exit 3")
    with pytest.raises(RunError, match="^exit status 3; skipping the key") as caught:
        update(config, {"/sites/a/port": "1", "/sites/*/port": "2"})
    assert (type(caught.value), caught.value.retry_s) == (RunError, 60)


def test_dest_collision_error_names_both_keys(tmp_path):
    clash = 'key "/us/web": .*/web.conf is already written for the key "/eu/web" of a.toml'
    with pytest.raises(KeySkipped, match=clash):
        update(sites(tmp_path, each="/*/*"), {"/eu/web/port": "1", "/us/web/port": "2"})
    assert files(tmp_path) == {"web.conf": "web 1"}


def test_key_does_not_overwrite_file_of_another_resource(tmp_path):
    config = sites(tmp_path, template="text", reload_group="web")
    index = config._replace(file="index.toml", each="", dest=f"{tmp_path}/out/index.conf")
    with pytest.raises(KeySkipped, match="index.conf is already written for index.toml"):
        update(config, {"/sites/index/port": "1"}, others=[index])


@pytest.mark.parametrize("check", ["test {{ .name }} = a", "test -s {{.src}}"])
def test_check_cmd_works_with_spaces_in_name_placeholder(tmp_path, check):
    dest = f"{tmp_path}/out/{{{{ .name }}}}.conf"
    update(sites(tmp_path, dest=dest, check_cmd=check), {"/sites/a/port": "1"})
    assert files(tmp_path) == {"a.conf": "a 1"}


def test_file_count_may_exceed_descriptor_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)  # a busy disk would take seconds
    limits = rlimits.getrlimit(rlimits.RLIMIT_NOFILE)
    highest = max(map(int, os.listdir("/dev/fd")))
    count = max(901, highest + 100)
    values = {f"/sites/{number}/port": "1" for number in range(count)}
    rlimits.setrlimit(rlimits.RLIMIT_NOFILE, (highest + 50, limits[1]))
    try:
        update(sites(tmp_path, reload_group="web"), values)
    finally:
        rlimits.setrlimit(rlimits.RLIMIT_NOFILE, limits)
    assert len(files(tmp_path)) == count


def test_noop_shows_files_that_would_be_pruned(tmp_path):
    update(sites(tmp_path), {"/sites/a/port": "1", "/sites/b/port": "2"})
    shown = []
    run_settings = RunSettings(
        noop=True, show=lambda present, new: shown.append((Path(present).name, new))
    )
    update(sites(tmp_path), {"/sites/b/port": "2"}, run_settings)
    assert shown == [("a.conf", "/dev/null")]
    assert sorted(files(tmp_path)) == ["a.conf", "b.conf"]


def test_symlinked_file_list_is_rejected_and_prunes_nothing(tmp_path):
    config = sites(tmp_path)
    victim = tmp_path / "out" / "victim"
    victim.write_text("mine")
    (tmp_path / "list").write_text("victim\n")
    (tmp_path / "out" / ".{{.name}}.conf.made").symlink_to(tmp_path / "list")
    with pytest.raises(KvraftError, match="open .*.made: too many levels of symbolic links"):
        update(config, {"/sites/a/port": "1"})
    assert files(tmp_path) == {"victim": "mine"}
