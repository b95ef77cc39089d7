"""Completion scripts for bash, zsh and fish. They are static: pressing Tab starts no Python."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kvraft.lib.cli.flags import BOOL, Flag


class CompletedFlag(NamedTuple):
    """A flag to complete. `name` includes its dashes; `files` and `choices` describe its value."""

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


def flag_of(flag: Flag, choices: tuple[str, ...] = ()) -> CompletedFlag:
    name = flag.names[0]
    files = name.endswith(("-file", "-dir")) or name == "snap"
    short = f"-{flag.names[1]}" if len(flag.names) > 1 else ""
    return CompletedFlag(f"--{name}", flag.summary, flag.kind != BOOL, files, choices, short)


# --- bash -------------------------------------------------------------------------------


def bash(
    name: str, globals_: tuple[CompletedFlag, ...], commands: Sequence[CompletedCommand]
) -> str:
    function = f"_{name.replace('-', '_')}"
    value_flags = "|".join(flag.pattern for flag in globals_ if flag.takes_value)
    lines = [
        f"# bash completion for {name}; made by its command `completion bash`",
        f"{function}() {{",
        "    local word=${COMP_WORDS[COMP_CWORD]} previous=${COMP_WORDS[COMP_CWORD-1]}",
        "    local at=1 command='' sub=''",
        "    COMPREPLY=()",
        "    while (( at < COMP_CWORD )); do",
        "        case ${COMP_WORDS[at]} in",
        f"            {value_flags}) (( at += 1 )) ;;",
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
    """Yield a command's `case` branch: it completes a flag's value, a flag, a word or a file."""
    yield f"        {pattern})"
    if value_flags := [flag for flag in command.flags if flag.takes_value]:
        yield '            case "$previous" in'
        for flag in value_flags:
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


def _fish_arguments(condition: str, command: CompletedCommand) -> Iterator[str]:
    if command.choices:
        yield f"-n {condition} -a '{' '.join(command.choices)}'"
    if command.files:
        yield f"-n {condition} -F"
    for flag in command.flags:
        yield f"-n {condition} {_fish_flag(flag)}"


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


SHELLS: Final = {"bash": bash, "zsh": zsh, "fish": fish}
