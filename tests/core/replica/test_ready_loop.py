"""The calls of the Ready loop and their order, also when the disk is full, fails or hangs."""

from functools import partial

import pytest

from kvraft.core.raft import HardState, Persist
from kvraft.core.raft.backlog import Backlog
from kvraft.core.raft.entry import Entry, Membership, SnapshotMeta
from kvraft.core.raft.log import RaftLog
from kvraft.core.replica import limits
from kvraft.core.replica.ready_loop import MAX_READY_PER_ITERATION, ReadyLoop, Work
from kvraft.core.replica.snapshots import SnapshotJob
from kvraft.core.store.machine import MachineNotSaved
from kvraft.errors import Corrupt, DiskFull

META = SnapshotMeta(1, 1, Membership((1,), ()))
STATE, ENTRIES = HardState(2, 1, 4), [Entry(1, 1, 0, b"")]
BATCH = Persist(STATE, ENTRIES, None, ["reply"], True)
COMMIT = Persist(HardState(2, 1, 5), [], None, [], False)
FULL, BROKEN, NOT_SAVED = DiskFull("full"), OSError("broken"), MachineNotSaved("not saved")


class Recorder:
    """Records each call of a method that it was not given."""

    def __init__(self, calls, **attributes):
        vars(self).update(attributes, calls=calls)

    def __getattr__(self, name):
        return lambda *args, **options: self.calls.append((name, *args, *options.values()))


class Driver:
    """A loop, its runtime, and fakes that record its calls. The test ends each disk job."""

    def __init__(self):
        self.calls, self.jobs, self.timers, self.pending = [], [], [], []
        self.time_s = 100.0
        fake = partial(Recorder, self.calls)
        self.snapshots = fake(is_due=lambda: False, begin=lambda: SnapshotJob(META, iter([b"a"])))
        self.retention = fake(wanted_read=lambda: None, retained_index=lambda: 7)
        self.replica = fake(
            snapshots=self.snapshots,
            retention=self.retention,
            disk_full=False,
            take_work=lambda: self.pending.pop(0) if self.pending else None,
            is_waiting_for_machine=lambda: False,
            is_unchanged_since=lambda _: False,
            persisted=lambda persist: self.calls.append(("persisted", persist)) or persist.after,
        )
        self.storage = fake(snapshot_writer=lambda _: fake())
        self.loop = ReadyLoop(self.replica, self.storage, self, fake(), max_snapshots=2, max_wals=3)

    def send(self, frames):
        self.calls.append(("send", frames))

    def write_log(self, job, finished):
        self.jobs.append((job, finished))

    write_files = write_log

    def later(self, seconds, call):
        self.timers.append((seconds, call))

    def now_s(self):
        return self.time_s

    def taken(self):
        """The calls since the last time."""
        calls, self.calls[:] = list(self.calls), []
        return calls

    def work(self, *persists):
        self.pending += [Work([], persist, []) for persist in persists]
        self.loop.work()
        return self.taken()[1:]

    def finish(self, *errors):
        """End the next jobs with these errors, or run them for None."""
        for error in errors:
            job, finished = self.jobs.pop(0)
            finished(None if error else job(), error)
        return self.taken()

    def wait(self, seconds):
        self.time_s += seconds


@pytest.fixture
def driver():
    return Driver()


# --- the log ---------------------------------------------------------------------------------


def test_only_replies_wait_for_the_disk(driver):
    batch = BATCH._replace(snapshot=META)
    driver.pending = [Work(["append"], batch, ENTRIES), Work([], None, [])]
    assert driver.loop.work() is False
    assert driver.taken() == [
        ("begin_iteration",),
        ("send", ["append"]),
        ("saving", batch),
        ("apply", ENTRIES),
    ]
    assert driver.finish(None) == [
        ("adopt_received", META),
        ("save", STATE, ENTRIES, True),
        ("saved", batch, 0.0),
        ("persisted", batch),
        ("send", ["reply"]),
    ]


@pytest.mark.parametrize(("is_waiting", "passes"), [(False, MAX_READY_PER_ITERATION), (True, 1)])
def test_iteration_is_limited(driver, is_waiting, passes):
    driver.replica.is_waiting_for_machine = lambda: is_waiting
    driver.pending = [Work([], None, [])] * 20
    assert (driver.loop.work(), len(driver.pending)) == (True, 20 - passes)


def test_batch_is_retried_until_the_disk_has_space(driver):
    driver.work(BATCH)
    for report in ([("disk_full", FULL)], []):
        assert driver.finish(FULL) == [*report, ("transfer_leadership",)]
        assert driver.replica.disk_full
        driver.timers.pop()[1]()
    saved = [("save", STATE, ENTRIES, True), ("saved", BATCH, 0.0), ("disk_full", None)]
    assert driver.finish(None)[:3] == saved
    assert not driver.replica.disk_full


@pytest.mark.parametrize("error", [None, FULL])
def test_commit_index_is_saved_once_unless_a_batch_follows(driver, error):
    assert driver.work(COMMIT) == [("persisted", COMMIT)]
    driver.work(COMMIT._replace(hard_state=None))
    for _ in range(2):
        driver.loop.save_commit_index()
    assert driver.finish(error) == ([] if error else [("save", COMMIT.hard_state, [], True)])
    driver.work(COMMIT, BATCH)
    driver.finish(None)
    driver.loop.save_commit_index()
    assert not driver.jobs


def test_commit_index_of_mere_stamps_waits_for_the_next_batch(driver):
    driver.work(BATCH)
    driver.finish(None)
    driver.replica.is_unchanged_since = lambda index: index == STATE.commit
    driver.work(COMMIT)
    driver.loop.save_commit_index()
    assert not driver.jobs
    driver.work(BATCH._replace(hard_state=None))
    assert driver.finish(None)[0] == ("save", COMMIT.hard_state, ENTRIES, True)


@pytest.mark.parametrize(("sync_s", "pause_s"), [(3, 6), (60, 10)])
def test_commit_index_waits_for_a_longer_pause_on_a_slow_disk(driver, sync_s, pause_s):
    driver.storage.save = lambda *_: driver.wait(sync_s)
    driver.work(BATCH)
    driver.finish(None)
    driver.work(COMMIT)
    for seconds, writes in ((pause_s - 1, 0), (1, 1)):
        driver.wait(seconds)
        driver.loop.save_commit_index()
        assert len(driver.jobs) == writes


def start_read(driver):
    backlog = Backlog(RaftLog(5, 1, []), 0)
    backlog.source(1)
    driver.retention.wanted_read = partial(next, iter([backlog]), None)
    driver.work()


@pytest.mark.parametrize(
    ("entries", "error", "reasons"),
    [
        (ENTRIES, None, []),
        (None, None, ["entry 1 or a later one is missing"]),
        (None, Corrupt("wal", 0, "bad checksum", "advice"), ["wal: bad checksum"]),
    ],
)
def test_failure_to_read_entries_back_is_reported(driver, entries, error, reasons):
    driver.retention.read_done = lambda _, entries: entries is not None
    start_read(driver)
    driver.jobs.pop()[1](entries, error)
    assert driver.taken() == [("log_unreadable", reason) for reason in reasons]


@pytest.mark.parametrize(
    "start",
    [
        lambda driver: driver.work(BATCH),
        lambda driver: (driver.work(COMMIT), driver.loop.save_commit_index()),
        start_read,
        lambda driver: driver.loop.take_snapshot(),
        lambda driver: driver.loop.purge(),
    ],
    ids=["batch", "commit index", "read", "snapshot", "purge"],
)
def test_disk_error_stops_the_member(driver, start):
    start(driver)
    with pytest.raises(OSError, match="broken"):
        driver.finish(BROKEN)


# --- snapshots and old files -------------------------------------------------------------------


def test_old_files_are_purged_once_a_snapshot_is_durable(driver):
    chunks = (driver.wait(2) or chunk for chunk in (b"a", b"b"))
    driver.snapshots.is_due, driver.snapshots.begin = (
        lambda: True,
        lambda: SnapshotJob(META, chunks),
    )
    assert driver.work() == [("offer", META)]
    driver.wait(1)
    assert driver.finish(None, None, None) == [("write", b"a"), ("write", b"b")]
    saved = [("done", META), ("snapshot_saved", META, 5.0, 4.0)]
    assert driver.finish(None) == [("commit",), ("offer", None), *saved]
    assert driver.finish(None) == [("purge", 2, 3, 7), ("purged", [])]


@pytest.mark.parametrize("steps", [0, 1, 2], ids=["open", "write", "commit"])
def test_a_failed_snapshot_is_withdrawn_and_its_retry_is_not_offered(driver, steps):
    driver.loop.take_snapshot()
    driver.finish(*[None] * steps)
    assert driver.finish(FULL) == [("offer", None), ("snapshot_deferred", FULL, False)]
    assert not driver.jobs
    driver.timers.pop()[1]()
    driver.loop.take_snapshot()
    assert driver.taken() == [("failed",)]


def test_snapshot_retries_back_off_while_the_disk_is_full(driver):
    for errors in [[FULL]] * 8 + [[None] * 4, [FULL]]:
        driver.loop.take_snapshot()
        driver.finish(*errors)
    assert [seconds for seconds, _ in driver.timers] == [1, 2, 4, 8, 16, 32, 60, 60, 1]


@pytest.mark.parametrize("error", [None, FULL])
def test_snapshot_is_deferred_if_the_machine_cannot_be_saved(driver, error):
    def fail():
        raise NOT_SAVED

    driver.snapshots.begin = lambda: SnapshotJob(META, iter(fail, None))
    driver.loop.take_snapshot()
    driver.finish(None)
    deferred = [("offer", None), ("snapshot_deferred", error or NOT_SAVED, False)]
    assert driver.finish(error) == ([] if error else [("abort",)]) + deferred
    driver.snapshots.begin = fail
    driver.loop.take_snapshot()
    assert (driver.taken(), driver.jobs) == ([("snapshot_deferred", NOT_SAVED, True)], [])


def test_regular_purges_do_not_pile_up_behind_a_hung_disk(driver):
    driver.loop.purge_regularly()
    for paths in (["old"], []):
        for _ in range(2):
            seconds, call = driver.timers.pop()
            call()
        assert (seconds, len(driver.jobs)) == (limits.PURGE_INTERVAL_S, 1)
        driver.jobs.pop()[1](paths, None)
        assert driver.taken() == [("purged", paths)]


def test_deferred_purge_is_reported_once_until_one_succeeds(driver):
    reports = []
    for error in (FULL, FULL, None, FULL):
        driver.loop.purge()
        reports.append(("purge_deferred", FULL) in driver.finish(error))
    assert reports == [True, False, False, True]
