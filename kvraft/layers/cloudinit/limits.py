"""Bounds of a cloud-config, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_DOCUMENT_BYTES: Final = 16 << 20  # clouds pass 16 KiB at most, and people write less
MAX_FILE_BYTES: Final = 64 << 20  # of one unpacked file: a few bytes can unpack to gigabytes
MAX_CONTENT_BYTES: Final = 256 << 20  # of all files together, which are held in memory
MAX_VALUES: Final = 100_000  # and keys of a document; usual ones have a hundred
MAX_TABLE_CHARS: Final = 64 << 20  # of a file that is read on the host; /etc/passwd is the longest
MAX_SHOWN_CHARS: Final = 100  # of a wrong value: enough to find it
MAX_LINKS: Final = 40  # followed on the way to a file; what Linux does
