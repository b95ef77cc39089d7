"""Makes a server hold a file's keys, for `import-json` and `load`.

It reads the server's keys before the first write, so a rejected import changes nothing. Keys are
deleted after the writes, so that a reader of a renamed setting always finds one of its names.
"""

import asyncio
import contextlib
import re
import sys
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from kvraft.client.client import Client
from kvraft.client.errors import ClientError
from kvraft.client.tree import is_within
from kvraft_cli.extra_command import (
    EXIT_DIFFERENT,
    CommandFailed,
    Parser,
    Settings,
    add_switch,
    describe_error,
    format_value,
    global_login,
    open_bulk_writer,
    plural,
    print_line,
)
from kvraft_cli.mirror import store_io
from kvraft_cli.mirror.importer import Importer, MissingKey
from kvraft_cli.mirror.status import describe_file_above
from kvraft_cli.mirror.tree import Entry, Tree, is_hidden, parents_of, sort_key
from kvraft_cli.terminal import Progress
lazy from kvraft_cli.context import Context

# The default of --concurrency. It is high, because concurrent writes share fsyncs.
DEFAULT_CONCURRENCY: Final = 128
# This is the name of a list's item. In-order keys differ by their leading zeros.
_ITEM_NAME: Final = re.compile("0|[1-9][0-9]*")


def add_import_switches(parser: Parser) -> None:
    add_switch(parser, "--delete", "also delete the keys below the file's key that it lacks")
    add_switch(parser, "--dry-run", "print the old and new values without changing anything")
    add_switch(parser, "-q --quiet", "print only errors")


def is_listed(key: str, root: str) -> bool:
    return is_within(key, root) and not is_hidden(key, root)


class TreeImport:
    """One import. The listings of `roots` cover its keys, and --delete applies to the first."""

    def __init__(
        self, name: str, context: Context, settings: Settings, client: Client, roots: Sequence[str]
    ) -> None:
        self._program = f"kvraftctl {name}"
        self._context = context
        self._settings = settings
        self._client = client
        self._roots = roots
        self._wanted: Tree = {}
        self._expired: Collection[str] = ()
        self._lists: Collection[str] = ()
        # What the server holds under the wanted keys: values, and None for directories.
        self._existing: dict[str, str | None] = {}
        # The keys with the right value that expire on only one side.
        self._other_ttls: set[str] = set()
        self._extra: Tree = {}  # the keys to delete

    async def run(
        self, wanted: Tree, expired: Collection[str] = (), lists: Collection[str] = ()
    ) -> int:
        """Import the keys, and return the exit code. `expired` keys are left as they are.

        Each directory in `lists` is one value, so its items are replaced even without --delete.
        """
        settings = self._settings
        self._wanted, self._expired, self._lists = wanted, expired, lists
        await self._read_server()
        conflicts = [key for key, value in self._existing.items() if value != wanted[key].value]
        self._check_conflicts(conflicts)
        if self._other_ttls and settings.overwrite and not settings.quiet:
            self._say(
                f"warning: the TTL of {plural(len(self._other_ttls), 'key')} differs from the "
                f"file, and stays (first: {min(self._other_ttls)}); change it with "
                "`kvraftctl update` or `updatedir`"
            )
        blocked = await self._drop_blocked_keys()
        code = EXIT_DIFFERENT if blocked and not settings.if_absent else 0
        if settings.dry_run:
            self._show_plan()
            return code
        if (importer := await self._write()) is None:
            return EXIT_DIFFERENT
        unchanged = len(self._existing) - len(conflicts)
        kept = blocked + (len(conflicts) if settings.if_absent else 0)
        await self._read_server()
        return self._report(importer, unchanged, kept) or code

    def _say(self, text: str) -> None:
        print_line(self._context.stderr, text)

    async def _read_server(self) -> None:
        self._existing, self._other_ttls, self._extra = {}, set(), {}
        for root in self._roots:
            await store_io.as_permitted(
                lambda path: store_io.scan(self._client, path, time.monotonic, lambda: self._take),
                root,
            )
        if self._extra:
            # A file need not list the directories of its keys.
            for key in (*self._wanted, *self._expired):
                for kept in (key, *parents_of(key)):
                    self._extra.pop(kept, None)

    def _take(self, entries: Iterable[tuple[str, Entry]]) -> None:
        for key, entry in entries:
            if (imported := self._wanted.get(key)) is not None:
                is_equal = entry.value == imported.value
                # Equal values are kept once.
                self._existing[key] = imported.value if is_equal else entry.value
                if is_equal and (entry.expires_at is None) != (imported.expires_at is None):
                    self._other_ttls.add(key)
            elif key == self._roots[0]:
                if entry.expires_at is not None:
                    self._other_ttls.add(key)
            elif self._is_replaced(key) and not self._is_skipped(key):
                self._extra[key] = entry

    def _is_replaced(self, key: str) -> bool:
        """Whether the key must go if the file lacks it: with --delete, or within a list's item."""
        if not is_listed(key, self._roots[0]):
            return False
        return self._settings.delete or any(
            _ITEM_NAME.fullmatch(key[len(parent) + 1 :].partition("/")[0])
            for parent in parents_of(key)
            if parent in self._lists
        )

    def _is_skipped(self, key: str) -> bool:
        """Whether the key is in a directory that stays, although the file has a value there."""
        return any(not self._wanted.get(p, Entry(None)).is_dir for p in parents_of(key))

    def _check_conflicts(self, conflicts: Sequence[str]) -> None:
        """Raise CommandFailed if wanted keys have other values that may not be replaced."""
        if not conflicts or self._settings.if_absent:
            return
        if not self._settings.overwrite:
            raise CommandFailed(
                f"cannot import: the server has a different value for "
                f"{plural(len(conflicts), 'key')} (first: {min(conflicts)}); pass --overwrite or "
                "--if-absent (nothing was written)"
            )
        for key in conflicts:
            if self._existing[key] is None:
                raise CommandFailed(
                    f"{key} is a directory on the server, but a value in the file; "
                    f"remove it first: kvraftctl rm --recursive {key}"
                )

    async def _drop_blocked_keys(self) -> int:
        """Give up the keys below a file that stands in the way of the root; return their number."""
        root, wanted = self._roots[0], self._wanted
        top = next((key for key in wanted if is_within(key, root)), None)
        if top and top not in self._existing:
            if file := await store_io.file_above(self._client, top):
                self._say(f"not imported: {root}: {describe_file_above(file)}")
                self._wanted = {key: wanted[key] for key in wanted if not is_within(key, file)}
        return len(wanted) - len(self._wanted)

    def _missing_keys(self) -> Iterator[MissingKey]:
        """Yield the keys to write. --if-absent skips keys with other values, and all below them."""
        kept: set[str] = set()
        for key, entry in self._wanted.items():
            exists = key in self._existing
            if exists and self._existing[key] == entry.value:
                continue
            if self._settings.if_absent and exists:
                kept.add(key)
            elif not (kept and any(parent in kept for parent in parents_of(key))):
                yield MissingKey(key, entry, overwrite=exists)

    def _show_plan(self) -> None:
        write, count = self._context.stdout.write, 0
        for key, entry, exists in self._missing_keys():
            old = f"{_quoted(self._existing[key])} -> " if exists else ""
            write(f"{'replace' if exists else 'create'} {key} {old}{_quoted(entry.value)}\n")
            count += 1
        for key in sorted(self._extra, key=sort_key):
            write(f"delete {key} {_quoted(self._extra[key].value)}\n")
        deleted = (
            f", and {len(self._extra)} deleted" if self._settings.delete or self._extra else ""
        )
        write(f"dry run: {plural(count, 'key')} would be written{deleted}\n")

    async def _write(self) -> Importer | None:
        """Write and delete the keys; None if that has failed, and was reported."""
        context, settings, extra = self._context, self._settings, self._extra
        count = sum(1 for _ in self._missing_keys())
        async with open_bulk_writer(self._client, global_login(context)) as bulk_writer:
            importer = Importer(self._client, bulk_writer, time.monotonic)
            try:
                with contextlib.closing(Progress(context, settings.quiet)) as progress:
                    await importer.run(
                        self._missing_keys(),
                        settings.concurrency,
                        lambda done: progress("importing", done, count),
                    )
                    await importer.delete(
                        extra,
                        settings.concurrency,
                        lambda done: progress("deleting", done, len(extra)),
                    )
            except asyncio.CancelledError:
                self._report_interruption(importer, count)
                raise
            except ExceptionGroup as group:
                if not isinstance(error := group.exceptions[0], ClientError):
                    raise
                self._report_interruption(importer, count)
                self._say(f"{self._program}: {describe_error(error)}")
                return None
        return importer

    def _report_interruption(self, importer: Importer, count: int) -> None:
        deleted = f", {importer.deleted} deleted" if self._settings.delete or self._extra else ""
        self._say(
            f"{self._program}: interrupted: {importer.written} of {count} keys written{deleted}; "
            "run the same command again to resume"
        )

    def _report(self, importer: Importer, unchanged: int, kept: int) -> int:
        """Compare the server's keys with the file once more, and print the result."""
        now, skipped = time.monotonic(), set(importer.skipped)
        lost = [
            key
            for key, entry, _ in self._missing_keys()
            if (entry.expires_at or now + 1) > now and key not in skipped
        ]
        # A directory remains if it has hidden keys, which are not the file's. A listing shows
        # U+FFFD for bytes that are not UTF-8, so the deletion of such a name has missed.
        left = [key for key, entry in self._extra.items() if not entry.is_dir or "\ufffd" in key]
        parts = [f"{plural(importer.written, 'key')} written"]
        for count, text in (
            (importer.deleted, "deleted"),
            (unchanged + importer.existing, "already present"),
            (kept, "skipped"),
            (len(self._expired), "expired since the export"),
            (len(importer.skipped), "changed by another client"),
            (len(left), "still present"),
            (len(lost), "not found afterwards"),
        ):
            if count:
                parts.append(f"{count} {text}")
        mismatched = [*([] if self._settings.if_absent else importer.skipped), *lost, *left]
        if mismatched or not self._settings.quiet:
            self._say("imported: " + ", ".join(parts))
        if mismatched:
            key = mismatched[0]
            cause = (
                "another client is writing to it; stop that client and run the same command again"
            )
            if key in left and "\ufffd" in key:
                cause = "its name is not UTF-8; pass its exact bytes to kvraftctl rm --recursive"
            self._say(f"{self._program}: {key} differs from the file: {cause}")
        return EXIT_DIFFERENT if mismatched else 0


def _quoted(value: str | None) -> str:
    """Quote a whole value, because two values may differ only at their ends."""
    return format_value(value, limit=sys.maxsize)
