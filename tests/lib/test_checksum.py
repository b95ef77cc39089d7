"""Members with and without zlib-ng must read each other's records."""

import runpy
import sys
import zlib
from random import Random

from kvraft.lib import checksum


def test_checksums_are_those_of_zlib():
    random = Random(1)
    for size in [*range(300), 70_000]:
        data, start = memoryview(random.randbytes(size))[size % 7 :], random.getrandbits(32)
        assert checksum.crc32(data, start) == zlib.crc32(data, start)


def test_zlib_ng_is_optional(monkeypatch):
    monkeypatch.setitem(sys.modules, "zlib_ng", None)
    assert runpy.run_path(checksum.__file__)["crc32"](b"123456789") == 0xCBF43926
