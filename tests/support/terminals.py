"""A fake terminal, and a text with control characters that must not reach a real terminal."""

import io

EVIL = "a\x1b]0;title\x07\x1b[2J\x9b1m\x85\u202egpj\u2028\u2066\x7f\x08\rz"
SHOWN = "a\\x1b]0;title\\x07\\x1b[2J\\x9b1m\\x85\\u202egpj\\u2028\\u2066\\x7f\\x08\\x0dz"


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True
