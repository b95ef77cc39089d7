"""Small answers, which leave together at the end of the loop's turn.

Each one that is sent wakes its receiver, which costs about as much as to make the answer. Where
many follow each other at once, most of them find the receiver awake.

Invariant: what one connection has to send leaves in the order in which it was given.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections import deque
from typing import TYPE_CHECKING

from kvraft.server.api.limits import MAX_OUTBOX

if TYPE_CHECKING:
    from kvraft.server.http.exchange import Exchange


class Outbox:
    """The answers of one port."""

    __slots__ = ("_answers", "_loop")

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._answers: deque[tuple[Exchange, bytes]] = deque()

    def put(self, exchange: Exchange, answer: bytes) -> None:
        answers = self._answers
        if not answers:
            self._loop.call_soon(self.flush)
        elif len(answers) >= MAX_OUTBOX:
            self.flush()
        answers.append((exchange, answer))

    def flush(self) -> None:
        """Send what there is now; before anything else is sent, or a connection closed."""
        answers = self._answers
        while answers:
            exchange, answer = answers.popleft()
            exchange.send(answer)
