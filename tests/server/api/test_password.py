"""Password checks: their threads, cache and limits."""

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
    hashed = await make(passwords, b"x" * 72)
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


async def finish(passwords: Passwords, held: BlockingBcrypt) -> None:
    held.go.release(10_000)
    await until(lambda: passwords.jobs == 0)
    assert passwords._owners == passwords._checks == passwords._queues == {}


async def test_queue_and_threads_are_limited(
    passwords: Passwords, held: BlockingBcrypt, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_WAITING_PASSWORDS", 10)
    results: list[bool | None] = []
    for number in range(12):
        passwords.check(f"u{number}", "h", b"right", f"a{number}", results.append)
    assert results == [None] * 2, "rejected immediately"
    hashed: list[str | None] = []
    monkeypatch.setattr(module, "_hash", bytes.decode)
    for _ in range(MAX_PASSWORD_JOBS + 1):
        passwords.hash(b"p", hashed.append)
    assert hashed == [None]
    await finish(passwords, held)
    assert (results[2:], hashed[1:]) == ([True] * 10, ["p"] * MAX_PASSWORD_JOBS)
    assert held.most <= PASSWORD_THREADS


@pytest.mark.parametrize("password_hash", ["h", None])
@pytest.mark.parametrize(
    ("name", "address", "limit"),
    [
        ("victim", "a{}", MAX_PASSWORD_JOBS_PER_OWNER),
        ("u{}", "attacker", MAX_PASSWORD_JOBS_PER_OWNER),
        ("u{}", "a{}", MAX_PASSWORD_JOBS),
    ],
)
async def test_guesses_are_limited_per_user_per_address_and_in_total(
    passwords: Passwords, held: BlockingBcrypt, password_hash, name, address, limit
) -> None:
    """Rejections must not reveal which users exist."""
    results: list[bool | None] = []
    for n in range(200):
        passwords.check(name.format(n), password_hash, b"%d" % n, address.format(n), results.append)
    await finish(passwords, held)
    assert limit <= held.checks < limit + PASSWORD_THREADS
    assert (results.count(False), results.count(None)) == (held.checks, 200 - held.checks)


async def test_a_continuing_flood_is_rejected_at_once_beyond_its_limit(
    passwords: Passwords, held: BlockingBcrypt
) -> None:
    results: list[bool | None] = []
    for number in range(100):
        passwords.check("u", "h", b"%d" % number, "a", results.append)
        if passwords.jobs == MAX_PASSWORD_JOBS_PER_OWNER:
            held.go.release()
            await until(lambda: passwords.jobs < MAX_PASSWORD_JOBS_PER_OWNER)
    assert set(results) == {False}
    within, beyond = [], []
    passwords.check("u", "h", b"right", "a", within.append)
    passwords.check("u", "h", b"another guess", "a", beyond.append)
    assert beyond == [None]
    await finish(passwords, held)
    assert within == [True]


async def test_users_behind_one_address_wait_although_some_mistype(
    passwords: Passwords, held: BlockingBcrypt
) -> None:
    results: list[bool | None] = []
    for n in range(300):
        passwords.check(f"u{n}", "h", b"right" if n % 4 else b"typo", "nat", results.append)
    await finish(passwords, held)
    assert (results.count(True), results.count(False)) == (225, 75)


async def test_addresses_take_turns(passwords: Passwords, held: BlockingBcrypt) -> None:
    for number in range(50):
        passwords.check(f"u{number}", "h", b"right", "nat", lambda _: None)
    other = asyncio.ensure_future(check(passwords, "other", "h", b"right"))
    await until(lambda: passwords.jobs == 51)
    held.go.release(PASSWORD_THREADS + 1)
    await until(lambda: held.checks == 2 * PASSWORD_THREADS + 1)
    assert list(passwords._queues) == ["nat"]
    await finish(passwords, held)
    assert await other is True


async def test_a_check_is_dropped_once_all_its_clients_have_left(
    passwords: Passwords, held: BlockingBcrypt
) -> None:
    results: list[bool | None] = []
    names = [*(f"running{number}" for number in range(PASSWORD_THREADS)), "a", "a", "b", "b"]
    withdrawals = [passwords.check(name, "h", b"right", "nat", results.append) for name in names]
    assert [withdraw() for withdraw in withdrawals[:-1]] == [False] * PASSWORD_THREADS + [True] * 3
    await finish(passwords, held)
    assert results == [True] * held.checks == [True] * (PASSWORD_THREADS + 1)
    assert not withdrawals[-1]()


async def test_clients_that_share_a_password_are_served_in_slices(
    passwords: Passwords, held: BlockingBcrypt
) -> None:
    results: list[bool | None] = []
    for _ in range(200):
        passwords.check("u", "h", b"right", "a", results.append)
    held.go.release()
    while (count := len(results)) < 200:
        await asyncio.sleep(0)
        assert len(results) <= count + module.RESULTS_PER_TURN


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


async def test_a_check_after_closing_is_rejected(passwords: Passwords) -> None:
    passwords.close()
    assert await check(passwords, "u", CHEAP, b"secret") is None
