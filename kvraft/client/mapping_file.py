"""The file in which a mapping keeps its last valid values, so that it can open during an outage.

The file is one JSON object with `format`, `directory`, `texts` (the stored text of each name) and
`crc32`, the checksum of the texts. It is replaced atomically, so several processes can share it;
the last writer wins. All I/O runs in the event loop's executor. A failure is logged and never
raised, because the mapping works without the file.
"""

import asyncio
import json
import logging
import os
import threading
import zlib
from pathlib import Path
from typing import Final

from kvraft.lib import system
from kvraft.lib.atomic_file import AtomicFile, FileError

FORMAT: Final = 1
# Settings often contain secrets.
_OWNER_ONLY: Final = 0o600

log = logging.getLogger(__name__)


class MappingFile:
    """The cache file of one directory."""

    def __init__(self, path: str | os.PathLike[str], directory: str) -> None:
        if problem := system.unix_only("cache_file", "omit it"):
            raise ValueError(problem)
        # The process may change its working directory later.
        self.path = Path(path).absolute()
        self._directory = directory
        self._latest: dict[str, str] = {}
        # While a write waits for its turn, it also covers later calls of `save`.
        self._is_queued = False
        self._write_lock = threading.Lock()
        self._last_write: asyncio.Future[None] | None = None
        self._is_failing = False

    async def load(self) -> dict[str, str] | None:
        """Return the text of each name; None if the file is missing or unusable."""
        try:
            return await asyncio.to_thread(self._read)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, RecursionError) as error:
            text = "ignoring %s, which the mapping %s will replace: %s"
            log.warning(text, self.path, self._directory, error)
            return None

    def save(self, texts: dict[str, str]) -> None:
        """Begin to write the texts, which the caller must not change afterwards."""
        self._latest = texts
        if not self._is_queued:
            self._is_queued = True
            # Unlike a task, an executor's job is completed when the event loop shuts down.
            try:
                self._last_write = asyncio.get_running_loop().run_in_executor(None, self._write)
            except RuntimeError:
                # Python shuts its thread pools down once the main thread has ended.
                self._write()

    async def flush(self) -> None:
        """Wait until the last `save` has been written, or has failed."""
        if self._last_write is not None:
            await asyncio.shield(self._last_write)

    def _read(self) -> dict[str, str]:
        self._reject_special_file()
        match json.loads(self.path.read_bytes()):
            case {"format": number} if number != FORMAT:
                raise ValueError(f"it has format {number!r}, and this version reads {FORMAT}")
            case {"directory": directory} if directory != self._directory:
                raise ValueError(f"it belongs to {directory}; give each mapping its own file")
            case {"texts": dict(texts)} as document if document == self._document(texts):
                return texts
        raise ValueError("it is corrupt, or is not the file of a mapping")

    def _write(self) -> None:
        with self._write_lock:
            self._is_queued = False
            data = json.dumps(self._document(self._latest)).encode()
            try:
                self._reject_special_file()
                with AtomicFile(str(self.path)) as file:
                    file.fill(data, _OWNER_ONLY, None, None)
                    file.replace()
            except (OSError, FileError) as error:
                if not self._is_failing:
                    log.warning(
                        "cannot save the mapping %s in %s: %s", self._directory, self.path, error
                    )
                self._is_failing = True
            else:
                self._is_failing = False

    def _document(self, texts: dict[str, str]) -> dict[str, object]:
        crc32 = zlib.crc32(json.dumps(texts).encode())
        return {"format": FORMAT, "directory": self._directory, "texts": texts, "crc32": crc32}

    def _reject_special_file(self) -> None:
        # Reading a pipe would block, and a rename would replace a device such as /dev/null.
        if self.path.exists() and not self.path.is_file():
            raise OSError("it is not a regular file")
