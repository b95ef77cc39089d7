"""The help of fleetctl. Pure: the table of commands in, text out."""

from collections.abc import Iterable, Sequence
from typing import Final

from kvraft.layers.fleet.ctl.columns import format_table
from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, PROGRAM, SUMMARY, VERSION
from kvraft.lib.cli.flags import BOOL, HELP, Command, Flag

_EXTENSIONS_TITLE: Final = "ADDITIONAL COMMANDS (not in fleet 1.0)"


def program_help() -> str:
    return _format_sections(
        ("NAME", [f"{PROGRAM} - {SUMMARY}"]),
        ("USAGE", [f"{PROGRAM} [global options] COMMAND [options] [arguments...]"]),
        ("VERSION", [VERSION]),
        ("COMMANDS", _command_lines(command for command in COMMANDS if not command.ours)),
        (_EXTENSIONS_TITLE, _command_lines(command for command in COMMANDS if command.ours)),
        (
            "GLOBAL OPTIONS (or environment variables, such as FLEETCTL_ENDPOINT)",
            _flag_lines(GLOBAL_FLAGS),
        ),
        ("HELP", [f"{PROGRAM} help COMMAND"]),
    )


def command_help(command: Command) -> str:
    usage = " ".join(filter(None, (PROGRAM, command.name, "[options]", command.arguments)))
    return _format_sections(
        ("NAME", [f"{command.name} - {command.summary}"]),
        ("USAGE", [usage]),
        ("DESCRIPTION", command.description.splitlines()),
        ("OPTIONS", _flag_lines((*command.flags, HELP))),
        ("EXAMPLES", [f"{PROGRAM} {example}" for example in command.examples]),
    )


def _format_sections(*blocks: tuple[str, Sequence[str]]) -> str:
    """Format each title with its lines below it, omitting empty sections."""
    return "\n".join(
        f"{title}:\n" + "".join(f"\t{line}\n" for line in lines) for title, lines in blocks if lines
    )


def _command_lines(commands: Iterable[Command]) -> list[str]:
    return format_table(sorted((each.name, each.summary) for each in commands)).splitlines()


def _flag_lines(flags: Sequence[Flag]) -> list[str]:
    return format_table([(_flag_label(flag), flag.summary) for flag in flags]).splitlines()


def _flag_label(flag: Flag) -> str:
    """Format a flag's names and default value, such as `--lines=10, -n`."""
    first, *others = (f"--{name}" if len(name) > 1 else f"-{name}" for name in flag.names)
    value = "" if flag.kind is BOOL and not flag.default else f"={flag.default}"
    return ", ".join([first + value, *others])
