"""Bounds of `kvraft dev`, each with the reason for its number."""

from __future__ import annotations

from typing import Final

LINE_MAX_BYTES: Final = 1 << 20  # of a command from a pipe; keys have HTTP for larger values
