"""Reads a whole file that the user has named, up to a limit too large to allocate in advance."""

import errno
import io
import os
from typing import Final

_CHUNK_BYTES: Final = 1 << 20


class FileTooLarge(OSError):
    """`strerror` states the limit."""


def read_file(path: str, max_bytes: int) -> bytes:
    """Raises OSError. A regular file that is too large is rejected without reading it."""
    with open(path, "rb") as file, io.BytesIO() as content:
        # A pipe or a device has the size 0, and may have no end.
        size = os.fstat(file.fileno()).st_size
        while max(size, content.tell()) <= max_bytes:
            if not content.write(file.read(_CHUNK_BYTES)):
                return content.getvalue()
    raise FileTooLarge(errno.EFBIG, f"the file is larger than {max_bytes >> 20} MiB", path)
