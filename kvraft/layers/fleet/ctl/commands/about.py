"""`version`, `completion`, and the obsolete `verify`."""

from collections.abc import Sequence

from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, PROGRAM, VERSION
from kvraft.lib.cli import completion as scripts
from kvraft.lib.cli.errors import OWN_USAGE, SUCCESS, Failure
from kvraft.lib.cli.flags import HELP, Flags
lazy from kvraft.layers.fleet.ctl.context import Context


def version(context: Context, _flags: Flags, _arguments: Sequence[str]) -> int:
    context.echo(f"fleetctl version {VERSION}")
    return SUCCESS


def verify(context: Context, _flags: Flags, _arguments: Sequence[str]) -> int:
    """Warn that the command is obsolete: units are no longer signed."""
    context.warn('Command "verify" is deprecated, DEPRECATED - No longer works')
    context.warn("WARNING: The signed/verified units feature is DEPRECATED and cannot be used.")
    return OWN_USAGE


def completion(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    make = scripts.SHELLS.get(arguments[0]) if len(arguments) == 1 else None
    if make is None:
        raise Failure(f"Specify one shell: {', '.join(scripts.SHELLS)}\n", OWN_USAGE)
    commands = [
        scripts.CompletedCommand(
            command.name,
            command.summary,
            tuple(map(scripts.flag_of, (*command.flags, HELP))),
            files=any(word in command.arguments for word in ("UNIT", "FILE")),
            choices=tuple(scripts.SHELLS) if command.name == "completion" else (),
        )
        for command in COMMANDS
    ]
    globals_ = tuple(map(scripts.flag_of, GLOBAL_FLAGS))
    context.stdout.write(make(PROGRAM, globals_, commands))
    return SUCCESS
