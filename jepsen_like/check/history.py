"""The history of a run: the clients' operations and watches, and all other input of checkers.

An outcome is `ok`, `refused`, `failed` (certainly not applied) or `unknown`. Every write carries a
unique tag inside its request, so it can be found in the log even if its response was lost.
"""

from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final, NamedTuple

from jepsen_like.check.coverage import Session
lazy from kvraft.core.store.request import Request

ANY_INDEX: Final = 1 << 62  # higher than any index of a run
UNKNOWN_STALENESS: Final = -1


class Outcome(Enum):
    PENDING = "pending"
    OK = "ok"
    # The store rejected the write, or a read found no key. Nothing changed.
    REFUSED = "refused"
    FAILED = "failed"  # certainly not done
    UNKNOWN = "unknown"


class Operation:
    __slots__ = (
        "action", "client", "ended_ns", "error", "index", "invoked_ns", "member", "node_path",
        "node_modified", "node_value", "number", "outcome", "previous", "quorum", "request", "tag",
        "listing", "tree", "at_observer", "staleness_ns",
    )  # fmt: skip

    def __init__(self, number: int, client: int, member: int, invoked_ns: int) -> None:
        self.number = number
        self.client = client
        self.member = member  # another number after each of its starts
        self.at_observer = False
        # That observer's greatest possible staleness at `invoked_ns`, if it kept its source.
        self.staleness_ns = UNKNOWN_STALENESS
        self.invoked_ns = invoked_ns
        self.ended_ns = -1
        self.outcome = Outcome.PENDING
        self.request: Request | None = None  # None for a read
        self.tag = b""
        self.quorum = False
        self.index = 0
        self.error = ""
        self.action = ""
        self.node_path = b""
        self.node_value: bytes | None = None
        self.node_modified = 0
        self.previous: tuple[bytes | None, int] | None = None  # value, modified
        self.listing: list[bytes] | None = None  # the visible children of a directory, sorted
        # of a recursive read: everything visible below, each with its value and version
        self.tree: dict[bytes, tuple[bytes | None, int]] | None = None

    def describe(self) -> str:
        what = repr(self.request) if self.request is not None else f"get {self.node_path!r}"
        return (
            f"op {self.number} client {self.client} at member {self.member}: {what} -> "
            f"{self.outcome.value} {self.error} index {self.index}"
        )


class Delivered:
    __slots__ = ("action", "index", "path", "previous")

    def __init__(self, index: int, action: str, path: bytes, previous: bytes | None) -> None:
        self.index = index
        self.action = action
        self.path = path
        self.previous = previous


class Watch:
    """One watch of one client at one process of a member."""

    __slots__ = (
        "ended", "events", "first_index", "member", "number", "path", "reached_index",
        "recalled_index", "recursive", "registered_index", "refused_cause", "stream",
    )  # fmt: skip

    def __init__(self, number: int, member: int, path: bytes) -> None:
        self.number = number
        self.member = member
        self.path = path
        self.recursive = False
        self.stream = False
        self.first_index = 0
        self.registered_index = 0
        # Events up to this index may come from the member's history instead of arriving live.
        self.recalled_index = 0
        self.refused_cause: bytes | None = None
        self.events: list[Delivered] = []
        # This is empty while the watch is open, and then "overflow", "closed", "cut" or "crash".
        self.ended = ""
        # A watch that is still open must have received its events up to this store index.
        self.reached_index = 0

    def describe(self) -> str:
        kind = "stream" if self.stream else "one-shot"
        reach = "recursive " if self.recursive else ""
        return (
            f"watch {self.number} ({reach}{kind}) on {self.path!r} at member {self.member} from "
            f"index {self.first_index} (registered at {self.registered_index}), "
            f"{len(self.events)} events, ended {self.ended or 'not'}"
        )


class History:
    __slots__ = ("commands", "operations", "watches")

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self.commands: list[Operation] = []  # to a state machine beside the keys
        self.watches: list[Watch] = []


class FinalRead(NamedTuple):
    """The content of a directory at one member after all faults had ended."""

    member: int
    root: bytes
    store_index: int
    """The store index in the header."""
    at_ns: int
    document: dict[str, Any]


class Moment(NamedTuple):
    """The interval of a fault, or another event that explains the history."""

    from_ns: int
    until_ns: int
    what: str


@dataclass
class Evidence:
    """The input of the checkers: what clients, watchers and final reads saw, and the faults.

    Times are nanoseconds of one monotonic clock.
    """

    server: str = "kvraft"
    """The server under test. The keys of "etcd" may expire later than those of any other."""
    command: str = ""
    """The command that recorded this history; informational only."""
    operations: list[Operation] = field(default_factory=list)
    watches: list[Watch] = field(default_factory=list)
    sessions: list[Session] = field(default_factory=list)
    finals: list[FinalRead] = field(default_factory=list)
    moments: list[Moment] = field(default_factory=list)
    writes_expected: int = 1
    """Fewer acknowledged writes prove nothing."""
    skew_ns: int = 0
    """The injected clock skew between members."""
