"""Hashes and checks passwords off the event loop, with limited concurrency.

One bcrypt check takes about 50 ms of CPU, on purpose. So checks run in a few threads, their results
are cached, and equal checks share one run: a client that sends its credentials with each request
costs one check. Checks wait in a queue per client address, and the addresses take turns.

Each check has three *owners*: its user name, its address, and all clients together. Each owner has
a limit of checks. Many users behind one address look like a flood of guesses until their passwords
are checked. So a check beyond a limit waits too, and is rejected only if that owner's count of
wrong passwords reaches the limit. A right password lowers the count.

For example, with one thread and a limit of two, an address sends four passwords at once:

                     a        b        c (beyond the limit)   d (beyond the limit)
    a flood          wrong    wrong    rejected               rejected
    wrong_count      1        2        2                      2
    users            wrong    right    right                  right
    wrong_count      1        0        0                      0

The cache holds digests of user, hash and password under a random key of this process, never a
password. A changed password has another hash, so no cached result can be stale.

Invariants: every callback is called exactly once, on the event loop, unless it is withdrawn; an
unknown user is treated like a wrong password, so that clients cannot learn which users exist.
"""

import asyncio
import os
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from hashlib import blake2b
from typing import Any, Final

lazy import bcrypt

from kvraft.lib.limits import MAX_PASSWORD_BYTES

# Two threads check 40 new passwords a second, and leave the other cores to the member.
PASSWORD_THREADS: Final = 2
# This many different passwords take over three minutes, which is longer than clients wait.
MAX_WAITING_PASSWORDS: Final = 8192
# The guesses of all clients, or the new passwords, delay another login by at most 2.4 s.
MAX_PASSWORD_JOBS: Final = 96
# The guesses of one user name or address leave room for the logins of other clients.
MAX_PASSWORD_JOBS_PER_OWNER: Final = 32
# Each callback may serve a request, so this many delay the event loop by about 5 ms.
RESULTS_PER_TURN: Final = 32
# The caches of right and of wrong passwords each have this size, and take less than 1 MB.
MAX_REMEMBERED_PASSWORDS: Final = 4096

# etcd uses the same cost, and its hashes are interchangeable with ours.
BCRYPT_COST: Final = 10
# The password of an unknown user is checked against this hash, so that it takes equally long.
_DUMMY_HASH: Final = b"$2a$10$abcdefghijklmnopqrstuuQ1DyIXVOnBVMHMHb1PyHVDrwMi2i9C2"

type Checked = Callable[[bool | None], None]
type Hashed = Callable[[str | None], None]
type Withdraw = Callable[[], bool]
"""Drops a callback whose client has left; False if it is too late, so that it is still called."""

# The queue of passwords to hash has this key instead of a client address.
_NEW_PASSWORDS: Final = "new passwords"


class _DigestCache:
    """A bounded set of the most recently used digests."""

    def __init__(self) -> None:
        self._digests: OrderedDict[bytes, None] = OrderedDict()

    def __contains__(self, digest: bytes) -> bool:
        if digest not in self._digests:
            return False
        self._digests.move_to_end(digest)
        return True

    def add(self, digest: bytes) -> None:
        if len(self._digests) >= MAX_REMEMBERED_PASSWORDS:
            self._digests.popitem(last=False)
        self._digests[digest] = None


class _Owner:
    """A user name, an address or all clients. It is forgotten when it has no jobs."""

    def __init__(self, key: tuple[str, str], limit: int) -> None:
        self.key = key
        self.limit = limit
        self.job_count = 0
        self.wrong_count = 0


class _Job:
    """Work for a thread, and the callback for its result; None if it was not done."""

    def __init__(
        self,
        address: str,
        owners: list[_Owner],
        work: Callable[[], object],
        done: Callable[[Any], None],
    ) -> None:
        self.address = address
        self.owners = owners
        self.work = work
        self.done = done
        self._exceeded = [owner for owner in owners if owner.job_count >= owner.limit]

    def is_excess_guess(self) -> bool:
        """Whether it arrived beyond the limit of an owner whose passwords are mostly wrong."""
        return any(owner.wrong_count >= owner.limit for owner in self._exceeded)


class Passwords:
    """Hashes and checks the passwords of one client port."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._threads = ThreadPoolExecutor(PASSWORD_THREADS, thread_name_prefix="password")
        self._secret = os.urandom(32)
        self._verified = _DigestCache()
        # Wrong passwords have their own cache, so that guesses cannot evict a right password.
        self._rejected = _DigestCache()
        # The keys of the queues are addresses, and those of the checks are digests.
        self._queues: OrderedDict[str, OrderedDict[_Job, None]] = OrderedDict()
        self._owners: dict[tuple[str, str], _Owner] = {}
        self._checks: dict[bytes, tuple[_Job, dict[object, Checked]]] = {}
        self._running = 0
        self._is_start_scheduled = False
        self.jobs = 0  # This counts both queued and running jobs.

    def cached_result(self, name: str, password_hash: str | None, password: bytes) -> bool | None:
        """The cached result of this check, or None; a user without a hash is unknown."""
        digest = self._digest(name, password_hash, password)
        if digest in self._verified:
            return True
        return False if digest in self._rejected else None

    def check(
        self, name: str, password_hash: str | None, password: bytes, address: str, done: Checked
    ) -> Withdraw:
        """Check the password of a client at `address`; the callback gets None for a rejection."""
        digest, ticket = self._digest(name, password_hash, password), object()
        if digest in self._checks:
            self._checks[digest][1][ticket] = done
        else:
            limits = {
                ("user", name): MAX_PASSWORD_JOBS_PER_OWNER,
                ("address", address): MAX_PASSWORD_JOBS_PER_OWNER,
                ("all", ""): MAX_PASSWORD_JOBS,
            }
            owners = [self._owners.setdefault(key, _Owner(key, limits[key])) for key in limits]
            work = partial(_is_password, password[:MAX_PASSWORD_BYTES], password_hash)
            job = _Job(address, owners, work, partial(self._on_checked, digest))
            self._checks[digest] = job, {ticket: done}
            self._submit(job, has_room=self.jobs < MAX_WAITING_PASSWORDS)
        return partial(self._withdraw, digest, ticket)

    def _on_checked(self, digest: bytes, matches: bool | None) -> None:
        if matches is not None:
            (self._verified if matches else self._rejected).add(digest)
        self._notify(list(self._checks.pop(digest)[1].values()), matches)

    def _notify(self, waiters: list[Checked], matches: bool | None) -> None:
        """Call the waiters a slice at a time, since thousands may share a password."""
        if len(waiters) > RESULTS_PER_TURN:
            self._loop.call_soon(self._notify, waiters[RESULTS_PER_TURN:], matches)
        for waiter in waiters[:RESULTS_PER_TURN]:
            waiter(matches)

    def _withdraw(self, digest: bytes, ticket: object) -> bool:
        if digest not in self._checks:
            return False
        job, waiters = self._checks[digest]
        if ticket not in waiters or job not in self._queues.get(job.address, ()):
            return False
        del waiters[ticket]
        if not waiters:
            self._dequeue(job)
            self._finish(job, None)
        return True

    def hash(self, password: bytes, done: Hashed) -> None:
        """Hash a new password of a valid length; the callback gets None if the queue is full."""
        job = _Job(_NEW_PASSWORDS, [], partial(_hash, password), done)
        self._submit(job, has_room=len(self._queues.get(_NEW_PASSWORDS, ())) < MAX_PASSWORD_JOBS)

    def close(self) -> None:
        """Start no more work, and complete all queued jobs with None."""
        self._threads.shutdown(wait=False)
        while self._queues:
            self._finish(self._next_job(), None)

    def _digest(self, name: str, password_hash: str | None, password: bytes) -> bytes:
        parts = (
            name.encode("utf-8", "surrogateescape"),
            (password_hash or "").encode("utf-8", "surrogateescape"),
        )
        lengths = b"%d %d " % (len(parts[0]), len(parts[1]))
        return blake2b(lengths + b"".join(parts) + password, key=self._secret).digest()

    def _submit(self, job: _Job, *, has_room: bool) -> None:
        self.jobs += 1
        for owner in job.owners:
            owner.job_count += 1
        if not has_room or job.is_excess_guess():
            self._finish(job, None)
        else:
            self._queues.setdefault(job.address, OrderedDict())[job] = None
            self._start()

    def _next_job(self) -> _Job:
        address, queue = next(iter(self._queues.items()))
        self._queues.move_to_end(address)
        job = next(iter(queue))
        self._dequeue(job)
        return job

    def _dequeue(self, job: _Job) -> None:
        queue = self._queues[job.address]
        del queue[job]
        if not queue:
            del self._queues[job.address]

    def _start(self) -> None:
        """Fill the free threads, and reject the excess guesses on the way, a slice at a time."""
        if self._is_start_scheduled:
            return
        self._is_start_scheduled = True  # This also keeps the callbacks from recursing.
        self._start_slice()

    def _start_slice(self) -> None:
        try:
            for _ in range(RESULTS_PER_TURN):
                if self._can_start():
                    self._run(self._next_job())
        finally:
            self._is_start_scheduled = self._can_start()
            if self._is_start_scheduled:
                self._loop.call_soon(self._start_slice)

    def _can_start(self) -> bool:
        return bool(self._queues) and self._running < PASSWORD_THREADS

    def _run(self, job: _Job) -> None:
        if job.is_excess_guess():
            self._finish(job, None)
            return
        try:
            future = self._loop.run_in_executor(self._threads, job.work)
        except RuntimeError:  # `close` has shut the threads down.
            self._finish(job, None)
            return
        self._running += 1
        # Count the password as wrong until its check succeeds, so that `is_excess_guess` also
        # counts the guesses that are still being checked.
        for owner in job.owners:
            owner.wrong_count = min(owner.wrong_count + 1, owner.limit)
        future.add_done_callback(partial(self._on_job_done, job))

    def _on_job_done(self, job: _Job, future: asyncio.Future[object]) -> None:
        self._running -= 1
        result = future.result()
        if result:
            for owner in job.owners:
                owner.wrong_count = max(0, owner.wrong_count - 2)
        try:
            self._finish(job, result)
        finally:
            self._start()

    def _finish(self, job: _Job, result: object) -> None:
        self.jobs -= 1
        for owner in job.owners:
            owner.job_count -= 1
            if not owner.job_count:
                del self._owners[owner.key]
        job.done(result)


def _is_password(password: bytes, password_hash: str | None) -> bool:
    hashed = _DUMMY_HASH if password_hash is None else password_hash.encode(errors="replace")
    return _matches(password, hashed) and password_hash is not None


def _matches(password: bytes, password_hash: bytes) -> bool:
    try:
        return bcrypt.checkpw(password, password_hash)
    except ValueError:
        # The stored hash is not a bcrypt hash, so no password matches.
        return False


def _hash(password: bytes) -> str:
    return bcrypt.hashpw(password, bcrypt.gensalt(BCRYPT_COST, prefix=b"2a")).decode("ascii")
