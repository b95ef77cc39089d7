"""`export`: a part of the key space as a file that `import-json` reads.

One linearizable read shows the keys at one index. The file is written atomically.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Final

from kvraft import __version__
from kvraft.client.client import Client
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.lib.output_file import OutputError, OutputFile
from kvraft_cli.extra_command import (
    CommandFailed,
    Parser,
    Settings,
    add_hidden,
    add_switch,
    add_value,
    connect,
    parse_key,
    plural,
    print_line,
)
from kvraft_cli.json_stream import NotStreamable
from kvraft_cli.mirror.export_file import ExportHeader, KeyRecord, encode, records_of, sort_records
from kvraft_cli.mirror.hidden_keys import find_hidden
from kvraft_cli.mirror.status import omitted_data
from kvraft_cli.mirror.store_io import RecordListing, as_permitted
from kvraft_cli.mirror.tree import REPLACEMENT_CHAR
from kvraft_cli.terminal import Progress
lazy from kvraft_cli.context import Context

EPILOG: Final = """\
The file has a header line, one JSON line per key, and an end line with a count and a digest. Its
mode is 0600, because values may be secrets. Hidden keys (a path component begins with `_`) cannot
be listed. Those of fleet, locks, elections and discovery are included; add others with --hidden.
Users and roles are not exported.

examples:
  kvraftctl export -o etcd.json                        all keys
  kvraftctl export /config -o config.json              the keys below /config
  kvraftctl export --hidden /_private -o all.json      also a hidden key
  kvraftctl export | gzip > etcd.json.gz               to stdout

exit codes: 0 success; 2 invalid arguments, unreachable server, or write error (no file is left)
"""


def add_arguments(parser: Parser) -> None:
    parser.add_argument(
        "key",
        nargs="?",
        default="/",
        type=parse_key,
        help="key or directory to export (default: /)",
    )
    add_value(parser, "-o --output", "FILE", "output file (default: - for stdout)", default="-")
    add_hidden(parser, "also export this hidden key and its subtree; can be repeated")
    add_switch(parser, "-q --quiet", "print only errors")


async def run(context: Context, settings: Settings) -> int:
    with closing(Progress(context, settings.quiet)) as progress, _output_errors():
        output = OutputFile(settings.output, context.stdout)
        # If stdout is closed, `context.stdout` writes to /dev/null, and the export would be lost.
        if output.is_stdout and not sys.stdout:
            raise CommandFailed("standard output is closed; redirect it, or pass --output FILE")
        async with connect(context) as client:
            roots = [settings.key, *settings.hidden]
            if not settings.no_auto_hidden:
                roots += await find_hidden(client, roots)
            header, records = await _read_export(client, settings, roots, progress)
            omitted = await omitted_data(client, None, roots)
        lines = encode(header, _with_progress(records, progress))
        if output.is_stdout and context.stdout.isatty():
            progress.close()  # the bar would cover the first line
            context.stdout.writelines(line.decode() for line in lines)
        else:
            with output.open() as write:
                for line in lines:
                    write(line)
    for text in () if settings.quiet else omitted:
        print_line(context.stderr, f"not exported: {text}")
    _report(context, settings, header, records)
    return 0


async def _read_export(
    client: Client, settings: Settings, roots: list[str], progress: Progress
) -> tuple[ExportHeader, list[KeyRecord]]:
    try:
        version = str((await client.version()).get("etcdserver", ""))
    except ClientError:
        # The version is optional, because a gateway may forward only the keys API.
        version = ""
    index, taken_s = 0, 0.0
    records: dict[str, KeyRecord] = {}
    for key in roots:
        try:
            found, found_index = await as_permitted(
                lambda path: _read_records(client, path, progress), key
            )
        except KeyNotFound:
            argument = "KEY" if key == settings.key else "--hidden"
            raise CommandFailed(
                f"{argument}: key {key} not found; `kvraftctl ls` lists the existing keys"
            ) from None
        if key == settings.key:
            index, taken_s = found_index, time.time()
        # A hidden key is read a moment later; TTLs are recorded as of the first read.
        late_s = int(time.time() - taken_s)
        for record in found:
            if late_s and record.ttl_s is not None:
                record = record._replace(ttl_s=record.ttl_s + late_s)
            records.setdefault(record.key, record)
    program = f"kvraftctl {__version__}"
    # The header lists only the hidden keys that the user named: an import may overwrite those.
    header = ExportHeader(settings.key, tuple(settings.hidden), index, taken_s, version, program)
    return header, sort_records(records.values())


async def _read_records(
    client: Client, key: str, progress: Progress
) -> tuple[list[KeyRecord], int]:
    """Read the key recursively; return its records and the index. Raises as `Client.get` does."""
    listing = RecordListing()
    found: list[KeyRecord] = []

    def receiver() -> Callable[[bytes], None]:
        nonlocal listing
        listing = RecordListing()
        found.clear()
        return take

    def take(data: bytes) -> None:
        found.extend(listing.records(data))
        progress("reading", len(found), None)

    try:
        index = await client.scan(key, receiver)
        take(b"")
        listing.end()
    except NotStreamable:
        # The response cannot be parsed incrementally, so repeat the read without streaming.
        result = await client.get(key, recursive=True, quorum=True)
        return records_of(result.node), result.etcd_index
    return found, index


def _with_progress(records: Sequence[KeyRecord], progress: Progress) -> Iterator[KeyRecord]:
    for number, record in enumerate(records):
        if number % 1000 == 0:
            progress("writing", number, len(records))
        yield record


@contextmanager
def _output_errors() -> Iterator[None]:
    try:
        yield
    except OutputError as error:
        if isinstance(error.__cause__, BrokenPipeError):
            raise error.__cause__ from None
        raise CommandFailed(f"--output: {error}") from None


def _report(
    context: Context, settings: Settings, header: ExportHeader, records: Sequence[KeyRecord]
) -> None:
    replaced = [
        record.key
        for record in records
        if REPLACEMENT_CHAR in record.key or REPLACEMENT_CHAR in (record.value or "")
    ]
    if replaced:
        print_line(
            context.stderr,
            f"kvraftctl export: warning: {plural(len(replaced), 'key')} with invalid UTF-8, "
            f"which the API replaces with U+FFFD (first: {replaced[0]})",
        )
    if not settings.quiet:
        where = "" if settings.output == "-" else f" to {settings.output}"
        print_line(
            context.stderr,
            f"exported {plural(len(records), 'key')} at index {header.etcd_index}{where}",
        )
