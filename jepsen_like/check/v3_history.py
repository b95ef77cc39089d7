"""What v3 clients sent and received. `v3_checkers.check(history)` returns the verdicts.

    call = history.invoke("c1", "Put", PutRequest(b"k", b"c1-7"), now_ns)
    call.complete(now_ns, response)     # or call.reject(now_ns, message), or neither: unknown
    watch = history.watch("c2", WatchCreateRequest(b"k", start_revision=5))
    watch.responses.append((now_ns, response))

Requests and responses are the messages of `kvraft.core.mvcc.messages`, and all times come from one
monotonic clock. A workload must observe these rules:

* The store starts empty, and all requests that change it are recorded. Lease ids are not reused.
* Every revision reaches at least one unfiltered watch of `ALL_KEYS`, or the verdict is unknown. So
  resume such a watch until it has the last revision, and compact only what it has received.
* A retry is a new call, and a resumed watch a new watch. A progress response for the whole stream
  (id -1) is appended to each watch that has been created on that stream.
* Ranges use no sorting and no revision filters, and puts neither `ignore_value` nor `ignore_lease`.
"""

from dataclasses import dataclass, field
from typing import Any, Final, Literal

from kvraft.core.mvcc.messages import WatchCreateRequest, WatchResponse

ALL_KEYS: Final = b"\0", b"\0"  # key and range_end
NEVER: Final = 1 << 63

type Method = Literal[
    "Range", "Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseKeepAlive", "LeaseRevoke"
]


@dataclass(eq=False)
class Call:
    client: str
    method: Method
    request: Any
    invoked_ns: int
    completed_ns: int = NEVER
    """NEVER: the outcome is unknown, and the request may take effect at any later time."""
    response: Any = None
    error: str = ""

    def complete(self, now_ns: int, response: Any) -> None:
        self.completed_ns, self.response = now_ns, response

    def reject(self, now_ns: int, message: str) -> None:
        """The request certainly had no effect. A timeout or a lost connection is no rejection."""
        self.completed_ns, self.error = now_ns, message


@dataclass(eq=False)
class Watch:
    client: str
    request: WatchCreateRequest
    responses: list[tuple[int, WatchResponse]] = field(default_factory=list)
    """Each with the time of its arrival, from the `created` response on."""
    reached_revision: int = 0
    """If it is known without a progress response that all events up to there have arrived."""


@dataclass
class V3History:
    calls: list[Call] = field(default_factory=list)
    watches: list[Watch] = field(default_factory=list)

    def invoke(self, client: str, method: Method, request: Any, now_ns: int) -> Call:
        call = Call(client, method, request, now_ns)
        self.calls.append(call)
        return call

    def watch(self, client: str, request: WatchCreateRequest) -> Watch:
        watch = Watch(client, request)
        self.watches.append(watch)
        return watch
