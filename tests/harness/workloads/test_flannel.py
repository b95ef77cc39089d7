"""Which packets count as lost."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator

import pytest

from jepsen_like.workloads import flannel
from jepsen_like.workloads.flannel import Traffic
from tests.support.loops import until


@pytest.fixture
def sockets() -> Iterator[dict[str, socket.socket]]:
    made = {name: socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for name in ("one", "other")}
    for each in made.values():
        each.bind(("127.0.0.1", 0))
    yield made
    for each in made.values():
        each.close()


@pytest.mark.asyncio
async def test_answered_questions_are_not_lost(sockets: dict[str, socket.socket]) -> None:
    traffic = Traffic(sockets)
    traffic.listen()
    traffic.ping()
    await until(lambda: not traffic.waiting)
    traffic.count_lost()
    assert (traffic.sent, dict(traffic.lost)) == (2, {})
    traffic.close()


@pytest.mark.asyncio
async def test_a_question_without_an_answer_is_lost_after_a_while(
    sockets: dict[str, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    traffic = Traffic(sockets)  # no socket listens
    traffic.ping()
    traffic.count_lost()
    assert not traffic.lost
    monkeypatch.setattr(flannel, "LATE_S", -1.0)
    traffic.count_lost()
    assert dict(traffic.lost) == {"one -> other": 1, "other -> one": 1}
    assert not traffic.waiting
    await asyncio.sleep(0)
