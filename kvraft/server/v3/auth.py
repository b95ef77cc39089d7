"""The Auth service. Passwords are hashed and checked here, in the threads and the cache of v2."""

from __future__ import annotations

import asyncio
import secrets
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.messages import AuthChange, Caller, EmptyRequest, EmptyResponse, Permission
from kvraft.lib.program.logs import logger
from kvraft.server.api.access import BUSY
from kvraft.server.api.request_metrics import excerpt
from kvraft.server.v3 import messages
from kvraft.server.v3.backend import complete

if TYPE_CHECKING:
    from kvraft.core.mvcc.auth import AuthStore
    from kvraft.server.api.password import Passwords
    from kvraft.server.v3.backend import Backend
    from kvraft.server.v3.call import Call

TOKEN_BYTES: Final = 16  # of randomness

_NO_HASHES: Final = Code.INVALID_ARGUMENT, "kvraft: send the password instead of hashedPassword"

_log = logger("auth")


class AuthService:
    def __init__(self, backend: Backend, passwords: Passwords) -> None:
        self._backend = backend
        self._passwords = passwords

    async def authenticate(
        self, request: messages.AuthenticateRequest, call: Call
    ) -> messages.AuthenticateResponse:
        backend = self._backend
        await backend.read_barrier()
        if not backend.store.auth.is_enabled:
            raise RpcError(*errors.AUTH_NOT_ENABLED)  # clients then continue without a token
        user = backend.store.auth.users.get(request.name)
        expected = None if user is None else user.password_hash or None
        check = request.name, expected, request.password.encode()
        matches = self._passwords.cached_result(*check)
        if matches is None:
            matches = await _in_thread(partial(self._passwords.check, *check, call.address()))
        if user is None or not matches:
            _log.warning("v3 authentication failed for user %s", excerpt(request.name))
            raise RpcError(*errors.AUTH_FAILED)
        token = secrets.token_hex(TOKEN_BYTES)
        try:
            await backend.add_token(token.encode(), Caller(user.name, user.password_revision))
        except RpcError as error:
            if error.code != Code.UNAUTHENTICATED:
                raise
            raise RpcError(*errors.AUTH_FAILED) from None  # the password has changed meanwhile
        return messages.AuthenticateResponse(backend.local_header(), token)

    # --- reads -----------------------------------------------------------------------------

    async def status(self, _: EmptyRequest, __: Call) -> messages.AuthStatusResponse:
        await self._backend.read_barrier()
        auth = self._backend.store.auth
        header = self._backend.local_header()
        return messages.AuthStatusResponse(header, auth.is_enabled, auth.revision)

    async def _read(self, call: Call, user: str | None = None, role: str = "") -> AuthStore:
        """Return the current store to root, to the named user, or to a user with the role."""
        await self._backend.read_barrier()
        rights = self._backend.store.rights(call.caller)
        if user != call.caller.name and role not in rights.roles:
            rights.require_root()
        return self._backend.store.auth

    async def get_user(self, request: messages.UserRequest, call: Call) -> messages.RolesResponse:
        user = (await self._read(call, user=request.user)).user(request.user)
        return messages.RolesResponse(self._backend.local_header(), user.roles)

    async def get_role(self, request: messages.RoleRequest, call: Call) -> messages.RoleGetResponse:
        role = (await self._read(call, role=request.role)).role(request.role)
        return messages.RoleGetResponse(self._backend.local_header(), role.permissions)

    async def list_users(self, _: EmptyRequest, call: Call) -> messages.UserListResponse:
        names = sorted((await self._read(call)).users)
        return messages.UserListResponse(self._backend.local_header(), names)

    async def list_roles(self, _: EmptyRequest, call: Call) -> messages.RolesResponse:
        names = sorted((await self._read(call)).roles)
        return messages.RolesResponse(self._backend.local_header(), names)

    # --- changes ---------------------------------------------------------------------------

    async def change(self, action: int, request: Any, call: Call) -> EmptyResponse:
        """Serve a request whose attributes are named like those of `AuthChange`."""
        return await self._propose(AuthChange(action, **request._asdict()), call)

    async def add_user(self, request: messages.UserAddRequest, call: Call) -> EmptyResponse:
        no_password = request.options is not None and request.options.no_password
        password_hash = "" if no_password else await self._hash(request, call)
        return await self._propose(AuthChange(mvcc.USER_ADD, request.name, "", password_hash), call)

    async def change_password(self, request: messages.PasswordRequest, call: Call) -> EmptyResponse:
        change = AuthChange(mvcc.USER_CHANGE_PASSWORD, request.name)
        password_hash = await self._hash(request, call)
        return await self._propose(change._replace(password_hash=password_hash), call)

    async def grant_permission(self, request: messages.GrantRequest, call: Call) -> EmptyResponse:
        if request.permission is None:
            raise RpcError(*errors.PERMISSION_NOT_GIVEN)
        access, key, range_end = request.permission
        end = interval_end(key, range_end)
        is_empty = end is not None and end <= max(key, b"\0")
        if is_empty or not mvcc.READ <= access <= mvcc.READWRITE:
            raise RpcError(*errors.INVALID_AUTH_MANAGEMENT)
        return await self.change(mvcc.ROLE_GRANT_PERMISSION, request, call)

    async def revoke_permission(self, request: messages.RevokeRequest, call: Call) -> EmptyResponse:
        change = AuthChange(mvcc.ROLE_REVOKE_PERMISSION, role=request.role)
        permission = Permission(key=request.key, range_end=request.range_end)
        return await self._propose(change._replace(permission=permission), call)

    async def _hash(
        self, request: messages.UserAddRequest | messages.PasswordRequest, call: Call
    ) -> str:
        await self._backend.require_root(call.caller)  # before any CPU is spent
        if request.hashed_password:  # ignoring it would set an empty password
            raise RpcError(*_NO_HASHES)
        hashed: str = await _in_thread(partial(self._passwords.hash, request.password.encode()))
        return hashed

    async def _propose(self, change: AuthChange, call: Call) -> EmptyResponse:
        command = self._backend.command(call.caller)._replace(auth=change)
        response: EmptyResponse = await self._backend.propose(command)
        return response


async def _in_thread(submit: partial[None]) -> Any:
    """Await a job of `Passwords`."""
    done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    submit(partial(complete, done))
    result = await done
    if result is None:
        raise RpcError(Code.UNAVAILABLE, f"kvraft: {BUSY}")
    return result
