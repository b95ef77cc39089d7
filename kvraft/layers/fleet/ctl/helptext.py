"""The help of fleetctl. Pure: the table of commands in, text out."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from kvraft.layers.fleet.ctl.columns import tabulated
from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, PROGRAM, SUMMARY, VERSION
from kvraft.lib.cli.flags import BOOL, HELP, Command, Flag

_OURS: Final = "FURTHER COMMANDS, which the original does not have"


def of_program() -> str:
    return _blocks(
        ("NAME", [f"{PROGRAM} - {SUMMARY}"]),
        ("USAGE", [f"{PROGRAM} [global options] COMMAND [options] [arguments...]"]),
        ("VERSION", [VERSION]),
        ("COMMANDS", _summaries(command for command in COMMANDS if not command.ours)),
        (_OURS, _summaries(command for command in COMMANDS if command.ours)),
        ("GLOBAL OPTIONS, also as variables: FLEETCTL_ENDPOINT=...", _flags(GLOBAL_FLAGS)),
        ("HELP", [f"{PROGRAM} help COMMAND"]),
    )


def of_command(command: Command) -> str:
    usage = " ".join(filter(None, (PROGRAM, command.name, "[options]", command.arguments)))
    return _blocks(
        ("NAME", [f"{command.name} - {command.summary}"]),
        ("USAGE", [usage]),
        ("DESCRIPTION", command.description.splitlines()),
        ("OPTIONS", _flags((*command.flags, HELP))),
        ("EXAMPLES", [f"{PROGRAM} {example}" for example in command.examples]),
    )


def _blocks(*blocks: tuple[str, Sequence[str]]) -> str:
    """Titles with the lines below them, without those that have none."""
    return "\n".join(
        f"{title}:\n" + "".join(f"\t{line}\n" for line in lines) for title, lines in blocks if lines
    )


def _summaries(commands: Iterable[Command]) -> list[str]:
    return tabulated(sorted((each.name, each.summary) for each in commands)).splitlines()


def _flags(flags: Sequence[Flag]) -> list[str]:
    return tabulated([(_label(flag), flag.summary) for flag in flags]).splitlines()


def _label(flag: Flag) -> str:
    """`--lines=10, -n`: the names, and what counts without the flag."""
    first, *others = (f"--{name}" if len(name) > 1 else f"-{name}" for name in flag.names)
    value = "" if flag.kind is BOOL and not flag.default else f"={flag.default}"
    return ", ".join([first + value, *others])
