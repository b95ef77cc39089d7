"""`/debug/pprof`: what this process is doing, for `--enable-pprof`.

etcd serves Go's profiles there. This serves Python's counterparts as plain text: thread stacks,
event loop tasks, garbage collector state, and object counts by type. The paths are etcd's where
there is a counterpart.

None of this may block the event loop. Objects are counted in slices. Frozen objects (nearly all, in
a server; see `server.lifecycle`) are not counted, because that would visit each of them.
"""

import asyncio
import gc
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from kvraft.lib import system
from kvraft.lib.quoting import without_credentials
from kvraft.server.api.member_connection import MemberConnection
from kvraft.server.http.router import Router, respond_plain_text

# The stacks of at most this many tasks are shown, because each takes 0.1 ms.
PROFILED_TASKS: Final = 200
# The heap page examines at most this many objects in total. A server normally stays far below
# that, because `gc.get_objects` omits the objects that `gc.freeze` has frozen.
PROFILED_OBJECTS: Final = 200_000
# This many objects are counted per event loop iteration, which takes about 2 ms.
PROFILE_SLICE_OBJECTS: Final = 20_000

PREFIX: Final = b"/debug/pprof"
_METHODS: Final = ()
_SHOWN_TYPES: Final = 40


def index() -> str:
    """The list of pages."""
    lines = [f"{PREFIX.decode()}/{name:<12} {page.__doc__}" for name, page in PAGES.items()]
    return "\n".join([*lines, f"{PREFIX.decode()}/{'heap':<12} {HeapPage.__doc__}", ""])


def threads() -> str:
    """The stack of each thread."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    # The frames include this function's own, so a local variable for them would form a cycle.
    return "\n".join(
        f"thread {names.get(ident, '?')} ({ident}):\n{''.join(traceback.format_stack(frame))}"
        for ident, frame in sys._current_frames().items()
    )


def tasks() -> str:
    """The tasks of the event loop, and where each of them waits."""
    running = sorted(asyncio.all_tasks(), key=lambda task: task.get_name())
    parts = [f"{len(running)} tasks\n"]
    for task in running[:PROFILED_TASKS]:
        stack = [line for frame in task.get_stack() for line in traceback.format_stack(frame, 1)]
        parts.append(f"{task.get_name()}: {task.get_coro()}\n{''.join(stack)}")
    return "\n".join(parts)


def goroutine() -> str:
    """The stacks of threads and tasks together."""
    return f"{threads()}\n{tasks()}"


def collections() -> str:
    """The garbage collector's counters, by generation."""
    lines = [
        f"automatic: {gc.isenabled()}",
        f"thresholds: {gc.get_threshold()}",
        f"allocated since the last collection: {gc.get_count()}",
    ]
    for generation, counts in enumerate(gc.get_stats()):
        lines.append(f"generation {generation}: {counts}")
    return "\n".join([*lines, ""])


def cmdline(words: Sequence[str] = sys.orig_argv) -> str:
    """The command line of this process, with arguments separated by NUL."""
    return "\0".join(map(without_credentials, words))


PAGES: Final[dict[str, Callable[[], str]]] = {
    "cmdline": cmdline,
    "gc": collections,
    "goroutine": goroutine,
    "tasks": tasks,
    "threadcreate": threads,
}


class HeapPage:
    """Memory, and the number of objects of each type that the garbage collector tracks."""

    def __call__(self, exchange: MemberConnection) -> None:
        """Serve one request."""
        objects = gc.get_objects()
        count = len(objects)
        del objects[PROFILED_OBJECTS:]
        self._count(exchange, objects, count, Counter())

    def _count(
        self, exchange: MemberConnection, rest: list[object], count: int, types: Counter[type]
    ) -> None:
        types.update(map(type, rest[-PROFILE_SLICE_OBJECTS:]))
        del rest[-PROFILE_SLICE_OBJECTS:]
        if rest:
            exchange.port.loop.call_soon(self._count, exchange, rest, count, types)
            return
        lines = [
            f"peak memory: {system.peak_memory_bytes() // 1024} kB",
            f"objects tracked by the garbage collector: {count}; by type:",
        ]
        lines += [
            f"{number:>9}  {kind.__module__}.{kind.__qualname__}"
            for kind, number in types.most_common(_SHOWN_TYPES)
        ]
        respond_plain_text(exchange, "\n".join([*lines, ""]).encode())


def _serve(page: Callable[[], str]) -> Callable[[MemberConnection], None]:
    return lambda exchange: respond_plain_text(exchange, page().encode("utf-8", "replace"))


def add_profiling_routes(
    router: Router[MemberConnection], command_line: Sequence[str] = sys.orig_argv
) -> None:
    router.add(PREFIX, _METHODS, _serve(index))
    pages = PAGES | {"cmdline": lambda: cmdline(command_line)}
    for name, page in pages.items():
        router.add(b"%b/%b" % (PREFIX, name.encode()), _METHODS, _serve(page))
    router.add(PREFIX + b"/heap", _METHODS, HeapPage())
