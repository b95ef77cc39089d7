"""Logins during floods of wrong passwords, on a fake event loop that runs the checks in order."""

import bcrypt
import pytest

from kvraft.server.api import password as module
from kvraft.server.api.password import MAX_PASSWORD_JOBS_PER_OWNER as LIMIT
from kvraft.server.api.password import PASSWORD_THREADS, RESULTS_PER_TURN, Passwords
from tests.server.api.wire import FakeLoop

CHEAP = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()


class Logins:
    """Submits checks, and collects their results in the order of completion."""

    def __init__(self):
        self.loop = FakeLoop()
        self.passwords = Passwords(self.loop)
        self.results = []
        self._count = 0

    def send(self, count, password, address="nat", done=None):
        """Check this password for `count` new user names; return the last withdrawal."""
        for _ in range(count):
            self._count += 1
            name = f"u{self._count}"
            withdraw = self.passwords.check(
                name, "h", password, address, done or self.results.append
            )
        return withdraw

    def counts(self):
        """Complete all checks; return how many were right, wrong and rejected."""
        self.loop.run()
        assert self.passwords.jobs == 0
        return tuple(self.results.count(result) for result in (True, False, None))


@pytest.fixture
def logins(monkeypatch):
    monkeypatch.setattr(module, "_matches", lambda password, _: password == b"right")
    logins = Logins()
    yield logins
    logins.passwords.close()


def test_another_address_logs_in_at_once_during_a_flood(logins):
    logins.send(200, b"guess")
    logins.loop.run(LIMIT // 2)
    done = len(logins.results)
    logins.send(1, b"right", "elsewhere")
    assert logins.counts()[0] == 1
    assert logins.results.index(True) <= done + PASSWORD_THREADS + 1


def test_earlier_right_passwords_allow_no_further_guesses(logins):
    logins.send(100, b"right")
    logins.send(100, b"guess")
    assert logins.counts()[1] < LIMIT + PASSWORD_THREADS


def test_one_right_password_ends_the_rejections_however_long_the_flood_was(logins):
    logins.send(PASSWORD_THREADS, b"guess")
    while len(logins.results) < 4 * LIMIT:
        logins.send(1, b"guess")
        logins.loop.run(1)
    logins.send(LIMIT // 2, b"right")
    while True not in logins.results:
        logins.loop.run(1)
    logins.send(2 * LIMIT, b"right")
    assert logins.counts()[2] == 0


def test_a_few_right_passwords_do_not_hide_a_flood(logins):
    for _ in range(LIMIT):
        logins.send(7, b"guess")
        logins.send(1, b"right")
    assert logins.counts()[2] > 4 * LIMIT


def test_a_flood_is_forgotten_once_its_checks_are_complete(logins):
    logins.send(2 * LIMIT, b"guess")
    rejected = logins.counts()[2]
    logins.send(2 * LIMIT, b"right")
    assert logins.counts()[::2] == (2 * LIMIT, rejected)


def test_a_continuing_flood_is_rejected_at_once_and_cannot_fill_the_queue(logins):
    logins.send(LIMIT, b"guess")
    for _ in range(LIMIT):
        logins.loop.run(1)
        logins.send(1, b"guess")
    logins.send(100, b"guess")
    assert logins.results.count(None) == 100


def test_rejections_are_spread_over_iterations_although_clients_retry_at_once(logins):
    def retry(result):
        logins.results.append(result)
        logins.send(1, b"right", "elsewhere", lambda _: None)

    for n in range(200):
        done = retry if n > LIMIT else logins.results.append
        logins.passwords.check("victim", "h", b"%d" % n, f"address {n}", done)
    while logins.loop.soon:
        count = len(logins.results)
        logins.loop.run(1)
        assert len(logins.results) <= count + RESULTS_PER_TURN + 1
    assert sum(logins.counts()) == 200


def test_a_failing_callback_does_not_stall_the_other_logins(logins):
    logins.send(PASSWORD_THREADS, b"right", done=lambda _: 1 / 0)
    logins.send(1, b"right")
    for _ in range(PASSWORD_THREADS):
        with pytest.raises(ZeroDivisionError):
            logins.loop.run()
    assert logins.counts() == (1, 0, 0)


def test_a_withdrawn_check_is_not_cached_and_is_withdrawn_only_once(logins):
    logins.send(PASSWORD_THREADS, b"right")
    first, second = (
        logins.passwords.check("u", "h", b"right", "nat", logins.results.append) for _ in range(2)
    )
    assert [first(), first(), second(), second()] == [True, False, True, False]
    assert logins.counts() == (PASSWORD_THREADS, 0, 0)
    assert logins.passwords.cached_result("u", "h", b"right") is None


def test_an_unknown_user_is_rejected_even_with_the_password_of_the_dummy_hash(logins):
    logins.passwords.check("unknown", None, b"right", "nat", logins.results.append)
    assert logins.counts() == (0, 1, 0)


@pytest.mark.parametrize(
    ("password_hash", "password", "matches"),
    [(CHEAP, b"secret", True), (CHEAP, b"wrong", False), ("malformed", b"secret", False)],
    ids=["right", "wrong", "malformed"],
)
def test_only_the_hashed_password_matches(password_hash, password, matches):
    logins = Logins()
    logins.passwords.check("u", password_hash, password, "nat", logins.results.append)
    logins.loop.run()
    assert logins.results == [matches]
