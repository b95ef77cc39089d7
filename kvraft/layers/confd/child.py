"""Runs the command of `-exec`, usually while kvraft-confd is pid 1 of a container.

kvraft-confd forwards its signals to the command, and sends another signal when files have changed.
It exits with the command's status.
"""

import contextlib
import os
import re
import shlex
import signal
import threading
import time
from collections.abc import Callable
from typing import Final

from kvraft.layers.confd.commands import SHELL, Commands
from kvraft.layers.confd.logger import log
lazy from kvraft.lib.program.process_tree import descendants, is_alive
lazy from kvraft.lib.program.supervisor import FORWARDED, Supervisor, catch_signals

# How long `notify` waits for a starting program to install its signal handler. Most programs are
# quick. After the timeout, the signal is sent anyway.
HANDLER_TIMEOUT_S: Final = 10.0
# The interval between checks for that handler. It is short, so that the signal follows promptly.
HANDLER_POLL_S: Final = 0.05

# Patterns of the shell's syntax; operators and assignments count outside of literal parts only.
_PLAIN_WORDS: Final = r"""(?:[\w @%+=:,./-]|'[^']*'|"[^"$`\\]*")+"""
_EXPANSION: Final = r"\\.|`[^`]*`|\$\([^()]*\)+|\$\{[^{}]*\}"
_LITERAL: Final = rf"""(?s){_EXPANSION}|'[^']*'|"(?:{_EXPANSION}|[^"])*+"|[<>]&|>\|"""
_COMMENT: Final = r"(?<!\S)#[^\n]*"
_OPERATOR: Final = r"[;&|(\n]"
_ASSIGNMENTS: Final = r"^(?:[A-Za-z_]\w*=\S*\s+)*"
# `exec` cannot run these shell builtins and keywords.
_BUILTIN: Final = r"(?:exec|eval|command|exit|[.!])\s"
# This matches /proc/PID/cmdline of a shell whose `-c` command has no `exec`. If the signal for
# changed files would kill that shell, `notify` looks for a descendant that survives the signal.
_SHELL_WITHOUT_EXEC: Final = rb"(?s)[^\0]*sh\0-\w*c\0(?!.*\bexec\s)"


class Child:
    """A command that runs once. Create it before any thread or signal handler."""

    def __init__(self, command: str, on_change: int, grace_s: float) -> None:
        """`on_change` is the signal for changed files; 0 for none."""
        self._command = command
        self._on_change = on_change
        # This lock is held while the command starts, so that `notify` never sees a partial start.
        self._lock = threading.Lock()
        words = [os.fsencode(word) for word in to_argv(command)]
        self._supervisor = Supervisor("kvraft-confd", words, grace_s)

    def notify(self) -> bool:
        """Signal the command that files have changed; False if it has not started yet."""
        with self._lock:
            pid = self._supervisor.pid
        if pid and self._on_change:
            deadline_s = time.monotonic() + HANDLER_TIMEOUT_S
            while (
                not (found := _find_signal_target(pid, self._on_change))
                and time.monotonic() < deadline_s
            ):
                time.sleep(HANDLER_POLL_S)
            self._supervisor.send(found or pid, self._on_change)
        return bool(pid)

    def run(self, next_signal: Callable[[], int], commands: Commands) -> int:
        """Run the command to its end; returns its exit code, or its negated signal.

        `next_signal` waits for a signal that has a handler.
        """
        log.info("Starting %s", self._command)
        catch_signals([*FORWARDED, signal.SIGCHLD])
        with self._lock:
            self._supervisor.start({})
        while (status := self._supervisor.poll()) is None:
            if (number := next_signal()) in FORWARDED:
                self._supervisor.forward(number)
            commands.collect_orphans()
        self._supervisor.close()
        return status


def to_argv(command: str) -> list[str]:
    """Convert a line of shell syntax to the arguments that run it.

    Signals go to the first process, so a single command replaces the shell. Plain words run without
    one, because a shell changes the environment and the signal mask.
    """
    command = command.strip()
    masked = re.sub(f"{_LITERAL}|{_COMMENT}", lambda found: "-" * len(found[0]), command)
    start = len(re.findall(_ASSIGNMENTS, masked)[0])
    # A `${` that is left after masking is a nested expansion. The end of the assignments is then
    # unknown, so `exec` cannot be inserted after them.
    nested = "${" in masked[:start]
    if nested or re.search(_OPERATOR, masked) or re.match(_BUILTIN, masked[start:]):
        return [SHELL, "-c", command]
    if not start and re.fullmatch(_PLAIN_WORDS, command):
        return shlex.split(command)
    return [SHELL, "-c", f"{command[:start]}exec {command[start:]}"]


def _find_signal_target(pid: int, number: int) -> int:
    """Find the process of the command that is ready for the signal; 0 if there is none yet.

    The shell of `sh -c 'prepare; serve'` would die of the signal, which is meant for its child.
    """
    if survives_signal(pid, number):
        return pid
    with contextlib.suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
        if re.match(_SHELL_WITHOUT_EXEC, file.read()):
            for child in descendants(pid):
                if survives_signal(child, number) and is_alive(child):
                    return child
    return 0


def survives_signal(pid: int, number: int) -> bool:
    """Whether a process catches or ignores a signal, or blocks it while it waits.

    Shells block all signals for the moment in which they start a command.
    """
    try:
        with open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
            fields = dict(line.split(":", 1) for line in file)
    except OSError:
        return True  # it has ended
    masks = ["SigIgn", "SigCgt"]
    if fields["State"].split()[0] == "S":  # it waits
        masks.append("SigBlk")
    return any(int(fields[mask], 16) >> (number - 1) & 1 for mask in masks)
