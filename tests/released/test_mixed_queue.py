"""Producers and workers of this and of the previous release share one queue."""

import asyncio
import itertools
import json
import math
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

import kvraft
from jepsen_like.check.jobs import DONE, KILLED, JobPut, QueueHistory, check_jobs
from jepsen_like.cluster import released
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import KVRAFT, Cluster
from jepsen_like.workloads.client_jobs import read_runs
from kvraft.client.work_queue import NOT_A_JOB
from tests.released import queue_worker
from tests.released.queue_worker import ATTEMPTS, QUEUE, RETRY_DELAY_S, TTL_S

pytestmark = pytest.mark.released

OLD, NEW = RELEASES = "old", "new"
SHORT_TTL_S: Final = 3
DELAY_S: Final = 2
# The jobs that succeed at once, fail once, and always fail.
ENDINGS: Final = ("", "", "", "!", "!" * ATTEMPTS)
PATIENCE_S: Final = 90


class Site:
    """The processes around one queue, and its history."""

    def __init__(self, client: kvraft.SyncClient, url: str, place: Path) -> None:
        self.queue = client.queue(QUEUE, ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=RETRY_DELAY_S)
        self.history = QueueHistory(TTL_S, ATTEMPTS, (RETRY_DELAY_S,))
        self.workers: list[Daemon] = []
        self._place = place
        self._commands = {
            OLD: (*released.python(place / OLD), queue_worker.__file__, url),
            NEW: (*released.python(released.ROOT), queue_worker.__file__, url),
        }

    def put(self, job: str, delay_s: int = 0) -> str:
        self.history.puts[job] = JobPut(time.monotonic(), delay_s)
        return self.queue.put(job, delay_s=delay_s)

    def put_with(self, release: str, *jobs: str) -> None:
        self.history.puts |= dict.fromkeys(jobs, JobPut(time.monotonic()))
        subprocess.run((*self._commands[release], "put", *jobs), check=True)

    def failed_for(self, release: str) -> object:
        return json.loads(subprocess.check_output((*self._commands[release], "failed")))

    def start(self, release: str, *words: str) -> Daemon:
        name = f"{release}{len(self.workers)}"
        command = (*self._commands[release], *words)
        self.workers.append(worker := Daemon(release, name, command, self._place / f"{name}.log"))
        worker.start()
        return worker

    def hold(self, release: str, ttl: int) -> Daemon:
        """Start a worker, and wait until it is in the middle of a job."""
        worker = self.start(release, "hold", str(ttl))
        self.wait_until(lambda: read_runs(worker))
        return worker

    def wait_until(self, is_reached: Callable[[], object]) -> None:
        deadline_s = time.monotonic() + PATIENCE_S
        while not is_reached():
            for worker in self.workers:
                worker.check_alive()
            assert time.monotonic() < deadline_s, self.queue.stats()
            time.sleep(0.05)

    def counts(self) -> tuple[int, int]:
        """Return the number of running jobs, and of those that have yet to run."""
        stats = self.queue.stats()
        return stats.running, stats.waiting + stats.delayed

    def finished_by(self, release: str) -> set[str]:
        workers = (worker for worker in self.workers if worker.kind == release)
        return {run.job for each in workers for run in read_runs(each) if run.outcome == DONE}

    def check(self) -> set[str]:
        """Check the history of the drained queue, and return the failed jobs."""
        history = self.history
        history.set_aside = {job.value: math.inf for job in self.queue.failed()}
        for worker in self.workers:
            for run in read_runs(worker):
                history.runs.append(run)
                if "hold" in worker.command:
                    run.outcome = KILLED
        assert check_jobs(history) == []
        return set(history.set_aside)


@pytest.fixture
def site(server: str, tmp_path: Path) -> Iterator[Site]:
    released.unpack(tmp_path / OLD)
    command = KVRAFT if server == NEW else released.command(tmp_path / OLD)
    with Cluster(command, 1, tmp_path) as cluster:
        cluster.start()
        url = cluster.members[0].client_url
        with kvraft.SyncClient(url) as client:
            site = Site(client, url, tmp_path)
            yield site
            for worker in site.workers:
                worker.kill()


@pytest.mark.parametrize("server", [NEW])
def test_workers_of_both_releases_share_a_queue(site: Site) -> None:
    holders = []
    for release in RELEASES:
        site.put(f"held-by-{release}")
        holders.append(site.hold(release, TTL_S))
    assert site.counts() == (2, 0)
    site.put("abandoned-by-new")
    victim = site.hold(NEW, SHORT_TTL_S)
    site.put("abandoned-by-old")
    site.hold(OLD, SHORT_TTL_S).kill()
    victim.kill()
    site.start(NEW, "work")
    site.wait_until(lambda: site.finished_by(NEW) == {"abandoned-by-new", "abandoned-by-old"})

    for release in (NEW, OLD, OLD):
        site.start(release, "work")
    numbers = itertools.count()

    def put_until_mixed() -> bool:
        for release in RELEASES:
            site.put_with(release, *(f"{release}-{next(numbers)}{end}" for end in 3 * ENDINGS))
        site.put(f"delayed-{next(numbers)}", DELAY_S)
        producers = ({job.split("-")[0] for job in site.finished_by(each)} for each in RELEASES)
        return all(found >= set(RELEASES) for found in producers)

    site.wait_until(put_until_mixed)
    site.wait_until(lambda: site.counts() == (2, 0))
    assert not [job for each in RELEASES for job in site.finished_by(each) if "held" in job]
    for holder in holders:
        asyncio.run(holder.stop())
    site.wait_until(lambda: site.counts() == (0, 0))
    assert site.check() == {job for job in site.history.puts if job.endswith(ENDINGS[-1])}


@pytest.mark.parametrize("server", [OLD])
def test_a_rollback_strands_only_the_job_of_a_killed_worker(site: Site) -> None:
    site.put(f"failed{ENDINGS[-1]}")
    worker = site.start(NEW, "work")
    site.wait_until(site.queue.failed)
    asyncio.run(worker.stop())
    site.put("stopped")
    stopped = site.hold(NEW, TTL_S)
    stranded = site.put("killed")
    site.hold(NEW, SHORT_TTL_S).kill()
    site.start(OLD, "work")
    # The stop fails the attempt, so this job has the delay of a retry.
    asyncio.run(stopped.stop())
    site.put("waiting")
    site.put("delayed", DELAY_S)

    site.wait_until(lambda: site.counts() == (0, 1) and len(site.finished_by(OLD)) >= 3)
    assert site.finished_by(OLD) == {"stopped", "waiting", "delayed"}
    (failed,) = site.queue.failed()
    assert site.failed_for(OLD) == {stranded: NOT_A_JOB, failed.key: failed.error}

    site.start(NEW, "work")
    site.wait_until(lambda: site.counts() == (0, 0))
    assert "killed" in site.finished_by(NEW)
    assert site.check() == {failed.value}
