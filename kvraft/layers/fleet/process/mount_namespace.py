"""Gives a process its own view of the file system, in a new mount namespace; requires root.

Paths are made read-only by the flags of their mount. So a path that must differ from its parent
first becomes a mount; then each mount gets the flags of the nearest listed path.
"""

# Runners of releases before 0.4.0 import this module late, possibly after an upgrade (see
# `AS_FILES` in kvraft/_moved.py). Keep `unshare_mounts`, `apply` and `mount_kernel`, and the
# fields of `Mount`; compare its `kind` by value.

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import re
from collections.abc import Iterable, Mapping
from typing import Final

from kvraft.layers.fleet.process.plan import Mount, MountKind
from kvraft.layers.fleet.process.processes import LIBC, kernel_error

_NEW_MOUNTS: Final = 0x20000  # CLONE_NEWNS
_READ_ONLY, _NO_SUID, _NO_DEVICES, _NO_PROGRAMS, _REMOUNT = 1, 2, 4, 8, 32  # of mount(2)
_BIND, _RECURSIVE, _FROM_HOST = 4096, 16384, 1 << 19  # MS_SLAVE: the host's mounts propagate
_FLAGS: Final = {
    "nosuid": _NO_SUID,
    "nodev": _NO_DEVICES,
    "noexec": _NO_PROGRAMS,
    "noatime": 1024,
    "nodiratime": 2048,
    "relatime": 1 << 21,
}
_DEVICES: Final = ("null", "zero", "full", "random", "urandom", "tty")
_DEVICE_DIRECTORIES: Final = ("pts", "shm", "mqueue", "hugepages")
_DEVICE_LINKS: Final = {
    "fd": "/proc/self/fd",
    "stdin": "/proc/self/fd/0",
    "stdout": "/proc/self/fd/1",
    "stderr": "/proc/self/fd/2",
    "ptmx": "pts/ptmx",
}
_CODE: Final = re.compile(r"\\([0-7]{3})")


def unshare_mounts() -> None:
    """Enter a new mount namespace, whose mounts no other process sees. Raises OSError."""
    if LIBC.unshare(_NEW_MOUNTS):
        raise kernel_error("PrivateTmp=, RootDirectory= and the like need CAP_SYS_ADMIN")
    _mount("", "/", flags=_FROM_HOST | _RECURSIVE)


def apply(mounts: Iterable[Mount], private: Mapping[str, str]) -> None:
    """Mount all of these, outer paths first; `private` has the directories for some."""
    read_only: dict[str, bool] = {}
    for mount in mounts:
        path = os.path.realpath(mount.path)
        if mount.kind == MountKind.BIND and os.path.exists(mount.source):
            _make_target(path, mount.source)
        elif not os.path.exists(path) or mount.kind == MountKind.BIND:
            if mount.optional:
                continue
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), mount.path)
        _cover(mount, path, private)
        read_only[path] = mount.kind == MountKind.READ_ONLY or "ro" in mount.options.split(",")
    for path, flags in mount_points().items():
        nearest = max((each for each in read_only if _is_below(path, each)), key=len, default=None)
        if nearest is not None and read_only[nearest]:
            _restrict(path, flags | _READ_ONLY)


def mount_kernel(root: str) -> None:
    """Mount the file systems of the kernel into another root."""
    for name in ("proc", "sys", "dev", "run"):
        with contextlib.suppress(FileExistsError):
            os.mkdir(f"{root}/{name}")
        if name != "run":
            _mount(f"/{name}", f"{root}/{name}", flags=_BIND | _RECURSIVE)
    _mount("tmpfs", f"{root}/run", "tmpfs", _NO_SUID | _NO_DEVICES, "mode=755")


def _cover(mount: Mount, path: str, private: Mapping[str, str]) -> None:
    if mount.kind == MountKind.HIDDEN:
        _hide(path)
    elif mount.kind == MountKind.TMPFS:
        given = [each for each in mount.options.split(",") if "=" in each]
        options = ",".join(("mode=755", *given))  # the last one counts
        _mount("tmpfs", path, "tmpfs", _NO_SUID | _NO_DEVICES, options)
    elif mount.kind == MountKind.DEVICES:
        _make_devices(path)
    elif mount.kind == MountKind.PRIVATE:
        _mount(private[mount.path], path, flags=_BIND)
    else:
        deep = 0 if "norbind" in mount.options else _RECURSIVE
        _mount(mount.source or path, path, flags=_BIND | deep)


def _hide(path: str) -> None:
    """Hide a path, even from root."""
    if os.path.isdir(path):
        _mount("tmpfs", path, "tmpfs", _READ_ONLY | _NO_SUID | _NO_DEVICES | _NO_PROGRAMS, "mode=0")
    else:  # a device that cannot be opened, since the mount is nodev
        _mount(os.devnull, path, flags=_BIND)
        _restrict(path, _READ_ONLY | _NO_SUID | _NO_DEVICES | _NO_PROGRAMS)


def _make_target(path: str, source: str) -> None:
    """Make something that can be mounted over."""
    if os.path.isdir(source):
        os.makedirs(path, exist_ok=True)
    elif not os.path.exists(path):
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o644))


def _make_devices(path: str) -> None:
    """Make a /dev with harmless devices only, taken from the real one."""
    names = [name for name in (*_DEVICES, *_DEVICE_DIRECTORIES) if os.path.exists(f"{path}/{name}")]
    before = {name: os.open(f"{path}/{name}", os.O_PATH) for name in names}
    _mount("tmpfs", path, "tmpfs", _NO_SUID | _NO_PROGRAMS, "mode=755")
    for name, descriptor in before.items():
        source = f"/proc/self/fd/{descriptor}"
        _make_target(f"{path}/{name}", source)
        _mount(source, f"{path}/{name}", flags=_BIND | _RECURSIVE)
        os.close(descriptor)
    for name, target in _DEVICE_LINKS.items():
        os.symlink(target, f"{path}/{name}")


def mount_points() -> dict[str, int]:
    """All mounted paths, with the flags of the topmost mount."""
    with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape") as file:
        fields = [line.split() for line in file]
    return {
        _CODE.sub(lambda found: chr(int(found[1], 8)), line[4]): sum(
            _FLAGS.get(option, 0) for option in line[5].split(",")
        )
        for line in fields
    }


def _is_below(path: str, other: str) -> bool:
    return path == other or path.startswith(f"{other.rstrip('/')}/")


def _restrict(path: str, flags: int) -> None:
    try:
        _mount("", path, flags=_REMOUNT | _BIND | flags)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOENT):  # hidden by another mount
            raise


def _mount(source: str, path: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    texts = [text.encode("utf-8", "surrogateescape") or None for text in (source, path, kind)]
    if LIBC.mount(*texts, ctypes.c_ulong(flags), options.encode() or None):
        raise kernel_error(path)
