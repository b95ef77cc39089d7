"""`check_state_machine` finds the mistakes that would make members differ, and no others."""

import array
import copy
import gzip
import hashlib
import io
import itertools
import json
import logging
import pickle
import re
import sqlite3
import threading
from contextvars import ContextVar
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pytest
from hypothesis import given, settings, strategies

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


class Kept:
    """Keeps the bytes of its commands wherever `get` and `put` do, and counts the commands."""

    def __init__(self):
        self.count = 0
        self.put(b"")

    def apply(self, command, index):
        self.count += 1
        self.put(self.get() + command)

    def snapshot(self):
        return b"%d:%b" % (self.count, self.get())

    def restore(self, parts):
        count, _, data = b"".join(parts).partition(b":")
        self.count = int(count)
        self.put(data)


class Vector:
    """Compares as numpy's arrays do."""

    __hash__ = None

    def __init__(self, data):
        self.data = data

    def __eq__(self, other):
        return self

    __ne__ = __eq__

    def __bool__(self):
        raise ValueError("the truth value is ambiguous")


@dataclass(slots=True)
class Slotted:
    data: bytes
    ratio: float


class Opaque:
    def __init__(self, data):
        self.read = io.BufferedReader(io.BytesIO(data))


def in_attribute(wrap, unwrap):
    class Machine(Kept):
        def get(self):
            return unwrap(self.kept)

        def put(self, data):
            self.kept = wrap(data)

    return Machine


def in_database(data):
    # The garbage collector may close it in any thread.
    database = sqlite3.connect(":memory:", factory=Database, check_same_thread=False)
    database.execute("CREATE TABLE kept AS SELECT ? AS data", [data])
    return database


class Database(sqlite3.Connection):
    def __del__(self):
        self.close()


class InClassVariable(Kept):
    def get(self):
        return InClassVariable.kept

    def put(self, data):
        InClassVariable.kept = data


class InOtherClass(Kept):
    def get(self):
        return Entry.kept

    def put(self, data):
        Entry.kept = data


class InFile(Kept):
    def get(self):
        return Path("state").read_bytes()

    def put(self, data):
        Path("state").write_bytes(data)


def in_closure():
    kept = b""

    class Machine(Kept):
        def get(self):
            return kept

        def put(self, data):
            nonlocal kept
            kept = data

    return Machine()


PLACES = {
    "sqlite": in_attribute(in_database, lambda db: db.execute("SELECT * FROM kept").fetchone()[0]),
    "array": in_attribute(lambda data: array.array("B", data), bytes),
    "vector": in_attribute(Vector, lambda kept: kept.data),
    "slots and NaN": in_attribute(lambda data: Slotted(data, float("nan")), lambda kept: kept.data),
    "key without __eq__": in_attribute(lambda data: {Entry(data): 1}, lambda kept: [*kept][0].name),
    "set without __eq__": in_attribute(lambda data: {Entry(data)}, lambda kept: [*kept][0].name),
    "stream": in_attribute(io.BytesIO, lambda kept: kept.getvalue()),
    "opaque": in_attribute(Opaque, lambda kept: kept.read.peek()),
    "function": in_attribute(lambda data: lambda: data, lambda kept: kept()),
    "class variable": InClassVariable,
    "other class": InOtherClass,
    "file": InFile,
    "closure": in_closure,
}


def changed(factory, **methods):
    def create():
        machine = factory()
        machine.__class__ = type("Changed", (type(machine),), methods)
        return machine

    return create


def restore_only_the_count(self, parts):
    self.count = int(b"".join(parts).partition(b":")[0])


@pytest.mark.ci
@pytest.mark.parametrize("place", PLACES)
def test_state_is_compared_wherever_it_is_kept(place, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    factory, commands = PLACES[place], COMMANDS[:3]
    check_state_machine(factory, commands)
    for mistake in (
        {"restore": lambda *_: None},
        {"restore": restore_only_the_count},
        {"restore": lambda *_: None, "snapshot": lambda _: b""},
    ):
        with pytest.raises(AssertionError, match=r"add a method digest\(\)"):
            check_state_machine(changed(factory, **mistake), commands)


def test_database_that_the_snapshot_omits_is_reported():
    methods = {"snapshot": lambda self: b"%d" % self.count, "restore": restore_only_the_count}
    with pytest.raises(AssertionError, match=r"the state before .*INSERT INTO"):
        check_state_machine(changed(PLACES["sqlite"], **methods), COMMANDS)


class Stamped(Adder):
    """No two of its snapshots are equal."""

    def __init__(self, extra=None):
        super().__init__()
        self.extra = extra

    def snapshot(self):
        return gzip.compress(b"".join(super().snapshot()), mtime=next(draws))

    def restore(self, parts):
        super().restore([gzip.decompress(b"".join(parts))])


def test_equal_attributes_excuse_different_snapshots():
    extra = [logging.getLogger(), threading.RLock(), Decimal("NaN"), Path(), len, Vector(b"")]
    check_state_machine(lambda: Stamped([*extra, float("nan"), re.compile("a")]), COMMANDS)


def test_unreadable_attribute_needs_a_digest_if_the_snapshots_differ():
    def factory():
        return Stamped(hashlib.sha256())

    with pytest.raises(AssertionError, match=r"cannot compare objects of type .* digest\(\)"):
        check_state_machine(factory, COMMANDS)
    check_state_machine(changed(factory, digest=lambda self: repr(self.added)), COMMANDS)


def test_machine_without_state_passes():
    check_state_machine(changed(Adder, apply=lambda _, command, index: command), COMMANDS)


class Lists:
    kvraft_snapshot_is_copy = True

    def __init__(self):
        self.lists, self.lock = {"a": [], "b": [], "c": []}, threading.Lock()

    def apply(self, command, index):
        with self.lock:
            self.lists["c"].append(index)

    def restore(self, parts):
        self.lists = dict(map(json.loads, b"".join(parts).splitlines()))


def lines(items):
    return (json.dumps(item).encode() + b"\n" for item in items)


def deep_copy(self):
    yield from lines(copy.deepcopy(self.lists).items())


def shallow_copy(self):
    return lines(self.lists.copy().items())


def late_copy(self):
    yield b""
    yield from deep_copy(self)


def locked_copy(self):
    with self.lock:
        yield from deep_copy(self)


@pytest.mark.ci
def test_declared_copy_passes():
    check_state_machine(changed(Lists, snapshot=deep_copy), COMMANDS)
    check_state_machine(changed(Stamped, kvraft_snapshot_is_copy=True), COMMANDS)


@pytest.mark.parametrize("snapshot", [shallow_copy, late_copy, locked_copy])
def test_false_declaration_of_a_copy_is_reported(snapshot):
    check_state_machine(changed(Lists, snapshot=snapshot, kvraft_snapshot_is_copy=False), COMMANDS)
    with pytest.raises(AssertionError, match=r"a command after each part, .*snapshot_is_copy"):
        check_state_machine(changed(Lists, snapshot=snapshot), COMMANDS)


def test_copy_of_a_single_part_is_not_approved():
    def snapshot(self):
        yield b"".join(shallow_copy(self))

    with pytest.warns(UserWarning, match="no snapshot had a second part") as caught:
        check_state_machine(changed(Lists, snapshot=snapshot), COMMANDS)
    assert [warning.filename for warning in caught] == [__file__]


class Register:
    """Its commands are `get KEY` and `set KEY`, and its snapshot has one part for each key."""

    def __init__(self):
        self.values = {"a": True}

    def apply(self, command, index):
        operation, key = command.decode().split()
        if operation == "get":
            return self.values.get(key)
        self.values[key] = True
        return None

    def snapshot(self):
        return lines(self.values.copy().items())

    def restore(self, parts):
        self.values = dict(map(json.loads, b"".join(parts).splitlines()))


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.parametrize("commands", [[], [b"get a"], [b"get b"], [b"set a"] * 2, [b"invalid"]])
def test_commands_that_change_nothing_pass_without_a_warning(commands, is_copy):
    check_state_machine(changed(Register, kvraft_snapshot_is_copy=is_copy), commands)


@settings(max_examples=10)
@given(strategies.lists(strategies.sampled_from([b"get b", b"set a", b"set b"]), max_size=3))
def test_small_examples_of_hypothesis_pass_without_a_warning(commands):
    methods = {"snapshot": lambda self: [b"".join(Register.snapshot(self))]}
    check_state_machine(changed(Register, kvraft_snapshot_is_copy=True, **methods), commands)


class Invisible:
    """Its snapshot loses the state, and no attribute that the check can read changes."""

    def apply(self, command, index):
        Entry.kept = command

    def snapshot(self):
        return b""

    def restore(self, parts):
        pass


class Unreadable(Invisible):
    def __init__(self):
        self.hash = hashlib.sha256()

    def apply(self, command, index):
        self.hash.update(command)


class Configured(Invisible):
    def __init__(self):
        self.path = "state"


@pytest.mark.parametrize("factory", [Invisible, Unreadable, Configured])
def test_constant_snapshot_of_a_hidden_state_is_rejected(factory):
    with pytest.raises(AssertionError, match=r"cannot compare the states: .* digest\(\)"):
        check_state_machine(factory, COMMANDS)


def test_stateless_machine_without_results_passes_with_the_advised_digest():
    stateless = changed(Configured, apply=lambda _, command, index: None)
    with pytest.raises(AssertionError, match="a constant, if the machine is stateless"):
        check_state_machine(stateless, COMMANDS)
    check_state_machine(changed(stateless, digest=lambda _: 0), COMMANDS)


def test_copy_that_restore_changes_is_reported():
    def apply(self, command, index):
        self.added = [*self.added, index]

    def restore(self, parts):
        self.added[:] = map(int, b"".join(parts).split())

    def snapshot(self):
        return (b"%d " % number for number in self.added)

    methods = {"apply": apply, "restore": restore, "snapshot": snapshot}
    with pytest.raises(AssertionError, match=r"a restore\(\) after the first part"):
        check_state_machine(changed(Adder, kvraft_snapshot_is_copy=True, **methods), COMMANDS)


def test_each_call_gets_a_copy_of_the_context_as_in_a_node():
    place, seen = ContextVar("place"), set()

    class Careless(Adder):
        def apply(self, command, index):
            seen.add(place.get())
            place.set("apply")
            return super().apply(command, index)

    place.set("test")
    check_state_machine(Careless, COMMANDS)
    assert seen == {place.get()} == {"test"}
