"""The recording watch client: resuming, cleared history, and future indexes."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

import pytest

from jepsen_like.base import Violation
from jepsen_like.check.model import Model
from jepsen_like.check.result import Verdict
from jepsen_like.check.watches import check_watch
from jepsen_like.cluster.deadline import Deadline, end_tasks
from jepsen_like.workloads.clients import Recorder
from jepsen_like.workloads.watch import WatchWorkload
from jepsen_like.workloads.watch_client import Watcher, WatcherSettings
from jepsen_like.workloads.workload import Context
from tests.harness.workloads.scripted import Responder, response, server, stream

KEY = b"/c/watch/k"

pytestmark = pytest.mark.asyncio


def event(index: int) -> dict[str, Any]:
    node = {"key": KEY.decode(), "value": f"v{index}", "modifiedIndex": index}
    return {"action": "set", "node": node}


async def follow(
    responder: Responder, settings: WatcherSettings, done: Callable[[Watcher], bool]
) -> Watcher:
    """Let a watcher run until `done`."""
    async with server(responder) as member:
        context = Context(member.as_cluster(), Recorder(), random.Random(1), b"/c/watch")
        watcher = Watcher(context, settings)
        task = asyncio.create_task(watcher.run())
        deadline = Deadline(20)
        while not done(watcher):
            await deadline.wait(lambda: str([one.describe() for one in watcher.watches]))
        assert await end_tasks([task]) == []
        await asyncio.sleep(0)
    return watcher


async def test_long_poll_resumes_at_the_index_after_its_last_event() -> None:
    lines: list[str] = []

    def responder(line: str) -> bytes:
        lines.append(line)
        return stream(event(20 + len(lines)), index=10)

    watcher = await follow(responder, WatcherSettings(KEY), lambda one: one.position >= 23)
    assert lines[0] == "GET /v2/keys/c/watch/k?wait=true"
    assert lines[1] == "GET /v2/keys/c/watch/k?wait=true&waitIndex=22"
    assert [watch.first_index for watch in watcher.watches[:3]] == [11, 22, 23]
    assert not any(watch.stream for watch in watcher.watches)


async def test_extra_directory_deletion_is_allowed_only_from_event_history() -> None:
    """The event history does not record whether a deleted directory held the key."""
    model = Model()
    model.set(b"/c/watch/other", b"x", None, refresh=False)
    model.delete(b"/c/watch", directory=True, recursive=True)
    gone = {"key": "/c/watch", "dir": True, "modifiedIndex": 2}
    removal = {"action": "delete", "node": gone, "prevNode": gone | {"modifiedIndex": 1}}

    def responder(line: str) -> bytes:
        return stream(removal, index=0) if "waitIndex" not in line else b""

    watcher = await follow(responder, WatcherSettings(KEY), lambda one: one.position >= 2)
    (watch, *_) = watcher.watches
    check_watch(watch, model)
    watch.recalled_index = watch.registered_index
    with pytest.raises(Violation, match="owed is nothing more"):
        check_watch(watch, model)


async def test_closed_stream_is_resumed_after_its_last_event() -> None:
    texts = iter([stream(event(21), event(23)), stream(event(24))])
    lines: list[str] = []

    def responder(line: str) -> bytes:
        lines.append(line)
        return next(texts, b"")

    settings = WatcherSettings(KEY, recursive=True, stream=True)
    watcher = await follow(responder, settings, lambda one: one.position >= 24)
    assert "recursive=true&stream=true&waitIndex=24" in lines[1]
    first = watcher.watches[0]
    assert [seen.index for seen in first.events] == [21, 23]
    assert (first.ended, first.reached_index) == ("closed", 23)


async def test_after_cleared_history_a_watcher_reads_and_resumes() -> None:
    cleared = {"errorCode": 401, "message": "x", "cause": "cleared [900/22]", "index": 1900}

    def responder(line: str) -> bytes:
        if "wait=true" not in line:
            return response(200, {"action": "get", "node": event(1895)["node"]}, 1905)
        if "waitIndex=22" in line:
            return response(400, cleared, 1900)
        return stream(event(21 if "waitIndex" not in line else 1950))

    watcher = await follow(responder, WatcherSettings(KEY), lambda one: one.position >= 1950)
    rejected = watcher.watches[1]
    assert rejected.refused_cause == b"cleared [900/22]"
    assert rejected.registered_index == 1900
    assert watcher.watches[2].first_index == 1906


async def test_malformed_stream_is_recorded_as_a_crash_and_resumed() -> None:
    texts = iter([stream(event(21))[:-5], stream(event(22))])
    settings = WatcherSettings(KEY, stream=True)

    def responder(line: str) -> bytes | None:
        del line
        text = next(texts, None)
        return text if text is None or text.endswith(b"0\r\n\r\n") else text + b"not chunked\r\n"

    watcher = await follow(responder, settings, lambda one: one.position >= 22)
    assert watcher.watches[0].ended == "crash"
    assert watcher.watches[1].first_index == 22


async def test_a_watch_can_begin_at_a_future_index() -> None:
    lines: list[str] = []

    def responder(line: str) -> bytes:
        lines.append(line)
        return stream(event(100 * len(lines)), index=10)

    await follow(responder, WatcherSettings(KEY, ahead=30), lambda one: one.position >= 200)
    assert "waitIndex=131" in lines[1]


async def test_whole_tree_watcher_records_sessions_and_skips_cleared_history() -> None:
    cleared = response(400, {"errorCode": 401, "index": 1900})
    responses = iter([stream(event(21)), cleared, stream(event(1950))])
    settings = WatcherSettings(KEY, stream=True, complete=True)
    watcher = await follow(lambda _: next(responses, b""), settings, lambda w: w.position >= 1950)
    sessions = watcher._context.recorder.sessions
    assert [(one.first_index, one.last_index) for one in sessions] == [
        (1, 21),
        (22, 21),
        (1901, 1950),
    ]


async def test_two_watchers_that_receive_different_events_fail_the_workload() -> None:
    responses = iter([stream(event(21)), stream(event(21) | {"action": "update"})])
    watcher = await follow(
        lambda _: next(responses, b""),
        WatcherSettings(KEY),
        lambda one: len(one._context.recorder.events) == 2,
    )
    result = WatchWorkload(watcher._context).check()
    assert result.verdict is Verdict.FAILED
    assert "two events at one index" in result.text
