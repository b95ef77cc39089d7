"""Password checks: their threads, cache and limits."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator

import bcrypt
import pytest
import pytest_asyncio

from kvraft.server.api import password as module
from kvraft.server.api.password import (
    MAX_PASSWORD_JOBS,
    MAX_PASSWORD_JOBS_PER_OWNER,
    PASSWORD_THREADS,
    Passwords,
)
from tests.support.loops import until

pytestmark = pytest.mark.asyncio
CHEAP = bcrypt.hashpw(b"secret", bcrypt.gensalt(4, prefix=b"2a")).decode()


@pytest_asyncio.fixture
async def passwords() -> AsyncIterator[Passwords]:
    instance = Passwords(asyncio.get_running_loop())
    yield instance
    instance.close()


async def check(
    passwords: Passwords, name: str, password_hash: str | None, password: bytes
) -> bool | None:
    future: asyncio.Future[bool | None] = asyncio.get_running_loop().create_future()
    passwords.check(name, password_hash, password, f"at {name}", future.set_result)
    return await future


async def make(passwords: Passwords, password: bytes) -> str:
    future: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
    passwords.hash(password, future.set_result)
    hashed = await future
    assert hashed is not None
    return hashed


class BlockingBcrypt:
    """Replaces bcrypt with checks that block until the test releases them."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.go = threading.Semaphore(0)
        self.running = 0
        self.most = 0
        self.checks = 0
        self._lock = threading.Lock()
        monkeypatch.setattr(module, "_matches", self._matches)

    def _matches(self, password: bytes, _hash: bytes) -> bool:
        with self._lock:
            self.checks += 1
            self.running += 1
            self.most = max(self.most, self.running)
        self.go.acquire()
        with self._lock:
            self.running -= 1
        return password == b"right"


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> BlockingBcrypt:
    return BlockingBcrypt(monkeypatch)


@pytest.mark.ci
async def test_hashes_use_the_etcd_format_and_cost(passwords: Passwords) -> None:
    hashed = await make(passwords, b"secret")
    assert hashed.startswith("$2a$10$")
    assert len(hashed) == 60
    assert hashed != await make(passwords, b"secret"), "each hash has a salt of its own"
    assert await check(passwords, "u", hashed, b"secret") is True
    assert await check(passwords, "u", hashed, b"Secret") is False


@pytest.mark.usefixtures("cheap")
async def test_only_the_first_72_bytes_of_a_password_are_compared(passwords: Passwords) -> None:
    hashed = await make(passwords, b"x" * 100)
    assert await check(passwords, "u", hashed, b"x" * 72) is True
    assert await check(passwords, "u", hashed, b"x" * 72 + b"other") is True
    assert await check(passwords, "u", hashed, b"x" * 71) is False
    nul = await make(passwords, b"a\0b")
    assert await check(passwords, "u", nul, b"a\0b") is True
    assert await check(passwords, "u", nul, b"a\0c") is False


@pytest.fixture
def cheap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BCRYPT_COST", 4)


async def test_no_password_matches_a_malformed_hash(passwords: Passwords) -> None:
    for broken in ("", "secret", "$2a$10$short", "\u00e9"):
        assert await check(passwords, "u", broken, b"secret") is False


async def test_results_are_cached_by_user_hash_and_password(passwords: Passwords) -> None:
    assert passwords.cached_result("u", CHEAP, b"secret") is None
    assert await check(passwords, "u", CHEAP, b"secret") is True
    assert await check(passwords, "u", CHEAP, b"wrong") is False
    assert passwords.cached_result("u", CHEAP, b"secret") is True
    assert passwords.cached_result("u", CHEAP, b"wrong") is False
    assert passwords.cached_result("u2", CHEAP, b"secret") is None
    assert passwords.cached_result("u", CHEAP + "x", b"secret") is None
    assert passwords.cached_result("u", None, b"secret") is None
    other = Passwords(asyncio.get_running_loop())
    assert other._digest("u", CHEAP, b"s") != passwords._digest("u", CHEAP, b"s"), "a new key"
    other.close()


async def test_different_inputs_have_different_cache_digests(passwords: Passwords) -> None:
    inputs = [("ab", "c", b"d"), ("a", "bc", b"d"), ("ab", "", b"cd"), ("a b", "c", b"d")]
    assert len({passwords._digest(*fields) for fields in inputs}) == len(inputs)


async def test_cache_is_limited_and_guesses_do_not_evict_verified_passwords(
    passwords: Passwords, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_REMEMBERED_PASSWORDS", 4)
    monkeypatch.setattr(module, "_matches", lambda secret, _: secret.startswith(b"right"))
    assert await check(passwords, "u", CHEAP, b"right") is True
    for number in range(20):
        assert await check(passwords, "u", CHEAP, b"guess %d" % number) is False
    assert passwords.cached_result("u", CHEAP, b"right") is True
    assert passwords.cached_result("u", CHEAP, b"guess 19") is False
    assert passwords.cached_result("u", CHEAP, b"guess 0") is None
    for number in range(4):
        assert passwords.cached_result("u", CHEAP, b"right") in (True, None)
        assert await check(passwords, "u", CHEAP, b"right %d" % number) is True
    assert passwords.cached_result("u", CHEAP, b"right") is True, "recently used entries stay"
    assert passwords.cached_result("u", CHEAP, b"right 0") is None
    assert len(passwords._verified) == len(passwords._rejected) == 4


async def test_password_check_of_an_unknown_user_still_runs_bcrypt(passwords: Passwords) -> None:
    start_s = time.process_time()
    assert await check(passwords, "nobody", None, b"secret") is False
    assert time.process_time() - start_s > 0.01, "some 50 ms of bcrypt at cost 10"
    assert passwords.cached_result("nobody", None, b"secret") is False
    assert passwords.cached_result("somebody", None, b"secret") is None, "cached per name"


async def test_identical_concurrent_checks_share_one_bcrypt_run(
    passwords: Passwords, held: BlockingBcrypt
) -> None:
    pending = [asyncio.ensure_future(check(passwords, "u", "h", b"right")) for _ in range(50)]
    pending += [asyncio.ensure_future(check(passwords, "u", "h", b"wrong")) for _ in range(50)]
    await until(lambda: held.running == 2)
    held.go.release(2)
    assert await asyncio.gather(*pending) == [True] * 50 + [False] * 50
    assert held.checks == 2


async def test_queue_and_threads_are_limited(passwords: Passwords, held: BlockingBcrypt) -> None:
    rejected: list[bool | None] = []
    results: list[bool | None] = []
    users = MAX_PASSWORD_JOBS // MAX_PASSWORD_JOBS_PER_OWNER
    for user in range(users):
        for number in range(MAX_PASSWORD_JOBS_PER_OWNER + 5):
            done = results if number < MAX_PASSWORD_JOBS_PER_OWNER else rejected
            passwords.check(f"u{user}", "h", b"guess %d" % number, f"a{user}", done.append)
    assert (results, rejected) == ([], [None] * 5 * users), "rejected immediately"
    assert passwords.jobs == MAX_PASSWORD_JOBS
    passwords.check("another", "h", b"right", "a", rejected.append)
    assert rejected.pop() is None
    hashed: list[str | None] = []
    passwords.hash(b"p", hashed.append)
    assert hashed == [None]
    held.go.release(MAX_PASSWORD_JOBS)
    await until(lambda: passwords.jobs == 0)
    assert results == [False] * MAX_PASSWORD_JOBS
    assert held.most <= PASSWORD_THREADS
    assert not passwords._jobs_by_owner
    assert not passwords._checks


@pytest.mark.parametrize("known", [True, False])
async def test_pending_checks_are_limited_per_user_and_per_address(
    passwords: Passwords, held: BlockingBcrypt, known: bool
) -> None:
    """Rejections must not reveal which users exist."""
    password_hash = "h" if known else None
    rejected: list[bool | None] = []
    for number in range(100):
        passwords.check("victim", password_hash, b"%d" % number, f"a{number}", rejected.append)
        passwords.check(f"u{number}", password_hash, b"x", "attacker", rejected.append)
    assert passwords.jobs == 2 * MAX_PASSWORD_JOBS_PER_OWNER
    assert rejected == [None] * (200 - passwords.jobs)
    other = asyncio.ensure_future(check(passwords, "other", "h", b"right"))
    held.go.release(2 * MAX_PASSWORD_JOBS_PER_OWNER + 1)
    assert await other is True
    await until(lambda: passwords.jobs == 0)  # another thread may finish an earlier job later
    assert not passwords._jobs_by_owner


async def test_closing_completes_all_checks(held: BlockingBcrypt) -> None:
    passwords = Passwords(asyncio.get_running_loop())
    results: list[bool | None] = []
    for number in range(5):
        passwords.check("u", "h", b"%d" % number, "a", results.append)
    await until(lambda: held.running == PASSWORD_THREADS)
    passwords.close()
    assert results == [None] * (5 - PASSWORD_THREADS)
    passwords.check("u", "h", b"late", "a", results.append)
    held.go.release(PASSWORD_THREADS)
    await until(lambda: len(results) == 6)
    assert results.count(False) == PASSWORD_THREADS
