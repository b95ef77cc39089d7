"""Rejected operations on keys, and log entries and snapshots that cannot be decoded.

    KvraftError
    +-- CallerError           the request cannot be executed; nothing has changed
    |   +-- StoreError        an operation on a key was rejected
    +-- MalformedRequest      a log entry cannot be decoded
    |   +-- MalformedCommand  it holds a command that is not bytes
    +-- CorruptSnapshot       a snapshot cannot be decoded

The API turns a StoreError into the error code, message and HTTP status that clients see. Invariant:
a StoreError carries the store index at the time of the rejection, which is the same on every member
for a request from the log.
"""

from enum import Enum, auto

from kvraft.errors import CallerError, KvraftError


class ErrorKind(Enum):
    """The reasons for which an operation on the key space is rejected."""

    KEY_NOT_FOUND = auto()
    COMPARE_FAILED = auto()
    NOT_A_FILE = auto()
    NOT_A_DIRECTORY = auto()
    KEY_EXISTS = auto()
    ROOT_READ_ONLY = auto()
    DIRECTORY_NOT_EMPTY = auto()
    HISTORY_CLEARED = auto()
    PATH_TOO_DEEP = auto()
    QUOTA_EXCEEDED = auto()


class StoreError(CallerError):
    """An operation was rejected and nothing has changed."""

    __slots__ = ("cause", "index", "kind")

    def __init__(self, kind: ErrorKind, cause: bytes, index: int) -> None:
        super().__init__(kind, cause, index)
        self.kind = kind
        self.cause = cause
        self.index = index

    def __str__(self) -> str:
        return f"{self.kind.name} ({self.cause.decode(errors='replace')}) [{self.index}]"


class MalformedRequest(KvraftError):
    """The payload of a log entry does not decode to a request."""


class MalformedCommand(MalformedRequest):
    """A command that is not bytes. Stored logs may hold commands that are str or int.

    No member has ever applied such an entry, so all can skip it.
    """


class CorruptSnapshot(KvraftError):
    """A snapshot chunk does not decode, or the chunks are inconsistent or incomplete."""
