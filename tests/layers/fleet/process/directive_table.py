"""The table of directives as docs/units.md has it; run this module to write it there."""

import re
from pathlib import Path

from kvraft.layers.fleet.process.directives import GROUPS, SECTIONS

PAGE = Path(__file__).parents[4] / "docs" / "units.md"
_HEAD = "| | Without systemd | Directives |\n|---|---|---|\n"
_ALL = re.compile(r"<!-- directives -->\n.*?<!-- end of directives -->\n", re.DOTALL)


def table():
    """One part for each section."""
    parts = []
    for section in SECTIONS:
        rows = "".join(_row(group) for group in GROUPS if group.section == section)
        parts.append(f"### [{section}]\n\n{_HEAD}{rows}")
    return "\n".join(parts)


def _row(group):
    names = ", ".join(f"`{word.partition('=')[0]}`" for word in group.names.split())
    note = f": {group.advice}" if group.advice else ""
    return f"| {group.topic} | {group.support}{note} | {names} |\n"


def main():
    """Write the table into the page."""
    new = f"<!-- directives -->\n{table()}<!-- end of directives -->\n"
    PAGE.write_text(_ALL.sub(lambda _found: new, PAGE.read_text("utf-8")), "utf-8")


if __name__ == "__main__":
    main()
