"""`check_state_machine` finds the mistakes that would make members differ, and no others."""

import itertools
import json
import pickle
import sqlite3
import threading

import pytest

from kvraft.testing import check_state_machine
from tests.core.replica.machines import Adder

COMMANDS = [b"1", b"x", b"2", b"30", b"1"]
draws = itertools.count()


class Entry:
    def __init__(self, name):
        self.name = name


class Pickled:
    """Has objects without `__eq__` and a lock, and returns its own state."""

    def __init__(self):
        self.entries, self.lock = [], threading.Lock()

    def apply(self, command, index):
        self.entries.append(Entry("name"))
        return self.entries, float("nan")

    def snapshot(self):
        yield pickle.dumps(self.entries)

    def restore(self, parts):
        self.entries = pickle.loads(b"".join(parts))


class Cached(Adder):
    calls = 0

    def apply(self, command, index):
        self.calls += 1
        return super().apply(command, index)


class Random(Adder):
    def apply(self, command, index):
        return super().apply(command, index) + (next(draws) if command == b"30" else 0)


class SilentlyRandom(Adder):
    def apply(self, command, index):
        self.added.append(next(draws) if command == b"30" else 0)


class RandomDigest(SilentlyRandom):
    def digest(self):
        return sum(self.added)


class Forgetful(Adder):
    last = None

    def apply(self, command, index):
        previous, self.last = self.last, command
        return previous


class IntegerKeys:
    def __init__(self):
        self.seen = {}

    def apply(self, command, index):
        self.seen[int(command)] = True

    def snapshot(self):
        return json.dumps(self.seen).encode()

    def restore(self, parts):
        self.seen = json.loads(b"".join(parts))


class Appending(Adder):
    def restore(self, parts):
        self.added += [int(number) for number in b"".join(parts).split(b",") if number]


class FirstPart(Adder):
    def snapshot(self):
        return [json.dumps(self.added).encode()]

    def restore(self, parts):
        self.added = json.loads(parts[0])


@pytest.mark.parametrize("factory", [Adder, Pickled, Cached])
def test_correct_machine_passes(factory):
    assert check_state_machine(factory, iter(COMMANDS)) is None


@pytest.mark.parametrize(
    ("factory", "message"),
    [
        (Random, r"replayed, commands\[3\] \(b'30'\) gives \d+ instead of \d+; .* deterministic"),
        (SilentlyRandom, r"replayed, the state after commands\[3\]"),
        (RandomDigest, r"replayed, the digest after commands\[3\]"),
        (Forgetful, r"taken after commands\[0\] \(b'1'\), commands\[1\] \(b'x'\) gives None"),
        (IntegerKeys, r"the state after commands\[4\] .* must cover the whole state"),
        (Appending, "must replace the whole state"),
        (FirstPart, r"cannot be restored: JSONDecodeError.*join\(parts\)"),
    ],
)
def test_first_difference_is_named(factory, message):
    with pytest.raises(AssertionError, match=message):
        check_state_machine(factory, COMMANDS)


def test_machine_that_keeps_its_state_in_a_file_is_reported():
    database = sqlite3.connect(":memory:")
    database.execute("CREATE TABLE commands (command)")

    class Persistent(Adder):
        def apply(self, command, index):
            return database.execute("INSERT INTO commands VALUES (?)", [command]).lastrowid

    with pytest.raises(AssertionError, match="must start with its own state"):
        check_state_machine(Persistent, COMMANDS)
    database.close()
