"""Rows 12 and 13: a member starts with data that is corrupt, missing or outdated.

The member must either refuse to start, change nothing and log what to do, or start with data that
is certainly correct. One that refuses is replaced as its message advises: removed, and added again.
"""

import asyncio
import random
import shutil
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.config import HARNESSED
from jepsen_like.cluster.deadline import POLL_S
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.membership import Operator
from kvraft.core.storage.record import HEADER_BYTES, scan
from kvraft.core.storage.wal import WAL_RECORD_BYTES

DECIDED_S: Final = 60.0  # time for a start to succeed or fail
REFUSED: Final = 1
ADVICE: Final = "member remove"
BOOTSTRAPPED: Final = "already been bootstrapped"
OLDER_WRITES: Final = 50
NOTICED_S: Final = 10.0


async def damage(context: FaultContext, corrupt: Corrupt, *, must_refuse: bool) -> None:
    """Corrupt the files of a stopped member, and start it.

    Unless `must_refuse`, it may start: the corrupt file may be unneeded, or have a substitute.
    """
    cluster = context.cluster
    number = cluster.pick(context.rng)
    await steps.wait_until_serving(context, number)
    await cluster.kill([number])
    data_dir = cluster.member(number).data_dir
    path = corrupt(data_dir, context.rng)
    if path is None:
        context.note("no such file yet")
        cluster.start([number])
        return
    before = contents(data_dir)
    if await try_to_start(context, number):
        if must_refuse:
            raise Violation(f"{cluster.member(number).name} started although {path} is corrupt")
        context.note(f"started without {path.name}")
        return
    check_refused_to_start(context, number, ADVICE)
    if contents(data_dir) != before:
        raise Violation(f"{cluster.member(number).name} refused to start, but changed its data")
    await replace(context, number)


async def empty(context: FaultContext) -> None:
    """Remove the data directory, and restart the member with its usual flags."""
    cluster = context.cluster
    number = cluster.pick(context.rng)
    await steps.wait_until_serving(context, number)
    await cluster.kill([number])
    shutil.rmtree(cluster.member(number).data_dir)
    cluster.member(number).initial_cluster = cluster.initial_cluster()
    if await try_to_start(context, number):
        raise Violation(f"{cluster.member(number).name} rejoined with an empty disk")
    check_refused_to_start(context, number, BOOTSTRAPPED)
    await replace(context, number)


async def restore_old_copy(context: FaultContext) -> None:
    """Replace a follower's directory by an older copy, while the leader stays the same."""
    cluster = context.cluster
    leader = await steps.a_leader(context)
    number = context.rng.choice([other for other in cluster.numbers() if other != leader])
    data_dir = cluster.member(number).data_dir
    copy = data_dir.with_suffix(".older")
    await cluster.kill([number])
    shutil.copytree(data_dir, copy)
    cluster.start([number])
    await steps.wait_until_serving(context, number)
    await steps.wait_for_writes(context, OLDER_WRITES)
    await steps.catch_up(cluster, number)  # a busy machine may have kept these writes from it
    await steps.wait_for_writes(context, OLDER_WRITES)  # so the leader knows that it has them
    await cluster.kill([number])
    shutil.rmtree(data_dir)
    copy.rename(data_dir)
    cluster.start([number])
    cluster.expected_exits[number] = "set back"
    status = await cluster.ended(number, NOTICED_S)
    if status is None and await cluster.leader() != leader:
        # Assumption "older copy" in docs/guarantees.md: the detection is not guaranteed.
        context.note("the leader has changed, and the new leader cannot detect the missing entries")
        return
    if status is None:
        raise Violation(f"{cluster.member(number).name} keeps running on data that was rolled back")
    check_refused_to_start(context, number, ADVICE)
    await replace(context, number)


async def try_to_start(context: FaultContext, number: int) -> bool:
    """Start a member, which may refuse; whether it came to serve."""
    cluster = context.cluster
    cluster.start([number])
    cluster.expected_exits[number] = "spoiled data"
    member = cluster.member(number)
    deadline = time.monotonic() + DECIDED_S
    while time.monotonic() < deadline:
        if await cluster.ended(number, POLL_S) is not None:
            return False
        try:
            if await asyncio.to_thread(member.ready):
                cluster.expected_exits.pop(number, None)
                return True
        except OSError, LookupError, TypeError, AssertionError:
            continue
    raise Violation(f"{member.name} neither serves nor refuses to start:\n{member.log_tail()}")


def check_refused_to_start(context: FaultContext, number: int, words: str) -> None:
    """Raise Violation unless the member has exited with status 1 and logged `words`."""
    member = context.cluster.member(number)
    status = context.cluster.status(number)
    if status != REFUSED or words not in member.log_tail():
        raise Violation(f"{member.name} ended with {status}:\n{member.log_tail()}")


async def replace(context: FaultContext, number: int) -> None:
    """Replace a member as documented: remove it, and add a new one with an empty directory."""
    operator = Operator(context)
    await operator.remove(number)
    await steps.wait_until_serving(context, await operator.add())


def _damaged(name: str, corrupt: Corrupt, *, must_refuse: bool) -> Fault:
    return Fault(name, 12, partial(damage, corrupt=corrupt, must_refuse=must_refuse), 3, HARNESSED)


type Corrupt = Callable[[Path, random.Random], Path | None]
"""Corrupts a data directory; returns the affected file, or None if there is none of that kind."""

_LENGTH_BYTES = range(4, 8)  # of a record's header; see storage/record.py


def segments(data_dir: Path) -> list[Path]:
    """The files of the log, oldest first."""
    return sorted((data_dir / "member" / "wal").glob("*.wal"))


def snapshots(data_dir: Path) -> list[Path]:
    return sorted((data_dir / "member" / "snap").glob("*.snap"))


def contents(data_dir: Path) -> dict[Path, bytes]:
    """The files that a refused start must leave unchanged.

    Without the log's preallocated zeros: a start does not sync them, so the lossy disk drops them.
    """
    log = {path: path.read_bytes().rstrip(b"\0") for path in segments(data_dir)}
    return log | {path: path.read_bytes() for path in snapshots(data_dir)}


def last_segment(data_dir: Path, rng: random.Random) -> Path | None:
    """Flip a bit of any record in the active segment.

    The preallocated space after the records is excluded, since a flip there corrupts no record.
    """
    path = segments(data_dir)[-1]
    return _flip(path, range(scan(path.read_bytes(), WAL_RECORD_BYTES).end), rng)


def last_record(data_dir: Path, rng: random.Random) -> Path | None:
    path = segments(data_dir)[-1]
    found = scan(path.read_bytes(), WAL_RECORD_BYTES)
    return _flip(path, range(found.records[-1].offset, found.end), rng)


def record_length(data_dir: Path, rng: random.Random) -> Path | None:
    path = segments(data_dir)[-1]
    start = rng.choice(scan(path.read_bytes(), WAL_RECORD_BYTES).records).offset
    return _flip(path, [start + byte for byte in _LENGTH_BYTES], rng)


def old_segment(data_dir: Path, rng: random.Random) -> Path | None:
    older = segments(data_dir)[:-1]
    if not older:
        return None
    path = rng.choice(older)
    return _flip(path, range(path.stat().st_size), rng)


def cut_segment(data_dir: Path, rng: random.Random) -> Path | None:
    # Assumption "honest disks" in docs/guarantees.md: the end of the newest segment stays.
    older = segments(data_dir)[:-1]
    return _cut(rng.choice(older), rng) if older else None


def lost_segment(data_dir: Path, rng: random.Random) -> Path | None:
    older = segments(data_dir)[:-1]
    if not older:
        return None
    path = rng.choice(older)
    path.unlink()
    return path


def newest_snapshot(data_dir: Path, rng: random.Random) -> Path | None:
    found = snapshots(data_dir)
    return _flip(found[-1], range(found[-1].stat().st_size), rng) if found else None


def cut_snapshot(data_dir: Path, rng: random.Random) -> Path | None:
    found = snapshots(data_dir)
    return _cut(found[-1], rng) if found else None


def all_snapshots(data_dir: Path, rng: random.Random) -> Path | None:
    found = snapshots(data_dir)
    for path in found:
        _flip(path, range(path.stat().st_size), rng)
    return found[-1] if found else None


def _flip(path: Path, places: Sequence[int], rng: random.Random) -> Path:
    data = bytearray(path.read_bytes())
    data[rng.choice(places)] ^= 1 << rng.randrange(8)
    path.write_bytes(data)
    return path


def _cut(path: Path, rng: random.Random) -> Path:
    data = path.read_bytes()
    path.write_bytes(data[: rng.randrange(HEADER_BYTES, len(data))])
    return path


FAULTS: Final = (
    _damaged("flipped bit in the log", last_segment, must_refuse=True),
    _damaged("flipped bit in the last record", last_record, must_refuse=True),
    _damaged("flipped bit in a record's length", record_length, must_refuse=True),
    _damaged("flipped bit in an old segment", old_segment, must_refuse=False),
    _damaged("truncated old segment", cut_segment, must_refuse=False),
    _damaged("lost old segment", lost_segment, must_refuse=False),
    _damaged("flipped bit in the newest snapshot", newest_snapshot, must_refuse=False),
    _damaged("truncated newest snapshot", cut_snapshot, must_refuse=False),
    _damaged("flipped bit in every snapshot", all_snapshots, must_refuse=False),
    Fault("empty data directory", 13, empty, 3, HARNESSED),
    Fault("lose a disk", 13, empty, 3),
    Fault("rolled-back data directory", 13, restore_old_copy, 3, HARNESSED),
)
