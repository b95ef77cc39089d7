"""Returns the free pages inside the C library's heap to the system, a few at a time.

glibc shrinks its heap only at the end, so a few live objects keep all the gaps between them
resident. Its `malloc_trim` releases those, but locks the heap until it has visited every one: 0.1 s
for 500 MB, in whichever thread. So this module allocates the gaps, largest first, discards their
pages, and frees them again. It touches only memory that `malloc` has given to it.

    before    live ########## live ##### live        # resident
    after     live #........# live #...# live        . returned

Other allocators, such as musl's, take no blocks from that heap, so nothing happens. Python's own
pools for objects of up to 512 bytes are out of reach.
"""

import mmap
from collections.abc import Iterator
from functools import cache
from typing import Final
lazy import ctypes  # Python may be built without it

MAX_BLOCK_PAGES: Final = 256  # discarding 1 MiB takes 0.1 ms
# This is the index of `start_brk` in /proc/self/stat, counted from after the command's name.
_START_BRK_FIELD: Final = 44


@cache
def _libc() -> ctypes.PyDLL:
    # PyDLL keeps the GIL during calls. Otherwise the event loop would have to wait to get it back.
    libc = ctypes.PyDLL(None)
    libc.malloc.restype = libc.sbrk.restype = ctypes.c_size_t
    libc.malloc.argtypes = libc.free.argtypes = libc.sbrk.argtypes = (ctypes.c_size_t,)
    libc.madvise.argtypes = (ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int)
    return libc


def discard_free_pages() -> Iterator[None]:
    """Yield after each block, so that the caller can pause. Needs Linux; raises OSError."""
    libc, page = _libc(), mmap.PAGESIZE
    with open("/proc/self/stat", "rb") as stat:
        start = int(stat.read().rpartition(b")")[2].split()[_START_BRK_FIELD])
    end = libc.sbrk(0)
    blocks: list[int] = []
    try:
        # Two pages are the smallest block that always contains a whole one.
        for size in range(MAX_BLOCK_PAGES * page, page, -page):
            while start < (block := libc.malloc(size)) <= end - size:
                blocks.append(block)
                libc.madvise(block + -block % page, size - page, mmap.MADV_DONTNEED)
                yield
            # The last block did not come from a gap, so no gap of this size is left.
            libc.free(block)
            yield
        while blocks:
            libc.free(blocks.pop())
            yield
    finally:
        for block in blocks:
            libc.free(block)
