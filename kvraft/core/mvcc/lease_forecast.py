"""Computes the responses to lease renewals from commands that the store has not applied yet.

A `LeaseForecast` starts at the state of a store, and follows the next commands of the log without
changing that store. It tracks leases exactly, but not keys or users. Where the effect of a command
on a lease depends on those, the lease becomes *unknown*, and its renewals get no forecast:

    command                 lease 7     forecast
    keep_alive 7            renewed     TTL 10
    expire 7, not yet due   unchanged
    revoke 7                gone
    keep_alive 7            gone        TTL 0
    grant 7, near the quota unknown
    keep_alive 7            unknown     none

Invariant: a forecast has the TTL that `MvccStore.apply` returns for the same command.
"""

from typing import Final

from kvraft.core.mvcc import messages
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.keyspace import size_of
from kvraft.core.mvcc.leases import Leases
from kvraft.core.mvcc.messages import Command, LeaseResponse, PutRequest, header_at
from kvraft.core.mvcc.slices import LONG_TXN_FIELDS
from kvraft.core.mvcc.store import LEASE_BYTES, MvccStore
from kvraft.core.mvcc.validation import all_operations
from kvraft.lib import protobuf
from kvraft.lib.limits import MAX_ENTRY_BYTES

# Checking a caller's permission for this many keys takes 0.5 ms. If unapplied commands attach more
# keys to a lease, only callers with the root role get a forecast, since they need no check.
MAX_NEW_KEYS: Final = 256


class LeaseForecast:
    """The leases of a store after further commands; valid until that store is ahead of it.

    The store may apply those commands meanwhile, since they change only the leases that they name.
    """

    def __init__(self, store: MvccStore) -> None:
        self.leases = Leases(store.leases.clock)  # the caller applies stamps and leader changes
        self._store = store
        # A lease is copied from the store into `leases` on first use. `_copied` has the IDs that
        # were looked up, so that a removed lease is not copied again.
        self._copied: set[int] = set()
        self._unknown: set[int] = set()
        # For permission checks, `_new_keys` has the keys that the decoded commands may have
        # attached to each lease. It stays empty while auth is disabled.
        self._new_keys: dict[int, set[bytes]] = {}
        self._rights_are_unknown = False
        self._may_have_alarm = bool(store.alarms)
        # This estimate of the store's size shows whether the quota may be exceeded. It assumes that
        # all puts succeed. It omits tombstones, so `_grow` compares twice this size with the quota.
        self._size_bytes = store.size_bytes

    def follow(self, payload: bytes) -> LeaseResponse | None:
        """Take the next command. Returns its response if it is a renewal of a known lease.

        The header has the store's revision. Raises protobuf.DecodeError.
        """
        decoder = protobuf.Decoder(Command, payload, len(payload), protobuf.MAX_DEPTH + 1)
        command = decoder.advance(LONG_TXN_FIELDS)
        if command is None:
            # The command is too long to decode here. Assume that it may exceed the quota, and
            # that it may attach any key to any lease.
            self._may_have_alarm = True
            self._rights_are_unknown |= self._store.auth.is_enabled
            return None
        leases = self.leases
        if command.keep_alive is not None:
            return self._renew(command, command.keep_alive.id)
        if command.grant is not None:
            self._grant(command, command.grant.id, command.grant.ttl)
        elif command.revoke is not None:
            if self._exists(command.revoke.id) and self._is_permitted(command, command.revoke.id):
                leases.remove(command.revoke.id)
            elif command.revoke.id in leases.by_id:
                self._unknown.add(command.revoke.id)
        elif command.expire is not None:
            if self._exists(command.expire.id) and leases.check_expiry(command.expire.id):
                leases.remove(command.expire.id)
        elif command.put is not None:
            self._put(command, command.put)
        elif command.txn is not None:
            for op in all_operations(command.txn):
                if op.request_put is not None:
                    self._put(command, op.request_put)
        elif command.alarm is not None:
            self._may_have_alarm = True
        elif command.auth is not None:
            if self._store.auth.is_enabled or command.auth.action == messages.AUTH_ENABLE:
                self._rights_are_unknown = True
        return None

    def _renew(self, command: Command, lease_id: int) -> LeaseResponse | None:
        if not self._is_permitted(command, lease_id):
            self._unknown.add(lease_id)
        if lease_id in self._unknown:
            return None
        ttl_s = 0
        if self._exists(lease_id):
            ttl_s = self.leases.by_id[lease_id].ttl_s
            self.leases.renew(lease_id, ttl_s)
        return LeaseResponse(header_at(self._store.keyspace.revision), lease_id, ttl_s)

    def _grant(self, command: Command, lease_id: int, ttl_s: int) -> None:
        self._grow(command, LEASE_BYTES)
        if self._exists(lease_id):
            return
        if self._may_have_alarm or not self._is_permitted(command, lease_id):
            self._unknown.add(lease_id)
        else:
            self.leases.renew(lease_id, ttl_s)

    def _put(self, command: Command, put: PutRequest) -> None:
        copied_bytes = MAX_ENTRY_BYTES if put.ignore_value else 0  # the key's current value
        self._grow(command, size_of(put.key, put.value) + copied_bytes)
        if put.lease and self._store.auth.is_enabled:
            self._new_keys.setdefault(put.lease, set()).add(put.key)

    def _grow(self, command: Command, added_bytes: int) -> None:
        """Count growth. Deletions at most double the size, as no tombstone exceeds its record."""
        self._size_bytes += added_bytes
        if 2 * self._size_bytes > command.quota_bytes:
            self._may_have_alarm = True

    def _exists(self, lease_id: int) -> bool:
        if lease_id not in self._copied:
            self._copied.add(lease_id)
            lease = self._store.leases.by_id.get(lease_id)
            if lease is not None:
                self.leases.put(lease)
        return lease_id in self.leases.by_id

    def _is_permitted(self, command: Command, lease_id: int) -> bool:
        """True if the caller may certainly write all keys that the lease has by now."""
        if self._rights_are_unknown:
            return False
        try:
            rights = self._store.rights(command.caller or messages.ANONYMOUS)
            if rights.is_root:
                return True
            new_keys = self._new_keys.get(lease_id, set())
            if len(new_keys) > MAX_NEW_KEYS:
                return False
            rights.require_lease(messages.WRITE, lease_id)
            for key in new_keys:
                rights.require_range(messages.WRITE, key)
        except RpcError:
            return False
        return True
