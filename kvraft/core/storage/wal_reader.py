"""Reads entries back from the write-ahead log of a running member, while it is being written.

The reader returns entries in the order in which they were written, including those that were
replaced later; `raft/backlog.py` selects the right ones. It keeps no file open between two reads,
so it needs no cleanup. Its caller keeps the entries that it still needs from being purged; the
segment that it has just finished may be purged between two reads.
"""

from itertools import islice
from typing import Final

from kvraft.core.raft.entry import Entry
from kvraft.core.storage import wal
from kvraft.core.storage.advice import DAMAGED
from kvraft.core.storage.record import Unframer
from kvraft.core.storage.recover import first_needed_segment, read_block
from kvraft.errors import Corrupt
from kvraft.lib.files import Files, unreadable_error

# One read takes up to this many bytes, or a single larger record. That is more than clients usually
# write in one event loop iteration, so the reader can catch up.
READ_BYTES: Final = 4 << 20
# One read decodes at most this many records, because decoding many small records holds the GIL.
READ_RECORDS: Final = 2048


class WalReader:
    """A position in the write-ahead log. One thread at a time."""

    def __init__(self, files: Files, directory: str, first: int) -> None:
        """Start at the segment in which entry `first` can have been written at the earliest."""
        self._files = files
        self._directory = directory
        self._first = first
        self._segment: wal.SegmentName | None = None
        self._unframer = Unframer()

    def read(self) -> list[Entry]:
        """Return the entries of the next records, maybe none.

        Call it only for an entry that is durable: the end of the log raises Corrupt, as does a
        file that cannot be read.
        """
        try:
            while self._segment is None or (entries := self._read_segment(self._segment)) is None:
                self._segment, self._unframer = self._next_segment(), Unframer()
        except OSError as error:
            raise unreadable_error(self._directory, error, DAMAGED) from error
        return entries

    def _next_segment(self) -> wal.SegmentName:
        names = wal.segment_names(self._files.list_dir(self._directory))
        if self._segment is None:
            position = first_needed_segment(names, self._first - 1)
            if position < 0:
                raise Corrupt(self._directory, 0, f"entry {self._first} is missing", DAMAGED)
            return names[position]
        if names and names[0].sequence > self._segment.sequence:  # it has been purged
            return names[0]
        for name in names:
            if name.sequence == self._segment.sequence + 1:
                return name
        path = f"{self._directory}/{self._segment.file_name()}"
        raise Corrupt(path, self._unframer.offset, "the log ends too early", DAMAGED)

    def _read_segment(self, name: wal.SegmentName) -> list[Entry] | None:
        """Decode the next records of a segment; None if it has no further valid one."""
        unframer, start = self._unframer, self._unframer.offset
        path = f"{self._directory}/{name.file_name()}"
        try:
            data = read_block(self._files, path, unframer, READ_BYTES)
        except FileNotFoundError:
            return None
        entries: list[Entry] = []
        for record in islice(unframer.records(data, wal.WAL_RECORD_BYTES), READ_RECORDS):
            if record.kind == wal.RecordKind.ENTRIES:
                entries += wal.decode_entries(wal.unpack(record.payload))
        return entries if unframer.offset > start else None
