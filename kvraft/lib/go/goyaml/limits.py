"""Bounds of a YAML document. The number of its values is limited by the callers."""

from __future__ import annotations

from typing import Final

MAX_DEPTH: Final = 100  # of lists and maps within each other, aliases included; people use ten
CHARS_PER_VALUE: Final = 1024  # longer text counts as several values: an alias repeats it for free
