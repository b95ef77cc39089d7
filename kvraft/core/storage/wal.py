"""The write-ahead log: the content of its records, and its single writer.

Segments are named `<sequence>-<first index>.wal`, 16 hexadecimal digits each; the first index is
the one the next entry would have had when the segment was created. Each segment is one chain of
frames (record.py). recover.py reads what this module writes.

Every payload is one msgpack array. Records:

    HEAD      first of each segment: format, member, cluster, sequence, chain value at the end of
              the segment before, last index and term there, hard state, newest snapshots
    STATE     term, vote, commit
    ENTRIES   term, vote, commit, entries: the whole batch; a lower first index drops the tail
    SNAPSHOT  term, vote, commit, snapshot (index, term, voters, learners), adopted: a snapshot
              file is durable; if adopted, the log before it is dropped and continues after it

Invariants:
  - Between two syncs exactly one record is written, in one write. A hard state that need not be
    durable is therefore deferred to the next record: two unsynced writes could reach the disk in
    either order, and a whole record after a hole reads as corruption.
  - The file is preallocated, because a sync is faster if it allocates no blocks. The zeros after
    the last record mean nothing: they may be there or not, and `close` truncates them.
  - The position in a record's header is a log index (of its first entry, or of the next one to
    come), so a torn record with an intact header still shows whether it could have been
    committed.
  - After DiskFull the call has had no effect and may be repeated. Before the next record is
    written, the file durably ends at the last good one. If the sync ran out of space, it is
    unknown which pages were dropped, and a second sync would not report them: the failed record
    is written again, into a new file.
  - After DiskFailed nothing is written any more.

Diego Ongaro, "Consensus: Bridging Theory and Practice", 2014, sections 3.8 and 10.2.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import IntEnum
from typing import Any, Final, NamedTuple, cast

import msgpack

from kvraft.core.raft.entry import Entry, HardState, Membership, SnapshotMeta
from kvraft.core.storage.advice import file_gone
from kvraft.core.storage.record import Framer, Payload
from kvraft.errors import DiskFailed, DiskFull
from kvraft.lib.files import PAGE_BYTES, Files, disk_error, write_all, write_atomically
from kvraft.lib.limits import ENTRY_OVERHEAD_BYTES, MAX_FRAME_BYTES, PACKER_BYTES

# A new segment begins once the current segment reaches this size, as in etcd 2.3.
WAL_SEGMENT_BYTES: Final = 64_000_000
# A record's payload has at most this size, and a larger batch is split. That is rare, because this
# is twice the default limit of a leader's uncommitted entries.
WAL_RECORD_BYTES: Final = 128 << 20
# Preallocation writes up to this many zeros at once, which takes about 0.3 ms on a fast disk.
WAL_PREALLOCATE_BYTES: Final = 256 << 10
# After a larger record, only one page is preallocated: writing zeros would halve the disk's
# bandwidth.
LARGE_RECORD_BYTES: Final = 64 << 10
# If a sync fails on a full disk, a segment up to this size is replaced by a copy, so that retries
# do not add a segment each. A larger segment is followed by a new segment.
SMALL_SEGMENT_BYTES: Final = 64 << 10
# At least this many snapshots are kept, because the newest may turn out to be unreadable.
SNAPSHOTS_KEPT: Final = 2


FORMAT: Final = 1
SUFFIX: Final = ".wal"
_HEX_DIGITS: Final = 16
# `tuple.__new__` builds a NamedTuple twice as fast as the class's own constructor.
_new_tuple: Final = tuple.__new__


class RecordKind(IntEnum):
    """The kinds of log record; the numbers differ from those of snapshots and backups."""

    HEAD = 1
    STATE = 2
    ENTRIES = 3
    SNAPSHOT = 4


class Identity(NamedTuple):
    """The member and cluster that a data directory belongs to."""

    member_id: int
    cluster_id: int


class SegmentHead(NamedTuple):
    """The first record of a segment: all that is needed to begin reading there."""

    identity: Identity
    sequence: int
    prior_chain: int
    prior_index: int
    prior_term: int
    state: HardState
    snapshots: tuple[SnapshotMeta, ...]  # oldest first


class SnapshotRecord(NamedTuple):
    meta: SnapshotMeta
    adopted: bool


class SegmentName(NamedTuple):
    """The sequence number and first index in a segment's file name."""

    sequence: int
    first_index: int

    def file_name(self) -> str:
        return f"{self.sequence:016x}-{self.first_index:016x}{SUFFIX}"


def parse_hex_pair(name: str, suffix: str) -> tuple[int, int] | None:
    """Parse the two numbers of `<16 hex>-<16 hex><suffix>`; None for any other name."""
    if not name.endswith(suffix):
        return None
    left, dash, right = name[: -len(suffix)].partition("-")
    if not dash or len(left) != _HEX_DIGITS or len(right) != _HEX_DIGITS:
        return None
    if not set(left + right) <= set("0123456789abcdef"):
        return None
    return int(left, 16), int(right, 16)


def segment_names(names: Iterable[str]) -> list[SegmentName]:
    """The segments among the names of a directory, in their order."""
    pairs = [parse_hex_pair(name, SUFFIX) for name in names]
    return sorted(SegmentName(*pair) for pair in pairs if pair is not None)


# --- payloads --------------------------------------------------------------------------


def encode_meta(meta: SnapshotMeta) -> tuple[object, ...]:
    """Convert a snapshot's metadata to a tuple for msgpack."""
    return (meta.index, meta.term, meta.membership.voters, meta.membership.learners)


def decode_meta(fields: object) -> SnapshotMeta:
    """Invert `encode_meta`; raises ValueError or TypeError for anything else."""
    index, term, voters, learners = cast("list[object]", fields)
    membership = Membership(_non_negative_ints(voters), _non_negative_ints(learners))
    return SnapshotMeta(_non_negative_int(index), _non_negative_int(term), membership)


def encode_head(head: SegmentHead) -> bytes:
    """Encode the payload of a HEAD record."""
    fields = (
        FORMAT,
        *head.identity,
        head.sequence,
        head.prior_chain,
        head.prior_index,
        head.prior_term,
        *head.state,
        [encode_meta(meta) for meta in head.snapshots],
    )
    return cast(bytes, msgpack.packb(fields))


def decode_head(payload: Payload) -> SegmentHead:
    """Invert `encode_head`; raises ValueError or TypeError for any other format."""
    fields = unpack(payload)
    if not fields or fields[0] != FORMAT:
        raise ValueError(f"format {fields[:1]}; this version reads {FORMAT}")
    *numbers, snapshots = fields
    _, member, cluster, sequence, chain, index, log_term, *state = map(_non_negative_int, numbers)
    term, vote, commit = state
    metas = tuple(decode_meta(meta) for meta in cast("list[object]", snapshots))
    identity = Identity(member, cluster)
    return SegmentHead(
        identity, sequence, chain, index, log_term, HardState(term, vote, commit), metas
    )


def decode_state(fields: list[object]) -> HardState:
    """Decode the hard state with which every record but HEAD begins."""
    return HardState(
        _non_negative_int(fields[0]), _non_negative_int(fields[1]), _non_negative_int(fields[2])
    )


def decode_entries(fields: list[object]) -> list[Entry]:
    """Decode the entries of an ENTRIES record; the checksum makes type checks needless."""
    rows = cast("list[list[Any]]", fields[3])
    if set(map(len, rows)) - {len(Entry._fields)}:
        raise TypeError("an entry has the wrong number of fields")
    return [_new_tuple(Entry, row) for row in rows]


def decode_snapshot(fields: list[object]) -> SnapshotRecord:
    return SnapshotRecord(decode_meta(fields[3]), fields[4] is True)


def unpack(payload: Payload) -> list[object]:
    """Decode a payload; raises ValueError or TypeError unless it is a list."""
    fields = msgpack.unpackb(payload, strict_map_key=True)
    if not isinstance(fields, list):
        raise TypeError("payload is not an array")
    return fields


def _non_negative_int(value: object) -> int:
    if type(value) is not int or value < 0:
        raise TypeError(f"expected a number, got {value!r}")
    return value


def _non_negative_ints(value: object) -> tuple[int, ...]:
    return tuple(_non_negative_int(item) for item in cast("list[object]", value))


def _packer() -> Callable[[object], bytes]:
    return cast("Callable[[object], bytes]", msgpack.Packer().pack)


def _batches(entries: Sequence[Entry]) -> Iterator[list[Entry]]:
    """Split entries into consecutive groups that fit into one record each."""
    batch: list[Entry] = []
    size = 0
    for entry in entries:
        batch.append(entry)
        size += len(entry.data) + ENTRY_OVERHEAD_BYTES
        if size >= MAX_FRAME_BYTES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


# --- the writer ------------------------------------------------------------------------


class Wal:
    """The end of the log, open for appending. One thread at a time."""

    __slots__ = (
        "_cut_at_bytes",
        "_directory",
        "_pending_steps",
        "_failure_reason",
        "_files",
        "_framer",
        "_handle",
        "_preallocated_bytes",
        "_name",
        "_pack",
        "_recent_bytes",
        "_recent_records",
        "_segment_bytes",
        "_state_unwritten",
        "identity",
        "last_index",
        "last_term",
        "snapshots",
        "state",
    )

    def __init__(
        self,
        files: Files,
        directory: str,
        head: SegmentHead,
        *,
        name: SegmentName,
        handle: int,
        framer: Framer,
        segment_bytes: int = WAL_SEGMENT_BYTES,
    ) -> None:
        """Continue a segment; `head` describes the log as it is now, not as the segment began."""
        self.identity = head.identity
        self.last_index = head.prior_index
        self.last_term = head.prior_term
        self.state = head.state
        self.snapshots = list(head.snapshots)
        self._files = files
        self._directory = directory
        self._name = name
        self._handle = handle
        self._framer = framer
        self._segment_bytes = segment_bytes
        self._cut_at_bytes = segment_bytes
        self._preallocated_bytes = 0  # the file's preallocated length
        self._recent_bytes = self._recent_records = 0  # since the last preallocation
        # `_state_unwritten` is True while the hard state waits to be written with the next record.
        self._state_unwritten = False
        # To run before the next record, after a full disk.
        self._pending_steps: list[Callable[[], None]] = []
        self._failure_reason = ""
        self._pack = _packer()

    @classmethod
    def begin(
        cls,
        files: Files,
        directory: str,
        identity: Identity,
        state: HardState,
        entries: Sequence[Entry],
        segment_bytes: int = WAL_SEGMENT_BYTES,
        *,
        snapshot: SnapshotMeta | None = None,
    ) -> Wal:
        """Create the first segment of a log, with its state and entries, in one durable step.

        A log that begins after a `snapshot`, whose file is durable already, looks as if an earlier
        segment had been purged.
        """
        head = SegmentHead(identity, 0, 0, 0, 0, HardState(0, 0, 0), ())
        # As in etcd, the first segment's name has index 0, although the first entry has index 1.
        name = SegmentName(0, 0)
        if snapshot is not None:
            index, term = snapshot.index, snapshot.term
            prior_state = HardState(term, 0, index)
            head = SegmentHead(identity, 1, 0, index, term, prior_state, (snapshot,))
            name = SegmentName(1, index + 1)

        framer = Framer()
        content = [framer.frame(RecordKind.HEAD, head.prior_index + 1, encode_head(head))]
        for batch in _batches(entries):
            # A commit beyond the end of a record would make a file that ends there unreadable.
            commit = min(state.commit, batch[-1].index)
            payload = msgpack.packb((state.term, state.vote, commit, batch))
            content.append(framer.frame(RecordKind.ENTRIES, batch[0].index, payload))
        if not entries:
            payload = msgpack.packb(tuple(state))
            content.append(framer.frame(RecordKind.STATE, head.prior_index + 1, payload))
        handle = write_atomically(files, directory, name.file_name(), b"".join(content))

        now = head._replace(state=state)
        if entries:
            now = now._replace(prior_index=entries[-1].index, prior_term=entries[-1].term)
        return cls(
            files,
            directory,
            now,
            name=name,
            handle=handle,
            framer=framer,
            segment_bytes=segment_bytes,
        )

    @property
    def segment(self) -> SegmentName:
        """The segment being written."""
        return self._name

    @property
    def path(self) -> str:
        return f"{self._directory}/{self._name.file_name()}"

    @property
    def handle(self) -> int:
        """The handle of the open segment; negative once the log is closed."""
        return self._handle

    def save(self, state: HardState | None, entries: Sequence[Entry], sync: bool) -> None:
        """Append a batch; durable on return, unless it is a mere state with `sync` False.

        Raises DiskFull (nothing has changed) or DiskFailed (nothing may be done any more).
        """
        if state is None:
            state = self.state
        if not entries:
            if not sync:
                if state != self.state:
                    self.state = state
                    self._state_unwritten = True
                return
            self._put_state(state)
            return

        first = entries[0][1]
        last = entries[-1][1]
        if last - first + 1 != len(entries) or not self.state[2] < first <= self.last_index + 1:
            raise ValueError(
                f"entries {first}..{last} ({len(entries)}) do not follow log end"
                f" {self.last_index}, commit {self.state[2]}"
            )

        # A commit index beyond the log would make the log unreadable. Such an index stems from a
        # received snapshot, and is saved when that snapshot is adopted.
        commit = state[2] if state[2] <= last else last
        payload = self._pack((state[0], state[1], commit, entries))
        if len(payload) > PACKER_BYTES:
            self._pack = _packer()
        if len(payload) > WAL_RECORD_BYTES:
            self._save_in_halves(state, entries)
            return

        self._append(RecordKind.ENTRIES, first, payload)
        self.last_index = last
        self.last_term = entries[-1][0]
        self.state = state
        self._state_unwritten = False
        if self._framer.offset >= self._cut_at_bytes:
            self._cut_if_possible()

    def record_snapshot(self, meta: SnapshotMeta, adopted: bool) -> None:
        """Note durably that the file of this snapshot is durable; if adopted, drop the log."""
        state = self.state
        if adopted:
            state = adopted_state(state, meta)
        commit = min(state.commit, meta.index if adopted else self.last_index)
        payload = self._pack((state.term, state.vote, commit, encode_meta(meta), adopted))
        self._append(RecordKind.SNAPSHOT, self.last_index + 1, payload)
        self.state = state
        self._state_unwritten = False
        if adopted:
            self.last_index = meta.index
            self.last_term = meta.term
        if meta not in self.snapshots:
            self.snapshots = [*self.snapshots, meta][-SNAPSHOTS_KEPT:]

    def cut(self) -> None:
        """Begin a new segment. After DiskFull the log continues in the old one or the new one."""
        name = SegmentName(self._name.sequence + 1, self.last_index + 1)
        state = self.state._replace(commit=min(self.state.commit, self.last_index))
        head = SegmentHead(
            self.identity,
            name.sequence,
            self._framer.chain,
            self.last_index,
            self.last_term,
            state,
            tuple(self.snapshots),
        )
        framer = Framer()
        content = framer.frame(RecordKind.HEAD, name.first_index, encode_head(head))
        self._switch_to(name, content)
        self._framer = framer
        self._cut_at_bytes = self._segment_bytes
        self._state_unwritten = False
        self._run_pending_steps()

    def reject_writes(self, reason: str) -> DiskFailed:
        """Reject all further writes. Returns the error to raise."""
        self._failure_reason = reason
        return DiskFailed(reason)

    def close(self) -> None:
        """Write the waiting hard state, if that is possible, and close the file."""
        if self._handle < 0:
            return
        try:
            if self._state_unwritten and not self._failure_reason:
                self._put_state(self.state)
        except DiskFull:
            # Losing the waiting hard state is harmless: `save` never promised to make it durable.
            pass
        finally:
            if not self._failure_reason:
                self._failure_reason = f"{self.path}: closed"
                # Truncate only if this writer may have left bytes after the last record.
                if self._preallocated_bytes or self._pending_steps:
                    self._truncate_preallocation()
            handle, self._handle = self._handle, -1
            self._files.close(handle)

    def _put_state(self, state: HardState) -> None:
        commit = min(state.commit, self.last_index)
        payload = self._pack((state.term, state.vote, commit))
        self._append(RecordKind.STATE, self.last_index + 1, payload)
        self.state = state
        self._state_unwritten = False

    def _save_in_halves(self, state: HardState, entries: Sequence[Entry]) -> None:
        """Save a batch above the record limit; each half is durable before the next is written."""
        if len(entries) == 1:
            raise ValueError(f"entry {entries[0].index} exceeds the record size limit")
        half = len(entries) // 2
        self.save(state._replace(commit=self.state.commit), entries[:half], True)
        self.save(state, entries[half:], True)

    def _append(self, kind: int, index: int, payload: bytes) -> None:
        """Append one record, with one write and one sync."""
        if self._failure_reason:
            raise DiskFailed(self._failure_reason)
        if self._pending_steps:
            self._run_pending_steps()

        framer = self._framer
        chain = framer.chain
        offset = framer.offset
        data = framer.frame(kind, index, payload)
        try:
            written = self._files.write(self._handle, data)
            if written != len(data):
                write_all(self._files, self._handle, data[written:])
        except OSError as error:
            framer.chain = chain
            self._undo_write(offset, error)
        self._recent_bytes += len(data)
        self._recent_records += 1
        if framer.offset > self._preallocated_bytes:
            self._preallocate(len(data))

        try:
            self._files.sync(self._handle)
        except OSError as error:
            framer.chain = chain
            self._pending_steps.append(self._replace_file)
            self._undo_write(offset, error)

    def _preallocate(self, record_bytes: int) -> None:
        """Extend the file beyond the last record. Most of the file remains records, so that readers
        see few zeros and its size stays meaningful.
        """
        mean_bytes = min(self._recent_bytes // self._recent_records, LARGE_RECORD_BYTES)
        self._recent_bytes = self._recent_records = 0
        if self._segment_bytes < WAL_PREALLOCATE_BYTES:
            return  # the segment is too small to benefit
        limit = WAL_PREALLOCATE_BYTES if record_bytes < LARGE_RECORD_BYTES else PAGE_BYTES
        ahead = min(self._framer.offset // 2, limit)
        self._preallocated_bytes = self._framer.offset + ahead
        # Preallocation is optional. If it fails, each record extends the file.
        with suppress(OSError):
            self._files.extend_to(self._handle, self._preallocated_bytes, mean_bytes)

    def _truncate_preallocation(self) -> None:
        """Truncate the preallocated zeros; a failure is harmless."""
        with suppress(OSError):
            self._files.truncate(self._handle, self._framer.offset)

    def _undo_write(self, offset: int, error: OSError) -> None:
        """Remove a failed record, at once if possible, and raise the error."""
        failure = disk_error(self.path, error)
        if not isinstance(failure, DiskFull):
            raise self._fail(error) from error
        self._framer.offset = offset
        self._pending_steps.insert(0, self._truncate_tail)
        with suppress(DiskFull):
            self._run_pending_steps()
        raise failure from error

    def _run_pending_steps(self) -> None:
        """Run the steps required before the next record. After DiskFull they remain pending."""
        while self._pending_steps:
            step = self._pending_steps.pop(0)
            try:
                step()
            except OSError as error:
                self._pending_steps.insert(0, step)
                failure = disk_error(self.path, error)
                raise (failure if isinstance(failure, DiskFull) else self._fail(error)) from error
            except DiskFull:
                self._pending_steps.insert(0, step)
                raise

    def _truncate_tail(self) -> None:
        """End the file after the last good record, so that nothing else shares the next sync."""
        self._preallocated_bytes = 0
        self._files.truncate(self._handle, self._framer.offset)
        self._files.sync(self._handle)

    def _sync_directory(self) -> None:
        self._files.sync_dir(self._directory)

    def _replace_file(self) -> None:
        """Continue in a new file. A small segment is replaced by a copy, or else each attempt on a
        full disk would take space for another segment.
        """
        if self._framer.offset > SMALL_SEGMENT_BYTES:
            self.cut()
        else:
            content = self._files.read(self.path)[: self._framer.offset]
            self._switch_to(self._name, content)

    def _switch_to(self, name: SegmentName, content: bytes) -> None:
        """Open a new file; its name is durable after the next `_run_pending_steps`."""
        # Check now whether the old file was removed, because later checks see only the new file.
        if self._files.is_gone(self.path, self._handle):
            raise self.reject_writes(file_gone(self.path))
        try:
            handle = write_atomically(
                self._files, self._directory, name.file_name(), content, sync_directory=False
            )
        except DiskFailed as error:
            self._failure_reason = str(error)
            raise
        self._truncate_preallocation()
        self._preallocated_bytes = 0
        old, self._handle, self._name = self._handle, handle, name
        self._pending_steps.append(self._sync_directory)
        # A failure to close the old file is harmless, because all of its records were synced.
        with suppress(OSError):
            self._files.close(old)

    def _cut_if_possible(self) -> None:
        """Begin a new segment; on a full disk, let this one grow and retry later.

        The caller's record is already durable, so DiskFull must not reach the caller.
        """
        try:
            self.cut()
        except DiskFull:
            retry_at_bytes = self._framer.offset + self._segment_bytes // 64
            self._cut_at_bytes = max(retry_at_bytes, self._cut_at_bytes)

    def _fail(self, error: OSError) -> DiskFailed:
        return self.reject_writes(f"{self.path}: {error.strerror or error}")


def adopted_state(state: HardState, meta: SnapshotMeta) -> HardState:
    """Return the hard state after a snapshot has replaced the log.

    Term and commit are at least the snapshot's. In a term that is new to it, the member has not
    voted.
    """
    if meta.term > state.term:
        state = HardState(meta.term, 0, state.commit)
    return state._replace(commit=max(state.commit, meta.index))
