"""Steps at the target that may be repeated after any outcome.

They raise the errors of the client, except a refusal that means "already so".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TypeAlias

from kvraft.client.client import Client
from kvraft.client.errors import KeyNotFound, NotADirectory, NotAFile
from kvraft.client.model import KeyNode
from kvraft.client.operations import KeyOperations
from kvraft_cli.json_stream import CLOSES, NotStreamable, Reader, unescape
from kvraft_cli.mirror.export_file import KeyRecord
from kvraft_cli.mirror.tree import Entry, Tree, flatten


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


Take: TypeAlias = Callable[[Iterable[tuple[str, Entry]]], None]


async def write(server: KeyOperations, key: str, entry: Entry, ttl_s: int | None) -> None:
    """Make the key what the entry says. A file gives way to a directory, but not the reverse.

    Raises NotAFile where a directory stands in place of a file, NotADirectory where a file stands
    in place of a directory above the key.
    """
    if entry.value is not None:
        await server.set(key, entry.value, ttl=ttl_s)
        return
    try:
        await server.set_dir(key, ttl=ttl_s)
    except NotAFile:  # it is a directory already, and keeps its content
        await server.update_dir(key, ttl=ttl_s)


async def retime(server: KeyOperations, key: str, entry: Entry, ttl_s: int | None) -> None:
    """Let the key expire when the entry says. This is an event only if it becomes permanent."""
    if ttl_s is None:
        await write(server, key, entry, None)
        return
    try:
        await server.refresh(key, ttl_s)
    except KeyNotFound:  # it has expired meanwhile
        await write(server, key, entry, ttl_s)


async def remove(server: KeyOperations, key: str) -> None:
    try:
        await server.delete(key, recursive=True)
    except (KeyNotFound, NotADirectory):
        pass


async def scan(
    server: KeyOperations, key: str, clock: Callable[[], float], begin: Callable[[], Take]
) -> int:
    """Hand over all entries at and below the key, as a majority agrees, while they arrive.

    Returns the index of that state. `begin` makes the function that takes the entries. It is called
    anew if an answer breaks off, and the entries before are void then.
    """
    if isinstance(server, Client):
        listing = Listing()

        def receiver() -> Callable[[bytes], None]:
            nonlocal listing
            listing, take = Listing(), begin()
            return lambda data: take(listing.entries(data, clock()))

        try:
            index = await server.scan(key, receiver)
            listing.end()
            return index
        except (KeyNotFound, NotADirectory) as error:
            return error.index
        except NotStreamable:
            pass  # it has to be read as a whole
    node, index = await read(server, key)
    if node is not None:
        begin()(flatten(node, clock()).items())
    return index


async def read_tree(
    server: KeyOperations, key: str, clock: Callable[[], float], tree: Tree, like: Tree
) -> int:
    """Read the server's tree at and below the key into `tree`. Returns the index of that state.

    Equal entries are shared with `like`: a copy of a large tree needs little memory.
    """

    def begin() -> Take:
        tree.clear()
        return take

    def take(entries: Iterable[tuple[str, Entry]]) -> None:
        for name, entry in entries:
            known = like.get(name)
            if known is not None and known.value == entry.value:
                # The index may be another one, which matters only for what expires.
                if known.expires_at is None and entry.expires_at is None:
                    entry = known
            tree[name] = entry

    return await scan(server, key, clock, begin)


async def read(server: KeyOperations, key: str) -> tuple[KeyNode | None, int]:
    """The key with all below it, as a majority agrees, or None; and the index of that state."""
    try:
        result = await server.get(key, recursive=True, quorum=True)
    except (KeyNotFound, NotADirectory) as error:
        return None, error.index
    return result.node, result.etcd_index
