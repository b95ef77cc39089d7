"""`completion`: scripts that let a shell complete commands and flags.

They are made from the table of commands and from the parsers of the extra ones. They are static:
pressing Tab starts no Python.
"""

from __future__ import annotations

from argparse import ArgumentTypeError
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.lib.cli.flags import BOOL, Flag
from kvraft_cli.extra_command import Parser, Settings, add_value, parser_of
from kvraft_cli.table import COMMANDS, EXTRA, GLOBAL_FLAGS, HELP, PROGRAM, Command

if TYPE_CHECKING:
    from kvraft_cli.context import Context

EPILOG: Final = """\
examples:
  source <(kvraftctl completion bash)                     in this shell
  kvraftctl completion bash > /etc/bash_completion.d/kvraftctl
  kvraftctl completion zsh > ~/.zfunc/_kvraftctl          (~/.zfunc in $fpath)
  kvraftctl completion fish > ~/.config/fish/completions/kvraftctl.fish

A link named etcdctl is completed, too, with --name etcdctl.

exit codes: 0 printed; 2 bad arguments
"""
SHELLS: Final = ("bash", "zsh", "fish")
OUTPUTS: Final = ("simple", "extended", "json")


class CompletedFlag(NamedTuple):
    """`name` has its two dashes. The rest is about the value, if the flag takes one."""

    name: str
    summary: str
    takes_value: bool
    files: bool = False
    choices: tuple[str, ...] = ()
    short: str = ""

    @property
    def pattern(self) -> str:
        """All spellings, for a `case` of a shell."""
        return f"{self.name}|{self.short}" if self.short else self.name


class CompletedCommand(NamedTuple):
    """A command, and the flags, words or files that may follow it."""

    name: str
    summary: str
    flags: tuple[CompletedFlag, ...]
    files: bool = False
    choices: tuple[str, ...] = ()
    subcommands: tuple[CompletedCommand, ...] = ()

    @property
    def words(self) -> tuple[str, ...]:
        return self.choices or tuple(command.name for command in self.subcommands)


def add_arguments(parser: Parser) -> None:
    parser.add_argument("shell", choices=SHELLS, help="for which shell")
    text = f"the command it is for ({PROGRAM})"
    add_value(parser, "--name", "PROGRAM", text, _program, PROGRAM)


def _program(text: str) -> str:
    # It becomes the name of a function of the shell, and must not become anything else of it.
    if not (text.isascii() and text.replace("-", "").replace("_", "").replace(".", "").isalnum()):
        raise ArgumentTypeError(f"{text!r} has to be a command's name, such as etcdctl")
    return text


async def run(context: Context, settings: Settings) -> int:
    globals_ = tuple(map(_flag, GLOBAL_FLAGS))
    make = {"bash": bash, "zsh": zsh, "fish": fish}[settings.shell]
    context.stdout.write(make(settings.name, globals_, all_commands()))
    return 0


def all_commands() -> list[CompletedCommand]:
    """In the order of the help."""
    help_ = (_flag(HELP),)
    found = [
        _command(entry)
        if isinstance(entry, Command)
        else CompletedCommand(
            entry.name, entry.summary, help_, subcommands=tuple(map(_command, entry.commands))
        )
        for entry in COMMANDS
    ]
    names = tuple(entry.name for entry in (*COMMANDS, *EXTRA))
    help_command = CompletedCommand("help", "show help", (), choices=names)
    return [*found, help_command, *map(_extra_command, EXTRA)]


def _command(command: Command) -> CompletedCommand:
    flags = tuple(map(_flag, (*command.flags, HELP)))
    return CompletedCommand(command.name, command.summary, flags)


def _flag(flag: Flag) -> CompletedFlag:
    return flag_of(flag, OUTPUTS if flag.names[0] == "output" else ())


def flag_of(flag: Flag, choices: tuple[str, ...] = ()) -> CompletedFlag:
    name = flag.names[0]
    files = name.endswith(("-file", "-dir")) or name == "snap"
    short = f"-{flag.names[1]}" if len(flag.names) > 1 else ""
    return CompletedFlag(f"--{name}", flag.summary, flag.kind != BOOL, files, choices, short)


def _extra_command(command: Command) -> CompletedCommand:
    parser = parser_of(command)
    flags: list[CompletedFlag] = []
    files = False
    choices: tuple[str, ...] = ()
    for action in parser._actions:  # argparse shows them in no other way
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


# --- bash -------------------------------------------------------------------------------


def bash(
    name: str, globals_: tuple[CompletedFlag, ...], commands: Sequence[CompletedCommand]
) -> str:
    function = f"_{name.replace('-', '_')}"
    taking_values = "|".join(flag.pattern for flag in globals_ if flag.takes_value)
    lines = [
        f"# bash completion for {name}; made by its command `completion bash`",
        f"{function}() {{",
        "    local word=${COMP_WORDS[COMP_CWORD]} previous=${COMP_WORDS[COMP_CWORD-1]}",
        "    local at=1 command='' sub=''",
        "    COMPREPLY=()",
        "    while (( at < COMP_CWORD )); do",
        "        case ${COMP_WORDS[at]} in",
        f"            {taking_values}) (( at += 1 )) ;;",
        "            -*|=) ;;",
        "            *) if [[ -z $command ]]; then command=${COMP_WORDS[at]}",
        "               elif [[ -z $sub ]]; then sub=${COMP_WORDS[at]}; fi ;;",
        "        esac",
        "        (( at += 1 ))",
        "    done",
    ]
    if groups := [command.name for command in commands if command.subcommands]:
        taken = f'{"|".join(groups)}) command="$command $sub" ;;'
        lines += ['    case "$command" in', f"        {taken}", "    esac"]
    lines.append('    case "${command% }" in')
    lines += _bash_case('""', CompletedCommand("", "", globals_, subcommands=tuple(commands)))
    for command in commands:
        lines += _bash_case(command.name, command)
        for sub in command.subcommands:
            lines += _bash_case(f'"{command.name} {sub.name}"', sub)
    lines += ["    esac", "}", f"complete -F {function} {name}", ""]
    return "\n".join(lines)


def _bash_case(pattern: str, command: CompletedCommand) -> Iterator[str]:
    """Complete the value of the flag before, or else a flag, a word or a file."""
    yield f"        {pattern})"
    if taking_values := [flag for flag in command.flags if flag.takes_value]:
        yield '            case "$previous" in'
        for flag in taking_values:
            if flag.files:
                action = 'COMPREPLY=($(compgen -f -- "$word"))'
            elif flag.choices:
                action = f'COMPREPLY=($(compgen -W "{" ".join(flag.choices)}" -- "$word"))'
            else:
                action = ":"
            yield f"                {flag.pattern}) {action}; return ;;"
        yield "            esac"
    names = " ".join(flag.name for flag in command.flags)
    yield f'            if [[ $word == -* ]]; then COMPREPLY=($(compgen -W "{names}" -- "$word"))'
    if command.words:
        yield f'            else COMPREPLY=($(compgen -W "{" ".join(command.words)}" -- "$word"))'
    elif command.files:
        yield '            else COMPREPLY=($(compgen -f -- "$word"))'
    yield "            fi"
    yield "            ;;"


# --- zsh --------------------------------------------------------------------------------


def zsh(
    name: str, globals_: tuple[CompletedFlag, ...], commands: Sequence[CompletedCommand]
) -> str:
    lines = [
        f"#compdef {name}",
        f"# zsh completion for {name}; made by its command `completion zsh`",
        "local context state state_descr line",
        "typeset -A opt_args",
        "_arguments -C \\",
        *(f"    {_zsh_flag(flag)} \\" for flag in globals_),
        "    '1: :->command' '*:: :->rest' && return",
        "case $state in",
        "    command)",
        "        local -a commands=(",
        *(f"            {_zsh_pair(command)}" for command in commands),
        "        )",
        "        _describe command commands ;;",
        "    rest)",
        "        case $words[1] in",
    ]
    for command in commands:
        lines += [f"            {command.name})", *_zsh_command(command), "                ;;"]
    lines += ["        esac ;;", "esac", ""]
    return "\n".join(lines)


def _zsh_command(command: CompletedCommand) -> Iterator[str]:
    if command.subcommands:
        yield "                if (( CURRENT == 2 )); then"
        yield "                    local -a subs=("
        for sub in command.subcommands:
            yield f"                        {_zsh_pair(sub)}"
        yield "                    )"
        yield "                    _describe subcommand subs"
        yield "                else"
        yield "                    case $words[2] in"
        for sub in command.subcommands:
            flags = " ".join(map(_zsh_flag, sub.flags))
            yield f"                        {sub.name}) _arguments {flags} ;;"
        yield "                    esac"
        yield "                fi"
        return
    parts = list(map(_zsh_flag, command.flags))
    if command.choices:
        parts.append(f"'1: :({' '.join(command.choices)})'")
    elif command.files:
        parts.append("'*: :_files'")
    yield f"                _arguments {' '.join(parts)}"


def _zsh_flag(flag: CompletedFlag) -> str:
    text = f"{flag.name}{'=' if flag.takes_value else ''}[{_zsh_text(flag.summary)}]"
    if flag.files:
        text += ": :_files"
    elif flag.choices:
        text += f": :({' '.join(flag.choices)})"
    elif flag.takes_value:
        text += ": : "
    return f"'{text}'"


def _zsh_text(text: str) -> str:
    text = text.replace("'", "").replace("\\", "").replace('"', "").replace("`", "")
    return text.replace("[", "(").replace("]", ")").replace(":", "\\:")


def _zsh_pair(command: CompletedCommand) -> str:
    return f"'{command.name}:{_zsh_text(command.summary)}'"


# --- fish -------------------------------------------------------------------------------


def fish(
    name: str, globals_: tuple[CompletedFlag, ...], commands: Sequence[CompletedCommand]
) -> str:
    lines = ["-f", *(f"-n __fish_use_subcommand {_fish_flag(flag)}" for flag in globals_)]
    for command in commands:
        lines.append(f"-n __fish_use_subcommand {_fish_command(command)}")
        seen = f"__fish_seen_subcommand_from {command.name}"
        lines += _fish_arguments(f"'{seen}'", command)
        names = " ".join(sub.name for sub in command.subcommands)
        for sub in command.subcommands:
            before = f"'{seen}; and not __fish_seen_subcommand_from {names}'"
            lines.append(f"-n {before} {_fish_command(sub)}")
            lines += _fish_arguments(f"'{seen}; and __fish_seen_subcommand_from {sub.name}'", sub)
    first = f"# fish completion for {name}; made by its command `completion fish`"
    return "\n".join([first, *(f"complete -c {name} {line}" for line in lines), ""])


def _fish_command(command: CompletedCommand) -> str:
    return f"-a {command.name} -d {_fish_text(command.summary)}"


def _fish_arguments(here: str, command: CompletedCommand) -> Iterator[str]:
    if command.choices:
        yield f"-n {here} -a '{' '.join(command.choices)}'"
    if command.files:
        yield f"-n {here} -F"
    for flag in command.flags:
        yield f"-n {here} {_fish_flag(flag)}"


def _fish_flag(flag: CompletedFlag) -> str:
    parts = [f"-l {flag.name.removeprefix('--')}", f"-d {_fish_text(flag.summary)}"]
    if flag.takes_value:
        parts.append("-r")
    if flag.files:
        parts.append("-F")
    if flag.choices:
        parts.append(f"-a '{' '.join(flag.choices)}'")
    return " ".join(parts)


def _fish_text(text: str) -> str:
    return "'" + text.replace("\\", "").replace("'", "") + "'"
