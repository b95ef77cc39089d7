"""Counts the open files and connections of this process, and raises their limit."""

from __future__ import annotations

import contextlib
import resource

from kvraft.lib import limits
from kvraft.lib.files import PosixFiles
from kvraft.lib.program.refusal import refused

OPEN_DESCRIPTORS = ("/proc/self/fd", "/dev/fd")
"""Where the system lists them: Linux, others."""


def count_descriptors() -> int:
    """The number of open descriptors of this process; 0 where the system does not tell."""
    files = PosixFiles()
    for directory in OPEN_DESCRIPTORS:
        with contextlib.suppress(OSError):
            return len(files.list_dir(directory)) - 1  # listing opens one, too
    return 0


def raise_descriptor_limit() -> None:
    """Allow as many descriptors as all clients need, as far as the system lets this process.

    The soft limit is low only for programs that cannot handle numbers above 1023. Go raises it too.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = limits.MAX_CLIENT_CONNECTIONS + limits.ACCEPT_SLACK + limits.RESERVED_DESCRIPTORS
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except (OSError, ValueError):
            pass  # the present limit may be sufficient


def check_descriptor_limit() -> None:
    """Raise StartRefused if a member could not even reach its peers and its log."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft <= limits.RESERVED_DESCRIPTORS:
        raise refused(
            f"file descriptor limit[{soft}] of etcd process is too low, and should be set higher "
            f"than {limits.RESERVED_DESCRIPTORS} to ensure internal usage"
        )
