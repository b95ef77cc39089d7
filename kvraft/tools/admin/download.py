"""Downloads a backup from a running member, for `kvraft backup`. Blocks.

The backup is verified while it is written, so success means a complete backup even in a pipe.
"""

import json
import logging
import math
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, nullcontext
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit
lazy import ssl

from kvraft.core.storage.backups import BackupInfo, open_state
from kvraft.errors import KvraftError
from kvraft.lib.http.blocking import Connection, get
from kvraft.lib.http.message import (
    MAX_ERROR_BODY_BYTES,
    ConnectError,
    ConnectionLost,
    basic_auth,
    header_value,
)
from kvraft.lib.net.addresses import path_prefix
from kvraft.lib.quoting import without_credentials
lazy from kvraft.lib.output_file import OutputFile, Write

# The timeout for each read of a response body, and the default of --timeout.
# A member that sends nothing for this long is unlikely to resume.
BACKUP_READ_TIMEOUT_S: Final = 60

type Progress = Callable[[int, float], None]
"""Receives the bytes downloaded so far and the seconds that took."""

# A member sets these response headers if it has left something out of the backup.
# Each text tells the user what is missing.
_OMISSIONS: Final = (
    (
        b"x-kvraft-left-out",
        "the users' passwords and the user root; use --user root to include them",
    ),
    (
        b"x-kvraft-left-out-v3",
        "the v3 users; use --user root, who needs the same name and password in the v2 and v3 API",
    ),
)
NO_QUORUM: Final = "no quorum"
# A member that reports this may have the only copy of the data, or have lost it with its disk.
# Either way, the backup may lack writes.
_MISMATCH: Final = re.compile("(cluster ID|history) mismatch|this member has no data")
_log: Final = logging.getLogger(__name__)


class DownloadFailed(KvraftError):
    """No member sent a backup; the message has the reasons."""


class BackupSource(NamedTuple):
    """The members to download from, and how to connect to them."""

    endpoints: Sequence[str]
    user: str = ""  # name:password
    context: "ssl.SSLContext | None" = None  # noqa: UP037
    # If `local` is true, the member sends its local state, even if the cluster has no leader.
    local: bool = False
    # `timeout_s` applies separately to connecting, the TLS handshake and the wait for the headers.
    timeout_s: float = BACKUP_READ_TIMEOUT_S
    # `deadline_s` is the time on the monotonic clock at which --total-timeout expires.
    deadline_s: float = math.inf

    def cap_timeout(self, timeout_s: float) -> float:
        """Shorten a timeout to meet the deadline. Raises DownloadFailed once that has passed."""
        if (left_s := self.deadline_s - time.monotonic()) <= 0:
            raise DownloadFailed("--total-timeout exceeded")
        return min(timeout_s, left_s)


def download(
    source: BackupSource,
    output: OutputFile | None,
    progress: Progress,
    consume: Callable[[Iterator[bytes]], object] | None = None,
) -> tuple[BackupInfo, list[str]]:
    """Copy a backup from the first member that sends one; also returns what the member left out.

    `consume` receives the chunks, and is called again if another member has to send them.
    Raises DownloadFailed, OutputError, or Corrupt or ForeignData if the response is not a backup.
    """
    reasons = []
    for endpoint in source.endpoints:
        written = False
        try:
            with (
                closing(_request_backup(endpoint, source)) as connection,
                nullcontext(_discard) if output is None else output.open() as write,
            ):
                written = output is not None and not output.is_atomic
                state = open_state(_TeeReader(source, connection, write, progress), endpoint)
                chunks = state.chunks()
                if consume is not None:
                    consume(chunks)
                for _ in chunks:
                    pass
        except (ConnectError, ConnectionLost, DownloadFailed) as error:
            reasons.append(f"{endpoint}: {error}")
            # Output that is not atomic, such as a pipe, cannot be rewritten.
            # Another member's backup would be appended to the partial first backup.
            if written:
                break
        else:
            for reason in filter(_MISMATCH.search, reasons):
                text = f"the backup is from {endpoint}, after skipping {reason}"
                _log.warning("warning: %s", without_credentials(text))
            fields = connection.response.fields
            return state.info, [text for name, text in _OMISSIONS if header_value(fields, name)]
    raise DownloadFailed("; ".join(reasons))


def _discard(_: bytes) -> None:
    pass


def _request_backup(endpoint: str, source: BackupSource) -> Connection:
    headers = []
    if user := source.user or unquote(urlsplit(endpoint).netloc.rpartition("@")[0]):
        headers.append(("Authorization", basic_auth(user)))
    target = f"{path_prefix(endpoint)}/v2/admin/backup{'' if source.local else '?quorum=true'}"
    connection = get(
        endpoint, target, source.cap_timeout(source.timeout_s), headers, source.context
    )
    if (status := connection.response.status) != 200:
        with closing(connection):
            body = connection.read_all(BACKUP_READ_TIMEOUT_S, MAX_ERROR_BODY_BYTES)
        raise DownloadFailed(_describe_error_response(status, body, user))
    return connection


class _TeeReader:
    """A `FileReader` of a response body that writes what it receives. Offsets must not decrease."""

    def __init__(
        self, source: BackupSource, connection: Connection, write: Write, progress: Progress
    ) -> None:
        self._source = source
        self._connection = connection
        self._write = write
        self._progress = progress
        self._began_s = time.monotonic()
        self._buffer = bytearray()
        # `_offset` is the position of the buffer's first byte in the response body.
        self._offset = 0

    def open_read(self, path: str) -> int:
        return 0

    def read_at(self, handle: int, size: int, offset: int) -> bytes:
        del self._buffer[: offset - self._offset]
        self._offset = offset
        while len(self._buffer) < size:
            piece = self._connection.read(self._source.cap_timeout(BACKUP_READ_TIMEOUT_S))
            if not piece:
                break
            self._write(piece)
            self._buffer += piece
            self._progress(offset + len(self._buffer), time.monotonic() - self._began_s)
        return bytes(self._buffer[:size])

    def close(self, handle: int) -> None:
        """Do nothing: the caller closes the connection."""


def _describe_error_response(status: int, body: bytes, user: str) -> str:
    try:
        text = str(json.loads(body)["message"])
    except ValueError, LookupError, TypeError:
        text = body.decode("utf-8", "replace").strip()[:200]
    if status == 401 and user:
        return (
            f"{text}; the name or password is wrong, or the user lacks the role root; if both the "
            "v2 and the v3 API have auth, use a v2 user"
        )
    if status == 401:
        return f"{text}; auth is enabled: use --user root"
    if status == 404:
        return "this URL serves no backups; use the client URL of a kvraft member, without /v2"
    # A member that advises `--data-dir` has no local state to serve either.
    has_state = not (_MISMATCH.search(text) or "--data-dir" in text)
    if ("timed out" in text or "leader" in text) and has_state:
        return f"{NO_QUORUM}: {text}"
    return f"{status}: {text}"
