"""`each = "/sites/*"` in a resource: which keys get a file of their own, and its name. Pure.

The pattern fits keys and directories. The last part of their path is the `{{.name}}` in `dest`, and
gets into shell commands. So names are restricted: writing a key must not mean running a command.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.confd.errors import KeySkipped
from kvraft.layers.confd.functions.scalars import base
from kvraft.lib.go.globs import translate
from kvraft.lib.quoting import quote

MAX_EACH: Final = 100_000  # files of one resource: a runaway client must not use up all inodes
MAX_NAME_BYTES: Final = 255  # of a file name, on all common file systems

NAME_FIELD: Final = re.compile(r"\{\{\s*\.name\s*\}\}")
_USABLE: Final = re.compile(r"[\w@%+=:,][\w.@%+=:,-]*")


def matching(pattern: str, keys: Iterable[str]) -> list[str]:
    """The keys and directories that get a file. Raises CallerError if there are too many."""
    depth, fits = pattern.count("/") + 1, translate(pattern).fullmatch
    found = sorted(filter(fits, {"/".join(key.split("/")[:depth]) for key in keys}))
    if len(found) > MAX_EACH:
        raise CallerError(
            f"{len(found)} keys match {pattern}, and the limit is {MAX_EACH}: narrow the pattern"
        )
    return found


def variables_of(key: str) -> dict[str, str]:
    return {"name": base(key), "key": key}


def file_of(key: str, dest: str) -> str:
    """The path of the key's file. Raises KeySkipped if its name cannot be that of a file."""
    name = base(key)
    path = NAME_FIELD.sub(lambda _: name, dest)
    if not _USABLE.fullmatch(name):
        reason = "its name may have letters, digits and _.@%+=:,- with no dot or dash in front"
    elif len(base(path).encode()) > MAX_NAME_BYTES:
        reason = f"the file name would be longer than {MAX_NAME_BYTES} bytes"
    else:
        return path
    raise KeySkipped(f"no file for the key {quote(key)}: {reason}")
