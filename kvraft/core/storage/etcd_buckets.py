"""The buckets of etcd's v3 database: their names, keys and messages. `lib.go.bbolt` has the pages.

Integers in keys and in plain values are big-endian.
"""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvraft.core.mvcc.messages import Permission

# `KEYS` maps a revision name (see REVISION_NAME) to a KeyValue. An item with an empty value is not
# a key, and only records that the store has reached that revision.
KEYS: Final = b"key"
META: Final = b"meta"
LEASES: Final = b"lease"  # ID: StoredLease
AUTH: Final = b"auth"
USERS: Final = b"authUsers"  # name: StoredUser
ROLES: Final = b"authRoles"  # name: StoredRole
ALARMS: Final = b"alarm"  # AlarmMember: nothing
MEMBERS: Final = b"members"
REMOVED_MEMBERS: Final = b"members_removed"
CLUSTER: Final = b"cluster"

# The following three constants are keys in META.
# The consistent index is the index of the last log entry that the database includes.
CONSISTENT_INDEX: Final = b"consistent_index"
FINISHED_COMPACTION: Final = b"finishedCompactRev"  # a revision name
SCHEDULED_COMPACTION: Final = b"scheduledCompactRev"

# The keys of AUTH.
AUTH_ENABLED: Final = b"authEnabled"  # one byte
AUTH_REVISION: Final = b"authRevision"

UINT64: Final = struct.Struct(">Q")
INT64: Final = struct.Struct(">q")
REVISION_NAME: Final = struct.Struct(">qcq")  # revision, SEPARATOR, position in the transaction
SEPARATOR: Final = b"_"
# This mark follows the revision name of a deletion, whose KeyValue has only the key.
TOMBSTONE_MARK: Final = b"t"


class StoredLease(NamedTuple):
    id: int = 0
    ttl_s: int = 0
    # `remaining_s` is the remaining TTL at the last checkpoint, if etcd takes lease checkpoints.
    remaining_s: int = 0


class UserOptions(NamedTuple):
    no_password: bool = False


class StoredUser(NamedTuple):
    name: str = ""
    password_hash: str = ""
    roles: Sequence[str] = ()
    options: UserOptions | None = None


class StoredRole(NamedTuple):
    name: str = ""
    permissions: Sequence[Permission] = ()
