"""Iterators over a private copy are told from those that read live state."""

from __future__ import annotations

import copy
import json
import pickle
import threading
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

import pytest

from kvraft.lib.isolation import IsolationCheck, MayChange

SIZE = 2500  # several batches
GLOBAL_ROWS = [b"1", b"2", b"3"]
global_total = 0
NEXT_ID = 0


class Pair(NamedTuple):
    key: str
    value: int


@dataclass(frozen=True)
class Frozen:
    value: int


@dataclass
class Mutable:
    value: int


class ClassRows:
    rows = GLOBAL_ROWS


class GlobalRows:
    def first(self):
        return GLOBAL_ROWS[0]


def encode(value):
    return json.dumps(value).encode()


def encode_all(values):
    for value in values:
        yield encode(value)


def take_id():
    global NEXT_ID
    NEXT_ID += 1


def read_total(_):
    return global_total


class Cursor:
    def __init__(self, rows):
        self.rows, self.position = rows, 0

    def __iter__(self):
        return self

    def __next__(self):
        self.position += 1
        return self.rows[self.position]


class State:
    BATCH = 2

    def __init__(self):
        self.rows = [b"%d" % number for number in range(SIZE)]
        self.table = {str(number): number for number in range(SIZE)}
        self.nested = {str(number): [number] for number in range(SIZE)}
        self.values = [Pair("a", 1), Frozen(1), (1, (2, frozenset("a")))] * 100
        self.objects = [Mutable(number) for number in range(3)]
        self.persistent = tuple(self.rows)
        self.buffer = bytearray(b"123")
        self.lock = threading.Lock()

    def encode(self, value):
        return encode([self.BATCH, value])

    def look_up(self, key):
        return encode(self.table[key])

    def encode_all(self, values):
        for value in values:
            yield self.encode(value)

    def copy_first(self):
        with self.lock:
            items = iter(self.table.copy().items())
        while batch := dict(islice(items, 100)):
            yield encode(batch)

    def copy_twice(self):
        yield from list(self.rows)
        yield from list(self.table)

    def copy_in_a_loop(self):
        for _ in range(2):
            rows = list(self.rows)
            yield from rows

    def hold_lock(self):
        with self.lock:
            yield from list(self.rows)

    def index_copy(self):
        table = dict(self.table)
        return (encode([key, table[key]]) for key in table)

    def nested_function(self):
        rows = list(self.rows)

        def parts():
            for start in range(0, len(rows), 2):
                yield b"".join(rows[start : start + 2])

        return parts()

    def alias(self):
        table = self.table
        return (table[key] for key in list(table))


COPIES = [
    lambda state: list(state.rows),
    lambda state: state.persistent,
    lambda state: map(encode, dict(state.table).items()),
    lambda state: map(pickle.dumps, list(state.values)),
    lambda state: map(state.encode, sorted(state.table.items())),
    lambda state: map(partial(json.dumps, indent=1), list(state.table)),
    lambda state: (encode(item) for item in copy.deepcopy(state.nested).items()),
    lambda state: (pickle.dumps(item) for item in copy.deepcopy(state.objects)),
    lambda state: (state.encode(item) for item in tuple(state.table.items())),
    lambda state: chain([b"header"], encode_all(list(state.table))),
    lambda state: state.encode_all(list(state.table)),
    lambda state: Cursor(list(state.rows)),
    State.copy_first,
    State.index_copy,
    State.nested_function,
]
LIVE = [
    lambda state: state.rows,
    lambda state: (row for row in state.rows),
    lambda state: map(encode, state.table.items()),
    lambda state: map(state.table.get, list(state.table)),
    lambda state: map(state.look_up, list(state.table)),
    lambda state: (state.table[key] for key in list(state.table)),
    lambda state: (vars(state) for _ in "ab"),
    lambda state: map(encode, list(state.nested.items())),
    lambda state: map(pickle.dumps, list(state.objects)),
    lambda state: [b"1", state.buffer],
    lambda state: [b"1", memoryview(state.buffer)],
    lambda state: [*copy.deepcopy(state.nested).values(), state.buffer],
    lambda state: [b"1", state],
    lambda state: chain(list(state.rows), encode_all(state.table)),
    lambda state: Cursor(state.rows),
    lambda state: (GLOBAL_ROWS[at] for at in range(3)),
    lambda state: map(read_total, range(3)),
    lambda state: (Path(name).read_bytes() for name in [__file__] * 2),
    lambda state: (open for _ in "ab"),
    lambda state: (each.rows[0] for each in [ClassRows(), ClassRows()]),
    lambda state: (each.first() for each in [GlobalRows(), GlobalRows()]),
    lambda state: (NEXT_ID for _ in "ab"),
    State.copy_twice,
    State.copy_in_a_loop,
    State.hold_lock,
    State.alias,
]


def steps_to_prove(snapshot):
    state = State()
    iterator = iter(snapshot(state))
    next(iterator)
    check = IsolationCheck(iterator, state)
    return sum(1 for _ in iter(check.step, True)) + 1


@pytest.mark.parametrize("snapshot", COPIES, ids=range(len(COPIES)))
def test_iterator_over_a_copy_is_isolated(snapshot):
    assert steps_to_prove(snapshot)


@pytest.mark.parametrize("snapshot", LIVE, ids=range(len(LIVE)))
def test_iterator_that_reaches_live_state_is_not(snapshot):
    with pytest.raises(MayChange):
        steps_to_prove(snapshot)


def test_large_copy_is_inspected_in_steps():
    assert steps_to_prove(lambda state: state.rows * 20) > 20
