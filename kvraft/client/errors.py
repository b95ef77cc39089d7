"""The exceptions of a client: rejected, certainly not applied, or possibly applied.

    ClientError
    +-- EtcdError             the server rejected it: nothing was done; has code, cause, index
    |   +-- KeyNotFound 100, CompareFailed 101, NotAFile 102, NotADirectory 104, KeyExists 105,
    |   |   RootReadOnly 107, DirectoryNotEmpty 108, Unauthorized 110, ValueRequired 200, 201,
    |   |   InvalidRequest (202 to 212), WatcherCleared 400, EventIndexCleared 401
    |   +-- AuthError           the auth API rejected it; a message, no code
    |   +-- MembershipError     the members API rejected it; a message, no code
    +-- DidNotHappen          no server accepted the request; it may be retried
    |   +-- QuotaExceeded       111, also an EtcdError; retry once keys have been deleted
    +-- OutcomeUnknown        a change was sent, and no response reported its outcome
    +-- ReadFailed            a read got no response in time; it has no effect
    |   +-- MappingTimeout      a mapping could not be loaded in time
    +-- InvalidValue          a name of a mapping has only a value that does not decode
    +-- LockLost, LeaseLost   a lock, leadership or key is lost
    +-- LockTimeout           a lock, or an election, was not won in time

Error codes 300 to 399 (Raft internals, elections) become `DidNotHappen` or `OutcomeUnknown`,
depending on their cause. (etcd-2.3.8.md, section 12.)
"""

import os
from typing import Final

from kvraft.errors import KvraftError

# An error message quotes at most this much of an invalid response or value.
EXCERPT_BYTES: Final = 200


class ClientError(KvraftError):
    """The base class of the client's exceptions."""

    @property
    def _is_permanent(self) -> bool:
        """Whether the store is known to stay unavailable, so that a lock must not wait for it."""
        return False


class EtcdError(ClientError):
    """The server rejected a request: nothing has changed.

    `code` is the v2 error code, or 0 if the API has none; `index` is the store's index at the time.
    """

    def __init__(self, code: int, message: str, cause: str = "", index: int = 0) -> None:
        detail = f" ({cause})" if cause else ""
        at = f" [{index}]" if index else ""
        super().__init__(f"{f'{code}: ' if code else ''}{message}{detail}{at}")
        self.code = code
        self.message = message
        self.cause = cause
        self.index = index


class KeyNotFound(EtcdError, LookupError):
    """100: the key, or a directory above it, does not exist."""


class CompareFailed(EtcdError):
    """101: the key's value or index differs from `prev_value` or `prev_index`."""


class NotAFile(EtcdError):
    """102: the key is a directory."""


class NotADirectory(EtcdError):
    """104: the key, or one above it, is a file."""


class KeyExists(EtcdError):
    """105: the key to be created exists."""


class RootReadOnly(EtcdError):
    """107: the root directory cannot be changed."""


class DirectoryNotEmpty(EtcdError):
    """108: a non-empty directory can only be deleted recursively."""


class Unauthorized(EtcdError):
    """110: the credentials are wrong, or lack the permission."""


class ValueRequired(EtcdError):
    """200, 201: a value is missing; 201 means that `prev_value` is empty."""


class InvalidRequest(EtcdError):
    """202 to 212: a parameter is malformed or conflicts with another."""


class WatcherCleared(EtcdError):
    """400: the server dropped the watch."""


class EventIndexCleared(EtcdError):
    """401: the history no longer reaches back to the requested index."""


class AuthError(EtcdError):
    """The server rejected a request about users, roles or enabling authentication."""


class MembershipError(EtcdError):
    """The server rejected a membership change."""


class DidNotHappen(ClientError):
    """The request was certainly not applied, so it is safe to retry."""


class QuotaExceeded(EtcdError, DidNotHappen):
    """111: the keys fill the cluster's quota, and this write would have added to them."""


class OutcomeUnknown(ClientError):
    """A change may have been applied, or may still be.

    A read proves that it was applied only if it finds a value that is unique to this write. Any
    other value proves nothing, and neither does the `CompareFailed` of a retry.
    """


class ReadFailed(ClientError):
    """No endpoint responded to a read in time."""


class MappingTimeout(ReadFailed, TimeoutError):
    """A mapping could not be loaded or refreshed in time."""


class InvalidValue(ClientError, ValueError):
    """A name's stored value does not decode, and the mapping has no earlier valid value."""


class LockLost(ClientError):
    """A lock or leadership is lost: its key was not kept alive."""


class LockTimeout(ClientError, TimeoutError):
    """The lock was not acquired, or the election not won, within the timeout."""


class LeaseLost(ClientError):
    """Keys of a lease are lost; `keys` has the reason for each."""

    def __init__(self, keys: dict[str, str]) -> None:
        super().__init__("; ".join(f"{key}: {why}" for key, why in sorted(keys.items())))
        self.keys = keys


_BY_CODE: Final[dict[int, type[EtcdError]]] = {
    100: KeyNotFound,
    101: CompareFailed,
    102: NotAFile,
    104: NotADirectory,
    105: KeyExists,
    107: RootReadOnly,
    108: DirectoryNotEmpty,
    110: Unauthorized,
    111: QuotaExceeded,
    200: ValueRequired,
    201: ValueRequired,
    400: WatcherCleared,
    401: EventIndexCleared,
    **dict.fromkeys(range(202, 213), InvalidRequest),
}


def etcd_error(code: int, message: str, cause: str = "", index: int = 0) -> EtcdError:
    """Build the exception for an error code; a plain `EtcdError` for an unknown code."""
    return _BY_CODE.get(code, EtcdError)(code, message, cause, index)


def fork_error_text(pid: int) -> str:
    """Return an error message if this process is a fork of process `pid`; otherwise "".

    `pid` is the process that first used an object, or 0 if the object is still unused.
    """
    if pid in (0, os.getpid()):
        return ""
    return (
        f"process {os.getpid()} is a fork of {pid}, which owns the connections and locks; "
        "create a new client or node after the fork"
    )


def reject_fork(pid: int) -> None:
    """Raise RuntimeError if this process is a fork of process `pid`."""
    if problem := fork_error_text(pid):
        raise RuntimeError(problem)
