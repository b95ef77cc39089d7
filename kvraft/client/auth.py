"""Users, roles, and enabling authentication: `client.auth`.

Once authentication is enabled, all of it requires the role root. A permission's pattern is a key,
or a prefix that ends in `*`. (etcd-2.3.8.md, section 22.)
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvraft.client import requests, responses
from kvraft.client.codec import (
    ALL_KEYS,
    AUTH_ENABLE,
    GUEST,
    ROLES,
    USERS,
    list_of,
    role_of,
    user_of,
)
from kvraft.client.errors import AuthError, ClientError
from kvraft.client.requests import Request, name_target
from kvraft.client.responses import ApiResponse, parsing

_ROUTE: Final = "auth"


class RoleRecord(NamedTuple):
    """A role: the patterns of keys that it may read and write."""

    name: str
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()


class UserRecord(NamedTuple):
    """A user and the names of its roles."""

    name: str
    roles: tuple[str, ...] = ()


class Auth:
    """The auth API of a client's cluster. A rejected request raises AuthError or Unauthorized."""

    def __init__(self, call: Callable[[Request], Awaitable[ApiResponse]]) -> None:
        self._call = call

    async def is_enabled(self) -> bool:
        """Return whether authentication is enabled."""
        return (await self._read(AUTH_ENABLE)).get("enabled") is True

    async def enable(self) -> None:
        """Enable authentication; the user root must exist.

        Clients without a password have the role guest. If that is missing, it is created without
        permissions.
        """
        # etcd would create it with full access.
        is_new = (await self._call(requests.read(name_target(ROLES, GUEST), 404))).status == 404
        if is_new:
            await self.add_role(GUEST)
        try:
            await self._change("PUT", AUTH_ENABLE)
        except ClientError:
            if is_new:
                with suppress(ClientError):
                    await self.remove_role(GUEST)
            raise

    async def disable(self) -> None:
        """Disable authentication."""
        await self._change("DELETE", AUTH_ENABLE)

    # --- users --------------------------------------------------------------------------

    async def users(self) -> list[UserRecord]:
        """Return all users, sorted by name."""
        return [_parse_user(item) for item in _objects(await self._read(USERS), "users")]

    async def user(self, name: str) -> UserRecord:
        """Return the user of this name. Raises AuthError if there is none."""
        return _parse_user(await self._read(name_target(USERS, name)))

    async def add_user(self, name: str, password: str, roles: Sequence[str] = ()) -> None:
        """Create a user. If the user exists, raise AuthError and leave the password unchanged.

        That also holds if two clients add the same user at the same moment, and for a call that is
        repeated after OutcomeUnknown. Without `roles`, etcd would change the password of an
        existing user, so the client looks the user up first.
        """
        document: dict[str, object] = {"user": name, "password": password}
        if roles:
            document["roles"] = _name_list(roles)
        elif await self._user_exists(name):
            raise AuthError(0, f"auth: User {name} already exists.")
        request = requests.change("PUT", name_target(USERS, name), document, new=True)
        responses.check_accepted(await self._call(request), _ROUTE)

    async def remove_user(self, name: str) -> None:
        """Delete a user."""
        await self._change("DELETE", name_target(USERS, name))

    async def set_password(self, name: str, password: str) -> None:
        """Change a password.

        The server would create a missing user, so the client looks it up first.
        """
        if not await self._user_exists(name):
            raise AuthError(0, f"auth: User {name} does not exist.")
        await self._change("PUT", name_target(USERS, name), {"user": name, "password": password})

    async def grant_roles(self, name: str, roles: Sequence[str]) -> UserRecord:
        """Add roles to a user, and return the updated user."""
        document = {"user": name, "grant": _name_list(roles)}
        return _parse_user(await self._put(name_target(USERS, name), document))

    async def revoke_roles(self, name: str, roles: Sequence[str]) -> UserRecord:
        """Remove roles from a user, and return the updated user."""
        document = {"user": name, "revoke": _name_list(roles)}
        return _parse_user(await self._put(name_target(USERS, name), document))

    async def _user_exists(self, name: str) -> bool:
        response = await self._call(requests.read(name_target(USERS, name), 404))
        if response.status == 404:
            # The status is also 404 for a user that exists, if one of its roles was removed.
            return responses.error_of(response, _ROUTE).message.startswith("auth: Role ")
        responses.check_accepted(response, _ROUTE)
        return True

    # --- roles --------------------------------------------------------------------------

    async def roles(self) -> list[RoleRecord]:
        """Return all roles, sorted by name."""
        return [_parse_role(item) for item in _objects(await self._read(ROLES), "roles")]

    async def role(self, name: str) -> RoleRecord:
        """Return the role of this name. Raises AuthError if there is none."""
        return _parse_role(await self._read(name_target(ROLES, name)))

    async def add_role(
        self, name: str, *, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> RoleRecord:
        """Create a role that may read and write these key patterns, and return it."""
        document = {"role": name, "permissions": _permissions(read, write)}
        return _parse_role(await self._put(name_target(ROLES, name), document))

    async def remove_role(self, name: str) -> None:
        """Revoke a role from its users, and delete it. In etcd, its users keep its name."""
        await self._change("DELETE", name_target(ROLES, name))

    async def grant(
        self, name: str, *, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> RoleRecord:
        """Add key patterns to a role's permissions, and return the updated role."""
        document = {"role": name, "grant": _permissions(read, write)}
        return _parse_role(await self._put(name_target(ROLES, name), document))

    async def revoke(
        self, name: str, *, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> RoleRecord:
        """Remove key patterns from a role's permissions, and return the updated role."""
        document = {"role": name, "revoke": _permissions(read, write)}
        # Recipes for etcd revoke the full access that its guests get when auth is enabled.
        if name == GUEST and {*read, *write} == {ALL_KEYS}:
            role = await self.role(name)
            if not ({*read} & {*role.read} or {*write} & {*role.write}):
                return role
        return _parse_role(await self._put(name_target(ROLES, name), document))

    # --- calls --------------------------------------------------------------------------

    async def _read(self, target: str) -> dict[str, Any]:
        response = await self._call(requests.read(target))
        with parsing(response):
            return responses.document_of(response, _ROUTE)

    async def _change(self, method: str, target: str, document: object = None) -> None:
        responses.check_accepted(
            await self._call(requests.change(method, target, document)), _ROUTE
        )

    async def _put(self, target: str, document: object) -> dict[str, Any]:
        response = await self._call(requests.change("PUT", target, document))
        with parsing(response, changes=True):
            return responses.document_of(response, _ROUTE)


def _name_list(names: Sequence[str]) -> list[str]:
    # A string is also a sequence, and each of its characters would become a name.
    if isinstance(names, str):
        raise TypeError(f"expected a sequence of names, not the string {names!r}")
    return list(names)


def _permissions(read: Sequence[str], write: Sequence[str]) -> dict[str, object]:
    return {"kv": {"read": _name_list(read), "write": _name_list(write)}}


def _objects(document: object, name: str) -> list[object]:
    return [item for item in list_of(document, name) if isinstance(item, dict)]


def _parse_user(document: object) -> UserRecord:
    return UserRecord(*user_of(document))


def _parse_role(document: object) -> RoleRecord:
    return RoleRecord(*role_of(document))
