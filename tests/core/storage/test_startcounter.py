"""The number of a start is never that of an earlier one."""

from __future__ import annotations

import pytest

from kvraft.core.storage.datadir import next_start
from kvraft.core.storage.memory import MemoryFiles
from kvraft.errors import Corrupt


def empty_member() -> MemoryFiles:
    files = MemoryFiles()
    for directory in ("/data", "/data/member"):
        files.make_dir(directory)
    return files


def test_the_number_rises_even_if_the_clock_goes_back() -> None:
    files = empty_member()
    numbers = [next_start(files, "/data", seconds) for seconds in (1000, 1000, 1000, 7, 5000, 4999)]
    assert numbers == [1000, 1001, 1002, 1003, 5000, 5001]


def test_a_number_that_cannot_be_read_is_no_first_start() -> None:
    files = empty_member()
    handle = files.create("/data/member/starts")
    files.write(handle, b"damaged")
    files.close(handle)
    with pytest.raises(Corrupt, match="not a number"):
        next_start(files, "/data", 1000)
