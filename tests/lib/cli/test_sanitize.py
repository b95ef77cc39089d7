"""Escaping of control characters in keys and values that are printed to a terminal."""

import pytest

from kvraft.lib.cli.sanitize import on_one_line
from kvraft.lib.quoting import escape_controls
from tests.support.terminals import EVIL, SHOWN


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (EVIL, SHOWN),
        ("lines\r\nand\ttabs\n", "lines\r\nand\ttabs\n"),
        ("ü 漢字 👩\u200d💻 \\x1b", "ü 漢字 👩\u200d💻 \\x1b"),
        ("\udc9b\udcff\ud800", "\\x9b\\xff\\ud800"),
        ("a\u200b\ufeff\U000e0041", "a\\u200b\\ufeff\\U000e0041"),
    ],
)
def test_terminal_control_characters_are_escaped(text, shown):
    assert escape_controls(text) == shown


def test_on_one_line_escapes_line_breaks():
    assert on_one_line("/a\n/b\tc\x1b") == "/a\\n/b\\tc\\x1b"
    assert on_one_line("/a\r\n/b") == "/a\\x0d\\n/b"
