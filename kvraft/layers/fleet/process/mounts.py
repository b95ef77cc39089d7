"""Translates ProtectSystem=, ReadOnlyPaths=, BindPaths= and the like into mounts. Pure."""

from collections.abc import Iterator
from typing import Final

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.conditions import require_absolute_path
from kvraft.layers.fleet.process.plan import PRIVATE_PATHS, Mount, MountKind, Plan
from kvraft.layers.fleet.process.values import Values, parse_boolean

_SYSTEM_PATHS: Final = ("/usr", "/boot", "/efi")
_HOME_PATHS: Final = ("/home", "/root", "/run/user")
_KERNEL_PATHS: Final = ("/proc", "/sys", "/dev")
TUNABLE_PATHS: Final = (
    "/proc/acpi /proc/asound /proc/bus /proc/fs /proc/irq /proc/latency_stats /proc/mtrr "
    "/proc/scsi /proc/sys /proc/sysrq-trigger /proc/timer_stats /sys"
).split()
_PATH_LIST_DIRECTIVES: Final = {
    "InaccessiblePaths": MountKind.HIDDEN,
    "InaccessibleDirectories": MountKind.HIDDEN,
    "ReadOnlyPaths": MountKind.READ_ONLY,
    "ReadOnlyDirectories": MountKind.READ_ONLY,
    "ReadWritePaths": MountKind.WRITABLE,
    "ReadWriteDirectories": MountKind.WRITABLE,
}
_STRICTEST_FIRST: Final = tuple(MountKind)
_TMPFS_OPTIONS: Final = ("mode=", "size=", "nr_inodes=", "uid=", "gid=")
_DROPPED_CAPABILITIES: Final = {
    "ProtectKernelModules": (16,),  # CAP_SYS_MODULE
    "ProtectKernelLogs": (34,),  # CAP_SYSLOG
    "ProtectClock": (25, 35),  # CAP_SYS_TIME, CAP_WAKE_ALARM
    "PrivateDevices": (17, 27),  # CAP_SYS_RAWIO, CAP_MKNOD
}


def mounts(values: Values, plan: Plan) -> tuple[Mount, ...]:
    """Return the mounts that a unit's directives require, outer paths first.

    Raises BackendError.
    """
    found: dict[str, Mount] = {}
    for mount in (*_protection_mounts(values), *_path_list_mounts(values), *_bind_mounts(values)):
        before = found.get(mount.path)
        if before is None or _strictness(mount) < _strictness(before):
            found[mount.path] = mount
    if not found:
        return ()
    if plan.root:
        raise BackendError(
            "RootDirectory= cannot be combined with filesystem sandboxing without systemd"
        )
    for managed in plan.folders:
        found.setdefault(managed.path, Mount(MountKind.WRITABLE, managed.path))
    return tuple(found[path] for path in sorted(found))


def dropped_capabilities(values: Values) -> list[int]:
    """Return the numbers of the capabilities with which a program could undo the protections."""
    lost = (numbers for name, numbers in _DROPPED_CAPABILITIES.items() if values.boolean(name))
    return [number for numbers in lost for number in numbers]


def _strictness(mount: Mount) -> int:
    return _STRICTEST_FIRST.index(MountKind(mount.kind))


def _protection_mounts(values: Values) -> Iterator[Mount]:
    """Yield the mounts of `Protect*=` and `Private*=`, some of whose paths may be missing."""
    system = values.last_raw("ProtectSystem")
    if system == "strict":
        yield Mount(MountKind.READ_ONLY, "/")
        for path in (*_KERNEL_PATHS, *_HOME_PATHS):
            yield Mount(MountKind.WRITABLE, path, optional=True)
    elif system == "full" or values.parse_last("ProtectSystem", parse_boolean, False):
        for path in (*_SYSTEM_PATHS, *(["/etc"] if system == "full" else [])):
            yield Mount(MountKind.READ_ONLY, path, optional=True)
    yield from _home_mounts(values)
    if values.boolean("ProtectKernelTunables"):
        for path in TUNABLE_PATHS:
            yield Mount(MountKind.READ_ONLY, path, optional=True)
        yield Mount(MountKind.HIDDEN, "/proc/kcore", optional=True)
    if values.boolean("ProtectControlGroups"):
        yield Mount(MountKind.READ_ONLY, "/sys/fs/cgroup", optional=True)
    if values.boolean("ProtectKernelModules"):
        yield Mount(MountKind.HIDDEN, "/usr/lib/modules", optional=True)
    if values.boolean("ProtectKernelLogs"):
        for path in ("/proc/kmsg", "/dev/kmsg"):
            yield Mount(MountKind.HIDDEN, path, optional=True)
    if values.boolean("PrivateDevices"):
        yield Mount(MountKind.DEVICES, "/dev")
    if values.boolean("PrivateTmp"):
        for path in PRIVATE_PATHS:
            yield Mount(MountKind.PRIVATE, path)


def _home_mounts(values: Values) -> Iterator[Mount]:
    text = values.last_raw("ProtectHome")
    kinds = {"read-only": MountKind.READ_ONLY, "tmpfs": MountKind.TMPFS}
    if text in kinds or values.parse_last("ProtectHome", parse_boolean, False):
        for path in _HOME_PATHS:
            yield Mount(kinds.get(text, MountKind.HIDDEN), path, options="ro", optional=True)


def _path_list_mounts(values: Values) -> Iterator[Mount]:
    for name, kind in _PATH_LIST_DIRECTIVES.items():
        for word in values.words(name):
            path = word.removeprefix("-").removeprefix("+")
            yield Mount(kind, _normalize_path(values, name, path), optional=word.startswith("-"))
    for word in values.words("TemporaryFileSystem"):
        path, _, text = word.partition(":")
        options = [option for option in text.split(",") if option]
        for option in options:
            if option not in ("ro", "rw") and not option.startswith(_TMPFS_OPTIONS):
                raise BackendError(f"TemporaryFileSystem={word}: unknown option {option}")
        path = _normalize_path(values, "TemporaryFileSystem", path)
        yield Mount(MountKind.TMPFS, path, options=",".join(options))


def _bind_mounts(values: Values) -> Iterator[Mount]:
    for name, options in (("BindPaths", ""), ("BindReadOnlyPaths", "ro")):
        for word in values.words(name):
            source, _, rest = word.removeprefix("-").partition(":")
            path, _, depth = rest.partition(":")
            if depth not in ("", "rbind", "norbind"):
                raise BackendError(f"{name}={word}: {depth} is neither rbind nor norbind")
            yield Mount(
                MountKind.BIND,
                _normalize_path(values, name, path or source),
                _normalize_path(values, name, source),
                ",".join(filter(None, (options, depth))),
                optional=word.startswith("-"),
            )


def _normalize_path(values: Values, name: str, path: str) -> str:
    return values.parse(name, require_absolute_path, path).rstrip("/") or "/"
