"""The directories that a unit gets before it starts: RuntimeDirectory= and the like."""

from __future__ import annotations

import os
from collections.abc import Iterable

from kvraft.layers.fleet.process.identity import identity
from kvraft.layers.fleet.process.plan import PRIVATE_PATHS, MountKind, Plan


def make_directories(plan: Plan) -> None:
    """Make them for the unit's user. Raises OSError, or KeyError for an unknown user."""
    if not plan.folders:
        return
    who = identity(plan)
    for folder in plan.folders:
        os.makedirs(folder.path, exist_ok=True)
        # The unit's user may have put a link there, to get the directory of another user.
        descriptor = os.open(folder.path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            os.fchmod(descriptor, folder.mode)
            if (who.uid, who.gid) != (os.getuid(), os.getgid()):
                os.fchown(descriptor, who.uid, who.gid)
        finally:
            os.close(descriptor)


def make_private_tmp(plan: Plan) -> str:
    """Make directories that only this run sees as its /tmp; returns their name.

    Raises OSError.
    """
    if all(mount.kind != MountKind.PRIVATE for mount in plan.mounts):
        return ""
    name = f"kvraft-private-{os.urandom(8).hex()}"
    for seen, path in private_tmp_paths(plan, name).items():
        os.mkdir(f"{seen}/{name}", 0o700)  # no other user gets in
        os.mkdir(path)
        os.chmod(path, 0o1777)
    return name


def private_tmp_paths(plan: Plan, name: str) -> dict[str, str]:
    """Those directories, by the paths where programs see them."""
    seen = [mount.path for mount in plan.mounts if mount.kind == MountKind.PRIVATE]
    return {path: f"{path}/{name}/tmp" for path in seen}


def remove_private_tmp(name: str) -> None:
    """Called at the end of the run, or once a later runner finds that it has ended."""
    for path in PRIVATE_PATHS if name else ():
        _remove(f"{path}/{name}")


def remove_directories(plan: Plan, *, restarts: bool) -> None:
    """Remove those that end with a run; what cannot be removed stays."""
    for folder in plan.folders:
        if folder.removed == "always" or (folder.removed == "stop" and not restarts):
            _remove(folder.path)


def directory_variables(plan: Plan) -> dict[str, str]:
    """Variables that tell the unit's programs where they are."""
    found: dict[str, Iterable[str]] = {}
    for folder in plan.folders:
        found[folder.variable] = (*found.get(folder.variable, ()), folder.path)
    return {name: ":".join(paths) for name, paths in found.items()}


def _remove(path: str) -> None:
    import shutil  # few units need it, and each runner is a process of its own

    shutil.rmtree(path, ignore_errors=True)
