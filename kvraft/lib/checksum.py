"""The CRC-32 of records on the disk and between members.

zlib-ng computes the same values as zlib, four times as fast. It is installed only on the platforms
for which it has wheels.
"""

from __future__ import annotations

import zlib

try:
    from zlib_ng import zlib_ng
except ImportError:
    crc32 = zlib.crc32
else:
    crc32 = zlib_ng.crc32
