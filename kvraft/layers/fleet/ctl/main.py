"""The command `kvraft-fleetctl`: from the words of the command line to the function of a command.

Bad usage is exit status 2, anything else that goes wrong 1.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NoReturn, TextIO

from kvraft.layers.fleet.ctl.context import REAL_TIME, Clock, Connect, Context
from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, OLD_FLAGS, PROGRAM, VERSION
from kvraft.lib.cli.errors import OWN_USAGE, SUCCESS, Failure
from kvraft.lib.cli.flags import Command, Flags, Parsed, parse
from kvraft.lib.cli.process import run_and_exit
from kvraft.lib.quoting import quote

if TYPE_CHECKING:
    from kvraft.layers.fleet.ctl.driver import Driver

_FOR_ALL: Final = (*GLOBAL_FLAGS, *OLD_FLAGS)
_ACTIONS: Final = ("help", "version")  # no variable gives them: they say what to do, not how


def main(argv: Sequence[str] | None = None) -> NoReturn:
    """Entry point of the command; ends the process."""
    run_and_exit(PROGRAM, run, argv)


def run(
    words: Sequence[str],
    stdin: TextIO,
    stdout: TextIO,
    stderr: TextIO,
    environ: Mapping[str, str] = os.environ,
    connect: Connect | None = None,
    clock: Clock = REAL_TIME,
) -> int:
    """Run one command, and return its exit status."""
    if stdout.isatty() or stderr.isatty():
        from kvraft.lib.cli.sanitize import sanitized

        stdout, stderr = sanitized(stdout), sanitized(stderr)

    def make_context(options: Flags) -> Context:
        streams = stdin, stdout, stderr
        return Context(options, environ, streams, connect or _connect, clock)

    try:
        # a variable is a flag that comes first: what is given on the line comes later, and wins
        return _run([*_from_environment(environ), *words], stdout, make_context)
    except Failure as failure:
        stdout.flush()
        stderr.write(failure.text)
        return failure.code


def _run(words: Sequence[str], out: TextIO, make_context: Callable[[Flags], Context]) -> int:
    front = _checked(parse(_FOR_ALL, words))
    if front.flags.boolean("version"):
        out.write(f"fleetctl version {VERSION}\n")
        return SUCCESS
    name, *rest = front.arguments or ["help"]
    if name == "help" or (front.wants_help and not front.arguments):
        return _help(rest, out)
    command = find(name)
    others = [*words[: len(words) - len(front.arguments)], *rest]
    parsed = _checked(parse((*command.flags, *_FOR_ALL), others, anywhere=not command.verbatim))
    if parsed.wants_help:
        return _help([command.name], out)
    context = make_context(parsed.flags)
    work = command.load("kvraft.layers.fleet.ctl.commands")
    try:
        status: int = work(context, parsed.flags, parsed.arguments)
        return status
    finally:
        context.close()


def _from_environment(environ: Mapping[str, str]) -> list[str]:
    return [
        f"--{name}={value}"
        for name in (flag.names[0] for flag in _FOR_ALL if flag.names[0] not in _ACTIONS)
        if (value := environ.get(f"FLEETCTL_{name.upper().replace('-', '_')}"))
    ]


def _checked(parsed: Parsed) -> Parsed:
    if parsed.error:
        raise _usage(parsed.error)
    return parsed


def _usage(text: str) -> Failure:
    return Failure(f"{PROGRAM}: {text}\nRun '{PROGRAM} help' for usage.\n", OWN_USAGE)


def find(name: str) -> Command:
    """The command that a word means: its name, or the beginning of one. Raises Failure.

    fleet's own commands come first, so that `re` keeps the meaning it has there.
    """
    for fitting in (
        [command for command in COMMANDS if command.name == name],
        [each for each in COMMANDS if each.name.startswith(name) and not each.ours],
        [each for each in COMMANDS if each.name.startswith(name) and each.ours],
    ):
        if len(fitting) == 1:
            return fitting[0]
        if fitting:
            break
    meant = [command.name for command in fitting] or _resembling(name)
    asked = f"; did you mean {' or '.join(meant)}?" if meant else ""
    raise _usage(f"unknown subcommand: {quote(name)}{asked}")


def _resembling(name: str) -> list[str]:
    from difflib import get_close_matches

    return get_close_matches(name, [command.name for command in COMMANDS], n=1)


def _help(words: Sequence[str], out: TextIO) -> int:
    from kvraft.layers.fleet.ctl import helptext

    out.write(helptext.of_command(find(words[0])) if words else helptext.of_program())
    return SUCCESS


def _connect(options: Flags, warn: Callable[[str], None]) -> Driver:
    from kvraft.layers.fleet.ctl.connect import connect

    return connect(options, warn)


if __name__ == "__main__":
    main()
