"""Authorizes an open v2 watch again after a change of users or roles.

The check is lazy, so that a change costs nothing per watch while it is applied. A watch checks
before it sends events, and its connection checks about once a second.

Invariant: a watch sends nothing after its member has applied the change that forbids it.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvraft.core.auth.model import User
    from kvraft.server.api.access import AccessControl, NeededPermission


class WatchPermission:
    """The permission that one watch relies on."""

    __slots__ = ("_access", "_checked_count", "_needed", "_path", "_user", "hides_own_values")

    def __init__(
        self, access: AccessControl, user: User | None, needed: NeededPermission, path: bytes
    ) -> None:
        """`user`: see `AccessControl.admitted_user`; `path`: that of the watcher."""
        self._access = access
        self._user = user
        self._needed = needed
        self._path = path
        self._checked_count = access.auth.change_count
        # `/a/*` allows a watch of the directory `/a/`. At another index, `/a` may be a file.
        self.hides_own_values = not access.may_read(user, path)

    def is_valid(self) -> bool:
        access = self._access
        if self._checked_count != access.auth.change_count:
            if not access.permits(self._user, self._needed):
                return False
            self._checked_count = access.auth.change_count
            self.hides_own_values = not access.may_read(self._user, self._path)
        return not access.is_closed()
