"""Keys from YAML and JSON files: maps and lists become paths, `/app/list/0`.

The values are those of confd's parser: `yes` is `true`, `1.50` is `1.5`. If several files have a
key, the last one counts.
"""

from __future__ import annotations

import fnmatch
import math
import os
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from kvraft.layers.confd.backends.listing import (
    BackendError,
    Change,
    Closed,
    Listing,
    NextChange,
    Read,
)
from kvraft.layers.confd.directories import files_below
from kvraft.layers.confd.functions.scalars import clean
from kvraft.lib.files import PosixFiles
from kvraft.lib.go.goyaml import reader
from kvraft.lib.go.goyaml.reader import DocumentError, Scalar
from kvraft.lib.go.goyaml.scalars import format_scalar

# Files are polled for changes at this interval, because some container mounts deliver no events.
FILE_POLL_S: Final = 1.0
# The number of keys and values in a YAML file is limited, because aliases can expand a small file
# enormously. The limit allows about a million key-value pairs.
MAX_FILE_VALUES: Final = 2_000_000
# The total length of a YAML file's keys is limited, because each key repeats its parents' names.
MAX_KEYS_CHARS: Final = 256 << 20


def flatten(node: reader.Node, path: str = "/") -> Iterator[tuple[str, str]]:
    """Yield the keys and values of a document, which is a map; nulls and empty nodes give none."""
    if isinstance(node, Scalar):
        if node.value is not None:
            yield path, format_scalar(node.value)
        return
    if isinstance(node, reader.Sequence):
        values = {str(number): value for number, value in enumerate(node.items)}
    else:
        # Use the text: as a key, `y` is not a boolean, and `0644` is not a number.
        values = {key.text: value for key, value in node.items}
    for name, value in values.items():
        yield from flatten(value, clean(f"{path}/{name}"))


def parse(path: str, data: bytes) -> dict[str, str]:
    """Parse one file into keys and values. Raises BackendError, which names the line."""
    try:
        root = reader.read(reader.decode(data), MAX_FILE_VALUES).root
    except DocumentError as error:
        raise BackendError(f"{path}: {error}") from None
    if isinstance(root, reader.Sequence) or (isinstance(root, Scalar) and root.value is not None):
        raise BackendError(f"{path}: the top level of the document must be a map")
    found = {}
    left = MAX_KEYS_CHARS
    for key, value in flatten(root):
        found[key] = value
        left -= len(key)
        if left < 0:
            raise BackendError(
                f"{path}: the total length of its keys exceeds {MAX_KEYS_CHARS} characters"
            )
    return found


class Documents:
    """The backend `file`: files, and the files in directories whose names match a pattern."""

    def __init__(self, paths: Sequence[str], pattern: str) -> None:
        self._paths = paths
        self._pattern = pattern
        self._closed = threading.Event()

    def read(self, wanted: Sequence[str]) -> Listing:
        return self.snapshot(wanted)(wanted)

    def snapshot(self, wanted: Sequence[str]) -> Read:
        values: dict[str, str] = {}
        for path in self._files():
            try:
                with open(path, "rb") as file:
                    data = file.read()
            except OSError as error:
                raise BackendError(f"{path}: {error.strerror or error}") from None
            values.update(parse(path, data))

        def read(keys: Sequence[str]) -> Listing:
            starts = tuple(keys)
            return Listing({key: value for key, value in values.items() if key.startswith(starts)})

        return read

    @contextmanager
    def follow(self, wanted: Sequence[str], index: int) -> Iterator[NextChange]:
        # Poll the files, since container mounts deliver no events.
        known = self._fingerprints()

        def next_change(timeout_s: float | None) -> Change | None:
            nonlocal known
            deadline_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
            while (present := self._fingerprints()) == known:
                left_s = deadline_s - time.monotonic()
                if left_s <= 0:
                    return None
                if self._closed.wait(min(left_s, FILE_POLL_S)):
                    raise Closed
            known = present
            return Change(0, is_resync=True)

        yield next_change

    def close(self) -> None:
        self._closed.set()

    def _files(self) -> list[str]:
        found = []
        for path in self._paths:
            if not os.path.isdir(path):
                found.append(path)
                continue
            found += sorted(
                each
                for each in files_below(path)
                if fnmatch.fnmatch(os.path.basename(each), self._pattern)
            )
        return found

    def _fingerprints(self) -> list[object]:
        files = PosixFiles()
        return [(path, files.fingerprint(path)) for path in self._files()]
