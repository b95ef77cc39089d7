"""The users, roles and tokens of the v3 API. They are replicated, and separate from those of v2.

Records are immutable, so a copy of a table is a snapshot. The store holds only hashes of passwords
and tokens. Invariant: while auth is enabled, the user `root` exists and has the role `root`.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from kvraft.core.mvcc import errors, messages
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.messages import AuthChange, Caller, Permission, TokenUse

ROOT: Final = "root"

# The next six constants affect the result of applying the log, so all members must use the same
# values. Changing one needs a new data format.

# The limit on the total size of all users and roles, which do not count toward the storage quota.
# It allows about 10,000 of each.
MAX_AUTH_BYTES: Final = 8 << 20
# The size limit of one user or role. Merging the permissions of a role of this size takes 3 ms.
MAX_RECORD_BYTES: Final = 256 << 10
RECORD_OVERHEAD_BYTES: Final = 256
# This overhead is added for each permission of a role, and for each role of a user.
ITEM_OVERHEAD_BYTES: Final = 64
# At this limit, a login drops the least recently renewed token. Each token takes 300 bytes.
MAX_TOKENS: Final = 65536
# A login or renewal drops at most this many expired tokens, so that it is quick to apply. Expired
# tokens do not pile up, because each login adds only one token.
EXPIRE_TOKENS: Final = 100

# The store looks for tokens that `MAX_TOKENS` may soon evict, so that those in use can be renewed.
# It does so this many times per `MAX_TOKENS` logins. Each scan takes 5 ms.
EVICTION_SCANS: Final = 8


class User(NamedTuple):
    """One user; its roles are sorted, and exist, except perhaps `root`."""

    name: str
    password_hash: str  # empty if the user cannot log in
    # The value of `AuthStore.revision` just after the password was set. Each token has a copy of
    # this field, and is valid only while that copy matches.
    password_revision: int
    roles: tuple[str, ...]


class Role(NamedTuple):
    """One role; its permissions are sorted by key, and may overlap."""

    name: str
    permissions: tuple[Permission, ...]


class Token(NamedTuple):
    """One login. It is void once its caller's password has changed."""

    digest: bytes
    deadline_ns: int  # in log time
    caller: Caller


class KeyRanges:
    """The keys that one role may read, or may write, as sorted and disjoint intervals.

    The permissions [a, c), [b, e) and [x, z) become [a, e) and [x, z). Then `reach(b)` is e, and
    `reach(f)` is f, which is not covered.
    """

    def __init__(self, permissions: Sequence[Permission], access: int) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []  # None: up to the last possible key
        for permission in permissions:  # sorted by key
            if permission.access not in (access, messages.READWRITE):
                continue
            end = interval_end(permission.key, permission.range_end)
            last = self._ends[-1] if self._ends else b""
            if last is None:
                break
            if not self._ends or last < permission.key:
                self._starts.append(permission.key)
                self._ends.append(end)
            elif end is None or end > last:
                self._ends[-1] = end

    def reach(self, key: bytes) -> bytes | None:
        """Return the first key from `key` on that is not covered; None if all are."""
        starts = self._starts
        # Most roles have one interval, and a comparison costs much less than a search.
        position = len(starts) if starts and starts[-1] <= key else bisect_right(starts, key)
        end = self._ends[position - 1] if position else key
        return end if end is None or end > key else key


class _RoleRanges:
    """The merged permissions of one role."""

    def __init__(self, role: Role) -> None:
        self.readable = KeyRanges(role.permissions, messages.READ)
        self.writable = KeyRanges(role.permissions, messages.WRITE)


class AuthStore:
    """All users, roles and tokens."""

    def __init__(self) -> None:
        self.is_enabled = False
        # The revision counts auth changes. Adding or renewing a token does not advance it.
        self.revision = 1
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self.tokens: OrderedDict[bytes, Token] = OrderedDict()  # least recently renewed first
        # Not replicated state: these only decide when a process proposes a renewal.
        self._near_eviction: set[bytes] = set()
        self._logins_until_scan = 0
        self._size_bytes = 0
        self._ranges: dict[str, _RoleRanges] = {}  # by role; built on first use
        self._holders: dict[str, set[str]] = {}  # by role: the users that have it

    # --- queries ---------------------------------------------------------------------------

    def user_of(self, caller: Caller) -> User:
        """Return the caller's user; raise RpcError if it is gone or the token is outdated."""
        user = self.users.get(caller.name)
        if user is not None and caller.password_revision in (0, user.password_revision):
            return user
        if caller.password_revision:
            raise RpcError(*errors.INVALID_TOKEN)
        raise RpcError(*(errors.PERMISSION_DENIED if caller.name else errors.USER_EMPTY))

    def user(self, name: str) -> User:
        """Return a user, or raise RpcError."""
        if name not in self.users:
            raise RpcError(*errors.USER_NOT_FOUND)
        return self.users[name]

    def role(self, name: str) -> Role:
        """Return a role, or raise RpcError."""
        if name not in self.roles:
            raise RpcError(*errors.ROLE_NOT_FOUND)
        return self.roles[name]

    def ranges(self, role: str, access: int) -> KeyRanges:
        """Return the keys of an existing role for READ or WRITE."""
        ranges = self._ranges.get(role)
        if ranges is None:
            ranges = self._ranges[role] = _RoleRanges(self.roles[role])
        return ranges.writable if access == messages.WRITE else ranges.readable

    def take_eviction_warning(self, digest: bytes) -> bool:
        """Return whether new logins may soon evict a token, however much of its TTL is left.

        It is true once per scan, so that a renewal that has no effect is not repeated by each call.
        """
        if not self._near_eviction or digest not in self._near_eviction:
            return False
        self._near_eviction.remove(digest)
        return True

    # --- changes ---------------------------------------------------------------------------

    def use_token(self, use: TokenUse, caller: Caller, now_ns: int) -> None:
        """Add or renew a token, and drop some expired ones. A renewal revives no dropped token."""
        if not self.is_enabled:
            raise RpcError(*errors.AUTH_NOT_ENABLED)
        tokens = self.tokens
        if tokens.pop(use.digest, None) is None and not use.is_new:
            raise RpcError(*errors.INVALID_TOKEN)
        for _ in range(min(EXPIRE_TOKENS, len(tokens))):
            oldest = next(iter(tokens.values()))
            if oldest.deadline_ns > now_ns and len(tokens) < MAX_TOKENS:
                break
            del tokens[oldest.digest]
        tokens[use.digest] = Token(use.digest, now_ns + use.lifetime_ns, caller)
        self._near_eviction.discard(use.digest)
        if use.is_new:
            self._logins_until_scan -= 1
            if self._logins_until_scan <= 0:
                self._logins_until_scan = MAX_TOKENS // EVICTION_SCANS
                self._near_eviction = set(islice(tokens, max(0, len(tokens) - MAX_TOKENS // 2)))

    def change(self, change: AuthChange) -> None:
        """Apply a change, or raise RpcError and change nothing."""
        if change.action == messages.AUTH_ENABLE:
            self._require_root_user()
            self.is_enabled = True
        elif change.action == messages.AUTH_DISABLE:
            self.is_enabled = False
            self.tokens = OrderedDict()
        elif change.action < messages.ROLE_ADD:
            self._change_user(change)
        else:
            self._change_role(change)
        self.revision += 1

    def _require_root_user(self) -> None:
        if ROOT not in self.users:
            raise RpcError(*errors.NO_ROOT_USER)
        if ROOT not in self.users[ROOT].roles:
            raise RpcError(*errors.NO_ROOT_ROLE)

    def _change_user(self, change: AuthChange) -> None:
        action, name, role = change.action, change.user, change.role
        if action == messages.USER_ADD:
            if not name:
                raise RpcError(*errors.USER_EMPTY)
            if name in self.users:
                raise RpcError(*errors.USER_EXISTS)
            self.put_user(User(name, change.password_hash, self.revision + 1, ()))
            return
        user = self.user(name)
        if action == messages.USER_DELETE:
            self._protect_root(name == ROOT)
            self._size_bytes -= _user_bytes(self.users.pop(name))
            for held in user.roles:
                self._holders[held].remove(name)
        elif action == messages.USER_CHANGE_PASSWORD:
            self.put_user(User(name, change.password_hash, self.revision + 1, user.roles))
        elif action == messages.USER_GRANT_ROLE:
            # The role `root` can be granted without having been created.
            if role != ROOT:
                self.role(role)
            self.put_user(user._replace(roles=tuple(sorted({*user.roles, role}))))
        else:
            self._protect_root(name == ROOT and role == ROOT)
            if role not in user.roles:
                raise RpcError(*errors.ROLE_NOT_GRANTED)
            self._holders[role].remove(name)
            self._revoke_role(user, role)

    def _change_role(self, change: AuthChange) -> None:
        action, name = change.action, change.role
        if action == messages.ROLE_ADD:
            if not name:
                raise RpcError(*errors.ROLE_EMPTY)
            if name in self.roles:
                raise RpcError(*errors.ROLE_EXISTS)
            self.put_role(Role(name, ()))
        elif action == messages.ROLE_DELETE:
            self._protect_root(name == ROOT)
            self._size_bytes -= _role_bytes(self.role(name))
            del self.roles[name]
            self._ranges.pop(name, None)
            for holder in self._holders.pop(name, set()):
                self._revoke_role(self.users[holder], name)
        else:
            permission, old = change.permission or Permission(), self.role(name).permissions
            keys = permission.key, permission.range_end
            permissions = [each for each in old if (each.key, each.range_end) != keys]
            if action == messages.ROLE_GRANT_PERMISSION:
                permissions.append(permission)
                permissions.sort(key=lambda each: each.key)
            elif len(permissions) == len(old):
                raise RpcError(*errors.PERMISSION_NOT_GRANTED)
            self.put_role(Role(name, tuple(permissions)))

    def _protect_root(self, is_affected: bool) -> None:
        if is_affected and self.is_enabled:
            raise RpcError(*errors.INVALID_AUTH_MANAGEMENT)

    def _revoke_role(self, user: User, role: str) -> None:
        """Avoids `put_user`, which visits all roles of the user."""
        position = user.roles.index(role)
        roles = user.roles[:position] + user.roles[position + 1 :]
        self.users[user.name] = User(user.name, user.password_hash, user.password_revision, roles)
        self._size_bytes -= ITEM_OVERHEAD_BYTES + len(role)

    def put_user(self, user: User) -> None:
        """Add or replace a user, who must keep all roles. Raises RpcError at a size limit."""
        old = self.users.get(user.name)
        self._resize(0 if old is None else _user_bytes(old), _user_bytes(user))
        self.users[user.name] = user
        for role in user.roles:
            self._holders.setdefault(role, set()).add(user.name)

    def put_role(self, role: Role) -> None:
        """Add or replace a role. Raises RpcError at a size limit."""
        old = self.roles.get(role.name)
        self._resize(0 if old is None else _role_bytes(old), _role_bytes(role))
        self.roles[role.name] = role
        self._ranges.pop(role.name, None)

    def _resize(self, old_bytes: int, new_bytes: int) -> None:
        if new_bytes > MAX_RECORD_BYTES:
            raise RpcError(*errors.AUTH_RECORD_TOO_LARGE)
        if self._size_bytes + new_bytes - old_bytes > MAX_AUTH_BYTES:
            raise RpcError(*errors.TOO_MANY_AUTH_RECORDS)
        self._size_bytes += new_bytes - old_bytes


def partial_protection(*, v2: bool, v3: bool, enable_v2: bool | None) -> str:
    """Return a warning if auth is enabled for only one of the two APIs; else an empty string.

    `enable_v2` is the flag, or None if it is not given.
    """
    if v2 == v3:
        return ""
    if v2 and enable_v2 is None:
        return errors.CLOSED_BY_V2.message.removeprefix("kvraft: ")
    protected, unprotected = ("v2", "v3") if v2 else ("v3", "v2")
    return (
        f"auth is enabled for the {protected} API only: any client can read and write "
        f"{unprotected} keys; run `kvraftctl auth setup`"
    )


def _user_bytes(user: User) -> int:
    roles = sum(ITEM_OVERHEAD_BYTES + len(role) for role in user.roles)
    return RECORD_OVERHEAD_BYTES + len(user.name) + roles


def _role_bytes(role: Role) -> int:
    keys = sum(ITEM_OVERHEAD_BYTES + len(key) + len(end) for _, key, end in role.permissions)
    return RECORD_OVERHEAD_BYTES + len(role.name) + keys
