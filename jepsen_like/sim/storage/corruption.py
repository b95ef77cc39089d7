"""Every single corruption of the files of a member that stopped, gracefully or not.

Flipped bits and missing or truncated files must be refused or make no difference, since everything
that was saved had been acknowledged. A corrupt snapshot must make no difference while another one
and the log after it remain. A missing or zeroed end of the log cannot be told apart from a write
that never arrived; recovery must then find the state after an earlier record.
"""

import random
from collections.abc import Iterator
from typing import Final, NamedTuple

from jepsen_like.sim.storage.history import (
    BOOTSTRAPPED,
    HISTORIES,
    Model,
    RecoveryOutcome,
    RecoveryResult,
    StepRunner,
    check_recovery,
)
from kvraft.core.storage.memory import MemoryFiles
from kvraft.errors import Corrupt
from kvraft.lib.files import parent

SEGMENT_BYTES: Final = 420
_DIRECTORIES: Final = ("/data", "/data/member", "/data/member/wal", "/data/member/snap")
_BITS: Final = 8
# A killed member leaves this many preallocated zeros after its log.
_ROOM_BYTES: Final = 700


class Stored(NamedTuple):
    """The files of a stopped member, and the state that recovery must find in them."""

    history: str
    files: dict[str, bytes]
    states: list[Model]

    def can_spare(self, path: str) -> bool:
        """Whether a start must do without this file: a snapshot, but not the only one."""
        last = self.states[-1]
        usable = [meta for meta, _ in last.snapshots if meta.index >= last.floor]
        return path.endswith(".snap") and len(usable) > 1

    def newest_segment(self) -> str:
        return max(path for path in self.files if path.endswith(".wal"))


class CorruptionCase(NamedTuple):
    kind: str
    name: str
    files: dict[str, bytes]
    earlier: int
    """How many states before the last one may be found as well."""
    spared: bool = False
    """Whether recovery must succeed without the corrupted file."""


def histories() -> Iterator[Stored]:
    for number, (name, steps) in enumerate(HISTORIES.items()):
        files = MemoryFiles()
        for directory in _DIRECTORIES:
            files.make_dir(directory)
        runner = StepRunner(files, SEGMENT_BYTES)
        runner.run_steps(steps, BOOTSTRAPPED)
        runner.storage.close()
        names = [(d, n) for d in _DIRECTORIES for n in files.list_dir(d)]
        paths = [f"{d}/{n}" for d, n in names if n.endswith((".wal", ".snap"))]
        stored = Stored(name, {path: files.read(path) for path in paths}, runner.states)
        if number % 2:
            stored.files[stored.newest_segment()] += bytes(_ROOM_BYTES)
        yield stored


def offsets(data: bytes, everywhere: bool) -> Iterator[int]:
    """The offsets to corrupt: all if `everywhere`, else one per distinct neighborhood of bytes.

    Entries and snapshots are long repetitions here, so any offset in the middle of one has the same
    effect. Lengths, checksums and the ends of records are all covered.
    """
    seen = set()
    for offset in range(len(data)):
        around = data[max(offset - 1, 0) : offset + 2]
        if everywhere or around not in seen:
            seen.add(around)
            yield offset


def cases(stored: Stored, bits: int, rng: random.Random) -> Iterator[CorruptionCase]:
    """The corruptions of one history's files: all of them with 8 `bits`, else so many bits at each
    of the `offsets`.
    """
    everywhere = bits == _BITS
    yield CorruptionCase("untouched", "", stored.files, 0)
    for path, data in stored.files.items():
        spared = stored.can_spare(path)
        for offset in offsets(data, everywhere):
            for bit in range(_BITS) if everywhere else rng.sample(range(_BITS), bits):
                changed = bytearray(data)
                changed[offset] ^= 1 << bit
                name = f"{path} byte {offset} bit {bit}"
                yield CorruptionCase(
                    "bit flipped", name, {**stored.files, path: bytes(changed)}, 0, spared
                )
    newest = stored.newest_segment()
    for path, data in stored.files.items():
        earlier = len(stored.states) - 1 if path == newest else 0
        spared = stored.can_spare(path)
        for size in offsets(data, everywhere):
            name = f"{path} cut at {size}"
            yield CorruptionCase(
                "file cut off", name, {**stored.files, path: data[:size]}, earlier, spared
            )
        rest = {other: kept for other, kept in stored.files.items() if other != path}
        yield CorruptionCase("file gone", path, rest, earlier, spared)
    data = stored.files[newest]
    for size in offsets(data.rstrip(b"\0"), everywhere):
        zeroed = {**stored.files, newest: data[:size].ljust(len(data), b"\0")}
        yield CorruptionCase("end zeroed", f"{newest} from {size}", zeroed, len(stored.states) - 1)


def expected(case: CorruptionCase) -> tuple[RecoveryOutcome, ...]:
    if case.kind == "untouched" or case.spared:
        return (RecoveryOutcome.WHOLE,)
    # Assumption "honest disks" in docs/guarantees.md: the synced end of the log does not vanish.
    if case.earlier:
        return (RecoveryOutcome.WHOLE, RecoveryOutcome.SHORTER, RecoveryOutcome.REFUSED)
    return (RecoveryOutcome.WHOLE, RecoveryOutcome.REFUSED)


def check(stored: Stored, case: CorruptionCase) -> RecoveryResult:
    """Recover from the corrupted files. A refusal must leave them unchanged."""
    files = _written(case.files)
    try:
        found = check_recovery(files, SEGMENT_BYTES, stored.states, case.earlier)
    except Corrupt as error:  # found out only after the start
        return RecoveryResult(RecoveryOutcome.WRONG, f"started, but cannot continue: {error}")
    if found.outcome is RecoveryOutcome.REFUSED:
        for path, data in case.files.items():
            if not files.exists(path) or files.read(path) != data:
                return RecoveryResult(
                    RecoveryOutcome.WRONG, f"refused to start, but changed {path}"
                )
    if found.outcome not in expected(case):
        return RecoveryResult(RecoveryOutcome.WRONG, found.reason or found.outcome)
    return found


def _written(contents: dict[str, bytes]) -> MemoryFiles:
    files = MemoryFiles()
    for directory in _DIRECTORIES:
        files.make_dir(directory)
    for path, data in contents.items():
        assert files.exists(parent(path))
        handle = files.create(path)
        files.write(handle, data)
        files.close(handle)
    return files
