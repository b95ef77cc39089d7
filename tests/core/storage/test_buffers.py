"""Packers do not keep the buffer of the largest batch."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable

import pytest

from kvraft.core.raft.entry import Entry, HardState
from kvraft.core.raft.message import Append
from kvraft.core.storage.memory import MemoryFiles
from kvraft.core.storage.wal import Identity, Wal
from kvraft.server.frames import FRAME_NUMBERS
from kvraft.server.transport.codec import FrameEncoder

LARGE = 8 << 20


class Nowhere(MemoryFiles):
    """A disk that forgets at once."""

    def write(self, handle: int, data: bytes) -> int:
        return len(data)


def into_the_log() -> Callable[[int], object]:
    files = Nowhere()
    files.make_dir("/wal")
    log = Wal.begin(files, "/wal", Identity(1, 2), HardState(1, 0, 0), [Entry(1, 1, 0, b"")])

    def save(size: int) -> None:
        log.save(None, [Entry(1, log.last_index + 1, 0, bytes(size))], True)

    return save


def onto_the_wire() -> Callable[[int], object]:
    encoder = FrameEncoder(FRAME_NUMBERS)

    def send(size: int) -> None:
        encoder.encode([Append(1, 2, 1, 0, 0, 0, [Entry(1, 1, 0, bytes(size))], 0)])

    return send


@pytest.mark.parametrize("make", [into_the_log, onto_the_wire])
def test_the_memory_of_a_large_batch_is_given_back(
    make: Callable[[], Callable[[int], object]],
) -> None:
    pack = make()
    pack(1)
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        pack(LARGE)
        after, peak = tracemalloc.get_traced_memory()
        pack(1)
    finally:
        tracemalloc.stop()
    assert peak - before > LARGE, "what a packer holds is not counted here"
    assert after - before < LARGE // 4
