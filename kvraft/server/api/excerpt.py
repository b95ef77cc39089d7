"""Shortens what a client sent for a line of the log: a path may have a megabyte."""

from __future__ import annotations

from kvraft.server.api.limits import SHOWN_TEXT_BYTES


def excerpt(text: bytes | str) -> str:
    """The beginning of a path or a name, with `...` where it goes on."""
    if isinstance(text, str):
        text = text.encode("utf-8", "surrogateescape")
    if len(text) > SHOWN_TEXT_BYTES:
        text = text[:SHOWN_TEXT_BYTES] + b"..."
    return text.decode("utf-8", "backslashreplace")
