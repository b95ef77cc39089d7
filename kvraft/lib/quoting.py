"""Makes untrusted text safe to print: quoted, on one line, and without credentials.

Errors about flags, variables and URLs quote the user's input like Go's `%q`, and users search for
those messages, so the quoting is part of the interface. Logged text must not forge a line, control
the reader's terminal, or reveal a password.
"""

import re
from typing import Final

_NAMED: Final = {
    "\a": "\\a",
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\v": "\\v",
    "\\": "\\\\",
}
_LINE_ENDS: Final = str.maketrans({"\n": "\\n", "\r": "\\r"})
# Control characters except tab and newline, bidirectional marks, line separators, invisible
# characters, and single bytes, which old terminals treat as controls.
_UNSAFE: Final = re.compile(
    "\r(?!\n)|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f"
    "\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\U000e0000-\U000e007f\ud800-\udfff]"
)
_BYTE_END: Final = 0x100
_ASCII_END: Final = 0x80
_BMP_END: Final = 0x10000
# Python decodes an undecodable byte of the command line to one of these.
_LONE_BYTES: Final = range(0xDC80, 0xDD00)
# The user and password of a URL. Without a scheme, as in a proxy address, this matches `user:pass@`
# at the start of a word or after `flag=`. A password with an unescaped slash looks like a port that
# is not a number, or like a port and a path that ends in `@host:port`.
_CREDENTIALS: Final = re.compile(
    r"""(?<=://)(?:[^\s"'/?#]+|[^\s"'/?#:\[]+:[0-9]*[^\s"'0-9/?#,][^\s"']{0,200})@"""
    r"""|(?<=://)[^\s"'/?#:\[]+:[0-9]*(?!/v2/)[/?#][^\s"',]{0,200}@(?=[\w.:\[\]-]{1,255}:[0-9])"""
    r"""|(?<![^\s"'])([\w-]+=)?[^\s"'/:@=,]+:[^\s"'/]+@"""
)


def quote(text: str, mark: str = '"', *, ascii_only: bool = False) -> str:
    """Quote `text` with `mark`, escaping unprintable and, with `ascii_only`, non-ASCII text."""
    return mark + "".join(_quote_character(each, mark, ascii_only) for each in text) + mark


def escape_controls(text: str) -> str:
    """Escape the terminal control characters in `text`; newlines and tabs are kept."""
    return text if text.isprintable() else _UNSAFE.sub(lambda found: _escape(found[0]), text)


def one_line(text: str) -> str:
    """Escape as `escape_controls` does, and escape line ends too."""
    return text if text.isprintable() else escape_controls(text.translate(_LINE_ENDS))


def without_credentials(text: str) -> str:
    """`text` with `***` in place of the user and password of each URL in it."""
    return _CREDENTIALS.sub(r"\g<1>***@", text) if "@" in text else text


def _quote_character(character: str, mark: str, ascii_only: bool) -> str:
    if character == mark:
        return "\\" + character
    if (named := _NAMED.get(character)) is not None:
        return named
    if character.isprintable() and (character.isascii() or not ascii_only):
        return character
    return _escape(character, _ASCII_END)


def _escape(character: str, byte_end: int = _BYTE_END) -> str:
    """Return the escape sequence of a character; from `byte_end` on it has at least four digits."""
    code = ord(character)
    if code in _LONE_BYTES:
        return f"\\x{code & 0xFF:02x}"
    if code < byte_end:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < _BMP_END else f"\\U{code:08x}"
