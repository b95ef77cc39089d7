"""Runs a command line program and exits the process.

Arguments, values and output pass through as bytes, whatever the locale. An interrupt or a closed
pipe kills the process by its signal, as it would a C program.
"""

import gc
import io
import os
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn, TextIO

from kvraft.lib.cli.errors import BAD_ARGUMENTS
lazy from kvraft.lib.system import signals

# The numbers are spelled out because `signal` is slow to import, and has no SIGPIPE on Windows.
_SIGINT, _SIGPIPE = 2, 13

type Run = Callable[[Sequence[str], TextIO, TextIO, TextIO], int]
"""Takes the arguments, stdin, stdout and stderr; returns the exit code."""


def run_and_exit(program: str, run: Run, argv: Sequence[str] | None = None) -> NoReturn:
    """Call `run` with this process's arguments and standard streams, and exit with its code."""
    # Collect garbage rarely: scanning the loaded modules is wasted time, since they stay in use.
    gc.set_threshold(50_000)
    words = [_as_utf8(word) for word in (sys.argv[1:] if argv is None else argv)]
    stdin, stdout, stderr = (
        _configure_stream(sys.stdin, 0),
        _configure_stream(sys.stdout, 1),
        _configure_stream(sys.stderr, 2),
    )
    try:
        code = run(words, stdin, stdout, stderr)
        stdout.flush()
        stderr.flush()
    except KeyboardInterrupt:
        _die_by(_SIGINT)
    except BrokenPipeError:
        _die_by(_SIGPIPE)
    except OSError as error:
        # `run` is expected to handle its other OSErrors, so this error is from writing the output.
        os.write(2, f"{program}: cannot write: {os.strerror(error.errno or 0)}\n".encode())
        code = BAD_ARGUMENTS
    # Skip the interpreter's finalization, which costs milliseconds and has nothing to do.
    os._exit(code)


def _as_utf8(word: str) -> str:
    """Decode a word as UTF-8 in any locale."""
    return os.fsencode(word).decode("utf-8", "surrogateescape")


def _configure_stream(stream: TextIO | None, number: int) -> TextIO:
    """Configure a standard stream to pass any bytes; a closed one is replaced by /dev/null."""
    if not isinstance(stream, io.TextIOWrapper):
        stream = open(os.devnull, "r" if number == 0 else "w", encoding="utf-8")  # noqa: SIM115
        assert isinstance(stream, io.TextIOWrapper)
    stream.reconfigure(encoding="utf-8", errors="surrogateescape", newline="")
    return stream


def _die_by(number: int) -> NoReturn:
    signals.die_by(number)
    os._exit(128 + number)
