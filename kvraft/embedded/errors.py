"""The errors of an embedded member itself, as opposed to those of single operations.

    ClientError
    +-- NodeStopped        the node is not running: nothing was done
        +-- NodeFailed     it stopped by itself: its disk or its state cannot be trusted
    ReadFailed
    +-- BarrierTimeout     no quorum has confirmed a read barrier in time; also a TimeoutError
    KvraftError
    +-- StartFailed        the node could not be started; nothing is left behind
    +-- NodeRemoved        never raised: `Node.failed` of a node that was removed from its cluster

Operations raise the errors of `kvraft.client.errors`, as those of a client do.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from kvraft.client.errors import DidNotHappen, MembershipError, OutcomeUnknown, ReadFailed
from kvraft.errors import KvraftError


class StartFailed(KvraftError):
    """A node could not be started; the message has the cause and the fix."""


class NodeStopped(DidNotHappen):
    """The node is not running."""


class NodeFailed(NodeStopped):
    """The node has stopped because of a fatal error; `__cause__` is that error."""

    @property
    def _is_permanent(self) -> bool:
        return isinstance(self.__cause__, NodeRemoved)


class BarrierTimeout(ReadFailed, TimeoutError):
    """The node could not confirm in time that its state is up to date."""


class NodeRemoved(KvraftError):
    """The member was permanently removed from its cluster."""


def yields_before_retry[**P, T](
    method: Callable[P, Coroutine[Any, Any, T]],
) -> Callable[P, Coroutine[Any, Any, T]]:
    """Let other tasks run before a retryable error is raised, or a retry loop would starve them."""

    @wraps(method)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return await method(*args, **kwargs)
        except DidNotHappen, MembershipError, OutcomeUnknown, ReadFailed:
            await asyncio.sleep(0)
            raise

    return call
