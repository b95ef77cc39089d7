"""The receipt with which a member resumes an interrupted discovery.

A member's ID follows from its flags, so a registration with that ID may belong to another machine,
or to a member that has voted and then lost its data. The receipt excludes both cases:

* It is written only after the service has confirmed the registration. It names the registration's
  index, so it does not match a later registration of the same ID.
* `initial_state.py` deletes it durably before the member sends a Raft message.
"""

import posixpath
from typing import Final

from kvraft.errors import DiskFull
from kvraft.lib.files import Files, disk_errors, write_file
from kvraft.lib.program import logs
from kvraft.server.bootstrap.process_kind import RECEIPT_FILE

_FORMAT_VERSION: Final = 1

_log = logs.logger("discovery")


class Receipt:
    """The receipt in one data directory. Raises StorageError if the disk fails."""

    def __init__(self, files: Files, data_dir: str) -> None:
        self._files = files
        self._path = posixpath.join(data_dir, RECEIPT_FILE)
        with disk_errors(self._path):
            self.existed = files.exists(self._path)
            self._content = files.read(self._path) if self.existed else b""

    def matches(self, id_hex: str, index: int) -> bool:
        """Whether an earlier start made this registration. A corrupt file matches none."""
        return self._content == _encode(id_hex, index)

    def save(self, id_hex: str, index: int) -> None:
        """Record a confirmed registration durably, unless the disk is full."""
        try:
            write_file(self._files, self._path, [_encode(id_hex, index)])
        except DiskFull as error:
            # Exiting would waste the registration, and there may be space once the others arrive.
            _log.warning("%s; free some space, and do not restart this member meanwhile", error)


def _encode(id_hex: str, index: int) -> bytes:
    return f"version={_FORMAT_VERSION} member={id_hex} index={index}\n".encode()
