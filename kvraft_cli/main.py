"""The entry point of `kvraftctl`: finds the command, runs it, and prints why it failed.

As with etcdctl, usage errors go to stdout and exit with code 0.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NoReturn, TextIO

from kvraft.lib.cli.errors import SUCCESS, Failure, Topic, Usage
from kvraft.lib.cli.flags import HELP, Command, Flags, Parsed, parse, rearrange
from kvraft.lib.cli.process import run_and_exit
from kvraft_cli.table import COMMANDS, EXTRA_COMMANDS, GLOBAL_FLAGS, PROGRAM, VERSION, Group

if TYPE_CHECKING:
    from kvraft_cli.context import Context


HELP_NAMES: Final = ("help", "h")
MakeContext = Callable[[Flags], "Context"]


def main(argv: Sequence[str] | None = None) -> NoReturn:
    run_and_exit(PROGRAM, run, argv)


def run(words: Sequence[str], stdin: TextIO, stdout: TextIO, stderr: TextIO) -> int:
    """Run one command; returns the exit code."""

    if stdout.isatty() or stderr.isatty():
        from kvraft.lib.cli.sanitize import sanitized

        stdout, stderr = sanitized(stdout), sanitized(stderr)
    contexts: list[Context] = []

    def make_context(flags: Flags) -> Context:
        from kvraft_cli.context import Context

        contexts.append(Context(flags, os.environ, stdin, stdout, stderr))
        return contexts[-1]

    try:
        return dispatch(words, make_context)
    except Usage as usage:
        outputs = [(stdout, usage.text)]
        if stderr.isatty():
            from kvraft_cli.hints import usage_hint

            # a pager overwrites earlier output, but not what follows its first text
            outputs.insert(stdout.isatty(), (stderr, usage_hint(usage, words)))
        for stream, text in outputs:
            stream.write(text)
            stream.flush()
        return SUCCESS
    except Failure as failure:
        stdout.flush()
        stderr.write(failure.text)
        if stderr.isatty():
            from kvraft_cli.hints import failure_hint

            stderr.write(failure_hint(failure, words, os.environ))
        return failure.code
    finally:
        for context in contexts:
            context.close()


def dispatch(words: Sequence[str], make_context: MakeContext) -> int:
    """Run the command in `words` (argv without the program name); return its exit code.

    Raises Usage for help and usage errors, and Failure when the command fails.
    """
    parsed = parse(GLOBAL_FLAGS, words)
    if parsed.two_forms:
        raise Usage(f"{parsed.two_forms}\n{_application_help()}")
    if parsed.error:
        raise Usage(f"Incorrect Usage.\n\n{_application_help()}", problem=parsed.error)
    if parsed.flags.boolean("version") and not parsed.wants_help:
        raise Usage(f"etcdctl version {VERSION}\n", topic=Topic.VERSION)
    if parsed.wants_help or not parsed.arguments:
        raise Usage(_application_help(), topic=Topic.COMMANDS)
    name, *rest = parsed.arguments
    if name in HELP_NAMES:
        raise _help_output(rest)
    command = _find_command((*COMMANDS, *EXTRA_COMMANDS), name)
    if isinstance(command, Group):
        return _run_group(command, rest, make_context, parsed.flags)
    return _run_command(command, None, rest, make_context, parsed.flags)


def _run_group(group: Group, words: Sequence[str], make_context: MakeContext, flags: Flags) -> int:
    parsed = parse((HELP,), words)
    name, *rest = parsed.arguments or [""]
    if parsed.two_forms or parsed.error or parsed.wants_help or not parsed.arguments:
        from kvraft_cli.help_text import group_help

        text = group_help(group)
        if parsed.two_forms:
            raise Usage(f"{parsed.two_forms}\n\n{text}")
        if parsed.error:
            raise Usage(f"Incorrect Usage.\n\n{text}", problem=parsed.error)
        raise Usage(text)
    if name in HELP_NAMES:
        raise _help_output(rest, group)
    return _run_command(_find_command(group.commands, name), group, rest, make_context, flags)


def _run_command(
    command: Command | Group,
    group: Group | None,
    words: Sequence[str],
    make_context: MakeContext,
    flags: Flags,
) -> int:
    assert isinstance(command, Command)
    if command in EXTRA_COMMANDS:
        from kvraft_cli import extra_command

        return extra_command.run(command, make_context(flags), words)
    parsed = _parse_command(command, group, words)
    function = command.load("kvraft_cli.commands")
    code: int = function(make_context(flags), parsed.flags, parsed.arguments)
    return code


def _parse_command(command: Command, group: Group | None, words: Sequence[str]) -> Parsed:
    parsed = parse((*command.flags, HELP), rearrange(words))
    if not (parsed.error or parsed.two_forms or parsed.wants_help):
        return parsed
    from kvraft_cli.help_text import command_help

    text = command_help(command, group)
    if parsed.error:
        raise Usage(f"Incorrect Usage.\n\n{text}", problem=parsed.error)
    raise Usage(f"{parsed.two_forms}\n\n{text}" if parsed.two_forms else text)


def _help_output(words: Sequence[str], group: Group | None = None) -> Usage:
    """Build the output of `help` and `help NAME`, for the program or for one group."""
    from kvraft_cli import help_text

    parsed = _parse_command(help_text.HELP_COMMAND, group, words)
    if not parsed.arguments:
        if group is None:
            return Usage(_application_help(), topic=Topic.COMMANDS)
        return Usage(help_text.group_help(group))
    name = parsed.arguments[0]
    if name in HELP_NAMES:
        return Usage(help_text.command_help(help_text.HELP_COMMAND, group))
    command = _find_command(group.commands if group else (*COMMANDS, *EXTRA_COMMANDS), name)
    if isinstance(command, Group):
        return Usage(help_text.short_group_help(command))
    if command in EXTRA_COMMANDS:
        from kvraft_cli import extra_command

        return Usage(extra_command.build_parser(command).format_help())
    return Usage(help_text.command_help(command, group))


def _find_command(commands: Sequence[Command | Group], name: str) -> Command | Group:
    """Look up a command by name. Raises Usage if there is none."""
    for command in commands:
        if command.name == name:
            return command
    if name:
        raise Usage(f"No help topic for '{name}'\n", unknown=name)
    from kvraft_cli import help_text

    raise Usage(help_text.overview(COMMANDS))


def _application_help() -> str:
    from kvraft_cli import help_text

    return help_text.application_help(COMMANDS)


if __name__ == "__main__":
    main()
