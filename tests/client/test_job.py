"""Which exceptions of a job's block end its worker."""

import asyncio
import sys
from unittest import mock

import pydantic
import pytest

from kvraft import SyncClient
from kvraft.testing.fakekeys import FakeKeys

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])


@pytest.fixture
def queue(url, root):
    with SyncClient(url) as client:
        queue = client.queue(root, attempts=1)
        queue.put("x")
        yield queue


def clean_up_after(error):
    try:
        raise error
    finally:
        raise TimeoutError("the cleanup fails")


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_failing_cleanup_does_not_hide_an_exit(queue, kind):
    with pytest.raises(kind), queue.take():
        clean_up_after(kind())
    assert [job.error for job in queue.failed()] == ["TimeoutError: the cleanup fails"]


def test_worker_survives_an_exit_that_its_handler_has_converted(queue):
    with queue.take():
        try:
            sys.exit(2)
        except SystemExit as error:
            raise ValueError("bad arguments") from error
    assert queue.stats().failed == 1


def test_worker_that_drains_after_ctrl_c_survives_a_failure(queue):
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        with queue.take():
            raise ValueError from None
    assert queue.stats().failed == 1


@VIRTUAL
async def test_failing_cleanup_does_not_hide_a_cancellation():
    async def work():
        async with queue.take():
            try:
                await asyncio.sleep(100)
            finally:
                raise ValueError("the cleanup fails")

    queue = FakeKeys().queue("q")
    await queue.put("x")
    task = asyncio.create_task(work())
    await asyncio.sleep(1)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert (await queue.stats()).delayed == 1


@VIRTUAL
@pytest.mark.parametrize("is_lost", [False, True])
async def test_worker_survives_a_failing_cleanup_after_its_own_timeout_or_a_loss(is_lost):
    keys = FakeKeys()
    await keys.queue("q").put("x")
    async with keys.queue("q").take():
        keys.down = is_lost
        try:
            async with asyncio.timeout(60):
                await asyncio.sleep(100)
        finally:
            raise ValueError("the cleanup fails")
    assert not asyncio.current_task().cancelling()


def test_false_assertion_fails_its_test(queue):
    with pytest.raises(AssertionError), queue.take() as job:
        assert job.value == "y"
    queue.put("x")
    with pytest.raises(AssertionError), queue.take():
        mock.Mock().assert_called()
    assert queue.stats().failed == 2


def test_assertion_of_an_application_fails_only_the_job(queue, monkeypatch):
    with queue.take():
        exec("assert False", {"__name__": "shop.mail"})
    queue.put("x")
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    with queue.take() as job:
        assert job.value == "y"
    assert queue.stats().failed == 2


@VIRTUAL
@pytest.mark.parametrize("attempts", [1, 2])
async def test_a_failure_is_logged_and_stored_without_the_values_that_pydantic_quotes(
    caplog, attempts
):
    class Login(pydantic.BaseModel):
        user: str

    queue = FakeKeys().queue("logins", attempts=attempts, retry_delay_s=0)
    await queue.put({"password": "swordfish"})
    for _ in range(attempts):
        async with queue.take() as job, asyncio.TaskGroup():
            Login.model_validate(job.value)
    (failed,) = await queue.failed()
    for text in (caplog.text, failed.error, failed.traceback):
        assert "Field required" in text
        assert "swordfish" not in text
    assert "Login.model_validate(job.value)" in caplog.text
