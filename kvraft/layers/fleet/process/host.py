"""The machine and the user that run units, for specifiers and directories."""

from __future__ import annotations

import grp
import os
import platform
import pwd
from collections.abc import Mapping
from typing import NamedTuple

from kvraft.layers.fleet.process.conditions import ARCHITECTURES
from kvraft.layers.fleet.process.unitdirectory import boot_id


class Host(NamedTuple):
    """One machine and one user."""

    machine_id: str = ""
    boot_id: str = ""
    name: str = ""
    kernel: str = ""
    architecture: str = ""
    system: Mapping[str, str] = {}  # as os-release has it
    user: str = "root"
    uid: int = 0
    group: str = "root"
    gid: int = 0
    home: str = "/root"
    shell: str = "/bin/sh"
    runtime: str = "/run"
    state: str = "/var/lib"
    cache: str = "/var/cache"
    logs: str = "/var/log"
    configuration: str = "/etc"
    units: str = ""  # where the directories of units are


def this_host(machine_id: str, units: str) -> Host:
    """The machine and the user of this process."""
    machine = os.uname()
    uid, gid = os.getuid(), os.getgid()
    try:
        entry = pwd.getpwuid(uid)
        user, folder, shell = entry.pw_name, entry.pw_dir, entry.pw_shell
    except KeyError:
        user, folder, shell = str(uid), os.environ.get("HOME", "/"), "/bin/sh"
    try:
        group = grp.getgrgid(gid).gr_name
    except KeyError:
        group = str(gid)
    found = Host(
        machine_id,
        boot_id(),
        machine.nodename,
        machine.release,
        ARCHITECTURES.get(machine.machine, machine.machine),
        _os_release(),
        user,
        uid,
        group,
        gid,
        folder,
        shell,
        units=units,
    )
    if uid == 0:
        return found
    state = os.environ.get("XDG_STATE_HOME", f"{folder}/.local/state")
    return found._replace(
        runtime=os.environ.get("XDG_RUNTIME_DIR", "/run"),
        state=state,
        cache=os.environ.get("XDG_CACHE_HOME", f"{folder}/.cache"),
        logs=f"{state}/log",
        configuration=os.environ.get("XDG_CONFIG_HOME", f"{folder}/.config"),
    )


def _os_release() -> Mapping[str, str]:
    try:
        return platform.freedesktop_os_release()
    except OSError:
        return {}
