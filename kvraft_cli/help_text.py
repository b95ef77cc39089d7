"""The help, laid out as etcdctl's: blocks aligned with tabs, each ending in three spaces.

Pure: commands in, text out.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from kvraft.lib.cli.flags import BOOL, HELP, LIST, Command, Flag
from kvraft_cli.table import (
    AUTH,
    COMMANDS,
    EXTRA_COMMANDS,
    GLOBAL_FLAGS,
    PROGRAM,
    SUMMARY,
    VERSION,
    Group,
)

TAB_WIDTH: Final = 8
INDENT: Final = "   "
HELP_COMMAND: Final = Command("help", "", "list the commands, or show the help of one", "[command]")
_HELP_LINE: Final = ("help, h", HELP_COMMAND.summary)


def application_help() -> str:
    commands = COMMANDS
    if PROGRAM != "etcdctl":  # scripts may compare the list with etcdctl's
        auth = (command._replace(name=f"{AUTH.name} {command.name}") for command in AUTH.extra)
        commands = (*commands, *auth, *EXTRA_COMMANDS)
    return (
        f"NAME:\n{INDENT}{PROGRAM} - {SUMMARY}\n\n"
        f"USAGE:\n{INDENT}{PROGRAM} [global options] command [command options] [arguments...]\n"
        f"{INDENT}\n"
        f"VERSION:\n{INDENT}{VERSION}\n{INDENT}\n"
        f"COMMANDS:\n{_command_block(commands)}\n"
        f"GLOBAL OPTIONS:\n{_flag_block(GLOBAL_FLAGS)}\n"
    )


def group_help(group: Group) -> str:
    commands = group.commands if PROGRAM == "etcdctl" else (*group.commands, *group.extra)
    return _overview(f"{PROGRAM} {group.name}", group.summary, commands, (HELP,))


def overview(commands: Sequence[Command | Group]) -> str:
    """The help for an empty command name: the application, shown like a group."""
    return _overview(PROGRAM, SUMMARY, commands, GLOBAL_FLAGS)


def _overview(
    name: str, summary: str, commands: Sequence[Command | Group], flags: Sequence[Flag]
) -> str:
    return (
        f"NAME:\n{INDENT}{name} - {summary}\n\n"
        f"USAGE:\n{INDENT}{name} command [command options] [arguments...]\n\n"
        f"COMMANDS:\n{_command_block(commands)}\n"
        f"OPTIONS:\n{_flag_block(flags)}\n"
    )


def command_help(command: Command, group: Group | None = None) -> str:
    name = f"{PROGRAM} {group.name} {command.name}" if group else f"{PROGRAM} {command.name}"
    options = " [command options]" if command.flags else ""
    text = (
        f"NAME:\n{INDENT}{name} - {command.summary}\n\n"
        f"USAGE:\n{INDENT}{name}{options} {command.arguments}\n"
    )
    if command.description:
        text += f"\nDESCRIPTION:\n{INDENT}{command.description}\n"
    if command.flags:
        text += f"\nOPTIONS:\n{_flag_block(command.flags)}\n"
    return text


def short_group_help(group: Group) -> str:
    """The output of `help GROUP`, which is shorter than that of `GROUP help` in etcdctl."""
    if group.extra and PROGRAM != "etcdctl":
        return group_help(group)
    name = f"{PROGRAM} {group.name}"
    return f"NAME:\n{INDENT}{name} - {group.summary}\n\nUSAGE:\n{INDENT}{name} [arguments...]\n"


def flag_label(flag: Flag) -> str:
    """Format a flag's names and default for the left column."""
    names = ", ".join(f"--{name}" if len(name) > 1 else f"-{name}" for name in flag.names)
    if flag.kind is BOOL:
        return names
    if flag.kind is LIST:
        first = names.split(",")[0]
        return f"{names} [{first} option {first} option]"
    return f'{names} "{flag.default}"' if flag.default else f"{names} "


def align_columns(rows: Iterable[tuple[str, str]]) -> str:
    """Format two columns, padding the left one with tabs to a common stop."""
    left = [(INDENT + label, text) for label, text in rows]
    widest = max(len(label) for label, _ in left)
    column = (widest // TAB_WIDTH + 1) * TAB_WIDTH
    return "".join(
        label + "\t" * -((len(label) - column) // TAB_WIDTH) + text + "\n" for label, text in left
    )


def _command_block(commands: Sequence[Command | Group]) -> str:
    rows = [(command.name, command.summary) for command in commands]
    return align_columns([*rows, _HELP_LINE]) + INDENT


def _flag_block(flags: Sequence[Flag]) -> str:
    return (
        align_columns((flag_label(flag), flag.summary) for flag in flags if not flag.hidden)
        + INDENT
    )
