"""Builds the disk of a lab's host: the real machine's files under overlays with the host's own.

If root started the lab, one overlay covers everything. For other users the kernel allows none on a
directory that contains mounts, so its subdirectories get one each. Such a user also cannot write to
other users' directories, so the overlays start with directories of their own.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

import kvraft
from kvraft.layers.fleet.process.mount_namespace import mount_points
from kvraft.tools.lab import programs

_DEVICES: Final = "null zero full random urandom tty net/tun".split()
# Each host mounts these directories for itself.
_PRIVATE_MOUNTS: Final = ("/dev", "/proc", "/run", "/sys")

_UNIT_DIR: Final = "/etc/systemd/system"
# Where users and cloud-configs write. All of /usr would be ten thousand directories.
_WRITABLE_DIRS: Final = ("/etc", "/opt", "/srv", "/usr/bin", "/usr/local", "/usr/share/oem", "/var")


def enter(host_dir: str, environ: Mapping[str, str]) -> None:
    """Make a disk in `host_dir`, and change the root to it. Raises ProgramFailed.

    `environ` has defaults for the variables of the host's commands.
    """
    root = f"{host_dir}/root"
    is_new = not os.path.exists(root)
    os.makedirs(root, exist_ok=True)
    programs.run("mount", "--bind", root, root)
    if os.stat("/").st_uid == os.geteuid():
        for source in ("/", *_program_mounts()):
            _mount_overlay(source, host_dir)
    else:
        _overlay_subdirectories("/", host_dir, list(mount_points()))
    # The host gets its own unit directory, which hides the units of the real machine.
    os.makedirs(f"{host_dir}/units", exist_ok=True)
    os.makedirs(root + _UNIT_DIR, exist_ok=True)
    programs.run("mount", "--bind", f"{host_dir}/units", root + _UNIT_DIR)
    if is_new:
        programs.install(root, {programs.ROOT_VARIABLE: "", **environ})
    _mount_private_dirs(root)
    _add_lab_sockets(f"{root}{programs.LAB_RUN_DIR}", f"{host_dir}/../../ssh")
    os.chdir(root)
    programs.run("pivot_root", ".", ".")
    programs.run("umount", "-l", ".")
    os.chdir("/")


def _add_lab_sockets(directory: str, supervisor: str) -> None:
    """Add the socket of the supervisor, and the usual path of fleetd's socket."""
    os.mkdir(directory)
    with open(f"{directory}/ssh", "w", encoding="ascii") as socket:
        programs.run("mount", "--bind", supervisor, socket.name)
    os.symlink(f"{programs.LAB_RUN_DIR}/fleet.sock", f"{directory}/../fleet.sock")


def _program_mounts() -> list[str]:
    """Return the mounts besides / that hold kvraft or Python; an overlay spans one file system."""
    found = set()
    for path in (sys.prefix, sys.base_prefix, kvraft.__file__):
        mount = os.path.realpath(path)
        while not os.path.ismount(mount):
            mount = os.path.dirname(mount)
        found.add(mount)
    return sorted(found - {"/"})


def _mount_overlay(source: str, host_dir: str, option: str = "") -> None:
    """Mount an overlay of a directory, or a bind mount if its file system allows no overlay."""
    root = f"{host_dir}/root{source}"
    layer = f"{host_dir}/layers/{quote(source, safe='')}"
    upper, work = f"{layer}/upper", f"{layer}/work"
    for path in (root, upper, work):
        os.makedirs(path, exist_ok=True)
    if option:
        _make_writable(upper, source)
    layers = f"lowerdir={source},upperdir={upper},workdir={work}{option}"
    result = subprocess.run(
        ("mount", "-t", "overlay", "-o", layers, "overlay", root), capture_output=True, check=False
    )
    if result.returncode:
        programs.run("mount", "--rbind", source, root)


def _overlay_subdirectories(directory: str, host_dir: str, mounts: list[str]) -> None:
    """Overlay each subdirectory that this user may read, and copy the symlinks."""
    for entry in os.scandir(directory):
        target = f"{host_dir}/root{entry.path}"
        if entry.is_symlink():
            if not os.path.lexists(target):
                os.symlink(os.readlink(entry), target)
        elif entry.is_dir():
            os.makedirs(target, exist_ok=True)
            if entry.path in _PRIVATE_MOUNTS or not os.access(entry, os.R_OK | os.X_OK):
                continue
            if any(mount.startswith(f"{entry.path}/") for mount in mounts):
                _overlay_subdirectories(entry.path, host_dir, mounts)
            else:
                _mount_overlay(entry.path, host_dir, ",userxattr")


def _make_writable(upper: str, source: str) -> None:
    """Create the directories to which hosts write in an overlay's upper layer."""
    for top in _WRITABLE_DIRS:
        if os.path.commonpath((top, source)) in (top, source):
            inner = max(top, source, key=len)
            for directory in (inner, *(found for found, _, _ in os.walk(inner))):
                os.makedirs(upper + directory.removeprefix(source), exist_ok=True)


def _mount_private_dirs(root: str) -> None:
    """Mount /proc, /dev, /sys and /run."""
    for directory in _PRIVATE_MOUNTS:
        os.makedirs(root + directory, exist_ok=True)
    programs.run("mount", "-t", "proc", "proc", f"{root}/proc")
    programs.run("mount", "-t", "tmpfs", "-o", "mode=755", "dev", f"{root}/dev")
    for device in filter(lambda name: os.path.exists(f"/dev/{name}"), _DEVICES):
        path = f"{root}/dev/{device}"
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w", encoding="ascii"):
            programs.run("mount", "--bind", f"/dev/{device}", path)
    os.symlink("/proc/self/fd", f"{root}/dev/fd")
    os.mkdir(f"{root}/dev/pts")
    programs.run(
        "mount", "-t", "devpts", "-o", "newinstance,ptmxmode=666", "pts", f"{root}/dev/pts"
    )
    os.symlink("pts/ptmx", f"{root}/dev/ptmx")
    programs.run("mount", "-t", "sysfs", "sysfs", f"{root}/sys")
    programs.run("mount", "-t", "tmpfs", "-o", "mode=755", "run", f"{root}/run")
