"""A snapshot holds the state at its index, however `snapshot` is written."""

import copy
import io
import sqlite3
import threading
from functools import partial, wraps
from itertools import chain, islice

import pytest

from kvraft.core.store.machine import declares_copy
from kvraft.core.store.store import Store

global_rows = []


class Row:
    count = 0  # of all rows

    def __init__(self, text):
        self.text = text

    def __str__(self):
        return self.text.decode() * (Row.count - 2)  # once, if there are three


class Cursor:
    def __init__(self, rows):
        self.rows, self.position = rows, -1

    def __iter__(self):
        return self

    def __next__(self):
        self.position += 1
        if self.position == len(self.rows):
            raise StopIteration
        return self.rows[self.position]


def decorated(method):
    @wraps(method)
    def wrapper(self):
        return method(self)

    return wrapper


class Rows:
    """Keeps its commands in many forms."""

    def __init__(self, snapshot):
        self.snapshot = partial(snapshot, self)
        self.rows, self.table, self.objects, self.nested = [], {}, [], [[], []]
        self.buffer, self.file, self.lock = bytearray(), io.BytesIO(), threading.Lock()
        self.N = Row.count = 0
        global_rows.clear()

    def apply(self, command, index):
        assert not self.lock.locked()
        for rows in (self.rows, global_rows, self.nested[index > 1]):
            rows.append(command)
        self.table[index] = command
        self.objects.append(Row(command))
        self.buffer += command
        self.file = io.BytesIO(self.buffer)
        self.N = Row.count = index

    def copy_under_lock(self):
        with self.lock:
            values = iter(self.table.copy().values())
        while batch := list(islice(values, 2)):
            yield b"".join(batch)

    @decorated
    def decorated_copy(self):
        yield from list(self.rows)

    def header_before_copy(self):
        yield b""
        yield from list(self.rows)

    def hold_lock(self):
        with self.lock:
            yield from list(self.rows)

    def copy_then_class_variable(self):
        yield from (row.text for row in copy.deepcopy(self.objects[:2]))
        yield b"%d" % Row.count

    def copy_then_upper_case_attribute(self):
        yield from self.rows[:2]
        yield b"%d" % self.N

    def database(self):
        yield b""
        database = sqlite3.connect(":memory:")
        yield database.execute("SELECT ?", [self.buffer]).fetchone()[0]
        database.close()


COPIES = [
    lambda self: bytes(self.buffer),
    lambda self: list(self.rows),
    lambda self: iter(tuple(self.rows)),
    lambda self: map(bytes, self.table.copy().values()),
    lambda self: (row.text for row in copy.deepcopy(self.objects)),
    lambda self: chain([b""], list(self.rows)),
    lambda self: Cursor(list(self.rows)),
    lambda self: iter(partial(io.BytesIO(self.buffer).read, 1), b""),
    Rows.copy_under_lock,
    Rows.decorated_copy,
]
LIVE = [
    lambda self: self.buffer,
    lambda self: [self.buffer],
    lambda self: [memoryview(self.buffer)],
    lambda self: self.rows,
    lambda self: self.table.values(),
    lambda self: (row for row in self.rows),
    lambda self: (row for row in global_rows),
    lambda self: (self.rows[at] for at in (-3, -2, -1)),
    lambda self: map(b"".join, list(self.nested)),
    lambda self: chain.from_iterable(self.nested),
    lambda self: [b"", self.buffer],
    lambda self: [b"", memoryview(self.buffer)],
    lambda self: Cursor(self.rows),
    lambda self: (self.file.read(size) for size in (0, -1)),
    lambda self: (str(row).encode() for row in copy.deepcopy(self.objects)),
    Rows.header_before_copy,
    Rows.hold_lock,
    Rows.copy_then_class_variable,
    Rows.copy_then_upper_case_attribute,
    Rows.database,
]


def store_with_three_commands(machine):
    store = Store()
    store.attach(machine)
    for index in (1, 2, 3):
        store.command(b"%d" % index, index)
    return store


@pytest.mark.parametrize("chunks_read", [0, 4, 5, 6])
@pytest.mark.parametrize(
    ("snapshot", "is_declared"),
    [*((each, False) for each in COPIES + LIVE), *((each, True) for each in COPIES)],
)
def test_snapshot_holds_the_state_at_its_index(snapshot, is_declared, chunks_read):
    machine = Rows(snapshot)
    machine.kvraft_snapshot_is_copy = is_declared
    store = store_with_three_commands(machine)
    chunks = store.snapshot().chunks(100)
    read = list(islice(chunks, chunks_read))
    assert store.command(b"4", 4).error is None
    assert b"".join(Store.restore(chain(read, chunks)).app_state_parts) == b"123"


@pytest.mark.parametrize(("is_declared", "unread"), [(False, 0), (True, 2)])
def test_command_waits_only_for_the_first_part_of_a_declared_copy(is_declared, unread):
    parts = iter([b"1", b"2", b"3"])
    machine = Rows(lambda _: parts)
    machine.kvraft_snapshot_is_copy = is_declared
    store = store_with_three_commands(machine)
    view = store.snapshot()
    store.command(b"4", 4)
    assert len(list(parts)) == unread
    view.close()


def test_machine_that_has_every_attribute_declares_no_copy():
    class Proxy:
        def __getattr__(self, name):
            return True

    assert not declares_copy(Proxy())
