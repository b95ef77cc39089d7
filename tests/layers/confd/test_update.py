"""Updating resources and reload groups: render, check, replace and reload."""

import os
from pathlib import Path

import pytest

from kvraft.client.errors import LockLost
from kvraft.errors import KvraftError
from kvraft.layers.confd.commands import CommandError, CommandNotStarted, Commands
from kvraft.layers.confd.errors import RETRY_S, ReloadFailed
from kvraft.layers.confd.logger import log
from kvraft.layers.confd.staged_file import ReloadMarker
from kvraft.layers.confd.update import RunSettings, Updater
from kvraft.lib.atomic_file import AtomicFile, FileError
from tests.layers.confd.fakes import DEFAULT_SETTINGS, FakeStore, resource, updater_for


def make(config, store=None, settings=DEFAULT_SETTINGS):
    """Returns the number of changed files."""
    store = store or FakeStore({"/a": "new"})
    updater = updater_for(store, settings)
    updater.make((config,), [store.read(config.store_keys)])
    return updater.changes


def names(directory):
    return sorted(os.listdir(directory))


@pytest.mark.ci
def test_file_is_checked_replaced_and_reloaded_once(tmp_path):
    log = tmp_path / "log"
    check = f"echo check $(cat {{{{.src}}}}) $(cat {{{{.dest}}}}) >> {log}"
    config = resource(tmp_path, check_cmd=check, reload_cmd=f"echo reload >> {log}")
    (tmp_path / "out").write_text("old")
    assert make(config) == 1
    assert make(config) == 0
    assert (tmp_path / "out").read_text() == "new"
    assert log.read_text() == "check new old\nreload\n"
    assert names(tmp_path) == ["a.tmpl", "log", "out"]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("template", "settings", "message"),
    [
        ("{{", {}, "Unable to process template .*a.tmpl, template: a.tmpl:1: unclosed action"),
        ('{{getv "/b"}}', {}, "error calling getv: key does not exist: /b"),
        ("", {"src": "/none"}, "^Missing template: /none$"),
        ("", {"check_cmd": "exit 3"}, "^Config check failed: exit status 3$"),
        ("", {"check_cmd": "{{"}, "^Config check failed: template: checkcmd:1: "),
        ("", {"check_cmd": "sleep 9", "check_timeout_s": 0.01}, "check failed: killed after"),
        ("", {"min_keys": 2}, "^min_keys is 2, but found 1 under /a; .*/out is unchanged$"),
    ],
)
def test_failed_update_keeps_old_file_and_skips_reload(template, settings, message, tmp_path):
    config = resource(tmp_path, template, reload_cmd=f"touch {tmp_path}/reloaded", **settings)
    (tmp_path / "out").write_text("old")
    with pytest.raises(KvraftError, match=message):
        make(config)
    assert (tmp_path / "out").read_text() == "old"
    assert names(tmp_path) == ["a.tmpl", "out"]


def test_noop_shows_changes_without_writing(tmp_path):
    shown = []

    def show(present, new):
        shown.append((present, Path(new).read_text()))

    config = resource(tmp_path, check_cmd="exit 1", reload_cmd="exit 1", reload_lock="/l")
    assert make(config, settings=RunSettings(noop=True, show=show)) == 1
    assert shown == [(str(tmp_path / "out"), "new")]
    assert names(tmp_path) == ["a.tmpl"]


def test_sync_only_runs_no_command(tmp_path):
    config = resource(tmp_path, check_cmd="exit 1", reload_cmd="exit 1")
    assert make(config, settings=RunSettings(sync_only=True)) == 1
    assert (tmp_path / "out").read_text() == "new"


@pytest.mark.ci
def test_a_later_process_retries_a_failed_reload_only_with_reload_retry(tmp_path):
    good, log = tmp_path / "good", tmp_path / "log"
    command = f"echo >> {log}; test -e {good}"
    config = resource(tmp_path, reload_cmd=command)
    with pytest.raises(ReloadFailed, match="exit status 1"):
        make(config)
    assert make(config) == 0
    assert log.read_text() == "\n"

    (tmp_path / "out").unlink()
    config = resource(tmp_path, reload_cmd=command, reload_retry_s=5)
    for _ in range(2):  # each run uses a new updater
        with pytest.raises(ReloadFailed) as caught:
            make(config)
        assert caught.value.retry_s == 5
    good.touch()
    make(config)
    make(config)
    assert log.read_text() == "\n" * 4
    assert names(tmp_path) == ["a.tmpl", "good", "log", "out"]


class FailingService:
    """One process, whose reloads fail until `works` is set."""

    def __init__(self, directory, template='{{getv "/a"}}', *, watches):
        self.now_s, self.reloads, self.works, self.starts = 0.0, 0, False, True
        self.store = FakeStore({"/a": "new"})
        self._config = resource(directory, template, reload_cmd="reload")
        settings = RunSettings(clock=(lambda: self.now_s) if watches else None)
        self._updater = Updater(self.store, None, self, settings)

    def reload(self, command, dest, timeout_s, on_start):
        on_start()
        if not self.starts:
            raise CommandNotStarted("cannot start: Too many open files")
        self.reloads += 1
        if not self.works:
            raise CommandError("exit status 1")

    def run(self, after_s=0):
        """Returns the delay of the next repeat, or "done" after a run without errors."""
        self.now_s += after_s
        try:
            self._updater.make((self._config,), [self.store.read(["/a"])])
        except ReloadFailed as error:
            return error.retry_s
        return "done"


def test_a_failed_reload_is_repeated_at_three_intervals_for_each_change(tmp_path):
    service = FailingService(tmp_path, watches=False)
    for value in ("first", "second"):
        service.store.set("/a", value)
        assert [service.run() for _ in range(5)] == [10, 60, 300, None, "done"]
    assert service.reloads == 8


def test_repeats_end_with_a_success_and_begin_anew_with_a_change(tmp_path):
    service = FailingService(tmp_path, watches=True)
    assert [service.run(), service.run(10)] == [10, 60]
    service.store.set("/a", "newer")
    assert service.run(1) == 10
    service.works = True
    assert [service.run(10), service.run(1000)] == ["done", "done"]
    assert service.reloads == 4


def test_keys_that_leave_the_file_unchanged_do_not_move_the_repeats(tmp_path):
    service = FailingService(tmp_path, watches=True)
    delays_s = []
    for after_s in (0, 1, 1, 8, 59, 1, 300, 1):
        service.store.set("/a/unused", str(service.now_s))
        delays_s.append(service.run(after_s))
    assert delays_s == [10, 9, 8, 60, 1, 300, None, "done"]
    assert service.reloads == 4


def test_repeats_end_although_the_file_differs_at_each_run(tmp_path):
    service = FailingService(tmp_path, "{{datetime.UnixNano}}", watches=True)
    assert [service.run(after_s) for after_s in (0, 10, 60, 300)] == [10, 60, 300, None]


@pytest.mark.ci
def test_reload_that_could_not_start_stays_pending(tmp_path, monkeypatch):
    config = resource(tmp_path, reload_cmd=f"ls -A {tmp_path} >> {tmp_path}/log")
    with monkeypatch.context() as patch:
        patch.setattr("kvraft.layers.confd.commands.SHELL", "/none")
        for _ in range(2):
            with pytest.raises(ReloadFailed, match="^cannot start .*'/none'$") as caught:
                make(config)
            assert caught.value.retry_s == RETRY_S
    make(config)
    make(config)
    assert (tmp_path / "log").read_text().split() == ["a.tmpl", "log", "out"]


@pytest.mark.parametrize("watches", [False, True])
def test_reload_that_could_not_start_stays_pending_without_a_marker(tmp_path, monkeypatch, watches):
    monkeypatch.setattr(ReloadMarker, "set", lambda _: None)
    service = FailingService(tmp_path, watches=watches)
    delays_s = []
    for after_s, starts in [(0, False), (1, True), (10, False), (1, False), (1, True)]:
        service.starts = starts
        delays_s.append(service.run(after_s))
    assert delays_s == [RETRY_S, 10, RETRY_S, RETRY_S, 60]
    service.works = True
    assert [service.run(60), service.run(1000)] == ["done", "done"]
    assert service.reloads == 3


@pytest.mark.ci
def test_reload_works_if_the_name_is_too_long_for_a_marker(tmp_path):
    config = resource(tmp_path, dest=str(tmp_path / ("x" * 255)), reload_cmd="exit 3")
    with pytest.raises(ReloadFailed, match="exit status 3"):
        make(config)


def test_file_that_cannot_be_replaced_causes_no_reload(tmp_path, monkeypatch):
    def fail(_):
        raise FileError("rename: operation not permitted")

    monkeypatch.setattr(AtomicFile, "replace", fail)
    with pytest.raises(FileError):
        make(resource(tmp_path, reload_cmd=f"touch {tmp_path}/reloaded", reload_retry_s=5))
    assert names(tmp_path) == ["a.tmpl"]


def test_reload_lock_guards_update_and_keys_are_reread_under_it(tmp_path):
    store = FakeStore({"/a": "new"})
    config = resource(tmp_path, reload_lock="/locks/a")
    updater = updater_for(store)
    old = [store.read(["/a"])]
    store.set("/a", "newer")  # while another host held the lock
    updater.make((config,), old)
    assert (tmp_path / "out").read_text() == "newer"
    updater.make((config,), [store.read(["/a"])])
    assert store.held == ["/locks/a", "free"]
    store.lost = True
    store.set("/a", "newest")
    with pytest.raises(LockLost):
        updater.make((config,), [store.read(["/a"])])
    assert (tmp_path / "out").read_text() == "newer"
    with pytest.raises(KvraftError, match="reload_lock requires -backend etcd"):
        Updater(store, None, Commands(), RunSettings()).make((config,), old)


def group(directory, *templates, **settings):
    """A group with the files `directory/0`, `directory/1` and so on, and one reload."""
    resources = []
    for number, template in enumerate(templates):
        source = directory / f"{number}.tmpl"
        source.write_text(template)
        config = resource(
            directory, reload_group="web", reload_cmd=f"echo >> {directory}/log", **settings
        )
        dest = str(directory / str(number))
        resources.append(config._replace(src=str(source), dest=dest, file=f"{number}.toml"))
    return tuple(resources)


@pytest.mark.ci
def test_group_is_updated_all_or_nothing_and_reloads_once(tmp_path):
    store, config = FakeStore({"/a": "new"}), group(tmp_path, '{{getv "/a"}}', "b", "c")
    updater = updater_for(store)

    def run(members):
        updater.make(members, [store.read(each.store_keys) for each in members])
        return [Path(each.dest).read_text() for each in members]

    assert run(config) == run(config) == ["new", "b", "c"]
    assert (tmp_path / "log").read_text() == "\n"
    store.set("/a", "newer")
    bad = config[2]._replace(check_cmd="exit 3")
    (tmp_path / "2").unlink()
    with pytest.raises(KvraftError, match="/2: Config check failed: exit status 3$"):
        run((*config[:2], bad))
    assert (tmp_path / "0").read_text() == "new"
    assert sorted(os.listdir(tmp_path)) == ["0", "0.tmpl", "1", "1.tmpl", "2.tmpl", "a.tmpl", "log"]
    assert run(config) == ["newer", "b", "c"]
    assert (tmp_path / "log").read_text() == "\n\n"


@pytest.mark.ci
def test_failed_group_reload_is_retried(tmp_path):
    store, good = FakeStore({"/a": "1"}), tmp_path / "good"
    config = group(tmp_path, "a", "b", reload_retry_s=5)
    config = tuple(each._replace(reload_cmd=f"test -e {good}") for each in config)
    updater, listings = updater_for(store), [store.read(["/a"])] * 2
    for _ in range(2):
        with pytest.raises(ReloadFailed) as caught:
            updater.make(config, listings)
        assert caught.value.retry_s == 5
    good.touch()
    updater.make(config, listings)
    assert not list(tmp_path.glob(".*"))


def test_group_with_different_reload_commands_is_rejected(tmp_path):
    first, second = group(tmp_path, "a", "b")
    with pytest.raises(KvraftError, match="^0.toml and 1.toml are in the reload_group web: "):
        updater_for(FakeStore({})).make((first, second._replace(reload_cmd="other")), [])
    assert not (tmp_path / "0").exists()


@pytest.mark.ci
def test_sync_only_leaves_a_failed_reload_pending(tmp_path):
    config = resource(tmp_path, reload_cmd="exit 1", reload_retry_s=1.0)
    with pytest.raises(ReloadFailed):
        make(config)
    make(config, settings=RunSettings(sync_only=True))
    with pytest.raises(ReloadFailed):
        make(config)


def test_noop_rejects_a_lock_that_the_backend_lacks(tmp_path):
    store, config = FakeStore({"/a": "new"}), resource(tmp_path, reload_lock="/lock")
    updater = Updater(store, None, Commands(), RunSettings(noop=True))
    with pytest.raises(KvraftError, match="reload_lock requires -backend etcd"):
        updater.make((config,), [store.read(config.store_keys)])


def test_noop_reports_a_pending_reload_and_leaves_it_pending(tmp_path, monkeypatch):
    config, warnings = resource(tmp_path, reload_cmd="exit 1"), []
    monkeypatch.setattr(log, "warning", lambda text, *values: warnings.append(text % values))
    make(config, settings=RunSettings(sync_only=True))
    make(config, settings=RunSettings(noop=True))
    assert "reload of" not in warnings[-1]
    marker = ReloadMarker(config.dest)
    marker.set()
    assert make(config, settings=RunSettings(noop=True)) == 0
    assert warnings[-1].endswith(f"The reload of {config.dest} stays pending")
    assert marker.is_set()
