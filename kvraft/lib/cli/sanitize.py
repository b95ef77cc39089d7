r"""Escapes control characters in output to a terminal.

Any client may write keys and values. Printed verbatim, they could move the cursor, set the title,
or make one line look like another. So a terminal gets such characters in Python's notation,
`\\x1b` for an escape; pipes and files get the bytes.
"""

from collections.abc import Iterable
from typing import BinaryIO, TextIO, cast

from kvraft.lib.quoting import escape_controls


def on_one_line(text: str) -> str:
    """Escape a name for a terminal, including newlines and tabs, so it cannot look like two."""
    return escape_controls(text.replace("\n", "\\n").replace("\t", "\\t"))


class SanitizedTerminal:
    """A standard stream that is a terminal, with the methods that commands use."""

    def __init__(self, terminal: TextIO) -> None:
        self.terminal = terminal

    @property
    def buffer(self) -> BinaryIO:
        """The underlying binary stream, which is not sanitized."""
        return self.terminal.buffer

    def write(self, text: str) -> int:
        self.terminal.write(escape_controls(text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        self.terminal.writelines(map(escape_controls, lines))

    def flush(self) -> None:
        self.terminal.flush()

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.terminal.fileno()


def sanitized(stream: TextIO) -> TextIO:
    """Wrap `stream` in a `SanitizedTerminal` if it is a terminal; otherwise return it as is."""
    return cast("TextIO", SanitizedTerminal(stream)) if stream.isatty() else stream


def raw_terminal(stream: TextIO) -> TextIO:
    """Unwrap a `SanitizedTerminal`, as for a progress bar; the caller applies `escape_controls`."""
    terminal: TextIO = getattr(stream, "terminal", stream)
    return terminal
