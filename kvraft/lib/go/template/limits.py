"""Bounds of the template language, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_PARENTHESES: Final = 50  # within each other: people use 5; each costs some frames of Python
MAX_TEMPLATE_DEPTH: Final = 100_000  # templates that call templates; what Go allows
MAX_PRINTF_NUMBER: Final = 1_000_000  # a width, precision or operand's number: what Go allows
