"""Builds the disk of a lab's host: the real machine's files under overlays with the host's own.

Invariant: no file of the real machine is writable on a host.

If root started the lab, one overlay covers everything. In a user namespace the kernel allows none
on a directory that contains mounts, so its subdirectories get one each. A directory that allows no
overlay is read-only. An ordinary user cannot write to other users' directories, so that user's
overlays start with directories of their own.
"""

import glob
import os
import shutil
import sys
from hashlib import sha256
from typing import Final
from urllib.parse import quote

import kvraft
from kvraft.layers.cloudinit.executor import RootDirectory
from kvraft.layers.fleet.model import LAB_RUN_DIR
from kvraft.layers.fleet.process import mount_namespace
from kvraft.layers.fleet.process.mounts import TUNABLE_PATHS
from kvraft.layers.fleet.process.plan import Mount, MountKind
from kvraft.tools.lab import programs
from kvraft.tools.lab.programs import ProgramFailed

_DEVICES: Final = "null zero full random urandom tty net/tun".split()
# Each host mounts these directories for itself.
_PRIVATE_MOUNTS: Final = ("/dev", "/proc", "/run", "/sys")
# These kernel settings belong to a host's own namespaces. The others affect the real machine.
_HOST_SETTINGS: Final = """
    /proc/sys/net /sys/devices/virtual/net /proc/sys/kernel/hostname /proc/sys/kernel/domainname
    /proc/sys/kernel/msg* /proc/sys/kernel/sem* /proc/sys/kernel/shm* /proc/sys/fs/mqueue""".split()

_UNIT_DIR: Final = "/etc/systemd/system"
# Where users and cloud-configs write. All of /usr would be ten thousand directories.
_WRITABLE_DIRS: Final = ("/etc", "/opt", "/srv", "/usr/bin", "/usr/local", "/usr/share/oem", "/var")
# A host cannot boot unless it can write its settings and its commands.
_REQUIRED_OVERLAYS: Final = ("/etc", "/usr", programs.BIN_DIR)
# Linux's limit on the length of a file name (NAME_MAX).
_MAX_NAME_BYTES: Final = 255


def enter(host_dir: str) -> None:
    """Make a disk in `host_dir`, and change the root to it. Raises CallerError or OSError."""
    root = f"{host_dir}/root"
    os.makedirs(root, exist_ok=True)
    programs.run("mount", "--bind", root, root)
    if _owns_machine() and _mount_overlay("/", host_dir):
        for source in _program_mounts():
            _mount_directory(source, host_dir)
    else:
        _overlay_subdirectories("/", host_dir, list(mount_namespace.mount_points()))
    # The host gets its own unit directory, which hides the units of the real machine.
    # Until the root changes, an absolute link would lead to the real disk.
    units = RootDirectory(root).resolve(_UNIT_DIR, follow=True)
    os.makedirs(f"{host_dir}/units", exist_ok=True)
    os.makedirs(units, exist_ok=True)
    programs.run("mount", "--bind", f"{host_dir}/units", units)
    _mount_private_dirs(root)
    _add_lab_sockets(f"{root}{LAB_RUN_DIR}", f"{host_dir}/../../ssh")
    os.chdir(root)
    programs.run("pivot_root", ".", ".")
    programs.run("umount", "-l", ".")
    os.chdir("/")
    _protect_kernel_settings()


def _protect_kernel_settings() -> None:
    shared = [Mount(MountKind.READ_ONLY, path, optional=True) for path in TUNABLE_PATHS]
    own = [Mount(MountKind.WRITABLE, path) for each in _HOST_SETTINGS for path in glob.glob(each)]
    mount_namespace.apply([*shared, *own], {})


def _add_lab_sockets(directory: str, supervisor: str) -> None:
    """Add the socket of the supervisor, and the usual path of fleetd's socket."""
    os.mkdir(directory)
    with open(f"{directory}/ssh", "w", encoding="ascii") as socket:
        programs.run("mount", "--bind", supervisor, socket.name)
    os.symlink(f"{LAB_RUN_DIR}/fleet.sock", f"{directory}/../fleet.sock")


def _program_mounts() -> list[str]:
    """Return the mounts besides / that hold kvraft or Python; an overlay spans one file system."""
    found = set()
    # These must be directories: on an overlay, `ismount` can be true for every file.
    for path in (sys.prefix, sys.base_prefix, os.path.dirname(kvraft.__file__)):
        mount = os.path.realpath(path)
        while not os.path.ismount(mount):
            mount = os.path.dirname(mount)
        found.add(mount)
    return sorted(found - {"/"})


def _owns_machine() -> bool:
    return os.stat("/").st_uid == os.geteuid()


def _mount_overlay(source: str, host_dir: str, option: str = "") -> bool:
    """Mount an overlay; False if the kernel rejects it. Raises ProgramFailed if it is required."""
    root = f"{host_dir}/root{source}"
    layer = f"{host_dir}/layers/{_layer_name(source)}"
    upper, work = f"{layer}/upper", f"{layer}/work"
    for path in (root, upper, work):
        os.makedirs(path, exist_ok=True)
    if _owns_machine():
        # Units with User= need the real mode of /tmp, for example.
        shutil.copymode(source, upper)
    else:
        _make_writable(upper, source)
    layers = f"lowerdir={source},upperdir={upper},workdir={work}{option}"
    try:
        programs.run("mount", "-t", "overlay", "-o", layers, "overlay", root)
    except ProgramFailed as error:
        if source not in _REQUIRED_OVERLAYS:
            return False
        raise ProgramFailed(
            f"cannot mount an overlay of {source}, which protects this machine's files; run the "
            f"lab where overlayfs is available, for example in a virtual machine\n{error}"
        ) from None
    return True


def _layer_name(source: str) -> str:
    """Return a file name for a path. Quoting makes a Cyrillic name three times as long."""
    name = quote(os.fsencode(source), safe="")
    return name if len(name) <= _MAX_NAME_BYTES else sha256(name.encode()).hexdigest()


def _mount_directory(source: str, host_dir: str, option: str = "") -> None:
    """Show a real directory on the host: under an overlay, or else read-only."""
    if not _mount_overlay(source, host_dir, option):
        print(f"{source} is read-only on the hosts, because it allows no overlay", file=sys.stderr)
        _bind_read_only(source, f"{host_dir}/root")


def _bind_read_only(source: str, root: str) -> None:
    mount_namespace.apply([Mount(MountKind.BIND, root + source, source, "ro")], {})


def _overlay_subdirectories(directory: str, host_dir: str, mounts: list[str]) -> None:
    """Overlay each subdirectory that this user may read; copy the symlinks, and files in /etc."""
    for entry in os.scandir(directory):
        target = f"{host_dir}/root{entry.path}"
        # A link from an earlier boot may lead to the real disk.
        if os.path.islink(target):
            continue
        if entry.is_dir(follow_symlinks=False):
            os.makedirs(target, exist_ok=True)
            if entry.path in _PRIVATE_MOUNTS or not os.access(entry, os.R_OK | os.X_OK):
                continue
            if any(mount.startswith(f"{entry.path}/") for mount in mounts):
                _overlay_subdirectories(entry.path, host_dir, mounts)
            else:
                _mount_directory(entry.path, host_dir, ",userxattr")
        elif not os.path.exists(target):
            if entry.is_symlink():
                os.symlink(os.readlink(entry), target)
            # In a container, /etc contains mounts such as /etc/hosts.
            elif entry.path.startswith("/etc/") and entry.is_file() and os.access(entry, os.R_OK):
                shutil.copy(entry, target)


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
        # The device still accepts writes, but its owner and mode cannot change.
        _bind_read_only(f"/dev/{device}", root)
    os.symlink("/proc/self/fd", f"{root}/dev/fd")
    os.mkdir(f"{root}/dev/pts")
    programs.run(
        "mount", "-t", "devpts", "-o", "newinstance,ptmxmode=666", "pts", f"{root}/dev/pts"
    )
    os.symlink("pts/ptmx", f"{root}/dev/ptmx")
    programs.run("mount", "-t", "sysfs", "sysfs", f"{root}/sys")
    programs.run("mount", "-t", "tmpfs", "-o", "mode=755", "run", f"{root}/run")
