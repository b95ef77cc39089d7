"""Work queues. `jepsen_like/sim/layers/jobs.py` checks them under random faults."""

import asyncio
import contextlib
import itertools
import threading
import time

import pytest

import kvraft
from kvraft.client.job_record import MAX_JOB_BYTES, WORKER_LOST, JobRecord
from kvraft.client.work_queue import ERROR_NOT_STORED, NOT_A_JOB
from kvraft.testing.fakekeys import FakeKeys, Fault
from kvraft.testing.virtual import now
from tests.support.loops import until

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])


async def drain(queue):
    values = []
    with contextlib.suppress(TimeoutError):
        while True:
            async with queue.take(timeout_s=0) as job:
                values.append(job.value)
    return values


@VIRTUAL
async def test_jobs_run_oldest_first_and_leave_no_key():
    keys = FakeKeys()
    queue, before = keys.queue("q"), keys.index
    for number in range(20):
        await queue.put(number)
    assert await drain(queue) == list(range(20))
    assert not keys.keys("/q/jobs")
    await asyncio.sleep(31)
    assert not keys.keys()
    assert (keys._backlogs, asyncio.all_tasks()) == ({}, {asyncio.current_task()})
    assert keys.index - before == 3 * 20 + 2  # one claim serves all jobs


@VIRTUAL
async def test_failing_job_is_delayed_set_aside_and_requeued(caplog):
    queue = FakeKeys().queue("q", attempts=3, retry_delay_s=7)
    key, times = await queue.put("bad"), []
    for attempt in (1, 2, 3):
        async with queue.take() as job:
            times.append((now(), job.key, job.attempt))
            raise ValueError(f"failure {attempt}")
        await queue.put(attempt)
        assert await drain(queue) == [attempt]
    assert [rest for _, *rest in times] == [[key, 1], [key, 2], [key, 3]]
    assert 14 <= times[2][0] - times[0][0] < 15
    logged = [each.exc_info[0] for each in caplog.records if each.name == "kvraft.client.job"]
    assert logged == [ValueError] * 3
    await asyncio.sleep(100)
    assert await drain(queue) == []
    (failed,) = await queue.failed()
    assert (failed.key, failed.value, failed.attempts) == (key, "bad", 3)
    assert failed.error == "ValueError: failure 3"
    await queue.put("newer")
    await queue.requeue(key)
    with pytest.raises(KeyError):
        await queue.requeue(key)
    await asyncio.sleep(1)
    assert await drain(queue) == ["bad", "newer"]
    assert await queue.failed() == []


@VIRTUAL
async def test_lost_job_interrupts_its_block_and_counts_as_an_attempt():
    keys = FakeKeys()
    queue = keys.queue("q", ttl=6, attempts=2)
    await queue.put("x")
    for attempt in (1, 2):
        async with queue.take() as job:
            seen = job.attempt, job.held
            keys.down = True
            await asyncio.sleep(1000)
            pytest.fail("not interrupted")
        keys.down = False
        assert seen == (attempt, True)
        assert not job.held
    with pytest.raises(TimeoutError):
        async with queue.take(timeout_s=60):
            pytest.fail("a third attempt")
    assert [job.error for job in await queue.failed()] == [WORKER_LOST]


@VIRTUAL
async def test_cancelled_worker_returns_its_job_after_the_delay():
    queue, working = FakeKeys().queue("q", retry_delay_s=2), asyncio.Event()

    async def work():
        async with queue.take():
            working.set()
            await asyncio.Future()

    await queue.put("x")
    task = asyncio.create_task(work())
    await working.wait()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    async with queue.take(timeout_s=3) as job:
        pass
    assert job.attempt == 2


@VIRTUAL
@pytest.mark.parametrize("timeout_ms", range(5, 70, 10))
async def test_timeout_during_a_claim_costs_no_attempt(timeout_ms):
    queue = FakeKeys().queue("q", attempts=1)
    await queue.put("x")
    with contextlib.suppress(TimeoutError):
        async with queue.take(timeout_s=timeout_ms / 1000):
            return
    async with queue.take(timeout_s=1) as job:
        pass
    assert (job.value, job.attempt) == ("x", 1)


@VIRTUAL
@pytest.mark.parametrize("fault", list(Fault))
@pytest.mark.parametrize("request_number", range(3))
async def test_job_runs_once_and_soon_despite_one_faulty_request(fault, request_number):
    keys = FakeKeys()
    queue = keys.queue("q")
    await queue.put("x")
    keys.faults = {len(keys.calls) + request_number: fault}
    async with queue.take(timeout_s=5) as job:
        pass
    assert job.value == "x"
    await asyncio.sleep(100)
    assert not keys.keys()


@VIRTUAL
async def test_idle_workers_send_nothing_and_do_not_race_within_a_client():
    keys = FakeKeys()

    async def work():
        async with keys.queue("q").take():
            pass

    tasks = [asyncio.create_task(work()) for _ in range(10)]
    await asyncio.sleep(3600)
    assert not keys.calls
    for number in range(10):
        await keys.queue("q").put(number)
    await asyncio.gather(*tasks)
    assert sum("/q/jobs/" in call for call in keys.calls) == 3 * 10


@VIRTUAL
async def test_undecodable_jobs_fail_and_foreign_keys_are_left_alone():
    keys = FakeKeys()
    await keys.queue("q").put("text")
    await keys.set("/q/jobs/other", "mine")
    queue = keys.queue("q", codec=kvraft.Codec(int, str), attempts=1)
    assert await drain(queue) == []
    ours, foreign = await queue.failed()
    assert (ours.text, ours.error[:11]) == ('"text"', "ValueError:")
    assert (foreign.text, foreign.error) == ("mine", NOT_A_JOB)
    with pytest.raises(KeyError):
        await queue.requeue(foreign.key)


@VIRTUAL
async def test_invalid_arguments_and_values_write_nothing():
    keys = FakeKeys()
    delays = [("q", {"retry_delay_s": each}) for each in (0.5, [], [1, -1], "10", None)]
    for name, options in (("/", {}), ("q", {"attempts": 0}), *delays):
        with pytest.raises(ValueError, match="must"):
            keys.queue(name, **options)
    with pytest.raises(ValueError, match="at most 1048576 bytes"):
        await keys.queue("q").put("x" * MAX_JOB_BYTES)
    with pytest.raises(ValueError, match="delay_s must be a whole number"):
        await keys.queue("q").put("x", delay_s=-1)
    with pytest.raises(TypeError, match="JSON"):
        await keys.queue("q").put({1})
    assert not keys.calls


def test_blocking_workers_of_several_clients_finish_each_job_once(url, root):
    done = []

    def work():
        with kvraft.SyncClient(url) as client, contextlib.suppress(TimeoutError):
            while True:
                with client.queue(root).take(timeout_s=0) as job:
                    done.append(job.value)

    with kvraft.SyncClient(url) as client:
        for number in range(40):
            client.queue(root).put(number)
        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert sorted(done) == list(range(40))
        assert not client.get(f"{root}/jobs", quorum=True).node.nodes


def test_blocking_worker_notices_a_loss_and_keeps_the_job(url, root):
    with kvraft.SyncClient(url) as client:
        queue = client.queue(root, ttl=3, retry_delay_s=0)
        key = queue.put("x")
        with queue.take() as first:
            client.delete(f"{root}/claims", recursive=True)
            first.wait_lost()
        with pytest.raises(KeyboardInterrupt), queue.take() as second:
            raise KeyboardInterrupt
        with queue.take() as third:
            pass
        assert (first.key, third.attempt, third.value) == (key, 3, "x")
        assert first.fencing_index < second.fencing_index < third.fencing_index


@pytest.mark.asyncio
async def test_closing_the_client_ends_its_workers_and_watch(url, root):
    async def work(client):
        async with client.queue(root).take():
            pass

    async with kvraft.Client(url) as client:
        assert await drain(client.queue(root)) == []
        task = asyncio.create_task(work(client))
        await asyncio.sleep(0)
    with pytest.raises(RuntimeError, match="closed"):
        await task
    await until(lambda: not any(t.get_name().startswith("copy ") for t in asyncio.all_tasks()))


@VIRTUAL
async def test_cancellation_of_something_else_fails_only_the_job():
    queue = FakeKeys().queue("q", attempts=1)
    await queue.put("x")
    async with queue.take():
        (other := asyncio.Future()).cancel()
        await other
    assert ["CancelledError" in job.error for job in await queue.failed()] == [True]


@VIRTUAL
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_finished_job_is_deleted_after_an_outage_unless_the_worker_stops(is_cancelled):
    keys = FakeKeys()
    await keys.queue("q").put("x")

    async def work():
        async with keys.queue("q").take():
            keys.down = True

    task = asyncio.create_task(work())
    await asyncio.sleep(10)
    if is_cancelled:
        task.cancel()
    await asyncio.sleep(4)
    assert task.cancelled() == is_cancelled
    keys.down = False
    await asyncio.wait([task])
    assert len(keys.keys("/q/jobs")) == is_cancelled


def test_queue_at_a_file_is_rejected(url, root):
    with kvraft.SyncClient(url) as client:
        client.set(root, "a file")
        with pytest.raises(kvraft.NotADirectory), client.queue(root).take():
            pass


@VIRTUAL
async def test_delayed_job_waits_and_then_has_its_old_place():
    queue, began_s = FakeKeys().queue("q"), now()
    await queue.put("late", delay_s=60)
    await queue.put("now")
    assert await drain(queue) == ["now"]
    async with queue.take() as job:
        pass
    assert (job.value, job.attempt) == ("late", 1)
    assert 60 <= now() - began_s < 61
    await queue.put("first", delay_s=5)
    await queue.put("second")
    await asyncio.sleep(6)
    assert await drain(queue) == ["first", "second"]


@VIRTUAL
@pytest.mark.parametrize(("request_number", "fault"), [(0, Fault.LOST), (1, Fault.REFUSED)])
async def test_delayed_put_that_fails_leaves_nothing(request_number, fault):
    keys = FakeKeys({request_number: fault})
    with pytest.raises(kvraft.DidNotHappen):
        await keys.queue("q").put("x", delay_s=10**6)
    assert not keys.keys()


@VIRTUAL
@pytest.mark.parametrize(
    ("options", "pauses"),
    [
        ({"retry_delay_s": [1, 60]}, [1, 60, 60, 60]),
        ({"retry_delay_s": (0, 2, 3, 4, 5, 6)}, [0, 2, 3, 4, 5, 6]),
        ({"retry_delay_s": (7, 8, 9), "attempts": 2}, [7]),
    ],
)
async def test_each_retry_has_its_delay(options, pauses):
    queue, times = FakeKeys().queue("q", **options), []
    await queue.put("x")
    while not await queue.failed():
        async with queue.take():
            times.append(now())
            raise ValueError
    assert [int(after - before) for before, after in itertools.pairwise(times)] == pauses


@VIRTUAL
async def test_stats_count_each_state(monkeypatch):
    keys = FakeKeys()
    queue = keys.queue("q", attempts=2)
    assert await queue.stats() == kvraft.QueueStats(0, 0, 0, 0, None)
    monkeypatch.setattr(time, "time", lambda: 1000 + now())
    for failing in (keys.queue("q", attempts=1), queue):
        await queue.put("fails")
        async with failing.take():
            raise ValueError
    await queue.put("delayed", delay_s=100)
    await keys.queue("q/jobs/nested").put("of another queue")
    for value in ("running", "waiting", "waiting"):
        await queue.put(value)
    async with queue.take():
        await asyncio.sleep(5)
        stats = await queue.stats()
    assert stats == kvraft.QueueStats(2, 1, 2, 1, pytest.approx(5, abs=0.5))
    assert len(await queue.failed()) == 1


@VIRTUAL
async def test_failed_job_has_its_time_and_cause_and_only_it_can_be_discarded():
    async def send():
        raise ConnectionError("no mail server")

    keys, began = FakeKeys(), time.time()
    queue = keys.queue("q", attempts=1)
    key, waiting = await queue.put("x"), await queue.put("y")
    async with queue.take(), asyncio.TaskGroup() as group:
        group.create_task(send())
    (failed,) = await queue.failed()
    assert "ConnectionError: no mail server" in failed.error
    assert "in send" in failed.traceback
    assert abs(failed.failed_at.timestamp() - began) < 60
    await keys.set("/other", "x")
    await queue.discard(key)
    for other in (key, waiting, "/other", "/q/jobs", ""):
        with pytest.raises(KeyError):
            await queue.discard(other)
    assert (keys.keys("/q/jobs"), keys.keys("/")[0]) == ([waiting], "/other")


@VIRTUAL
async def test_polling_worker_gets_jobs_from_a_slow_store():
    keys = FakeKeys()
    queue = keys.queue("q")
    await queue.put("x")
    keys.faults = dict.fromkeys(range(100), Fault.SLOW)
    async with queue.take(timeout_s=0.2) as job:
        pass
    assert (job.attempt, keys.keys("/q/jobs")) == (1, [])


@VIRTUAL
async def test_polling_worker_times_out_during_an_outage_and_warns_once(caplog):
    keys = FakeKeys()
    queue = keys.queue("q")
    for number in range(2):
        await queue.put(number)
    async with queue.take():
        pass
    keys.down = True
    for _ in range(5):
        began_s = now()
        with pytest.raises(TimeoutError, match="last error: no server"):
            async with queue.take(timeout_s=1):
                pytest.fail("no store")
        assert now() - began_s < 5
    assert caplog.text.count("cannot acquire") == 1


@VIRTUAL
@pytest.mark.parametrize("after_ms", range(5, 70, 10))
async def test_cancellation_during_a_claim_costs_no_attempt(after_ms):
    queue = FakeKeys().queue("q", attempts=1)
    await queue.put("x")
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(after_ms / 1000) as timeout, queue.take():
            timeout.reschedule(None)
            return
    async with queue.take(timeout_s=1) as job:
        pass
    assert (job.value, job.attempt) == ("x", 1)


@VIRTUAL
async def test_claim_that_was_deleted_serves_no_further_job():
    keys = FakeKeys()
    queue = keys.queue("q")
    await queue.put("x")
    async with queue.take():
        await keys.set("/q/note", "keeps the copy in use")
    await keys.delete("/q/claims", recursive=True)
    await queue.put("y")
    async with queue.take():
        stats = await queue.stats()
    assert (stats.running, stats.waiting) == (1, 0)


@VIRTUAL
async def test_jobs_of_format_1_keep_their_state():
    keys = FakeKeys()
    for name, attempts, error in (("a", 1, WORKER_LOST), ("b", 1, "OSError"), ("c", 0, "")):
        await keys.set(f"/q/jobs/{name}", JobRecord(f'"{name}"', attempts, error=error).text())
        if attempts:
            await keys.set(f"/q/claims/{name}", "a worker", ttl=30)
    assert await keys.queue("q").stats() == kvraft.QueueStats(1, 1, 1, 0, None)
    assert await drain(keys.queue("q")) == ["c"]
    await asyncio.sleep(31)
    assert await drain(keys.queue("q")) == ["a", "b"]


def test_workers_drain_a_full_quota_while_producers_stay_stopped(kvraft_cluster):
    client = kvraft_cluster(1, quota_backend_bytes=40_000).client()
    queue, count = client.queue("q", attempts=1), 0
    with contextlib.suppress(kvraft.QuotaExceeded):
        while queue.put("x" * 3000):
            count += 1
    with queue.take():
        raise ValueError
    with pytest.raises(kvraft.QuotaExceeded):
        queue.put("x")
    (failed,) = queue.failed()
    assert failed.error == ERROR_NOT_STORED
    queue.requeue(failed.key)
    for _ in range(count):
        with queue.take():
            pass
    queue.put("x")
    assert queue.stats().waiting == 1


@VIRTUAL
async def test_claims_that_a_copy_has_made_permanent_hold_no_job():
    keys = FakeKeys()
    await keys.set("/q/jobs/a", JobRecord('"running"', 1, claim="c").text())
    await keys.set("/q/jobs/b", JobRecord('"delayed"').text())
    for name in "bc":
        await keys.set(f"/q/claims/{name}", "")
    assert await drain(keys.queue("q")) == ["running", "delayed"]
