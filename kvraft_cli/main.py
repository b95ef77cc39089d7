"""The command `kvraftctl`: runs it on three streams, and prints why it failed."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, NoReturn, TextIO

from kvraft.lib.cli.errors import Failure, Usage
from kvraft.lib.cli.exitcodes import SUCCESS
from kvraft.lib.cli.process import run_and_exit
from kvraft_cli import app
from kvraft_cli.table import PROGRAM

if TYPE_CHECKING:
    from kvraft.lib.cli.flags import Flags
    from kvraft_cli.context import Context


def main(argv: Sequence[str] | None = None) -> NoReturn:
    run_and_exit(PROGRAM, run, argv)


def run(words: Sequence[str], stdin: TextIO, stdout: TextIO, stderr: TextIO) -> int:
    """Run one command; returns the exit code."""

    if stdout.isatty() or stderr.isatty():
        from kvraft.lib.cli.sanitize import sanitized

        stdout, stderr = sanitized(stdout), sanitized(stderr)
    made: list[Context] = []

    def make_context(flags: Flags) -> Context:
        from kvraft_cli.context import Context

        made.append(Context(flags, os.environ, stdin, stdout, stderr))
        return made[-1]

    try:
        return app.run(words, make_context)
    except Usage as usage:
        outputs = [(stdout, usage.text)]
        if stderr.isatty():
            from kvraft_cli.hints import for_usage

            # a pager draws over what stood there before it had any text, but not over what follows
            outputs.insert(stdout.isatty(), (stderr, for_usage(usage, words)))
        for stream, text in outputs:
            stream.write(text)
            stream.flush()
        return SUCCESS
    except Failure as failure:
        stdout.flush()
        stderr.write(failure.text)
        if stderr.isatty():
            from kvraft_cli.hints import for_failure

            stderr.write(for_failure(failure, words, os.environ))
        return failure.code
    finally:
        for context in made:
            context.close()


if __name__ == "__main__":
    main()
