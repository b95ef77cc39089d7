"""Enumerates the states that a power cut can leave a disk in; `Disk` picks one at random.

A file has any length that it had since its last sync, and each block has any content that it had
since then, with zeros where there was none. Of the unsynced name changes any subset survives, in
order.
"""

import itertools
import math
import random
from collections.abc import Iterator, Sequence

from jepsen_like.sim.disk import BLOCK, Disk, Inode, PowerCut


class RecordingInode(Inode):
    """A file that remembers all its contents since its last sync."""

    __slots__ = ("versions",)

    def __init__(self) -> None:
        super().__init__()
        self.versions: list[bytes] = []

    def write(self, offset: int, data: bytes) -> None:
        self._begin()
        super().write(offset, data)
        self.versions.append(bytes(self.cached))

    def truncate(self, size: int) -> None:
        self._begin()
        super().truncate(size)
        self.versions.append(bytes(self.cached))

    def _begin(self) -> None:
        if not self.dirty:
            self.versions = [bytes(self.stable)]


class RecordingDisk(Disk):
    """A disk that can enumerate its crash states."""

    def new_inode(self) -> Inode:
        return RecordingInode()

    def call(self) -> None:
        """See `Disk.call`. After a power cut every call fails, also those of clean-up code."""
        if self.cut_after_calls < 0:
            raise PowerCut
        try:
            super().call()
        except PowerCut:
            self.cut_after_calls = -1
            raise

    def crash_states(
        self,
        most: int,
        rng: random.Random,
        block: int = BLOCK,
        seen: set[object] | None = None,
    ) -> Iterator[RecordingDisk]:
        """Yield each crash state once, except those already `seen`; a sample if there are more than
        `most`. Files are torn at multiples of `block`.
        """
        seen = set() if seen is None else seen
        files = [(inode, _Pieces(inode.versions, block)) for inode in self._unsynced()]
        sizes = [2] * (len(self.pending) + len(self.unsynced_directories))
        sizes += itertools.chain.from_iterable(pieces.sizes for _, pieces in files)
        for choice in _choices(sizes, most, rng):
            taken = iter(choice)
            left = self._with_names(taken)
            contents: dict[Inode, bytes] = {inode: pieces.content(taken) for inode, pieces in files}
            for path, inode in left.stable_names.items():
                left.put(path, contents.get(inode, inode.stable))
            held = frozenset((path, bytes(file.stable)) for path, file in left.names.items())
            if (held, len(left.directories)) not in seen:
                seen.add((held, len(left.directories)))
                yield left

    def _unsynced(self) -> list[RecordingInode]:
        named = [*self.stable_names.values(), *(change.inode for change in self.pending)]
        return [
            inode
            for inode in dict.fromkeys(named)
            if isinstance(inode, RecordingInode) and inode.dirty
        ]

    def _with_names(self, taken: Iterator[int]) -> RecordingDisk:
        left = RecordingDisk(self._rng)
        left.directories = set(self.directories)
        left.stable_names = dict(self.stable_names)
        for change in self.pending:
            if next(taken):
                left.settle_name(change)
        for path in self.unsynced_directories:
            if not next(taken):
                left.lose_directory(path)
        return left


class _Pieces:
    """The pieces that a file may be put together from."""

    def __init__(self, versions: Sequence[bytes], block: int) -> None:
        lengths = [len(version) for version in versions]
        low, high = min(lengths), max(lengths)
        between = [min(low + 1, high), *range(low - low % block + block, high, block)]
        self._lengths = _options([lengths[0], *between, *lengths[1:]])
        self._blocks = [
            _options([data[at : at + block].ljust(block, b"\0") for data in versions])
            for at in range(0, high, block)
        ]
        self.sizes = [len(self._lengths), *map(len, self._blocks)]

    def content(self, taken: Iterator[int]) -> bytes:
        """The file content that results from these choices."""
        length = self._lengths[next(taken)]
        return b"".join([variants[next(taken)] for variants in self._blocks])[:length]


def _options[T](versions: Sequence[T]) -> list[T]:
    """Without repetition, the oldest first and the newest last."""
    first, last = versions[0], versions[-1]
    between = [version for version in dict.fromkeys(versions) if version not in (first, last)]
    return [first, *between, last] if between or first != last else [first]


def _choices(sizes: Sequence[int], most: int, rng: random.Random) -> Iterator[Sequence[int]]:
    """One option from each group of these sizes: all combinations, or a sample.

    A sample includes the oldest and newest states, and some that lack a single change or block,
    since random sampling rarely yields those.
    """
    if math.prod(sizes) <= most:
        yield from itertools.product(*map(range, sizes))
        return
    newest = [size - 1 for size in sizes]
    yield [0] * len(sizes)
    yield newest
    groups = [number for number, last in enumerate(newest) if last]
    for _ in range(most // 4):
        lacking = rng.choice(groups)
        yield [*newest[:lacking], rng.randrange(newest[lacking]), *newest[lacking + 1 :]]
    for _ in range(most - 2 - most // 4):
        yield [rng.randrange(size) for size in sizes]
