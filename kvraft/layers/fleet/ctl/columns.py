"""The list output of fleetctl: tab-aligned columns, and JSON.

Pure, except for `print_list`. Scripts split these lines at tabs, so the number of tabs is part of
the interface: a column is one character wider than its longest cell, rounded up to a tab stop.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from kvraft.layers.fleet.model import SHORT_ID_LENGTH, Machine
from kvraft.lib.cli.errors import BAD_ARGUMENTS, Failure
from kvraft.lib.quoting import quote
lazy from kvraft.layers.fleet.ctl.context import Context
lazy from kvraft.lib.cli.flags import Flags

TAB_WIDTH: Final = 8
EMPTY_CELL: Final = "-"
SHORT_HASH_LENGTH: Final = 7

type Columns[Row] = Mapping[str, Callable[[Row, bool], str]]
"""The formatter of each column; its second argument is the value of `--full`."""


def format_table(rows: Sequence[Sequence[str]]) -> str:
    """Align rows of cells with tabs."""
    widths = [
        (max(map(len, column)) // TAB_WIDTH + 1) * TAB_WIDTH for column in zip(*rows, strict=True)
    ]
    lines = []
    for *cells, last in rows:
        filled = [
            cell + "\t" * -((len(cell) - width) // TAB_WIDTH)
            for cell, width in zip(cells, widths, strict=False)
        ]
        lines.append("".join([*filled, last, "\n"]))
    return "".join(lines)


def short_id(machine_id: str) -> str:
    return f"{machine_id[:SHORT_ID_LENGTH]}..."


def machine_label(machine_id: str, machines: Mapping[str, Machine], *, full: bool = False) -> str:
    """Return a machine's id, followed by its address if that is known."""
    if not machine_id:
        return EMPTY_CELL
    shown = machine_id if full else short_id(machine_id)
    machine = machines.get(machine_id)
    return f"{shown}/{machine.public_ip}" if machine and machine.public_ip else shown


def format_metadata(metadata: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(metadata.items())) or EMPTY_CELL


def print_list[Row](
    context: Context,
    flags: Flags,
    columns: Columns[Row],
    read: Callable[[], Iterable[Row]],
    to_json: Callable[[Row], Mapping[str, object]],
) -> int:
    """Print the rows that `read` returns as the flags request; `to_json` maps a row to JSON.

    Invalid flags are rejected before anything is read. Raises Failure.
    """
    names = _parse_fields(flags.text("fields"), columns)
    kind = flags.text("output")
    if kind not in ("table", "json"):
        raise Failure(f"Unknown output {quote(kind)}: use table or json\n", BAD_ARGUMENTS)
    rows = read()
    if kind == "json":
        context.stdout.write(json.dumps([to_json(row) for row in rows], indent=2) + "\n")
        return 0
    full = flags.boolean("full")
    lines = [[columns[name](row, full) for name in names] for row in rows]
    if not flags.boolean("no-legend"):
        lines.insert(0, [name.upper() for name in names])
    context.stdout.write(format_table(lines))
    return 0


def _parse_fields[Row](fields: str, columns: Columns[Row]) -> list[str]:
    if not fields:
        raise Failure("Must define output format\n", BAD_ARGUMENTS)
    names = fields.split(",")
    for name in names:
        if name not in columns:
            raise Failure(f"Invalid key in output format: {quote(name)}\n", BAD_ARGUMENTS)
    return names
