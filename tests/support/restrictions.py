"""Runs a command as on a locked-down host: a read-only root, no home, and 1,024 open files.

The command gets a private mount namespace, so the mounts of this host do not change. It shares the
network, and keeps the process id that its caller sees.
"""

import functools
import os
import shutil
import subprocess
from collections.abc import Iterable
from typing import Final

OPEN_FILES: Final = 1024  # the soft limit; the hard limit stays
UNKNOWN_UID: Final = 54321  # has no entry in /etc/passwd
# /proc stays writable, as in a container. `cd` enters the new mount of the working directory.
_PREPARE: Final = f"""
set -e
findmnt --list --noheadings --output TARGET --types noproc --options rw |
    while read -r path; do mount -o remount,bind,ro "$path"; done
while [ "$1" != -- ]; do
    mount --bind "$1" "$1"
    mount -o remount,bind,rw "$1"
    shift
done
shift
cd "$PWD"
ulimit -S -n {OPEN_FILES}
unset HOME USER LOGNAME TMPDIR XDG_RUNTIME_DIR
exec "$@"
"""


def restricted(
    *command: str | os.PathLike[str],
    writable: Iterable[str | os.PathLike[str]] = (),
    unknown_user: bool = False,
) -> list[str]:
    """Wrap `command`, so that it can write only below the existing paths in `writable`.

    With `unknown_user`, it runs as UNKNOWN_UID, without privileges, and owns the caller's files.
    """
    unshare = ["unshare", "--mount", "--propagation=private"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    if unknown_user:
        command = ("unshare", f"--map-user={UNKNOWN_UID}", f"--map-group={UNKNOWN_UID}", *command)
    paths = map(os.path.abspath, writable)
    return [*unshare, "sh", "-c", _PREPARE, "sh", *paths, "--", *map(os.fspath, command)]


@functools.cache
def missing() -> str:
    """The reason why `restricted` does not work here; empty if it does."""
    if shutil.which("unshare") is None or shutil.which("findmnt") is None:
        return "there is no `unshare` or no `findmnt` (Debian: util-linux)"
    probe = restricted("true", unknown_user=True)
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    return f"cannot make the root read-only: {done.stderr.strip()}" if done.returncode else ""
