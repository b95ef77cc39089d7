"""The processes that a killed runner has left, as the next runner sees them.

They are not its children: the kernel tells when one ends, but not how. What they start is found by
its mark. Each still holds the pipe that it writes to, from which the next runner reads on.
"""

from __future__ import annotations

import os
import select
from collections.abc import Iterator
from typing import Final

from kvraft.layers.fleet.process import processes

_OUTPUTS: Final = (1, 2)  # the descriptors of stdout and stderr


class Leftovers:
    """Those of one unit, as part of a loop that polls; none until `find` is called."""

    def __init__(self, mark: str, poll: select.poll) -> None:
        self._mark = mark
        self._poll = poll
        self._pids: dict[int, int] = {}  # by the descriptors that tell of their ends

    def __iter__(self) -> Iterator[int]:
        return iter(self._pids.values())

    def __len__(self) -> int:
        return len(self._pids)

    def find(self) -> None:
        """Look for new ones."""
        known = {*self._pids.values(), *processes.descendants(os.getpid())}
        for pid in processes.marked(self._mark):
            if pid in known:
                continue
            try:
                descriptor = os.pidfd_open(pid)
            except ProcessLookupError:
                continue
            self._pids[descriptor] = pid
            self._poll.register(descriptor, select.POLLIN)

    def ended(self, descriptor: int) -> int | None:
        """The process that has ended, if this descriptor tells of one."""
        pid = self._pids.pop(descriptor, None)
        if pid is not None:
            self._poll.unregister(descriptor)
            os.close(descriptor)
        return pid

    def outputs(self) -> Iterator[tuple[int, int]]:
        """The pipes that they write to, each once, with a process that writes there."""
        seen = set()
        for pid in self:
            for number in _OUTPUTS:
                path = f"/proc/{pid}/fd/{number}"
                try:
                    pipe = os.readlink(path)
                    if pipe.startswith("pipe:") and pipe not in seen:
                        yield os.open(path, os.O_RDONLY | os.O_NONBLOCK), pid
                        seen.add(pipe)
                except OSError:  # it has ended, or closed it
                    continue
