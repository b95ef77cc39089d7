"""The outcomes of requests to a member, and the `Authorizer` of those requests.

Small values shared by the replica and the API. Invariant: a callback is called exactly once, unless
an authorizer has responded instead.
"""

from collections.abc import Callable
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from kvraft.core.store.request import Request


class Unavailable(NamedTuple):
    """The cluster could not serve a request; the cause is shown to the client (error 300).

    `definite`: the write certainly did not happen and will not. Otherwise its outcome is unknown.
    """

    cause: str
    definite: bool = False


class MemberInfo(NamedTuple):
    """One member as it is shown to clients."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    awaits_promotion: bool = False
    """It was added with `etcdctl member add --learner`, and no client has promoted it yet."""


class ChangeKind(Enum):
    ADD = "add"
    UPDATE = "update"
    REMOVE = "remove"
    PROMOTE = "promote"


class MemberChange(NamedTuple):
    """A change of one member. `member_id` is 0 for ADD, where the service generates the id;
    `peer_urls` are unchecked, and empty for REMOVE and PROMOTE.
    """

    kind: ChangeKind
    member_id: int
    peer_urls: tuple[str, ...] = ()
    v3: bool = False
    """It comes from the v3 API, so the safety checks and rejections of etcd 3 apply."""
    as_learner: bool = False
    """With ADD and `v3`: the leader does not promote the new member automatically."""


class ChangeRejection(Enum):
    """Why a change of the membership was certainly not made."""

    BAD_URLS = 1
    ID_EXISTS = 2
    URL_EXISTS = 3
    UNKNOWN_MEMBER = 4
    REMOVED_MEMBER = 5
    NOT_SAFE = 6
    """The change could cost the cluster its quorum."""
    # Only changes of the v3 API get the following.
    NOT_ENOUGH_STARTED = 7
    TOO_MANY_LEARNERS = 8
    NOT_LEARNER = 9
    LEARNER_NOT_READY = 10


class MemberChangeError(NamedTuple):
    """A rejected change; the text is for clients if it concerns the URLs, else for operators."""

    reason: ChangeRejection
    text: str = ""


type ChangeOutcome = MemberInfo | MemberChangeError | Unavailable | None
"""The changed member, None for a removed one, or the reason why the change failed."""

type ChangeDone = Callable[[ChangeOutcome], None]


class Authorizer(Protocol):
    """Authorizes a write, and again if users or roles change before it is appended.

    In that case the write is not appended, and `reauthorize` is called once this member has applied
    the change.
    """

    @property
    def auth_records(self) -> int:
        """Bit set of the auth records used (see `auth/permission.py`); never 0."""

    def reauthorize(self, request: Request | None, resume: Callable[[], None]) -> None:
        """Call `resume` in the loop iteration of a positive decision, or respond with an error.

        `request` is a write to keys; None means a change that only administrators may make.
        """
