"""Watch mode: files are updated when their keys change, even after errors."""

import logging
import time
from contextlib import contextmanager

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.cluster.members import wait_until
from kvraft.client.errors import ReadFailed
from kvraft.layers.confd import errors, watcher
from kvraft.layers.confd.backends.environment import Environment
from kvraft.layers.confd.backends.listing import Change, Closed
from kvraft.layers.confd.commands import Commands
from kvraft.layers.confd.resource import group_resources
from kvraft.layers.confd.update import RunSettings, Updater
from kvraft.layers.confd.watcher import Progress, Watcher, after_change, after_run
from tests.layers.confd.fakes import FakeStore, resource

NOW_S = 100.0


@pytest.fixture(autouse=True)
def _short_retry_interval(monkeypatch):
    for module in (watcher, errors):
        monkeypatch.setattr(module, "RETRY_S", 0.02)


@contextmanager
def watched(store, *resources, lock=None, clock=time.monotonic):
    commands = Commands()
    watch = Watcher(
        store, Updater(store, lock, commands, RunSettings()), group_resources(resources), clock
    )
    watch.start()
    yield
    commands.end()
    watch.end()


def wait_for_content(file, text):
    wait_until(f"{file} holds {text}", lambda: file.exists() and file.read_text() == text)


def test_file_is_updated_when_its_key_changes(tmp_path):
    store = FakeStore({})
    with watched(store, resource(tmp_path)):
        for value in ("there", "changed", "again"):
            store.set("/a", value)
            wait_for_content(tmp_path / "out", value)


@pytest.mark.ci
def test_failed_run_is_retried_without_a_key_change(tmp_path, caplog):
    store = FakeStore({"/a": "1"})
    store.problems = [ReadFailed("away")] * 3
    good = tmp_path / "good"
    with (
        caplog.at_level(logging.INFO, "kvraft.confd"),
        watched(store, resource(tmp_path, check_cmd=f"test -e {good}")),
    ):
        wait_until("the check fails", lambda: "Config check failed" in caplog.text)
        good.touch()
        wait_for_content(tmp_path / "out", "1")
        store.problems = [ReadFailed("away")] * 3
        store.set("/a", "2")
        wait_for_content(tmp_path / "out", "2")
    assert caplog.messages.count("away") == 2  # the same error once, until a run succeeds


@pytest.mark.ci
def test_debounce_merges_five_changes_into_one_reload(tmp_path):
    """The fake clock does not advance while keys change."""
    now_s, log = 0.0, tmp_path / "log"

    class Busy(FakeStore):
        @contextmanager
        def follow(self, config, index):
            def next_change(timeout_s):
                nonlocal now_s
                if self.index <= 5:
                    self.set("/a", str(self.index))
                    return Change(self.index)
                if timeout_s is None:
                    raise Closed
                now_s += timeout_s
                return None

            yield next_change

    config = resource(tmp_path, debounce_s=2.0, reload_cmd=f"cat {tmp_path}/out >> {log}")
    with watched(Busy({"/a": "0"}), config, clock=lambda: now_s):
        wait_for_content(log, "05")
    assert now_s == 2.0


def test_environment_backend_renders_at_startup(tmp_path):
    with watched(Environment({"A": "1"}), resource(tmp_path)):
        wait_for_content(tmp_path / "out", "1")


@pytest.mark.ci
def test_slow_command_does_not_block_other_resources(tmp_path):
    directories = [tmp_path / "slow", tmp_path / "quick"]
    for directory in directories:
        directory.mkdir()
    slow = resource(directories[0], check_cmd="sleep 100")
    store = FakeStore({"/a": "1"})
    with watched(store, slow, resource(directories[1])):
        wait_for_content(directories[1] / "out", "1")
        store.set("/a", "2")
        wait_for_content(directories[1] / "out", "2")
        assert not (directories[0] / "out").exists()


@pytest.mark.ci
def test_lock_is_released_on_shutdown(tmp_path, monkeypatch):
    monkeypatch.setattr(watcher, "SHUTDOWN_GRACE_S", 30.0)
    store, started = FakeStore({"/a": "1"}), tmp_path / "begun"
    reload = f"touch {started}; sleep 0.1"
    locked = resource(tmp_path, reload_lock="/locks/a", reload_cmd=reload)
    with watched(store, locked, lock=store.lock):
        wait_until("the reload has begun", started.exists)
    assert store.held == ["/locks/a", "free"]


@pytest.mark.parametrize(
    ("before", "change", "after"),
    [
        (Progress(5), Change(6), Progress(5, NOW_S)),
        (Progress(5), Change(5), Progress(5)),  # the last run has seen it
        (Progress(5, 101.0), Change(6), Progress(5, NOW_S)),  # earlier than the retry
        (Progress(5, 101.0), Change(5), Progress(5, 101.0)),
        (Progress(5), Change(3, is_resync=True), Progress(0, NOW_S)),  # another store
    ],
)
def test_key_change_schedules_a_run_unless_already_processed(before, change, after):
    assert after_change(before, change, NOW_S) == after


def test_debounce_is_measured_from_the_first_change():
    """Later changes do not delay the run."""
    first = after_change(Progress(5), Change(6), NOW_S, debounce_s=2.0)
    assert first == Progress(5, 102.0)
    assert after_change(first, Change(7), NOW_S + 1, debounce_s=2.0) == first
    assert after_change(Progress(5, 101.0), Change(6), NOW_S, debounce_s=2.0).due_s == 101.0


@pytest.mark.parametrize(
    ("index", "retry_s", "after"),
    [
        (9, None, Progress(9)),
        (9, 2.0, Progress(9, 102.0)),  # rendering or a command failed
        (None, 2.0, Progress(5, 102.0)),  # the keys could not be read
    ],
)
def test_run_records_index_and_schedules_retry_on_failure(index, retry_s, after):
    assert after_run(Progress(5, 99.0), index, retry_s, NOW_S) == after


def test_wait_time_is_time_until_next_run():
    assert Progress(5).wait_s(NOW_S) is None
    assert Progress(5, NOW_S - 1).wait_s(NOW_S) == 0
    assert Progress(5, NOW_S + 1).wait_s(NOW_S) == 1


@given(st.lists(st.sampled_from(["write", "notify", "run", "fail", "unreachable"]), max_size=30))
def test_latest_state_is_eventually_rendered(steps):
    """After any sequence of writes, notifications and failures, one successful run suffices."""
    store = rendered = 0
    reported = 0  # the last index that the watch has reported
    now_s = 0.0
    progress = Progress(0, 0.0)

    def notify():
        nonlocal reported, progress
        if store > reported:
            reported = store
            progress = after_change(progress, Change(store), now_s)

    def run(outcome):
        nonlocal rendered, progress
        if progress.wait_s(now_s) == 0:
            rendered = store if outcome == "run" else rendered
            index = None if outcome == "unreachable" else store
            progress = after_run(progress, index, None if outcome == "run" else 2.0, now_s)

    for step in steps:
        now_s += 1
        if step == "write":
            store += 1
        elif step == "notify":
            notify()
        else:
            run(step)
    notify()
    now_s += 2
    run("run")
    assert rendered == store
    assert progress.wait_s(now_s) is None
