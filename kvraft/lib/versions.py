"""The versions of etcd and fleet that kvraft emulates; its own is `kvraft.__version__`."""

import sys
from typing import Final
lazy from _ssl import OPENSSL_VERSION

from kvraft import __version__
from kvraft.errors import StorageError
from kvraft.lib import limits
lazy from kvraft.lib import system

SERVER_VERSION: Final = "2.3.8"
"""The version that is reported to clients and scripts, which may rely on it."""

CLUSTER_VERSION: Final = "2.3.0"
"""The version that all members agree on: the release without its patch level."""

V3_SERVER_VERSION: Final = "3.5.33"
"""The version that is reported with `--enable-v3`; 3.5 is the last series that serves both APIs."""

REPORTED_VERSIONS: Final = {"3.5": V3_SERVER_VERSION, "3.6": "3.6.5"}
"""The choices of `--reported-version`, with the release that each reports."""

FLEET_VERSION: Final = "1.0.0"
"""The version that a fleet machine reports; fleetctl warns if it is newer than its own."""

BUILD: Final = "plain" if str(limits.__file__).endswith(".py") else "compiled"
"""The build of kvraft, plain or compiled; they differ only in speed."""

# Display names; importing `platform` for them would add 3 ms to every start.
_PYTHONS: Final = {"cpython": "CPython", "pypy": "PyPy"}


class Downgrade(StorageError):
    """The cluster's version is newer than this one."""


def check_version(cluster_version: str) -> None:
    """Raise Downgrade if the cluster version is newer than this version supports."""
    if release(cluster_version) > release(SERVER_VERSION):
        raise Downgrade(
            f"cluster cannot be downgraded (current version: {SERVER_VERSION} is lower than "
            f"determined cluster version: {major_minor(cluster_version)})."
        )


def release(version: str) -> tuple[int, ...]:
    """Major and minor number of a version."""
    return tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())


def major_minor(version: str) -> str:
    """A version without its patch number, for messages."""
    return ".".join(version.split(".")[:2])


def server_version(*, v3: bool, v3_version: str = V3_SERVER_VERSION) -> str:
    return v3_version if v3 else SERVER_VERSION


def version_text(*, v3: bool = False, v3_version: str = V3_SERVER_VERSION) -> str:
    """The text of `--version`; tools read its first line only."""
    python = sys.implementation.name
    return (
        f"etcd Version: {server_version(v3=v3, v3_version=v3_version)}\n"
        f"kvraft Version: {__version__} ({BUILD} build)\n"
        f"Python Version: {_PYTHONS.get(python, python)} {sys.version.split()[0]}\n"
        f"OS/Arch: {sys.platform}/{system.machine()}\n"
        f"TLS Library: {' '.join(OPENSSL_VERSION.split()[:2])}\n"
    )
