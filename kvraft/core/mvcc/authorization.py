"""Which permissions each v3 request needs. All checks raise RpcError.

A command is authorized when it is applied, from replicated state alone, so every member reaches the
same decision. A read is authorized by the member that serves it.
"""

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.auth import ROOT, AuthStore
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import (
    READ,
    WRITE,
    Caller,
    Command,
    DeleteRangeRequest,
    PutRequest,
    TxnRequest,
)


class Rights:
    """What one caller may do now; it must not be kept across a change of users or roles."""

    def __init__(self, auth: AuthStore, keyspace: KeySpace, caller: Caller) -> None:
        """Raises RpcError if auth is enabled and the caller is not a user."""
        self._auth = auth
        self._keyspace = keyspace
        self.roles: tuple[str, ...] = auth.user_of(caller).roles if auth.is_enabled else (ROOT,)
        self.is_root = ROOT in self.roles

    def require_root(self) -> None:
        """Require the role `root`; everybody has it while auth is disabled."""
        if not self.is_root:
            raise RpcError(*errors.PERMISSION_DENIED)

    def require_range(self, access: int, key: bytes, range_end: bytes = b"") -> None:
        """Require READ or WRITE for the keys that a request's `key` and `range_end` name."""
        if range_end:
            self.require_interval(access, key, interval_end(key, range_end))
        elif not self.is_root:
            self._advance(access, key)

    def require_interval(self, access: int, start: bytes, end: bytes | None) -> None:
        """Require that the roles together cover the interval, or its start if it is empty."""
        if self.is_root:
            return
        position: bytes | None = start
        while position is not None:
            position = self._advance(access, position)
            if position is not None and end is not None and position >= end:
                return

    def require_lease(self, access: int, lease_id: int) -> None:
        """Check all keys of a lease, in one step for each permission that covers some."""
        keys = None if self.is_root else self._keyspace.lease_keys.get(lease_id)
        if keys is None:
            return
        key: bytes | None = keys.pages[0][0]
        while key is not None:
            end = self._advance(access, key)
            key = None if end is None or end > keys.pages[-1][-1] else keys.first_from(end)

    def _advance(self, access: int, key: bytes) -> bytes | None:
        """Require a key, and return the end of a permitted interval that contains it."""
        for role in self.roles:
            end = self._auth.ranges(role, access).reach(key)
            if end != key:
                return end
        raise RpcError(*errors.PERMISSION_DENIED)

    def require_txn(self, request: TxnRequest) -> None:
        """Check both branches at every depth, so that the outcome reveals no compared value."""
        if self.is_root:
            return
        for compare in request.compare:
            self.require_range(READ, compare.key, compare.range_end)
        for op in (*request.success, *request.failure):
            if op.request_range is not None:
                self.require_range(READ, op.request_range.key, op.request_range.range_end)
            elif op.request_put is not None:
                self._require_put(op.request_put)
            elif op.request_delete_range is not None:
                self._require_delete(op.request_delete_range)
            elif op.request_txn is not None:
                self.require_txn(op.request_txn)

    def _require_put(self, request: PutRequest) -> None:
        self.require_range(WRITE, request.key)
        if request.lease:
            self.require_lease(WRITE, request.lease)
        if request.prev_kv:
            self.require_range(READ, request.key)

    def _require_delete(self, request: DeleteRangeRequest) -> None:
        self.require_range(WRITE, request.key, request.range_end)
        if request.prev_kv:
            self.require_range(READ, request.key, request.range_end)

    def require_command(self, command: Command) -> None:
        """Require what a command of the log needs.

        Any user may grant leases and log in. A lease is renewed or revoked by users who may write
        all its keys. Compaction, alarms and changes of auth need root.
        """
        if command.put is not None:
            self._require_put(command.put)
        elif command.txn is not None:
            self.require_txn(command.txn)
        elif command.delete_range is not None:
            self._require_delete(command.delete_range)
        elif command.revoke is not None:
            self.require_lease(WRITE, command.revoke.id)
        elif command.keep_alive is not None:
            self.require_lease(WRITE, command.keep_alive.id)
        elif command.grant is None and command.token is None:
            self.require_root()
