"""An in-memory disk that tests can inspect, modify directly and fill up."""

import errno
import random

from jepsen_like.sim.disk import Disk, DiskFiles
from kvraft.core.raft.entry import Entry, HardState

FIRST = [Entry(1, 1, 1, b"first")]
STATE = HardState(1, 0, 1)


def entry(index: int, size: int = 5) -> list[Entry]:
    return [Entry(1, index, 0, b"x" * size)]


class FakeDisk(DiskFiles):
    """A simulated disk, together with the file API of the process that uses it."""

    def __init__(self, device: Disk | None = None) -> None:
        self.device = device or Disk(random.Random(0))
        super().__init__(self.device)
        self.capacity: int | None = None  # bytes in all files

    def contents(self, path: str) -> bytes:
        return bytes(self.device.names[path].cached)

    def put(self, path: str, data: bytes | bytearray) -> None:
        self.device.put(path, data)

    def names(self, directory: str) -> list[str]:
        parts = (path.rpartition("/") for path in self.device.names)
        return sorted(name for above, _, name in parts if above == directory)

    def paths(self, directory: str, suffix: str) -> list[str]:
        return [f"{directory}/{name}" for name in self.names(directory) if name.endswith(suffix)]

    def flip(self, path: str, position: int, bits: int = 1) -> str:
        """Change these bits of one byte; returns the path."""
        data = bytearray(self.contents(path))
        data[position] ^= bits
        self.put(path, data)
        return path

    def state(self) -> object:
        """All directories and file contents, for checking that nothing has changed."""
        files = {path: self.contents(path) for path in self.device.names}
        return set(self.device.directories), files

    def copy(self) -> FakeDisk:
        """This disk after a clean stop."""
        return FakeDisk(self.device.copy())

    def used_bytes(self) -> int:
        return sum(len(inode.cached) for inode in self.device.names.values())

    def write(self, handle: int, data: bytes) -> int:
        if self.capacity is not None:
            data = data[: max(0, self.capacity - self.used_bytes())]
            if not data:
                raise OSError(errno.ENOSPC, "No space left on device")
        return super().write(handle, data)
