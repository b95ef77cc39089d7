"""The failpoints in the production code: functions that are wrapped from outside.

The production code is unaware of them. A function that no longer exists under its name is an error
at startup, because a failpoint that is never reached would prove nothing.
"""

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from jepsen_like.member.failpoints import Failpoints, storage_error
from kvraft.core.replica.proposals import ProposalTable
from kvraft.core.replica.ready_loop import ReadyLoop
from kvraft.core.replica.replica import Replica
from kvraft.core.storage import datadir
from kvraft.core.storage import recover as recovery
from kvraft.core.storage.datadir import SnapshotWriter, Storage
from kvraft.core.storage.snapshots import SnapshotFile
from kvraft.core.storage.wal import Wal
from kvraft.server import lifecycle
from kvraft.server.bootstrap import initial_state
from kvraft.server.runtime.driver import Driver

type When = Callable[..., bool]


class WrappedCall(NamedTuple):
    """A function with a failpoint before it and one after it."""

    name: str
    owner: Any
    attribute: str
    fails: bool = False
    """Whether it can raise a StorageError."""
    when: When | None = None
    """Which of its calls count; all without it."""


def _is_own(table: ProposalTable, request_id: int, *_: object) -> bool:
    """True if a client of this member waits for this result."""
    return request_id in table._pending


WRAPPED: Final = (
    # the steps of one Ready loop iteration, in order
    WrappedCall("save", Storage, "save", fails=True),
    WrappedCall("hard state", Wal, "_put_state", fails=True),
    WrappedCall("persisted", ReadyLoop, "_persisted"),
    WrappedCall("send", Driver, "send"),
    WrappedCall("apply", Replica, "apply"),
    WrappedCall("reply", ProposalTable, "complete", when=_is_own),
    # the log and the snapshots
    WrappedCall("segment cut", Wal, "cut", fails=True),
    WrappedCall("snapshot begin", Storage, "snapshot_writer", fails=True),
    WrappedCall("snapshot finish", SnapshotFile, "finish", fails=True),
    WrappedCall("snapshot record", Wal, "record_snapshot", fails=True),
    WrappedCall("snapshot transfer", Driver, "_start_snapshot_transfer"),
    WrappedCall("snapshot seal", SnapshotWriter, "seal", fails=True),
    WrappedCall("snapshot adopt", Storage, "adopt_received", fails=True),
    WrappedCall("purge", Storage, "purge", fails=True),
    # a start
    WrappedCall("recovery", recovery, "recover", fails=True),
    WrappedCall("recovery repair", datadir, "_repair", fails=True),
    WrappedCall("recovery restore", initial_state, "restore", fails=True),
    WrappedCall("recovery start number", initial_state, "next_start", fails=True),
    WrappedCall("serving", lifecycle.MemberServer, "start"),
)


def install(points: Failpoints) -> None:
    """Wrap all functions. Raises AttributeError if one no longer exists."""
    for wrapped in WRAPPED:
        original = _present(wrapped)
        names = (f"before {wrapped.name}", f"after {wrapped.name}")
        points.declare(names, storage_error if wrapped.fails else None)
        setattr(wrapped.owner, wrapped.attribute, _wrapped(original, names, wrapped.when, points))


def _present(wrapped: WrappedCall) -> Callable[..., Any]:
    found: Callable[..., Any] | None = vars(wrapped.owner).get(wrapped.attribute)
    if not callable(found):
        where = getattr(wrapped.owner, "__name__", repr(wrapped.owner))
        raise AttributeError(f"failpoint {wrapped.name!r}: no {wrapped.attribute} in {where}")
    return found


def _wrapped(
    original: Callable[..., Any], names: tuple[str, str], when: When | None, points: Failpoints
) -> Callable[..., Any]:
    before, after = names

    @functools.wraps(original)
    async def passing_awaited(*args: Any, **kwargs: Any) -> Any:
        points.hit(before)
        result = await original(*args, **kwargs)
        points.hit(after)
        return result

    @functools.wraps(original)
    def passing(*args: Any, **kwargs: Any) -> Any:
        if when is not None and not when(*args, **kwargs):
            return original(*args, **kwargs)
        points.hit(before)
        result = original(*args, **kwargs)
        points.hit(after)
        return result

    return passing_awaited if inspect.iscoroutinefunction(original) else passing
