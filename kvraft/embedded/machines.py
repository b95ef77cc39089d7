"""Reports unusable methods and unseen exceptions of a state machine, and excuses its waits."""

import asyncio
import inspect
from annotationlib import Format
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import FunctionType
from typing import Final, cast, get_origin

from kvraft.core.replica.machine_wait import MachineWait
from kvraft.core.store.machine import Applied, Machine
from kvraft.lib.program.logs import logger

# A node logs each class of exception from `apply` at most once in this interval, because a state
# machine may reject thousands of commands a second.
ERROR_LOG_INTERVAL_S: Final = 10
_PARAMETERS: Final = {"apply": ("command", "index"), "snapshot": (), "restore": ("parts",)}

_log = logger("etcdserver")


def is_factory(given: object) -> bool:
    # A subscripted class, such as `Box[int]`, has the methods of its origin.
    return isinstance(get_origin(given) or given, type) or not hasattr(given, "apply")


def validate_machine(given: object) -> None:
    """Raise TypeError for a machine, its class or its factory, if it is known not to work."""
    given = get_origin(given) or given
    if isinstance(given, type) or not is_factory(given):
        _validate_methods(given)
    elif not callable(given) or inspect.iscoroutinefunction(given):
        raise TypeError(
            "state_machine: must have the methods apply, snapshot and restore, or be an ordinary"
            f" function that returns such an object; got {given!r}"
        )


def create_machine(factory: Callable[[], object]) -> Machine:
    """Call a factory, and validate its result. Raises TypeError."""
    machine = factory()
    if is_factory(machine):
        raise TypeError(f"state_machine: expected an object with the method apply, got {machine!r}")
    _validate_methods(machine)
    return cast("Machine", machine)


def _validate_methods(owner: object) -> None:
    is_class = isinstance(owner, type)
    class_name = getattr(owner if is_class else type(owner), "__name__", "")
    for name, parameters in _PARAMETERS.items():
        method = getattr(owner, name, None)
        if not inspect.isfunction(method) and not inspect.ismethod(method):
            # Check only Python functions and methods. A missing method is accepted: an instance may
            # set it later, and without `snapshot` the node runs but keeps its whole log.
            continue
        subject = f"state_machine: {class_name}.{name}()"
        if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
            raise TypeError(f"{subject} is never awaited; define it without async")
        if name != "snapshot" and inspect.isgeneratorfunction(method):
            raise TypeError(f"{subject} would never run; define it without yield")
        needs_self = is_class and type(inspect.getattr_static(owner, name, None)) is FunctionType
        # Annotations stay text, because their names may exist only for type checkers.
        signature = inspect.signature(method, follow_wrapped=False, annotation_format=Format.STRING)
        try:
            signature.bind(*[owner] * needs_self, *parameters)
        except TypeError:
            expected = ", ".join(("self", *parameters))
            raise TypeError(f"{subject} must have the parameters ({expected})") from None


@asynccontextmanager
async def timeout_excluding(wait: MachineWait, timeout_s: float) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but the member's wait for a snapshot of its machine is excluded."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def expire(seen_ns: int) -> None:
        nonlocal timer
        if extension_ns := wait.excluded_ns - seen_ns:
            timer = loop.call_later(extension_ns / 1e9, expire, wait.excluded_ns)
        else:
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(timeout_s, expire, wait.excluded_ns)
        try:
            yield
        finally:
            timer.cancel()


class ApplyErrorLog:
    """Logs the exceptions of `apply` that no submitter receives, with a rate limit."""

    def __init__(self, node_name: str) -> None:
        self._node_name = node_name
        # Each exception class has its own rate limit, so that a frequent class cannot hide others.
        self._quiet_until: dict[type, float] = {}
        self._omitted: dict[type, int] = {}

    def report(self, applied: Applied) -> None:
        kind, now = type(applied.error), asyncio.get_running_loop().time()
        if now < self._quiet_until.get(kind, now):
            self._omitted[kind] = self._omitted.get(kind, 0) + 1
            return
        self._quiet_until[kind] = now + ERROR_LOG_INTERVAL_S
        omitted = self._omitted.pop(kind, 0)
        _log.warning(
            "node %r: the state machine raised %r at log entry %d%s; unless all members did, their"
            " states now differ (raise kvraft.CannotApply for a command of a newer version)",
            self._node_name,
            applied.error,
            applied.log_index,
            f", and {omitted} times since the last report" if omitted else "",
            exc_info=applied.error,
        )
