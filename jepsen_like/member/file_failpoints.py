"""Failpoints around disk calls, where a test can kill the member or make the call fail.

Writes and syncs have separate failpoints for each kind of file.
"""

from typing import Any, Final

from jepsen_like.member.failpoints import Failpoints, device_error
from kvraft.lib.files import BROKEN_SUFFIX, TEMPORARY_SUFFIX, Files

_MOMENTS: Final = tuple(
    f"{moment} {kind} {call}"
    for kind in ("log", "snapshot", "new file")
    for call in ("write", "sync")
    for moment in ("before", "after")
)
_NAME_MOMENTS: Final = tuple(
    f"{moment} {call}"
    for call in ("create", "rename", "remove", "directory sync")
    for moment in ("before", "after")
)


class WatchedFiles:
    """A `kvraft.lib.files.Files` that passes failpoints and delegates to `files`."""

    def __init__(self, files: Files, points: Failpoints) -> None:
        self._files = files
        self._hit = points.hit
        self._kinds: dict[int, str] = {}
        self._paths: dict[int, str] = {}
        points.declare((*_MOMENTS, *_NAME_MOMENTS), device_error)

    def __getattr__(self, name: str) -> Any:
        """Calls without a failpoint go straight to the disk."""
        return getattr(self._files, name)

    def create(self, path: str) -> int:
        self._hit("before create")
        handle = self._files.create(path)
        self._paths[handle] = path
        self._kinds[handle] = kind_of(path)
        self._hit("after create")
        return handle

    def write(self, handle: int, data: bytes) -> int:
        kind = self._kinds[handle]
        self._hit(f"before {kind} write")
        taken = self._files.write(handle, data)
        self._hit(f"after {kind} write")
        return taken

    def sync(self, handle: int) -> None:
        kind = self._kinds[handle]
        self._hit(f"before {kind} sync")
        self._files.sync(handle)
        self._hit(f"after {kind} sync")

    def close(self, handle: int) -> None:
        self._files.close(handle)
        self._kinds.pop(handle, None)
        self._paths.pop(handle, None)

    def rename(self, old: str, new: str) -> None:
        """See `Files.rename`; a handle of the file goes by its new name from then on."""
        self._hit("before rename")
        self._files.rename(old, new)
        for handle, path in list(self._paths.items()):
            if path == old:
                self._paths[handle] = new
                self._kinds[handle] = kind_of(new)
        self._hit("after rename")

    def remove(self, path: str) -> None:
        self._hit("before remove")
        self._files.remove(path)
        self._hit("after remove")

    def sync_dir(self, path: str) -> bool:
        self._hit("before directory sync")
        done = self._files.sync_dir(path)
        self._hit("after directory sync")
        return done


def kind_of(path: str) -> str:
    """The purpose of a file: the log being appended to, a snapshot being made, anything new."""
    if path.endswith(".wal"):
        return "log"
    if ".snap" in path and path.endswith(TEMPORARY_SUFFIX) and BROKEN_SUFFIX not in path:
        return "snapshot"
    return "new file"
