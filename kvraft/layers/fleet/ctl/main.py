"""`kvraft-fleetctl`: parses the command line, and dispatches to the command's function.

Bad usage is exit status 2, anything else that goes wrong 1.
"""

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NoReturn, TextIO
lazy from difflib import get_close_matches

from kvraft.layers.fleet.ctl.context import REAL_TIME, Clock, Connect, Context
from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, LEGACY_FLAGS, PROGRAM, VERSION
from kvraft.lib.cli.errors import OWN_USAGE, SUCCESS, Failure
from kvraft.lib.cli.flags import Command, Flags, Parsed, parse
from kvraft.lib.cli.process import run_and_exit
from kvraft.lib.quoting import quote
lazy from kvraft.layers.fleet.ctl import helptext
lazy from kvraft.layers.fleet.ctl.connect import connect
lazy from kvraft.layers.fleet.ctl.driver import Driver
lazy from kvraft.lib.cli.sanitize import sanitized

_COMMON_FLAGS: Final = (*GLOBAL_FLAGS, *LEGACY_FLAGS)
_ACTION_FLAGS: Final = ("help", "version")  # actions, so not settable by a variable


def main(argv: Sequence[str] | None = None) -> NoReturn:
    """Entry point of the command; ends the process."""
    run_and_exit(PROGRAM, _run_until_terminated, argv)


class _Terminated(BaseException):
    """A signal has arrived; the argument is its number."""


def _run_until_terminated(
    words: Sequence[str], stdin: TextIO, stdout: TextIO, stderr: TextIO
) -> int:
    """Unwind on SIGTERM and SIGHUP as on Ctrl-C: `restart` must not leave its unit stopped."""

    def on_signal(number: int, _frame: object) -> None:
        # Restore the default action, so that a repeated signal kills the process at once.
        signal.signal(number, signal.SIG_DFL)
        raise _Terminated(number)

    # Windows has no SIGHUP.
    for number in (signal.SIGTERM, getattr(signal, "SIGHUP", signal.SIGTERM)):
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, on_signal)
    try:
        return run(words, stdin, stdout, stderr)
    except _Terminated as terminated:
        signal.raise_signal(terminated.args[0])
        raise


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
        stdout, stderr = sanitized(stdout), sanitized(stderr)

    def make_context(options: Flags) -> Context:
        streams = stdin, stdout, stderr
        return Context(options, environ, streams, connect or _connect, clock)

    try:
        # Flags from variables come first, so that those on the command line override them.
        return _run([*_flags_from_environment(environ), *words], stdout, make_context)
    except Failure as failure:
        stdout.flush()
        stderr.write(failure.text)
        return failure.code


def _run(words: Sequence[str], out: TextIO, make_context: Callable[[Flags], Context]) -> int:
    front = _require_valid(parse(_COMMON_FLAGS, words))
    if front.flags.boolean("version"):
        out.write(f"fleetctl version {VERSION}\n")
        return SUCCESS
    name, *rest = front.arguments or ["help"]
    if name == "help" or (front.wants_help and not front.arguments):
        return _print_help(rest, out)
    command = find_command(name)
    others = [*words[: len(words) - len(front.arguments)], *rest]
    parsed = _require_valid(
        parse((*command.flags, *_COMMON_FLAGS), others, anywhere=not command.verbatim)
    )
    if parsed.wants_help:
        return _print_help([command.name], out)
    context = make_context(parsed.flags)
    work = command.load("kvraft.layers.fleet.ctl.commands")
    try:
        status: int = work(context, parsed.flags, parsed.arguments)
        return status
    finally:
        context.close()


def _flags_from_environment(environ: Mapping[str, str]) -> list[str]:
    return [
        f"--{name}={value}"
        for name in (flag.names[0] for flag in _COMMON_FLAGS if flag.names[0] not in _ACTION_FLAGS)
        if (value := environ.get(f"FLEETCTL_{name.upper().replace('-', '_')}"))
    ]


def _require_valid(parsed: Parsed) -> Parsed:
    if parsed.error:
        raise _usage_error(parsed.error)
    return parsed


def _usage_error(text: str) -> Failure:
    return Failure(f"{PROGRAM}: {text}\nRun '{PROGRAM} help' for usage.\n", OWN_USAGE)


def find_command(name: str) -> Command:
    """Return the command with this name or unique prefix. Raises Failure.

    fleet's own commands come first, so that `re` keeps the meaning it has there.
    """
    for matches in (
        [command for command in COMMANDS if command.name == name],
        [each for each in COMMANDS if each.name.startswith(name) and not each.ours],
        [each for each in COMMANDS if each.name.startswith(name) and each.ours],
    ):
        if len(matches) == 1:
            return matches[0]
        if matches:
            break
    candidates = [command.name for command in matches] or _similar_commands(name)
    suggestion = f"; did you mean {' or '.join(candidates)}?" if candidates else ""
    raise _usage_error(f"unknown subcommand: {quote(name)}{suggestion}")


def _similar_commands(name: str) -> list[str]:
    return get_close_matches(name, [command.name for command in COMMANDS], n=1)


def _print_help(words: Sequence[str], out: TextIO) -> int:
    out.write(helptext.command_help(find_command(words[0])) if words else helptext.program_help())
    return SUCCESS


def _connect(options: Flags, warn: Callable[[str], None]) -> Driver:
    return connect(options, warn)


if __name__ == "__main__":
    main()
