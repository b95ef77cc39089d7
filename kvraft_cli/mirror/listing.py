"""A recursive listing as entries or as lines of an export, made while it arrives.

Pure: no clock, no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvraft_cli.json_stream import CLOSES, Reader, unescape
from kvraft_cli.mirror.export_file import KeyRecord
from kvraft_cli.mirror.tree import Entry


class Listing(Reader):
    """One answer as entries, each directory before its content, without the root."""

    def __init__(self) -> None:
        super().__init__()
        self._first_piece_s: float | None = None  # when the first piece came

    def entries(self, data: bytes, now: float) -> list[tuple[str, Entry]]:
        """The entries that are complete with this piece, which has come `now`.

        TTLs count from the first piece: the server has looked at its clock before that, and a long
        answer may take longer than many a key lives.
        """
        if self._first_piece_s is None:
            self._first_piece_s = now
        first_piece_s = self._first_piece_s
        entries: list[tuple[str, Entry]] = []
        for key, value, directory, expiration, ttl, _, modified, _ in self.feed(data):
            if key:
                expires_at = None
                if expiration is not None:
                    expires_at = first_piece_s + max(0, int(ttl or 0))
                text = None if directory else unescape(value or "")
                entries.append((unescape(key), Entry(text, expires_at, int(modified or 0))))
        return entries


class RecordListing(Reader):
    """One answer as lines of an export, each directory behind its content, without the root."""

    def __init__(self) -> None:
        super().__init__()
        self._open: list[KeyRecord | None] = []  # directories whose content is being read

    def records(self, data: bytes) -> Iterator[KeyRecord]:
        for key, value, directory, expiration, ttl, nodes, modified, created in self.feed(data):
            modified_index = int(modified or 0)
            created_index = modified_index if created == modified else int(created or 0)
            if nodes == CLOSES:  # only now it tells the indices of the directory
                opened = self._open.pop()
                if opened is not None:
                    yield opened._replace(
                        modified_index=modified_index, created_index=created_index
                    )
                continue
            record = None
            if key:
                text = None if directory else unescape(value or "")
                ttl_s = None if expiration is None else int(ttl or 0)
                record = KeyRecord(
                    unescape(key), text, ttl_s, expiration, modified_index, created_index
                )
            if nodes:
                self._open.append(record)
            elif record is not None:
                yield record
