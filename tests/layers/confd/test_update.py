"""Runs of resources and groups."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from kvraft.client.errors import LockLost
from kvraft.errors import KvraftError
from kvraft.layers.confd.commands import Commands
from kvraft.layers.confd.errors import ReloadFailed
from kvraft.layers.confd.update import RunSettings, Updater
from tests.layers.confd.fakes import DEFAULT_SETTINGS, FakeStore, resource, updater_for


def make(wanted, store=None, settings=DEFAULT_SETTINGS):
    """Returns the number of changed files."""
    store = store or FakeStore({"/a": "new"})
    updater = updater_for(store, settings)
    updater.make((wanted,), [store.read(wanted.store_keys)])
    return updater.changes


def names(directory):
    return sorted(os.listdir(directory))


@pytest.mark.ci
def test_a_file_is_made_and_its_service_reloaded_once(tmp_path):
    log = tmp_path / "log"
    check = f"echo check $(cat {{{{.src}}}}) $(cat {{{{.dest}}}}) >> {log}"
    wanted = resource(tmp_path, check_cmd=check, reload_cmd=f"echo reload >> {log}")
    (tmp_path / "out").write_text("old")
    assert make(wanted) == 1
    assert make(wanted) == 0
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
def test_a_failure_leaves_everything_as_it_was(template, settings, message, tmp_path):
    wanted = resource(tmp_path, template, reload_cmd=f"touch {tmp_path}/reloaded", **settings)
    (tmp_path / "out").write_text("old")
    with pytest.raises(KvraftError, match=message):
        make(wanted)
    assert (tmp_path / "out").read_text() == "old"
    assert names(tmp_path) == ["a.tmpl", "out"]


def test_noop_only_shows(tmp_path):
    shown = []

    def show(present, new):
        shown.append((present, Path(new).read_text()))

    wanted = resource(tmp_path, check_cmd="exit 1", reload_cmd="exit 1", reload_lock="/l")
    assert make(wanted, settings=RunSettings(noop=True, show=show)) == 1
    assert shown == [(str(tmp_path / "out"), "new")]
    assert names(tmp_path) == ["a.tmpl"]


def test_sync_only_runs_no_command(tmp_path):
    wanted = resource(tmp_path, check_cmd="exit 1", reload_cmd="exit 1")
    assert make(wanted, settings=RunSettings(sync_only=True)) == 1
    assert (tmp_path / "out").read_text() == "new"


@pytest.mark.ci
def test_a_failed_reload_is_only_repeated_when_that_is_wanted(tmp_path):
    good, log = tmp_path / "good", tmp_path / "log"
    command = f"echo >> {log}; test -e {good}"
    wanted = resource(tmp_path, reload_cmd=command)
    with pytest.raises(ReloadFailed, match="exit status 1"):
        make(wanted)
    assert make(wanted) == 0
    assert log.read_text() == "\n"

    (tmp_path / "out").unlink()
    wanted = resource(tmp_path, reload_cmd=command, reload_retry_s=5)
    for _ in range(2):  # the second run knows nothing of the first
        with pytest.raises(ReloadFailed) as caught:
            make(wanted)
        assert caught.value.retry_s == 5
    good.touch()
    make(wanted)
    make(wanted)
    assert log.read_text() == "\n" * 4
    assert names(tmp_path) == ["a.tmpl", "good", "log", "out"]


def test_one_machine_at_a_time_with_the_keys_of_its_turn(tmp_path):
    store = FakeStore({"/a": "new"})
    wanted = resource(tmp_path, reload_lock="/locks/a")
    updater = updater_for(store)
    old = [store.read(["/a"])]
    store.set("/a", "newer")  # while others had the lock
    updater.make((wanted,), old)
    assert (tmp_path / "out").read_text() == "newer"
    updater.make((wanted,), [store.read(["/a"])])
    assert store.held == ["/locks/a", "free"]
    store.lost = True
    store.set("/a", "newest")
    with pytest.raises(LockLost):
        updater.make((wanted,), [store.read(["/a"])])
    assert (tmp_path / "out").read_text() == "newer"
    with pytest.raises(KvraftError, match="reload_lock requires -backend etcd"):
        Updater(store, None, Commands(), RunSettings()).make((wanted,), old)


def group(directory, *templates, **settings):
    """A group with the files `folder/0`, `folder/1` and so on, and one reload."""
    resources = []
    for number, template in enumerate(templates):
        source = directory / f"{number}.tmpl"
        source.write_text(template)
        wanted = resource(
            directory, reload_group="web", reload_cmd=f"echo >> {directory}/log", **settings
        )
        dest = str(directory / str(number))
        resources.append(wanted._replace(src=str(source), dest=dest, file=f"{number}.toml"))
    return tuple(resources)


@pytest.mark.ci
def test_a_group_changes_as_a_whole_and_reloads_once(tmp_path):
    store, wanted = FakeStore({"/a": "new"}), group(tmp_path, '{{getv "/a"}}', "b", "c")
    updater = updater_for(store)

    def run(members):
        updater.make(members, [store.read(each.store_keys) for each in members])
        return [Path(each.dest).read_text() for each in members]

    assert run(wanted) == run(wanted) == ["new", "b", "c"]
    assert (tmp_path / "log").read_text() == "\n"
    store.set("/a", "newer")
    bad = wanted[2]._replace(check_cmd="exit 3")
    (tmp_path / "2").unlink()
    with pytest.raises(KvraftError, match="/2: Config check failed: exit status 3$"):
        run((*wanted[:2], bad))
    assert (tmp_path / "0").read_text() == "new"
    assert sorted(os.listdir(tmp_path)) == ["0", "0.tmpl", "1", "1.tmpl", "2.tmpl", "a.tmpl", "log"]
    assert run(wanted) == ["newer", "b", "c"]
    assert (tmp_path / "log").read_text() == "\n\n"


@pytest.mark.ci
def test_a_failed_reload_of_a_group_is_repeated_for_all(tmp_path):
    store, good = FakeStore({"/a": "1"}), tmp_path / "good"
    wanted = group(tmp_path, "a", "b", reload_retry_s=5)
    wanted = tuple(each._replace(reload_cmd=f"test -e {good}") for each in wanted)
    updater, listings = updater_for(store), [store.read(["/a"])] * 2
    for _ in range(2):
        with pytest.raises(ReloadFailed) as caught:
            updater.make(wanted, listings)
        assert caught.value.retry_s == 5
    good.touch()
    updater.make(wanted, listings)
    assert not list(tmp_path.glob(".*"))


def test_one_group_has_one_reload(tmp_path):
    first, second = group(tmp_path, "a", "b")
    with pytest.raises(KvraftError, match="^0.toml and 1.toml are in the reload_group web: "):
        updater_for(FakeStore({})).make((first, second._replace(reload_cmd="other")), [])
    assert not (tmp_path / "0").exists()
