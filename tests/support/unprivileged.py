"""Runs commands as an ordinary Debian user would: without root, and without sbin on the PATH.

Root becomes the user nobody. The checkout or Python may be below a directory that only root can
enter, such as /root. In a private mount namespace, an empty directory then covers it, with only the
checkout and Python mounted inside. No permission changes, and no other process sees these mounts.
"""

import os
import stat
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
PATH: Final = "/usr/local/bin:/usr/bin:/bin:/usr/local/games:/usr/games"
NOBODY: Final = 65534
UNAVAILABLE: Final = "root needs mount namespaces, and files that other users may read"
# The caller's TMPDIR may be private.
ENVIRONMENT: Final = ("env", f"PATH={PATH}", "TMPDIR=/tmp")


@cache
def prefix() -> tuple[str, ...]:
    """The argv prefix that runs a command as such a user; empty if root cannot change its user."""
    if os.geteuid():
        return ENVIRONMENT
    words = (*ENVIRONMENT, "unshare", "--mount", sys.executable, "-P", __file__)
    probe = (*words, sys.executable, "-c", "import pytest, tests.support.unprivileged")
    return () if subprocess.run(probe, capture_output=True, check=False).returncode else words


def has_namespaces() -> bool:
    """Whether the kernel gives this user the namespaces of a lab."""
    code = "import kvraft.tools.lab.isolation as lab; lab.supervisor_command()"
    argv = (*prefix(), sys.executable, "-c", code)
    return not subprocess.run(argv, cwd=ROOT, capture_output=True, check=False).returncode


def _mount_for_others(paths: set[Path]) -> None:
    """Cover the private directories above these paths, and mount the paths there again."""
    # A descriptor still reaches a path after it is covered.
    handles = {path: os.open(path, os.O_RDONLY) for path in sorted(paths)}
    for path, handle in handles.items():
        for parent in reversed(path.parents):
            parent.mkdir(exist_ok=True)
            if not parent.stat().st_mode & stat.S_IXOTH:
                subprocess.run(("mount", "-t", "tmpfs", "-omode=755", "none", parent), check=True)
        if not path.exists():
            path.mkdir()
            bind = ("mount", "--no-canonicalize", "--rbind", f"/proc/self/fd/{handle}", path)
            subprocess.run(bind, pass_fds=[handle], check=True)


def main() -> None:
    os.umask(0o022)
    # The checkout itself may be private, so its directories are named.
    paths = {ROOT / name for name in ("jepsen_like", "kvraft", "kvraft_cli", "tests")}
    paths |= {Path(sys.prefix), Path(sys.base_prefix)}
    link = Path(sys.executable)
    while link.is_symlink():
        link = link.parent / link.readlink()
        paths.add(Path(os.path.abspath(link.parent)))
    _mount_for_others(paths | {path.resolve() for path in paths})
    os.chdir(ROOT)
    os.setgroups([])
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    os.execvp(sys.argv[1], sys.argv[1:])


if __name__ == "__main__":
    main()
