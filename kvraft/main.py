"""The `kvraft` command: selects the subcommand, or runs a server (`server/lifecycle.py`).

Exit codes are those of etcd 2.3: 2 for invalid flags, 1 for unusable settings or data directories
and for a failure at run time. After SIGINT or SIGTERM the process dies by that signal, or exits
with 0 if it is pid 1.

Imports take most of the startup time, so each subcommand imports only its own modules.
"""

import atexit
import gc
import os
import sys
from typing import NoReturn
lazy from difflib import get_close_matches
lazy from shlex import join

from kvraft.lib import system
from kvraft.lib.versions import version_text
lazy from kvraft.lib.program import logs, process
lazy from kvraft.server import lifecycle
lazy from kvraft.server.bootstrap import settings as server_settings
lazy from kvraft.tools.admin import check
lazy from kvraft.tools.admin.commands import COMMANDS
lazy from kvraft.tools.dev.main import main as dev
lazy from kvraft.tools.init.main import main as init
lazy from kvraft.tools.lab.main import main as lab

TOOLS = ("backup", "force-new-cluster", "log", "restore", "restore-keys", "verify")
"""Subcommands for operators, in `kvraft/tools/admin`."""
INIT = "init"
"""The subcommand that writes the certificates and settings of a cluster."""
DEV = "dev"
"""The subcommand that runs a cluster in one process."""
LAB = "lab"
"""The subcommand that runs the hosts of a cloud-config on this machine."""

# The subcommands in `TOOLS` collect garbage only after this many net allocations. They may load a
# whole store, which is slow to scan and has no reference cycles.
_TOOLS_GC_THRESHOLD = 100_000
_HINT = '"kvraft dev" starts a development cluster; "kvraft --help" lists all flags'


def main(argv: list[str] | None = None) -> None:
    """Entry point of the `kvraft` command; exits the process."""
    words = _as_flags(sys.argv[1:] if argv is None else argv)
    may_be_v3 = os.environ.get("ETCD_ENABLE_V3") or os.environ.get("ETCD_CONFIG_FILE")
    if words == ["--version"] and not may_be_v3:  # a fast path: scripts call it often
        sys.stdout.write(version_text())
        sys.exit()
    if words and words[0] in TOOLS:
        system.exit_if(system.unix_only(f"kvraft {words[0]}"))
        gc.set_threshold(_TOOLS_GC_THRESHOLD)
        if argv is None:  # the process is ours
            # Each of these commands uses less than half of the modules that they import together.
            sys.set_lazy_imports("all")
            # Otherwise the exit would scan and free every module, and a store that was loaded.
            atexit.register(gc.freeze)
        sys.exit(COMMANDS[words[0]](words[1:]))
    if words and words[0] == INIT:
        system.exit_if(system.unix_only("kvraft init"))
        sys.exit(init(words[1:]))
    if words and words[0] == DEV:
        dev(words[1:])
    if words and words[0] == LAB:
        system.exit_if(system.linux_only("kvraft lab"))
        lab(words[1:])
    _serve(words)


def _serve(words: list[str]) -> NoReturn:
    """Run a server, or check its settings; exits the process."""
    # Imports create little garbage, and collections during them would take 10% of the startup.
    gc.disable()
    outcome = server_settings.parse(words, os.environ)
    formatter = process.log_formatter(outcome.log_format, os.environ)
    if isinstance(outcome, server_settings.Exit):
        status = server_settings.report(outcome, sys.stdout, sys.stderr, formatter)
        if words and not words[0].startswith("-") and sys.stderr.isatty():
            print(f"hint: {_suggestion(words) or _HINT}", file=sys.stderr)
        sys.exit(status)
    system.exit_if(system.unix_only("kvraft: a server", 'run "kvraft dev", or use WSL'))
    if sys.flags.optimize:
        sys.exit("kvraft: cannot run with -O: assertions protect the data; run Python without -O")
    if outcome.check:
        try:
            sys.exit(check.run(outcome, sys.stdout))
        except BrokenPipeError:
            # The reader has closed the pipe, as `| head` does. Without `sys.stdout`, Python skips
            # the flush at exit, which would fail again.
            del sys.stdout
            sys.exit(1)
    outputs = None
    if outcome.log_outputs != ("stderr",):
        formatter = logs.formatter_for(outcome.log_format, to_journal=False)
        try:
            outputs = logs.Outputs(outcome.log_outputs)
        except OSError as error:
            problem = f"kvraft: cannot open --log-outputs {error.filename}: {error.strerror}"
            if "log-outputs" not in outcome.from_environment:
                sys.exit(problem)
            print(f"{problem}; logging to standard error", file=sys.stderr)
    logs.configure(outcome.log_level, outcome.log_package_levels, outputs, formatter)
    logs.emit(outcome.lines)
    log = logs.logger("etcdmain")
    for line in version_text(v3=outcome.enable_v3, v3_version=outcome.v3.version).splitlines():
        log.info("%s", line)
    process.prepare()
    gc.freeze()
    gc.enable()
    process.raise_descriptor_limit()
    process.run_to_end(lifecycle.run(outcome))


def _suggestion(words: list[str]) -> str:
    """Return a hint with the closest existing command; empty if none resembles the first word."""
    close = get_close_matches(words[0], (*TOOLS, INIT, DEV, LAB, "version", "help"), n=1)
    return f'did you mean "{join(["kvraft", *close, *words[1:]])}"?' if close else ""


def _as_flags(words: list[str]) -> list[str]:
    """Translate `version`, `help` and `help COMMAND` into flags."""
    if words == ["version"]:
        return ["--version"]
    return [*words[1:], "--help"] if words[:1] == ["help"] else words
