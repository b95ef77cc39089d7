"""Queues for blocking disk calls, so that the event loop hardly ever waits for a disk.

Jobs run one at a time in the order of submission, and never within `submit`: the caller finishes
its event loop iteration first.
"""

import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import asyncio

    from kvraft.core.replica.ready_loop import DiskJob, JobDone

# A sync up to this long counts as fast. It blocks the event loop only as long as a few dozen
# requests do.
FAST_SYNC_S: Final = 0.0005
# When a slow sync exhausts the credit (see `MAX_CREDIT_S`), this many jobs per second of its
# duration go to the thread. At 4 ms per sync that is 64 jobs, so only 1.5% block the event loop.
THREAD_JOBS_PER_SLOW_S: Final = 16_000
# `AdaptiveQueue` saves up at most this much time from fast jobs to offset slower ones. So an
# occasional sync of a few milliseconds does not move the jobs to the thread.
MAX_CREDIT_S: Final = 0.005


class DiskQueue:
    """Runs jobs in order and reports each on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # If this is False, `AdaptiveQueue` switches to its thread even on a fast disk, because a
        # disk that hangs would block the event loop.
        self.may_block_loop = True

    def submit(self, job: DiskJob, finished: JobDone) -> None:
        """Run `job` soon, then call `finished(result, None)` or `finished(None, error)`."""
        raise NotImplementedError

    async def run(self, job: DiskJob) -> Any:
        """Submit `job`, and wait for its result."""
        return await self.submit_as_future(job)

    async def close(self) -> None:
        """Finish the submitted jobs, and accept no more."""
        await self.submit_as_future(lambda: None)

    def submit_as_future(self, job: DiskJob) -> asyncio.Future[Any]:
        future = self._loop.create_future()

        def finished(result: Any, error: BaseException | None) -> None:
            if future.cancelled():
                return
            if error is None:
                future.set_result(result)
            else:
                future.set_exception(error)

        self.submit(job, finished)
        return future


type MakeQueue = Callable[[asyncio.AbstractEventLoop, str], DiskQueue]
"""Creates a disk queue from an event loop and a thread name."""


class ThreadQueue(DiskQueue):
    """Runs jobs in a thread of its own.

    A plain thread with a C-level queue rather than an executor, as each write pays for the
    hand-over.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        super().__init__(loop)
        self._jobs: SimpleQueue[tuple[DiskJob, JobDone] | None] = SimpleQueue()
        self._worker = threading.Thread(target=self._work, name=name, daemon=True)
        self._worker.start()

    def submit(self, job: DiskJob, finished: JobDone) -> None:
        self._jobs.put((job, finished))

    async def close(self) -> None:
        if self._worker.is_alive():
            last = self.submit_as_future(lambda: None)
            self._jobs.put(None)
            await last
            self._worker.join()  # the thread has finished its last job

    def _work(self) -> None:
        while (item := self._jobs.get()) is not None:
            job, finished = item
            result, error = _run_job(job)
            if self._loop.is_closed():
                return
            self._loop.call_soon_threadsafe(finished, result, error)


class InlineQueue(DiskQueue):
    """Runs jobs in later event loop iterations: files in memory never block."""

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        """`name` is unused, since there is no thread."""
        super().__init__(loop)

    def submit(self, job: DiskJob, finished: JobDone) -> None:
        self._loop.call_soon(self._run_on_loop, job, finished)

    @staticmethod
    def _run_on_loop(job: DiskJob, finished: JobDone) -> None:
        finished(*_run_job(job))


class AdaptiveQueue(DiskQueue):
    """Runs the log's jobs on the event loop while the disk is fast, otherwise in a thread.

    Switching to a thread and back costs about as much as a sync on a good disk. But a sync on the
    loop blocks everything else. So the duration of a job decides how many of the next ones go to
    the thread: the loop spends a few percent of its time on a slow disk, and a disk that hangs
    blocks it once in tens of thousands of writes. Fast jobs earn a credit, which pays for an
    occasional slower one.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        super().__init__(loop)
        self._thread_queue = ThreadQueue(loop, name)
        self._jobs_in_thread = 0  # unfinished jobs in the thread
        self._jobs_on_loop = 0  # jobs scheduled on the loop
        # This many of the next jobs must go to the thread.
        self._jobs_to_offload = 0
        # Each job on the loop adds `FAST_SYNC_S` to this credit, minus its own duration. When the
        # credit runs out, the next jobs go to the thread.
        self._credit_s = 0.0

    def submit(self, job: DiskJob, finished: JobDone) -> None:
        is_fast = not (self._jobs_in_thread or self._jobs_to_offload)
        if self._jobs_on_loop or (is_fast and self.may_block_loop):
            self._jobs_on_loop += 1
            self._loop.call_soon(self._run_on_loop, job, finished)
            return
        if self._jobs_to_offload:
            self._jobs_to_offload -= 1
        self._jobs_in_thread += 1
        self._thread_queue.submit(job, partial(self._on_thread_job_done, finished))

    async def close(self) -> None:
        # A job for a thread that has exited would never finish.
        if self._jobs_on_loop or self._jobs_in_thread:
            await super().close()
        await self._thread_queue.close()

    def _run_on_loop(self, job: DiskJob, finished: JobDone) -> None:
        began_s = monotonic()
        result, error = _run_job(job)
        took_s = monotonic() - began_s
        self._credit_s = min(self._credit_s + FAST_SYNC_S - took_s, MAX_CREDIT_S)
        if self._credit_s < 0:
            self._credit_s = 0.0
            self._jobs_to_offload = int(took_s * THREAD_JOBS_PER_SLOW_S)
        self._jobs_on_loop -= 1
        finished(result, error)

    def _on_thread_job_done(
        self, finished: JobDone, result: Any, error: BaseException | None
    ) -> None:
        self._jobs_in_thread -= 1
        finished(result, error)


def _run_job(job: DiskJob) -> tuple[Any, BaseException | None]:
    try:
        return job(), None
    except BaseException as caught:
        # The error is passed to the job's callback on the event loop.
        return None, caught
