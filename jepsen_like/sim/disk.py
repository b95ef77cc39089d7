"""One member's disk. Only this module decides what survives a power cut.

The fault model. A write changes the cached content, and becomes durable with the next successful
sync of that file. Until then each 512-byte block, and the new length, may or may not survive a
power cut, in any combination. Data that was written and then truncated may survive too, since the
kernel writes back at any time. A created, renamed or removed name is durable only after its
directory is synced; before that, any subset of the changes may survive. A failed sync drops the
dirty blocks: the cache keeps showing them, a later sync does not write them, and the next power cut
loses them (as in ext4 and XFS). A write may be short, for lack of space or power, but never ends
within a block: the kernel copies whole pages, and a device writes a block atomically. Any stored
bit may flip, and any stored byte may become unreadable. Synced data never vanishes without such a
trace. docs/guarantees.md assumes that, and atomic blocks, under "honest disks".

A process that is only killed loses nothing. `PowerCut` is not an `Exception`, so production code
cannot catch it. Armed with a countdown, it is raised between any two disk calls, or during a write.
"""

import errno
import random
from typing import Final, NamedTuple

# On a full disk, this share of the writes is accepted, and this share of the syncs fails.
LATE_SHARE: Final = 0.3
BLOCK: Final = 512
DATA_FILES: Final = (".wal", ".snap")
MODES: Final = ("nothing", "everything", "some", "torn")
"""How much unsynced data survives a power cut; "torn" keeps a prefix of the writes."""


class PowerCut(BaseException):
    """The machine stops at this disk call."""


def up_to_a_block(offset: int, size: int) -> int:
    """How many bytes at `offset` are written if a write ends early, after at most `size`."""
    return max(0, (offset + size) // BLOCK * BLOCK - offset)


class Inode:
    """One file: its cached content, its durable content, and the blocks that may differ."""

    __slots__ = ("cached", "dirty", "end", "stable", "unreadable")

    def __init__(self) -> None:
        self.cached = bytearray()
        # The next write goes to this offset. Preallocated zeros may follow it.
        self.end = 0
        self.stable = bytearray()
        self.dirty: set[int] = set()
        # A read fails if it includes this offset.
        self.unreadable = -1

    def write(self, offset: int, data: bytes) -> None:
        if offset > len(self.cached):
            self.cached += bytes(offset - len(self.cached))
        self.cached[offset : offset + len(data)] = data
        self.end = offset + len(data)
        if data:
            self.dirty.update(range(offset // BLOCK, (offset + len(data) - 1) // BLOCK + 1))

    def truncate(self, size: int) -> None:
        """Cut or extend the cached content; the length itself counts as unsynced."""
        if size < len(self.cached):
            del self.cached[size:]
        else:
            self.cached += bytes(size - len(self.cached))
        self.end = size
        self.dirty.add(size // BLOCK)

    def extend_to(self, size: int) -> None:
        """Extend the cached content; the next write goes where it would have gone before."""
        end = self.end
        self.truncate(size)
        self.end = end

    def sync(self) -> None:
        size = len(self.cached)
        stable = self.stable
        if len(stable) < size:
            stable += bytes(size - len(stable))
        for block in self.dirty:
            start = block * BLOCK
            stable[start : start + BLOCK] = self.cached[start : start + BLOCK]
        del stable[size:]
        self.dirty.clear()

    def write_back(self) -> None:
        """Write to the platter without a sync: the blocks still count as unsynced."""
        dirty = set(self.dirty)
        self.sync()
        self.dirty = dirty

    def settle(self, survive: set[int]) -> None:
        """After a power cut: of the unsynced blocks only `survive` were written."""
        stable, cached = self.stable, self.cached
        for block in sorted(survive & self.dirty):
            start = block * BLOCK
            piece = cached[start : start + BLOCK]
            if len(stable) < start:
                stable += bytes(start - len(stable))
            stable[start : start + len(piece)] = piece
            if len(piece) < BLOCK:
                del stable[start + len(piece) :]
        self.cached = bytearray(stable)
        self.stable = bytearray(stable)
        self.dirty = set()


class NameChange(NamedTuple):
    """A change of a directory that is not durable yet."""

    directory: str
    add: str
    inode: Inode | None
    remove: str


class Disk:
    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.names: dict[str, Inode] = {}
        self.stable_names: dict[str, Inode] = {}
        self.directories: set[str] = {"/"}
        self.unsynced_directories: list[str] = []
        self.pending: list[NameChange] = []
        self.full = False
        self.fail_next_sync = False
        self.has_failed = False  # a sync has
        self.is_damaged = False  # see `damage`
        self.cut_after_calls = 0  # 0: not armed
        self.calls = 0
        self.syncs = 0
        self.transferred_bytes = 0  # written and read

    def new_inode(self) -> Inode:
        """An empty file without a name."""
        return Inode()

    def put(self, path: str, content: bytes | bytearray) -> Inode:
        """Create or replace a file, durably."""
        inode = self.names[path] = self.stable_names[path] = self.new_inode()
        inode.cached = bytearray(content)
        inode.stable = bytearray(content)
        inode.end = len(content)
        return inode

    # --- the calls ----------------------------------------------------------------------

    def call(self) -> None:
        """Count a disk call; an armed power cut may happen before it."""
        self.calls += 1
        if self.cut_after_calls:
            self.cut_after_calls -= 1
            if self.cut_after_calls == 0:
                raise PowerCut

    def create(self, path: str) -> Inode:
        inode = self.names[path] = self.new_inode()
        self.pending.append(NameChange(_parent(path), path, inode, ""))
        return inode

    def write(self, inode: Inode, offset: int, data: bytes) -> int:
        """Write as much as there is space for, and return how much. A power cut may interrupt it.

        Some file systems accept data that they have no space for, and fail at the sync.
        """
        if self.cut_after_calls == 1:
            taken = self._rng.randint(0, len(data))
            if taken < len(data):
                taken = up_to_a_block(offset, taken)
            inode.write(offset, data[:taken])
        self.call()
        if self.full and data and self._rng.random() >= LATE_SHARE:
            data = data[: up_to_a_block(offset, self._rng.randint(0, min(BLOCK, len(data) - 1)))]
        inode.write(offset, data)
        self.transferred_bytes += len(data)
        return len(data)

    def truncate(self, inode: Inode, size: int) -> None:
        self.call()
        self.need_space()
        if self._rng.random() < 0.5:
            inode.write_back()
        inode.truncate(size)

    def extend_to(self, inode: Inode, size: int) -> None:
        self.call()
        self.need_space()
        inode.extend_to(size)

    def need_space(self) -> None:
        """Sometimes fail if the disk is full: some file systems need space for any change."""
        if self.full and self._rng.random() < 0.2:
            raise OSError(errno.ENOSPC, "no space left on device")

    def sync(self, inode: Inode) -> bool:
        """Make a file durable; False if the device failed. A full disk may drop dirty blocks."""
        self.call()
        self.syncs += 1
        if self.full and inode.dirty and self._rng.random() < LATE_SHARE:
            inode.dirty.clear()
            raise OSError(errno.ENOSPC, "no space left on device")
        if self.fail_next_sync:
            self.fail_next_sync, self.has_failed = False, True
            inode.dirty.clear()
            return False
        inode.sync()
        return True

    def sync_directory(self, directory: str) -> None:
        self.call()
        self.need_space()
        self.unsynced_directories = [
            path for path in self.unsynced_directories if _parent(path) != directory
        ]
        keep = []
        for change in self.pending:
            if change.directory == directory:
                self.settle_name(change)
            else:
                keep.append(change)
        self.pending = keep

    def rename(self, source: str, target: str) -> None:
        self.need_space()
        inode = self.names.pop(source)
        self.names[target] = inode
        self.pending.append(NameChange(_parent(target), target, inode, source))

    def unlink(self, path: str) -> None:
        self.need_space()
        del self.names[path]
        self.pending.append(NameChange(_parent(path), "", None, path))

    # --- faults -------------------------------------------------------------------------

    def power_cut(self, mode: str = "", rng: random.Random | None = None) -> str:
        """Lose unsynced data in one of the `MODES` (default: a random one); returns the mode."""
        rng = rng or self._rng
        mode = mode or rng.choice(MODES)
        prefix = rng.randint(0, len(self.pending))
        for number, change in enumerate(self.pending):
            kept = {
                "nothing": False,
                "everything": True,
                "some": rng.random() < 0.5,
                "torn": number < prefix,
            }[mode]
            if kept:
                self.settle_name(change)
        self.pending.clear()
        for path in self.unsynced_directories:
            if mode != "everything" and rng.random() < 0.5:
                self.lose_directory(path)
        self.unsynced_directories = []
        for path in sorted(self.stable_names):
            inode = self.stable_names[path]
            dirty = sorted(inode.dirty)
            if mode == "everything":
                survive = set(dirty)
            elif mode == "some":
                survive = {block for block in dirty if rng.random() < 0.5}
            elif mode == "torn":
                survive = set(dirty[: rng.randint(0, len(dirty))])
            else:
                survive = set()
            inode.settle(survive)
        self.names = dict(self.stable_names)
        self.cut_after_calls = 0
        return mode

    def lose_directory(self, lost: str) -> None:
        """Remove a directory and its contents, as if it had never been created."""
        below = lost + "/"
        for path in [name for name in self.stable_names if name.startswith(below)]:
            del self.stable_names[path]
        self.directories = {
            path for path in self.directories if path != lost and not path.startswith(below)
        }

    def settle_name(self, change: NameChange) -> None:
        if change.remove:
            self.stable_names.pop(change.remove, None)
        if change.inode is not None:
            self.stable_names[change.add] = change.inode

    def make_data_dir(self, path: str) -> None:
        """Create a durable directory, as an operator does before the first start."""
        self.directories.add(path)

    def copy(self) -> Disk:
        """A new disk on which the cached content of this one is durable."""
        copy = Disk(self._rng)
        copy.directories = set(self.directories)
        for path, inode in self.names.items():
            copy.put(path, inode.cached)
        return copy

    def damage(self, seed: int, *, unreadable: bool) -> bool:
        """Flip a bit of the log or a snapshot, or make its byte unreadable. False without files."""
        rng = random.Random(seed)
        files = [self.names[path] for path in sorted(self.names) if path.endswith(DATA_FILES)]
        stored = [inode for inode in files if inode.cached]
        if not stored:
            return False
        inode = rng.choice(stored)
        offset, mask = rng.randrange(len(inode.cached)), 1 << rng.randrange(8)
        if unreadable:
            inode.unreadable = offset
        else:
            for content in (inode.cached, inode.stable):
                if offset < len(content):
                    content[offset] ^= mask
        self.is_damaged = True
        return True


class DiskFiles:
    """The disk as one process sees it: `kvraft.lib.files.Files`, with handles and locks."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._open: dict[int, Inode] = {}
        self._locked: dict[int, str] = {}
        self._next_handle = 3

    def _handle(self, inode: Inode) -> int:
        self._next_handle += 1
        self._open[self._next_handle] = inode
        return self._next_handle

    def create(self, path: str) -> int:
        self._disk.call()
        inode = self._disk.names.get(path)
        if inode is None:
            if self._disk.full:
                raise OSError(errno.ENOSPC, "no space left on device")
            inode = self._disk.create(path)
        else:
            inode.truncate(0)
        return self._handle(inode)

    def write(self, handle: int, data: bytes) -> int:
        inode = self._open[handle]
        taken = self._disk.write(inode, inode.end, data)
        if data and not taken:
            raise OSError(errno.ENOSPC, "no space left on device")
        return taken

    def sync(self, handle: int) -> None:
        if not self._disk.sync(self._open[handle]):
            raise OSError(errno.EIO, "input/output error")

    def truncate(self, handle: int, size: int) -> None:
        self._disk.truncate(self._open[handle], size)

    def extend_to(self, handle: int, size: int, record_bytes: int = 0) -> None:
        self._disk.extend_to(self._open[handle], size)

    def open_read(self, path: str) -> int:
        return self._handle(self._find(path))

    def read_at(self, handle: int, size: int, offset: int) -> bytes:
        return self._read(self._open[handle], offset, size)

    def read(self, path: str) -> bytes:
        inode = self._find(path)
        return self._read(inode, 0, len(inode.cached))

    def _read(self, inode: Inode, offset: int, size: int) -> bytes:
        content = inode.cached[offset : offset + size]
        if offset <= inode.unreadable < offset + len(content):
            raise OSError(errno.EIO, "input/output error")
        self._disk.transferred_bytes += len(content)
        return bytes(content)

    def _find(self, path: str) -> Inode:
        self._disk.call()
        inode = self._disk.names.get(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        return inode

    def close(self, handle: int) -> None:
        if self._locked.pop(handle, None) is None:
            del self._open[handle]

    def lock(self, path: str) -> int:
        if path in self._locked.values():
            raise BlockingIOError(errno.EWOULDBLOCK, "locked", path)
        if path not in self._disk.names:
            self._disk.create(path)
        self._next_handle += 1
        self._locked[self._next_handle] = path
        return self._next_handle

    def rename(self, old: str, new: str) -> None:
        self._find(old)
        self._disk.rename(old, new)

    def remove(self, path: str) -> None:
        self._find(path)
        self._disk.unlink(path)

    def make_dir(self, path: str) -> None:
        self._disk.call()
        if path in self._disk.directories:
            raise FileExistsError(errno.EEXIST, "exists", path)
        if _parent(path) not in self._disk.directories:
            raise FileNotFoundError(errno.ENOENT, "no such directory", path)
        self._disk.directories.add(path)
        self._disk.unsynced_directories.append(path)

    def sync_dir(self, path: str) -> bool:
        self._disk.sync_directory(path)
        return True

    def list_dir(self, path: str) -> list[str]:
        self._disk.call()
        if path not in self._disk.directories:
            raise FileNotFoundError(errno.ENOENT, "no such directory", path)
        names = [*self._disk.names, *self._disk.directories]
        return [name.rpartition("/")[2] for name in names if name != "/" and _parent(name) == path]

    def exists(self, path: str) -> bool:
        return path in self._disk.names or path in self._disk.directories

    def mode(self, path: str) -> int:
        return 0o700 if path in self._disk.directories else 0o600

    def set_mode(self, path: str, mode: int) -> None:
        """Does nothing: the disk has no other users."""

    def free_bytes(self, path: str) -> int:
        return 0 if self._disk.full else 1 << 40

    def open_dir(self, path: str) -> int:
        return self._handle(Inode())

    def remove_in(self, handle: int, name: str) -> None:
        """There are no mounts, so a directory that is gone has no files."""

    def is_gone(self, path: str, handle: int) -> bool:
        """No other process can replace the file, so it is enough that it exists."""
        return not self.exists(path)


def _parent(path: str) -> str:
    return path.rpartition("/")[0] or "/"
