"""`load`: writes the settings of a JSON or YAML file below a key."""

import contextlib
from pathlib import Path
from typing import Final

from kvraft_cli.extra_command import CommandFailed, Parser, Settings, connect, parse_key, print_line
from kvraft_cli.mirror import settings_file
from kvraft_cli.tree_import import DEFAULT_CONCURRENCY, TreeImport, add_import_switches
lazy from kvraft_cli.context import Context

EPILOG: Final = """\
A file whose name ends in .json must be JSON; any other may also be YAML. The whole file is
validated before the first write. Keys that already have the right value are skipped, so the same
command completes an interrupted load. Other values are overwritten.

examples:
  kvraftctl load --layout json flags.yaml /flags              for a mapping in Python
  kvraftctl load --layout tree nginx.yaml /nginx              for confd
  kvraftctl load --layout json --delete --dry-run flags.yaml /flags

exit codes: 0 all keys were loaded; 1 some were not (see the message); 2 invalid arguments or file,
or unreachable server; 130 interrupted
"""


def add_arguments(parser: Parser) -> None:
    parser.add_argument("file", metavar="FILE", help="JSON or YAML file, or - for stdin")
    parser.add_argument("key", metavar="KEY", type=parse_key, help="directory of the settings")
    parser.add_argument(
        "--layout",
        choices=("json", "tree"),
        required=True,
        help="json: one key per top-level entry, with its value as JSON; "
        "tree: a directory per map, and a key of plain text per value",
    )
    add_import_switches(parser)
    parser.set_defaults(overwrite=True, if_absent=False, concurrency=DEFAULT_CONCURRENCY)


async def run(context: Context, settings: Settings) -> int:
    content = _read(context, settings)
    if settings.delete and content.is_empty:
        raise CommandFailed(
            "--delete: the file is empty, so nothing was changed; "
            f"to delete all keys below {settings.key}, write {{}} into it"
        )
    long_lists = [key for key, length in content.lists.items() if length > 10]
    if long_lists and not settings.quiet:
        print_line(
            context.stderr,
            f"note: the list {long_lists[0]} has more than 10 items, and confd's gets and ls sort "
            "10 before 2; render it in order with seq, as in docs/confd.md#lists",
        )
    async with connect(context) as client:
        tree_import = TreeImport("load", context, settings, client, [settings.key])
        return await tree_import.run(content.tree, lists=content.lists)


def _read(context: Context, settings: Settings) -> settings_file.Content:
    name: str = settings.file
    with contextlib.ExitStack() as stack:
        file = context.stdin.buffer if name == "-" else stack.enter_context(Path(name).open("rb"))
        data = file.read(settings_file.MAX_FILE_BYTES + 1)
    is_json, as_tree = name.lower().endswith(".json"), settings.layout == "tree"
    try:
        return settings_file.parse(data, settings.key, is_json=is_json, as_tree=as_tree)
    except settings_file.BadSettings as error:
        raise CommandFailed(f"{'stdin' if name == '-' else name}: {error}") from None
