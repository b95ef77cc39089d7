"""The user and groups that the programs of a unit run as."""

from __future__ import annotations

import os
from typing import Final, NamedTuple

from kvraft.layers.fleet.process.plan import Plan

_HOMELESS: Final = ("", "/", "/nonexistent")
_NO_SHELLS: Final = ("", "/usr/sbin/nologin", "/sbin/nologin", "/bin/false", "/usr/bin/false")


class Identity(NamedTuple):
    """A user for the kernel and the environment; `groups` is None to keep those of the runner."""

    uid: int
    gid: int
    groups: tuple[int, ...] | None = None
    variables: tuple[tuple[str, str], ...] = ()

    def take(self) -> None:
        """Become this user. Raises OSError."""
        if self.groups is not None and set(self.groups) != set(os.getgroups()):
            os.setgroups(self.groups)
        if self.gid != os.getgid():
            os.setgid(self.gid)
        if self.uid != os.getuid():
            os.setuid(self.uid)


def identity(plan: Plan) -> Identity:
    """The identity that a plan names; raises KeyError for an unknown user or group."""
    if not plan.user and not plan.group and not plan.groups:
        return Identity(os.getuid(), os.getgid())
    import grp
    import pwd

    def group(name: str) -> int:
        return int(name) if name.isdecimal() else grp.getgrnam(name).gr_gid

    user = plan.user or str(os.getuid())
    entry = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    gid = group(plan.group) if plan.group else entry.pw_gid
    groups = os.getgrouplist(entry.pw_name, gid) if plan.user else [gid]
    variables = {"USER": entry.pw_name, "LOGNAME": entry.pw_name} if plan.user else {}
    if plan.user and entry.pw_dir not in _HOMELESS:
        variables["HOME"] = entry.pw_dir
    if plan.user and entry.pw_shell not in _NO_SHELLS:
        variables["SHELL"] = entry.pw_shell
    own = (entry.pw_uid, gid) == (os.getuid(), os.getgid())
    return Identity(
        entry.pw_uid,
        gid,
        # Without a change of user, root's rights are not needed.
        None if own and not plan.groups else (*groups, *map(group, plan.groups)),
        tuple(variables.items()),
    )
