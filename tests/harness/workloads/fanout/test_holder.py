"""The fanout's watchers resume with `waitIndex`, and record anomalies."""

import asyncio
import itertools
import re

import pytest

from jepsen_like.cluster.deadline import Deadline, end_tasks
from jepsen_like.workloads.fanout import holder
from jepsen_like.workloads.fanout.holder import Directory, HolderSettings, PoolStatus, WatcherPool
from tests.harness.workloads.scripted import Responder, document, response, server, stream
from tests.support import scripted

pytestmark = pytest.mark.asyncio

WATCHERS = 10
TIMEOUT_S = 30.0
CHANGES = (5, 7, 9)
POLL_S = 0.001


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(holder, "RETRY_S", (0.0, 0.0))
    monkeypatch.setattr(holder, "AVOID_S", 0.0)


def one_by_one(request: str) -> bytes:
    """The first change from `waitIndex` on, then EOF; after the last change, an open stream."""
    found = re.search(r"/v2/keys/c\?wait=true&recursive=true&stream=true&waitIndex=(\d+)", request)
    assert found is not None, request
    following = [index for index in CHANGES if index >= int(found[1])]
    return stream(document(following[0])) if following else scripted.head(200)


async def watched(responder: Responder, *, until_problem: bool = False) -> PoolStatus:
    """Return the findings once all watchers have the last change, or a problem is found."""
    last = CHANGES[-1]
    async with server(responder) as one:
        pool = WatcherPool(HolderSettings([one.address(0)], [Directory("/c", WATCHERS)], 4, "seed"))
        running = asyncio.create_task(pool.run())
        deadline = Deadline(TIMEOUT_S, POLL_S)
        while pool.status(last).behind and not (until_problem and pool.status().problems):
            await deadline.wait(lambda: f"{pool.status(last)}")
        findings = pool.findings(last)
        await end_tasks([running])
        return findings


async def test_watchers_resume_after_their_last_event() -> None:
    findings = await watched(one_by_one)
    assert findings.problems == []
    assert findings.changes == {"/c": list(CHANGES)}
    assert findings.events == WATCHERS * len(CHANGES)
    assert findings.breaks >= WATCHERS * (len(CHANGES) - 1)


async def test_duplicate_event_is_reported() -> None:
    findings = await watched(lambda _: stream(document(5), document(5)), until_problem=True)
    assert findings.problems[0] == "/c: a watcher at 5 received 5 again"


async def test_cleared_history_is_reported() -> None:
    cleared = response(
        400, {"errorCode": 401, "message": "The event in requested index is outdated"}
    )
    findings = await watched(lambda _: cleared, until_problem=True)
    assert "HTTP/1.1 400" in findings.problems[0]
    assert findings.behind == WATCHERS


async def test_request_to_an_unresponsive_server_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(holder, "RESPONSE_TIMEOUT_S", 0.2)
    requests = itertools.count()
    findings = await watched(
        lambda request: b"" if next(requests) < WATCHERS else one_by_one(request)
    )
    assert findings.problems == []
    assert findings.events == WATCHERS * len(CHANGES)


async def test_an_unavailable_server_is_retried() -> None:
    errors = iter([response(503, {"message": "later"})] * WATCHERS)
    findings = await watched(lambda request: next(errors, None) or one_by_one(request))
    assert findings.problems == []
    assert findings.changes == {"/c": list(CHANGES)}
