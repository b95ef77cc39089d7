"""The messages for an unknown command or a bad option. Pure.

Scripts for etcdctl 3 are the usual cause, and their errors are read in a log. So the message itself
says what to use instead; on a terminal, `hints` adds a command line.
"""

from typing import Final

from kvraft.lib.cli.errors import Usage
from kvraft_cli.table import GLOBAL_FLAGS, PROGRAM

V3_FLAGS: Final = {
    "--cacert": "--ca-file",
    "--cert": "--cert-file",
    "--key": "--key-file",
    "--user": "--username",
    "--prefix": "--recursive",
    "--dial-timeout": "--timeout",
    "--command-timeout": "--total-timeout",
}
"""The flags of etcdctl 3 that have another name here."""

# The other flags of etcdctl 3, and what to use instead; empty if the v2 API has no equivalent.
_V3_FLAG_ADVICE: Final = {
    **V3_FLAGS,
    **dict.fromkeys(("-w", "--write-out"), "--output"),
    **dict.fromkeys(("--new-user-password", "--interactive"), "standard input for the password"),
    **dict.fromkeys(("--keys-only", "--count-only"), "`ls`"),
    **dict.fromkeys(("--order", "--sort-by"), "--sort"),
    "-d": "--discovery-srv",
    "--password": "--username NAME:PASSWORD",
    "--insecure-skip-tls-verify": "--ca-file",
    "--print-value-only": "`get` without it",
    "--consistency": "--quorum",
    "--lease": "--ttl",
    "--peer-urls": "the peer URLs as the last argument",
    **dict.fromkeys(
        (
            "--cluster --detail --discovery-srv-name --from-key --hex --ignore-lease "
            "--ignore-value --insecure-transport --keepalive-time "
            "--keepalive-timeout --learner --limit --no-password --prev-kv --progress-notify --rev"
        ).split(),
        "",
    ),
}
# The commands of etcdctl 3, in the same way.
_V3_COMMAND_ADVICE: Final = {
    "put": f"`{PROGRAM} set`",
    "del": f"`{PROGRAM} rm`",
    "snapshot": "`kvraft backup --out FILE`, `kvraft verify FILE` or `kvraft restore FILE`",
    "endpoint": f"`{PROGRAM} cluster-health` or `{PROGRAM} top --once`",
    "lease": f"`{PROGRAM} set --ttl`",
    "txn": f"`{PROGRAM} set --swap-with-value`",
    "elect": f"`{PROGRAM} lock`",
    "make-mirror": f"`{PROGRAM} sync`",
    "check": f"`{PROGRAM} bench`",
    "version": f"`{PROGRAM} --version`",
    "user delete": f"`{PROGRAM} user remove`",
    "user grant-role": f"`{PROGRAM} user grant USER --roles ROLE`",
    "user revoke-role": f"`{PROGRAM} user revoke USER --roles ROLE`",
    "role delete": f"`{PROGRAM} role remove`",
    "role grant-permission": f"`{PROGRAM} role grant ROLE --path PATH --readwrite`",
    "role revoke-permission": f"`{PROGRAM} role revoke ROLE --path PATH --readwrite`",
    **dict.fromkeys(
        "alarm,auth status,compaction,defrag,member promote,migrate,move-leader".split(","), ""
    ),
}
_UNDEFINED_FLAG: Final = "flag provided but not defined: -"


def unknown_command(name: str, group: str) -> Usage:
    """Return the error for a command that does not exist; `group` is empty at the top level."""
    path = f"{group} {name}".lstrip()
    advice = _v3_advice(path, _V3_COMMAND_ADVICE) or _see_help(group)
    return Usage(f"No help topic for '{name}'\n{advice}", unknown=name)


def bad_option(problem: str, command: str) -> Usage:
    """Return the error for an option of a command; `command` is empty for a global option."""
    advice = ""
    if problem.startswith(_UNDEFINED_FLAG):
        name = problem.removeprefix(_UNDEFINED_FLAG)
        flag = f"--{name}" if len(name) > 1 else f"-{name}"
        advice = _v3_advice(flag, _V3_FLAG_ADVICE)
        if any(name in each.names for each in GLOBAL_FLAGS):
            advice = f"{flag} is a global option: put it before the command\n"
    return Usage(f"Incorrect Usage: {problem}\n{advice}{_see_help(command)}", problem=problem)


def _v3_advice(word: str, replacements: dict[str, str]) -> str:
    if word not in replacements:
        return ""
    here = f"use {replacements[word]}, or " if replacements[word] else "use "
    return (
        f"`{word}` belongs to etcdctl 3, and {PROGRAM} is a client of the v2 API: "
        f"{here}etcdctl 3 with members that have --enable-v3\n"
    )


def _see_help(command: str) -> str:
    return f"see: {PROGRAM} {command}".rstrip() + " --help\n"
