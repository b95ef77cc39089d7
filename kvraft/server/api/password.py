"""Hashes and checks passwords off the event loop, with limited concurrency.

One bcrypt check takes about 50 ms of CPU, on purpose. So checks run in a few threads, their results
are cached, and equal checks share one run: a client that sends its credentials with each request
costs one check. A flood of guesses fills a short queue, of which one user name or address can take
only a part. Further guesses are rejected immediately, and other requests continue.

The cache holds digests of user, hash and password under a random key of this process, never a
password. A changed password has another hash, so no cached result can be stale.

Invariants: every callback is called exactly once, on the event loop; an unknown user is treated
like a wrong password, so that clients cannot learn which users exist.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from hashlib import blake2b
from typing import Final, NamedTuple

PASSWORD_THREADS: Final = 2  # at 50 ms a check: 40 first logins a second, and cores left over
MAX_PASSWORD_JOBS: Final = 96  # checks that wait or run: 2.4 s for the last one to be served
MAX_PASSWORD_JOBS_PER_OWNER: Final = 32  # of one user name or address: leaves room for others
MAX_REMEMBERED_PASSWORDS: Final = 4096  # results of checks, right and wrong each: under 1 MB


BCRYPT_COST: Final = 10  # that of etcd, whose hashes are interchangeable with ours
MAX_PASSWORD_BYTES: Final = 72  # bcrypt ignores the rest; it is cut off, as in Go
# Checked for unknown users.
_DUMMY_HASH: Final = b"$2a$10$abcdefghijklmnopqrstuuQ1DyIXVOnBVMHMHb1PyHVDrwMi2i9C2"

Checked = Callable[["bool | None"], None]
Hashed = Callable[["str | None"], None]


class _DigestCache:
    """A bounded set of the most recently used digests."""

    __slots__ = ("_digests",)

    def __init__(self) -> None:
        self._digests: OrderedDict[bytes, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._digests)

    def __contains__(self, digest: bytes) -> bool:
        if digest not in self._digests:
            return False
        self._digests.move_to_end(digest)
        return True

    def add(self, digest: bytes) -> None:
        if len(self._digests) >= MAX_REMEMBERED_PASSWORDS:
            self._digests.popitem(last=False)
        self._digests[digest] = None


class _Job(NamedTuple):
    """Work for a thread, and the callback for its result; None if it was not done."""

    owners: tuple[tuple[str, str], ...]
    """The shares of the queue that it counts against: user name and client address."""
    work: Callable[[], object]
    done: Callable[[object], None]


class Passwords:
    """Hashes and checks the passwords of one client port."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._threads = ThreadPoolExecutor(PASSWORD_THREADS, thread_name_prefix="password")
        self._secret = os.urandom(32)
        self._verified = _DigestCache()
        self._rejected = _DigestCache()  # separate, so that guesses evict no verified password
        self._queue: deque[_Job] = deque()
        self._jobs_by_owner: Counter[tuple[str, str]] = Counter()
        self._checks: dict[bytes, list[Checked]] = {}
        self._running = 0

    @property
    def jobs(self) -> int:
        """The number of queued and running jobs."""
        return len(self._queue) + self._running

    def cached_result(self, name: str, password_hash: str | None, password: bytes) -> bool | None:
        """The cached result of this check, or None; a user without a hash is unknown."""
        digest = self._digest(name, password_hash, password)
        if digest in self._verified:
            return True
        return False if digest in self._rejected else None

    def check(
        self, name: str, password_hash: str | None, password: bytes, address: str, done: Checked
    ) -> None:
        """Check a user's password; the callback gets None if the queue is full.

        `address` is that of the client.
        """
        digest = self._digest(name, password_hash, password)
        waiting = self._checks.get(digest)
        if waiting is not None:
            waiting.append(done)
            return
        self._checks[digest] = [done]
        secret = password[:MAX_PASSWORD_BYTES]
        hashed = _DUMMY_HASH if password_hash is None else password_hash.encode(errors="replace")

        def on_result(result: object) -> None:
            matches = None if result is None else result is True and password_hash is not None
            if matches is not None:
                (self._verified if matches else self._rejected).add(digest)
            for waiter in self._checks.pop(digest):
                waiter(matches)

        owners = (("user", name), ("address", address))
        self._submit(_Job(owners, lambda: _matches(secret, hashed), on_result))

    def hash(self, password: bytes, done: Hashed) -> None:
        """Hash a new password; the callback gets None if the queue is full."""
        secret = password[:MAX_PASSWORD_BYTES]

        def on_result(result: object) -> None:
            done(result if isinstance(result, str) else None)

        self._submit(_Job((), lambda: _hash(secret), on_result))

    def close(self) -> None:
        """Start no more work, and complete all queued jobs with None."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        waiting, self._queue = self._queue, deque()
        for job in waiting:
            job.done(None)

    def _digest(self, name: str, password_hash: str | None, password: bytes) -> bytes:
        parts = (
            name.encode("utf-8", "surrogateescape"),
            (password_hash or "").encode("utf-8", "surrogateescape"),
        )
        lengths = b"%d %d " % (len(parts[0]), len(parts[1]))
        return blake2b(lengths + b"".join(parts) + password, key=self._secret).digest()

    def _submit(self, job: _Job) -> None:
        if self.jobs >= MAX_PASSWORD_JOBS or any(
            self._jobs_by_owner[owner] >= MAX_PASSWORD_JOBS_PER_OWNER for owner in job.owners
        ):
            job.done(None)
            return
        self._jobs_by_owner.update(job.owners)
        self._queue.append(job)
        self._start()

    def _start(self) -> None:
        while self._queue and self._running < PASSWORD_THREADS:
            job = self._queue.popleft()
            try:
                future = self._loop.run_in_executor(self._threads, job.work)
            except RuntimeError:  # closed meanwhile
                self._release_owner_slots(job)
                job.done(None)
                continue
            self._running += 1
            future.add_done_callback(partial(self._on_job_done, job))

    def _on_job_done(self, job: _Job, future: asyncio.Future[object]) -> None:
        self._running -= 1
        self._release_owner_slots(job)
        self._start()
        job.done(None if future.cancelled() else future.result())

    def _release_owner_slots(self, job: _Job) -> None:
        for owner in job.owners:
            self._jobs_by_owner[owner] -= 1
            if not self._jobs_by_owner[owner]:
                del self._jobs_by_owner[owner]


def _matches(password: bytes, password_hash: bytes) -> bool:
    import bcrypt  # late, and in a thread: many members never see a password

    try:
        return bcrypt.checkpw(password, password_hash)
    except ValueError:  # not a bcrypt hash, so no password matches
        return False


def _hash(password: bytes) -> str:
    import bcrypt

    return bcrypt.hashpw(password, bcrypt.gensalt(BCRYPT_COST, prefix=b"2a")).decode("ascii")
