"""Prepares the text of a search in either API, so that `TextSearch` finds all of its matches."""

import re


def with_sharp_s(text: bytes) -> bytes:
    """Spell `ss` as `ß`, which is equal in a search.

    For speed, `TextSearch` folds letters beyond ASCII only if the text has one. Without this,
    `STRASSE` would miss `Straße`.
    """
    return re.sub(rb"(?i)ss", "ß".encode(), text)
