"""An in-memory disk, for embedded members whose data need not outlive the process.

Implements `Files` without any fault: written data stays, in the order in which it was written,
as long as this object does. So a member that was stopped or killed gets its data back when it
starts again on the same `MemoryFiles`.

Invariant: a handle refers to its file even after the name is removed, as in POSIX.
"""

import errno
import os

from kvraft.lib.files import DIRECTORY_MODE, FILE_MODE, parent

# The machine's memory is not measured, so report free space that is enough for any member.
_REPORTED_FREE_BYTES = 1 << 40


class MemoryFiles:
    """A fault-free `Files` in memory; not thread-safe."""

    def __init__(self) -> None:
        self._directories: set[str] = {"/", "."}
        self._names: dict[str, bytearray] = {}
        self._open: dict[int, bytearray] = {}
        self._locked: dict[int, str] = {}
        self._last_handle = 0

    def create(self, path: str) -> int:
        content = self._names.get(path)
        if content is None:
            self._require_directory(parent(path))
            content = self._names[path] = bytearray()
        content.clear()
        return self._handle(content)

    def write(self, handle: int, data: bytes) -> int:
        self._open[handle] += data
        return len(data)

    def sync(self, handle: int) -> None:
        """Nothing to do: memory is never durable."""

    def truncate(self, handle: int, size: int) -> None:
        content = self._open[handle]
        missing = size - len(content)
        if missing > 0:
            content += bytes(missing)
        else:
            del content[size:]

    def extend_to(self, handle: int, size: int, record_bytes: int = 0) -> None:
        """Nothing to do: preallocation only speeds up syncs."""

    def open_read(self, path: str) -> int:
        return self._handle(self._find(path))

    def read_at(self, handle: int, size: int, offset: int) -> bytes:
        return bytes(memoryview(self._open[handle])[offset : offset + size])

    def read(self, path: str) -> bytes:
        return bytes(self._find(path))

    def close(self, handle: int) -> None:
        self._locked.pop(handle, None)
        del self._open[handle]

    def lock(self, path: str) -> int:
        if path in self._locked.values():
            raise BlockingIOError(errno.EWOULDBLOCK, os.strerror(errno.EWOULDBLOCK), path)
        handle = self.create(path)
        self._locked[handle] = path
        return handle

    def rename(self, old: str, new: str) -> None:
        self._find(old)
        self._require_directory(parent(new))
        self._names[new] = self._names.pop(old)

    def remove(self, path: str) -> None:
        self._find(path)
        del self._names[path]

    def make_dir(self, path: str) -> None:
        if self.exists(path):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
        self._require_directory(parent(path))
        self._directories.add(path)

    def sync_dir(self, path: str) -> bool:
        return True

    def list_dir(self, path: str) -> list[str]:
        self._require_directory(path)
        names = [*self._names, *self._directories]
        return [name.rpartition("/")[2] for name in names if name != path and parent(name) == path]

    def exists(self, path: str) -> bool:
        return path in self._names or path in self._directories

    def mode(self, path: str) -> int:
        if path in self._directories:
            return DIRECTORY_MODE
        self._find(path)
        return FILE_MODE

    def set_mode(self, path: str, mode: int) -> None:
        """Nothing to do: there are no other users."""

    def free_bytes(self, path: str) -> int:
        return _REPORTED_FREE_BYTES

    def open_dir(self, path: str) -> int:
        self._require_directory(path)
        return self._handle(bytearray())

    def remove_in(self, handle: int, name: str) -> None:
        """There are no mounts, so a directory that is gone has no files."""

    def is_gone(self, path: str, handle: int) -> bool:
        return not self.exists(path)

    def used_bytes(self) -> int:
        """The size of all files that have a name."""
        return sum(map(len, self._names.values()))

    def _handle(self, content: bytearray) -> int:
        self._last_handle += 1
        self._open[self._last_handle] = content
        return self._last_handle

    def _find(self, path: str) -> bytearray:
        content = self._names.get(path)
        if content is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return content

    def _require_directory(self, path: str) -> None:
        if path not in self._directories:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
