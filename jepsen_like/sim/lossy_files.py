"""The simulator's disk, with a real directory as its durable storage.

The process sees an in-memory cache. The real files hold only durable data: content after the file
was synced, and a name after its directory was synced. So SIGKILL loses all unsynced data, like the
worst power cut. `power_cut` first writes a part of that data, chosen by the simulator's rules in
`sim/disk.py`.

Locks are not simulated: they are taken on the real file immediately.
"""

import os
import posixpath
import random
import signal
import threading
import time
from collections.abc import Iterable
from typing import NoReturn

from jepsen_like.sim.disk import BLOCK, Disk, DiskFiles, Inode
from kvraft.lib.files import DIRECTORY_MODE, FILE_MODE, PosixFiles, parent

# A real file has this suffix while it is written. The process never sees such a file.
_MIRRORED = ".mirrored"


class Faults:
    def __init__(self) -> None:
        self.sync_delay_s = 0.0
        self.failing_syncs = 0
        self.full = False
        self.short_writes = False


class FaultyDisk(Disk):
    """A disk that is full only while a fault is active."""

    def __init__(self, rng: random.Random, faults: Faults) -> None:
        super().__init__(rng)
        self._faults = faults

    def call(self) -> None:
        self.full = self._faults.full
        super().call()


class LossyFiles(DiskFiles):
    """`kvraft.lib.files.Files` on the real directories `roots`, for all threads."""

    def __init__(self, roots: Iterable[str], seed: int) -> None:
        self._rng = random.Random(seed)
        self.faults = Faults()
        super().__init__(FaultyDisk(self._rng, self.faults))
        self._mutex = threading.RLock()
        self._posix = PosixFiles()
        # This maps each inode to the real file that has its durable content.
        self._real_paths: dict[Inode, str] = {}
        self._locks: set[int] = set()
        for root in roots:
            self._load(os.path.abspath(root))

    # --- what is there already ----------------------------------------------------------

    def _load(self, root: str) -> None:
        above = parent(root)
        while above not in self._disk.directories:
            if os.path.isdir(above):
                self._disk.directories.add(above)
            above = parent(above)
        for directory, _, names in os.walk(root):
            self._disk.directories.add(directory)
            for name in names:
                path = f"{directory}/{name}"
                if name.endswith(_MIRRORED):
                    os.unlink(path)  # left by a SIGKILL during its creation
                elif path not in self._disk.names:
                    self._take(path)

    def _take(self, path: str) -> None:
        """Load a real file; all of its content is durable."""
        self._real_paths[self._disk.put(path, self._posix.read(path))] = path

    # --- the calls that change something ------------------------------------------------

    def create(self, path: str) -> int:
        with self._mutex:
            return super().create(os.path.abspath(path))

    def write(self, handle: int, data: bytes) -> int:
        with self._mutex:
            if self.faults.short_writes and len(data) > 2:  # one missing byte looks like corruption
                data = data[: self._rng.randint(1, len(data) - 2)]
            return super().write(handle, data)

    def truncate(self, handle: int, size: int) -> None:
        """See `Files.truncate`. Unlike on the simulator's disk nothing is written back by itself:
        it would be in the real file, and SIGKILL would not lose it."""
        with self._mutex:
            self._open[handle].truncate(size)

    def extend_to(self, handle: int, size: int, record_bytes: int = 0) -> None:
        with self._mutex:
            super().extend_to(handle, size)

    def sync(self, handle: int) -> None:
        self._delay()
        with self._mutex:
            if self.faults.failing_syncs:
                self.faults.failing_syncs -= 1
                self._disk.fail_next_sync = True
            inode = self._open[handle]
            blocks = sorted(inode.dirty)
            super().sync(handle)
            self._store(inode, blocks)

    def rename(self, old: str, new: str) -> None:
        with self._mutex:
            super().rename(os.path.abspath(old), os.path.abspath(new))

    def remove(self, path: str) -> None:
        with self._mutex:
            super().remove(os.path.abspath(path))

    def make_dir(self, path: str) -> None:
        with self._mutex:
            super().make_dir(os.path.abspath(path))

    def sync_dir(self, path: str) -> bool:
        self._delay()
        with self._mutex:
            super().sync_dir(os.path.abspath(path))
            self._store_names()
            return True

    def _delay(self) -> None:
        if self.faults.sync_delay_s:
            time.sleep(self.faults.sync_delay_s)

    # --- the others ---------------------------------------------------------------------

    def open_read(self, path: str) -> int:
        with self._mutex:
            return super().open_read(os.path.abspath(path))

    def read_at(self, handle: int, size: int, offset: int) -> bytes:
        with self._mutex:
            return super().read_at(handle, size, offset)

    def read(self, path: str) -> bytes:
        with self._mutex:
            return super().read(os.path.abspath(path))

    def close(self, handle: int) -> None:
        with self._mutex:
            if handle in self._locks:
                self._locks.discard(handle)
                self._posix.close(-handle)
            else:
                super().close(handle)

    def lock(self, path: str) -> int:
        """See `Files.lock`. The handle is negative, to distinguish it from the disk's handles."""
        path = os.path.abspath(path)
        with self._mutex:
            os.makedirs(parent(path), DIRECTORY_MODE, exist_ok=True)
            handle = -self._posix.lock(path)
            if path not in self._disk.names:
                self._take(path)
            self._locks.add(handle)
            return handle

    def list_dir(self, path: str) -> list[str]:
        with self._mutex:
            return super().list_dir(os.path.abspath(path))

    def exists(self, path: str) -> bool:
        with self._mutex:
            return super().exists(os.path.abspath(path))

    def mode(self, path: str) -> int:
        path = os.path.abspath(path)
        return self._posix.mode(path) if os.path.exists(path) else super().mode(path)

    def set_mode(self, path: str, mode: int) -> None:
        if os.path.exists(path):
            self._posix.set_mode(path, mode)

    def free_bytes(self, path: str) -> int:
        while not os.path.exists(path):
            path = parent(path)
        return 0 if self.faults.full else self._posix.free_bytes(path)

    def open_dir(self, path: str) -> int:
        with self._mutex:
            return super().open_dir(os.path.abspath(path))

    # --- the platter --------------------------------------------------------------------

    def power_cut(self, mode: str, seed: int) -> NoReturn:
        """Write the unsynced data that survives in this mode, and kill the process."""
        # The mutex is never released, so that no other thread can use the disk again.
        self._mutex.acquire()
        self.settle(mode, seed)
        os.kill(os.getpid(), signal.SIGKILL)
        raise AssertionError("SIGKILL came back")

    def settle(self, mode: str, seed: int) -> None:
        """Put the real files into the state that a power cut leaves. The process must then exit."""
        self._rng.seed(seed)
        unsynced = {inode for inode in self._disk.names.values() if inode.dirty}
        unsynced |= {inode for inode in self._real_paths if inode.dirty}
        self._disk.power_cut(mode)
        self._store_names()
        for inode in unsynced:
            if inode in self._real_paths:
                self._write_new(self._real_paths[inode], inode)

    def _store(self, inode: Inode, blocks: list[int]) -> None:
        """Update an inode's real file to its durable content, after a sync of `blocks`."""
        path = self._real_paths.get(inode)
        if path is None:
            return  # it has no durable name
        handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            for block in blocks:
                start = block * BLOCK
                os.pwrite(handle, inode.stable[start : start + BLOCK], start)
            os.ftruncate(handle, len(inode.stable))
        finally:
            os.close(handle)

    def _store_names(self) -> None:
        """Bring the real names to those that are certain now."""
        missing = set(self._disk.unsynced_directories)
        for directory in sorted(self._disk.directories):
            if parent(directory) in missing:
                missing.add(directory)
            elif directory not in missing and not os.path.isdir(directory):
                self._posix.make_dir(directory)
        names = self._disk.stable_names
        certain = {path: names[path] for path in names if parent(path) not in missing}
        places = {path: inode for inode, path in self._real_paths.items()}
        for path, inode in certain.items():
            if places.get(path) is inode:
                continue
            old = self._real_paths.get(inode)
            if old is not None and old not in certain:
                os.rename(old, path)
            else:
                self._write_new(path, inode)
        for path in places:
            if path not in certain:
                _forget(path)
        self._real_paths = {inode: path for path, inode in certain.items()}

    def _write_new(self, path: str, inode: Inode) -> None:
        """Write the certain content of an inode under this name, in one step."""
        temporary = path + _MIRRORED
        handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, FILE_MODE)
        with open(handle, "wb") as file:
            file.write(inode.stable)
        os.replace(temporary, path)


def _forget(path: str) -> None:
    """Remove a real name, unless a rename has taken it along."""
    if posixpath.exists(path):
        os.unlink(path)
