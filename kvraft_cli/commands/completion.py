"""`completion`: prints a completion script for the command table and the extra commands."""

from argparse import ArgumentTypeError
from typing import Final

from kvraft.lib.cli.completion import SHELLS, CompletedCommand, CompletedFlag, flag_of
from kvraft.lib.cli.flags import HELP, Command, Flag
from kvraft_cli.extra_command import Parser, Settings, add_value, build_parser
from kvraft_cli.output import FORMATS
from kvraft_cli.table import COMMANDS, EXTRA_COMMANDS, GLOBAL_FLAGS, PROGRAM
lazy from kvraft_cli.context import Context

EPILOG: Final = """\
examples:
  source <(kvraftctl completion bash)                     in this shell
  kvraftctl completion bash > /etc/bash_completion.d/kvraftctl
  kvraftctl completion zsh > ~/.zfunc/_kvraftctl          (~/.zfunc in $fpath)
  kvraftctl completion fish > ~/.config/fish/completions/kvraftctl.fish

For a symlink named etcdctl, add --name etcdctl.

exit codes: 0 success; 2 invalid arguments
"""


def add_arguments(parser: Parser) -> None:
    parser.add_argument("shell", choices=tuple(SHELLS), help="shell to generate the script for")
    text = f"name of the command to complete (default: {PROGRAM})"
    add_value(parser, "--name", "PROGRAM", text, _parse_program_name, PROGRAM)


def _parse_program_name(text: str) -> str:
    # The name becomes part of a shell function's name, so it must not contain shell syntax.
    if not (text.isascii() and text.replace("-", "").replace("_", "").replace(".", "").isalnum()):
        raise ArgumentTypeError(f"{text!r} must be a command name, such as etcdctl")
    return text


async def run(context: Context, settings: Settings) -> int:
    globals_ = tuple(map(_describe_flag, GLOBAL_FLAGS))
    make = SHELLS[settings.shell]
    context.stdout.write(make(settings.name, globals_, all_commands()))
    return 0


def all_commands() -> list[CompletedCommand]:
    """Describe all commands for completion, in the order of the help."""
    help_ = (_describe_flag(HELP),)
    found = [
        _describe_command(entry)
        if isinstance(entry, Command)
        else CompletedCommand(
            entry.name,
            entry.summary,
            help_,
            subcommands=tuple(map(_describe_command, (*entry.commands, *entry.extra))),
        )
        for entry in COMMANDS
    ]
    names = tuple(entry.name for entry in (*COMMANDS, *EXTRA_COMMANDS))
    help_command = CompletedCommand("help", "show help", (), choices=names)
    return [*found, help_command, *map(_describe_extra_command, EXTRA_COMMANDS)]


def _describe_command(command: Command) -> CompletedCommand:
    flags = tuple(map(_describe_flag, (*command.flags, HELP)))
    return CompletedCommand(command.name, command.summary, flags)


def _describe_flag(flag: Flag) -> CompletedFlag:
    return flag_of(flag, FORMATS if flag.names[0] == "output" else ())


def _describe_extra_command(command: Command) -> CompletedCommand:
    parser = build_parser(command)
    flags: list[CompletedFlag] = []
    files = False
    choices: tuple[str, ...] = ()
    for action in parser._actions:  # argparse has no public accessor
        words = tuple(str(choice) for choice in action.choices or ())
        wants_file = action.metavar == "FILE" or action.dest == "file"
        if not action.option_strings:
            files, choices = files or wants_file, words or choices
            continue
        summary = (action.help or "").split("; ")[0]
        long = next(word for word in reversed(action.option_strings) if word.startswith("--"))
        flags.append(CompletedFlag(long, summary, action.nargs != 0, wants_file, words))
    summary = (parser.description or "").rstrip(".")
    return CompletedCommand(command.name, summary, tuple(flags), files, choices)
