"""Corrupting the log always hits a record, not the unused space after the last one."""

import random
from pathlib import Path

import pytest

from jepsen_like.faults import corruption
from kvraft.core.storage.record import Framer, Tail, scan
from kvraft.core.storage.wal import WAL_RECORD_BYTES


@pytest.mark.parametrize("corrupt", [corruption.last_segment, corruption.last_record])
def test_flipped_bit_always_corrupts_a_record(tmp_path: Path, corrupt: corruption.Corrupt) -> None:
    framer = Framer()
    records = b"".join(framer.frame(1, number, b"a record") for number in range(5))
    segment = tmp_path / "member" / "wal" / "0.wal"
    segment.parent.mkdir(parents=True)
    for seed in range(100):
        segment.write_bytes(records + bytes(4096))
        assert corrupt(tmp_path, random.Random(seed)) == segment
        scanned = scan(segment.read_bytes(), WAL_RECORD_BYTES)
        assert len(scanned.records) < 5, seed
        assert scanned.tail is Tail.DAMAGED, seed
