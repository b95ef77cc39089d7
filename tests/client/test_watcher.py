"""Watches lose no event and repeat none while members fail, or they yield a Resync."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from typing import Any, Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft import Client, KeyNode, Resync, WatchEvent
from kvraft.client import resumption, watcher
from kvraft.client.errors import EventIndexCleared, Unauthorized
from kvraft.client.resumption import POLL_IDLE_S, EventFilter
from kvraft.client.watcher import IDLE_CHECK_MAX_S, Watch, idle_check_interval_s
from kvraft.embedded.cluster import Cluster
from kvraft.embedded.node import Node
from tests.client.conftest import InOrder
from tests.client.fakecluster import Change, FakeCluster, Faults, in_scope
from tests.conftest import Run
from tests.support.loops import until
from tests.support.scripted import Scripted, responds, sends

KEY: Final = "/w"


class Follower:
    """Compares what a watch yields with what has happened."""

    def __init__(self, cluster: FakeCluster, index: int) -> None:
        self.cluster = cluster
        self.index = index
        self.events = 0
        self.resyncs: list[Resync] = []

    def take(self, item: WatchEvent | Resync) -> None:
        if isinstance(item, Resync):
            self.resyncs.append(item)
            tree = self.cluster.tree(item.index)
            wanted = {key: value for key, value in tree.items() if in_scope(key, KEY)}
            nodes = () if item.node is None else item.node.nodes
            assert {node.key: node.value for node in nodes} == wanted
            self.index = item.index
            return
        expected = self.next_change()
        assert expected is not None
        assert Change(item.index, item.action, item.key, item.value) == expected
        self.index = item.index
        self.events += 1

    def next_change(self) -> Change | None:
        for change in self.cluster.changes[self.index - self.cluster.first_index :]:
            if in_scope(change.key, KEY):
                return change
        return None

    async def follow(self, watch: Watch) -> None:
        """Consume events until the watch has caught up."""
        while self.next_change() is not None:
            self.take(await asyncio.wait_for(anext(watch), 20))


@asynccontextmanager
async def watched(
    size: int = 1, *, timeout_s: float = 5, **options: Any
) -> AsyncIterator[tuple[FakeCluster, Client, Watch]]:
    """A cluster, a client that starts with the first member, and its watch of `KEY`."""
    async with FakeCluster(size, **options) as cluster:
        client = Client(cluster.urls, rng=InOrder(), timeout_s=timeout_s)
        async with client, client.watch(KEY) as events:
            yield cluster, client, events


async def value_of(watch: Watch) -> str | None:
    event = await anext(watch)
    assert isinstance(event, WatchEvent)
    return event.value


async def change_often(cluster: FakeCluster, times: int) -> None:
    for number in range(times):
        key = cluster.rng.choice(["/w", "/w/a", "/w/b", "/other", "/wide"])
        await cluster.change(key, None if cluster.rng.random() < 0.2 else str(number))
        if cluster.rng.random() < 0.1:
            await asyncio.sleep(0.002)
        if cluster.rng.random() < 0.05 and len(cluster.lag) > 1:
            await cluster.set_lag(cluster.rng.randrange(len(cluster.lag)), number % 7)
    for number in range(len(cluster.lag)):
        await cluster.set_lag(number, 0)


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("size", "streams", "history", "faults"),
    [
        (1, False, 1000, Faults()),
        (3, False, 1000, Faults(close=0.1, reset=0.05, error=0.05, empty=0.05, cut=0.1)),
        (3, True, 1000, Faults(close=0.05, reset=0.05, error=0.05, cut=0.05, overflow=0.1)),
        (3, False, 25, Faults(close=0.05, cut=0.1)),
        (1, True, 10, Faults(close=0.05, error=0.05, empty=0.1, overflow=0.1)),
    ],
)
def test_watch_loses_and_repeats_no_event_under_random_faults(
    size: int, streams: bool, history: int, faults: Faults, seed: int
) -> None:
    async def main() -> None:
        fake = FakeCluster(size, seed=seed, history=history, faults=faults, streams=streams)
        async with fake as cluster:
            async with Client(cluster.urls, rng=InOrder()) as client:  # noqa: SIM117
                async with client.watch(KEY, recursive=True) as watch:
                    follower = Follower(cluster, watch.index)
                    changing = asyncio.create_task(change_often(cluster, 200))
                    while not changing.done():
                        await follower.follow(watch)
                        await asyncio.sleep(0.001)
                    await changing
                    await follower.follow(watch)
            if history == 1000:
                assert not follower.resyncs
                assert follower.events > 50
            assert all("cleared" in resync.reason for resync in follower.resyncs)

    asyncio.run(main())


def test_watch_starts_at_the_current_index(run: Run) -> None:
    async def main() -> None:
        async with FakeCluster() as cluster, Client(cluster.urls) as client:
            await cluster.change(KEY, "before")
            async with client.watch(KEY) as events:
                assert events.index == cluster.index
                await cluster.change(KEY, "1")
                await cluster.change(KEY, "2")
                assert [await value_of(events) for _ in range(2)] == ["1", "2"]

    run(main())


@pytest.mark.asyncio
async def test_after_index_starts_with_the_next_event() -> None:
    async with FakeCluster() as cluster, Client(cluster.urls) as client:
        first = await cluster.change(KEY, "1")
        await cluster.change(KEY, "2")
        async with aclosing(client.watch(KEY, after_index=first)) as events:
            event = await anext(events)
            assert isinstance(event, WatchEvent)
            assert (event.value, event.index) == ("2", first + 1)


@pytest.mark.asyncio
async def test_watch_with_initial_yields_the_current_state_first() -> None:
    async with FakeCluster() as cluster, Client(cluster.urls) as client:
        await cluster.change("/w/a", "1")
        async with client.watch(KEY, recursive=True, initial=True) as events:
            present = await anext(events)
            nodes = (KeyNode("/w/a", "1"),)
            assert present == Resync(KeyNode(KEY, dir=True, nodes=nodes), 11, "initial")
            await cluster.change("/w/a", "2")
            assert (await anext(events)).index == 12


@pytest.mark.asyncio
async def test_cleared_history_yields_a_resync_but_fails_wait() -> None:
    async with FakeCluster(history=5) as cluster, Client(cluster.urls) as client:
        for number in range(20):
            await cluster.change("/w/a", str(number))
        async with client.watch(KEY, recursive=True, after_index=12) as events:
            state = await anext(events)
            assert isinstance(state, Resync)
            assert state.index == 30
            assert state.reason == "the requested history has been cleared [26/13]"
            await cluster.change("/w/b", "x")
            assert (await anext(events)).index == 31
        with pytest.raises(EventIndexCleared, match="cleared"):
            await client.wait(KEY, after_index=12)


@pytest.mark.asyncio
async def test_failover_to_a_lagging_member_repeats_no_event() -> None:
    """The watch may poll a member for an index that the member has not applied yet."""
    async with watched(2) as (cluster, _, events):
        await cluster.change(KEY, "1")
        await anext(events)
        await cluster.set_lag(1, 1)
        await cluster.members[0].__aexit__()
        waiting = asyncio.ensure_future(value_of(events))
        await asyncio.sleep(0.1)
        await cluster.set_lag(1, 0)
        await asyncio.sleep(0.05)
        assert not waiting.done()
        await cluster.change(KEY, "2")
        assert await waiting == "2"


@pytest.fixture
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the idle and outage delays."""
    monkeypatch.setattr(watcher, "POLL_IDLE_S", 0.05)
    monkeypatch.setattr(watcher, "OUTAGE_LOG_DELAY_S", 0.05)


@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_watch_yields_a_resync_if_the_store_index_decreases() -> None:
    async with FakeCluster() as cluster, Client(cluster.urls) as client:
        for number in range(20):
            await cluster.change("/w/a", str(number))
        async with client.watch(KEY, recursive=True) as events:
            await cluster.wipe()
            await cluster.change("/w/b", "new")
            state = await asyncio.wait_for(anext(events), 5)
            assert isinstance(state, Resync)
            assert "went back from 30 to 11" in state.reason
            assert state.node is not None
            assert [node.key for node in state.node.nodes] == ["/w/b"]
            await cluster.change("/w/b", "newer")
            assert (await anext(events)).index == 12


@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_watch_of_a_quiet_key_resyncs_if_the_store_loses_only_other_changes() -> None:
    async with watched() as (cluster, _, events):
        skipped = await cluster.change("/other", "x")
        waiting = asyncio.ensure_future(anext(events))
        await until(lambda: events._position.resume_index == skipped)
        await cluster.wipe()
        state = await asyncio.wait_for(waiting, 20)
        assert isinstance(state, Resync)
        assert "went back from 11 to 10" in state.reason


@pytest.mark.asyncio
@pytest.mark.parametrize("has_caught_up", [False, True])
async def test_lost_history_is_found_when_the_watch_reconnects(
    has_caught_up: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watcher, "POLL_IDLE_S", 1e6)
    # The stream ends without an error, as at a member's shutdown.
    async with watched(streams=True, faults=Faults(overflow=1)) as (cluster, _, events):
        await cluster.change(KEY, "old")
        await anext(events)
        await cluster.wipe()
        if has_caught_up:
            watcher.resync_on_reconnect(events)
            await cluster.change(KEY, "new")
        state = await asyncio.wait_for(anext(events), 20)
        assert (type(state), state.index) == (Resync, cluster.index)
        await cluster.change(KEY, "newer")
        assert await value_of(events) == "newer"


@pytest.mark.asyncio
async def test_next_long_poll_is_not_a_reconnection() -> None:
    async with watched() as (cluster, _, events):
        watcher.resync_on_reconnect(events)
        for value in "12":
            await cluster.change(KEY, value)
            assert await value_of(events) == value


@pytest.mark.asyncio
async def test_changed_cluster_id_yields_a_resync() -> None:
    async with watched() as (cluster, _, events):
        await cluster.change(KEY, "1")
        await anext(events)
        cluster.name = "def"
        state = await anext(events)
        assert isinstance(state, Resync)
        assert "the cluster id changed" in state.reason
        await cluster.change(KEY, "2")
        assert (await anext(events)).index == 12


@pytest.mark.ci
@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_idle_watch_advances_its_index_past_other_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The watch advances its index past unrelated changes, so it can resume after a failure."""
    monkeypatch.setattr(watcher, "RENEW_POLL_LAG", 20)
    monkeypatch.setattr(resumption, "RENEW_POLL_LAG", 20)
    monkeypatch.setattr(resumption, "RENEW_POLL_MAX_LAG", 80)

    async with watched(history=100) as (cluster, _, events):
        waiting = asyncio.ensure_future(anext(events))
        for _ in range(40):
            for _ in range(10):
                await cluster.change("/other", "x")
            await asyncio.sleep(0.05)
        assert cluster.polls[-1] > cluster.index - 100
        assert len(cluster.polls) > 3
        # The connection breaks; the new poll's index is still within the history.
        cluster.faults = Faults(close=1.0)
        await cluster.change("/other", "x")
        cluster.faults = Faults()
        await cluster.change(KEY, "1")
        event = await waiting
        assert isinstance(event, WatchEvent)
        assert event.value == "1"


@pytest.mark.ci
@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_poll_is_not_renewed_once_its_index_has_left_the_history() -> None:
    """An open poll is kept if a new poll would find the history cleared."""
    async with watched(history=10) as (cluster, _, events):
        waiting = asyncio.ensure_future(value_of(events))
        await asyncio.sleep(0.3)  # one or two idle checks
        polls_before = len(cluster.polls)
        for _ in range(1000):
            await cluster.change("/other", "x")
        await asyncio.sleep(0.3)
        assert len(cluster.polls) == polls_before
        await cluster.change(KEY, "1")
        assert await waiting == "1"


@pytest.mark.ci
@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_watch_fails_over_from_an_unresponsive_member() -> None:
    async with watched(2, timeout_s=0.5) as (cluster, client, events):
        waiting = asyncio.ensure_future(value_of(events))
        await asyncio.sleep(0.02)
        await cluster.set_lag(0, 1)  # this member no longer applies changes
        cluster.members[0].act = sends(b"")
        await cluster.change(KEY, "1")
        assert await asyncio.wait_for(waiting, 10) == "1"
        assert client.endpoints[0] == cluster.urls[1]


@pytest.mark.asyncio
async def test_streaming_watch_uses_one_request_for_many_events() -> None:
    async with watched(streams=True) as (cluster, _, events):
        for number in range(50):
            await cluster.change(KEY, str(number))
        assert [await value_of(events) for _ in range(50)] == [str(n) for n in range(50)]
        assert len(cluster.polls) == 1


@given(st.floats(5, IDLE_CHECK_MAX_S), st.integers(-5, 10**6))
def test_idle_check_interval_is_limited_and_at_most_doubles(last_s: float, behind: int) -> None:
    interval_s = idle_check_interval_s(last_s, behind)
    assert POLL_IDLE_S <= interval_s <= IDLE_CHECK_MAX_S
    assert interval_s <= 2 * last_s


def test_cancelled_wait_loses_no_events(run: Run) -> None:
    async def main() -> None:
        async with FakeCluster(seed=3) as cluster, Client(cluster.urls) as client:  # noqa: SIM117
            async with client.watch(KEY, recursive=True) as watch:
                follower = Follower(cluster, watch.index)
                changing = asyncio.create_task(change_often(cluster, 150))
                while follower.next_change() is not None or not changing.done():
                    try:
                        item = await asyncio.wait_for(anext(watch), cluster.rng.random() / 200)
                    except TimeoutError:
                        continue
                    follower.take(item)
                assert follower.events > 50
                assert not follower.resyncs

    run(main())


@pytest.mark.asyncio
@pytest.mark.parametrize("steps", range(6))
async def test_watch_that_connects_while_its_client_closes_ends_without_an_error(
    refusing_url: str, steps: int
) -> None:
    client = Client(refusing_url)
    watches = [client.watch(KEY, after_index=3) for _ in range(3)]

    async def close() -> None:
        for _ in range(steps):
            await asyncio.sleep(0)
        await client.close()

    async def first_event(watch: Watch, delay_steps: int) -> object:
        for _ in range(delay_steps):
            await asyncio.sleep(0)
        return await anext(watch, None)

    assert (
        await asyncio.gather(close(), *map(first_event, watches, range(3), strict=True))
        == [None] * 4
    )


def test_closing_the_watch_or_its_client_stops_the_iteration(run: Run) -> None:
    async def main() -> None:
        async with FakeCluster() as cluster:
            client = Client(cluster.urls)
            for closing in ("watch", "client"):
                events = client.watch(KEY)
                waiting = asyncio.ensure_future(anext(events))
                await asyncio.sleep(0.05)
                await (events.aclose() if closing == "watch" else client.close())
                with pytest.raises(StopAsyncIteration):
                    await waiting
                with pytest.raises(StopAsyncIteration):
                    await anext(events)
                await events.aclose()
            with pytest.raises(RuntimeError, match="closed"):
                await client.get(KEY)

    run(main())


@pytest.mark.asyncio
async def test_two_tasks_cannot_wait_on_one_watch() -> None:
    async with watched() as (cluster, _, events):
        waiting = asyncio.ensure_future(value_of(events))
        await asyncio.sleep(0.01)
        with pytest.raises(RuntimeError, match="already waiting"):
            await anext(events)
        await cluster.change(KEY, "1")
        assert await waiting == "1"


@pytest.mark.asyncio
async def test_watch_cancelled_while_starting_leaks_no_tasks() -> None:
    async with Scripted(sends(b"")) as server, Client(server.url) as client:
        tasks = asyncio.all_tasks()

        async def enter() -> None:
            async with client.watch(KEY):
                raise AssertionError

        with pytest.raises(TimeoutError):
            await asyncio.wait_for(enter(), 0.1)
        assert asyncio.all_tasks() - tasks <= server.serving.keys()


@pytest.mark.asyncio
async def test_permanent_error_is_raised_instead_of_retried() -> None:
    denied = {"errorCode": 110, "message": "no", "cause": "Insufficient", "index": 0}
    async with Scripted(responds(401, denied)) as server, Client(server.url) as client:
        for after_index, initial in ((None, False), (3, False), (None, True)):
            with pytest.raises(Unauthorized):
                await anext(client.watch(KEY, after_index=after_index, initial=initial))


@pytest.mark.asyncio
async def test_problem_holds_the_last_error_while_the_watch_retries() -> None:
    async with Scripted(responds(502, b"bad day")) as server, Client(server.url) as client:
        events = client.watch(KEY, after_index=3)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(events), 0.3)
        assert events.problem == "status 502: bad day"
        assert 2 < len(server.seen) < 12  # with pauses in between


def outages(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "kvraft.client"]


@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_outage_is_logged_once_for_all_watches(caplog: pytest.LogCaptureFixture) -> None:
    """One line when the last endpoint has failed, one when the store is back."""
    async with FakeCluster(2) as cluster, Client(cluster.urls, rng=InOrder()) as client:
        acts = [member.act for member in cluster.members]
        watches = [client.watch(f"/w/{number}", after_index=10) for number in range(3)]

        async def next_events() -> None:
            waiting = [asyncio.ensure_future(value_of(watch)) for watch in watches]
            for number in range(3):
                await cluster.change(f"/w/{number}", "new")
            await asyncio.wait_for(asyncio.gather(*waiting), 20)

        await next_events()
        cluster.members[0].act = responds(502, b"bad day")
        await next_events()
        assert not outages(caplog), "another member has served the watches"
        cluster.members[1].act = responds(503, b"worse")
        waiting = [asyncio.ensure_future(value_of(watch)) for watch in watches]
        await until(lambda: outages(caplog))
        for member, act in zip(cluster.members, acts, strict=True):
            member.act = act
        await until(lambda: len(outages(caplog)) > 1)
        for number in range(3):
            await cluster.change(f"/w/{number}", "newer")
        await asyncio.wait_for(asyncio.gather(*waiting), 20)
        unreachable, back = outages(caplog)
        assert unreachable.startswith("cannot reach the cluster; watches will retry: ")
        assert f"{cluster.urls[0]}: status 502: bad day" in unreachable
        assert f"{cluster.urls[1]}: status 503: worse" in unreachable
        assert re.fullmatch(r"the cluster is reachable again after \d+ s, at http://\S+", back)


@pytest.mark.asyncio
async def test_brief_failure_is_not_logged_as_an_outage(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watcher, "OUTAGE_LOG_DELAY_S", 1e6)
    async with FakeCluster() as cluster, Client(cluster.urls) as client:
        member, watch = cluster.members[0], client.watch(KEY, after_index=10)
        act, member.act = member.act, responds(502, b"it restarts")
        waiting = asyncio.ensure_future(value_of(watch))
        await until(lambda: len(member.seen) > 2)
        member.act = act
        await cluster.change(KEY, "new")
        assert await asyncio.wait_for(waiting, 20) == "new"
        assert client._outage._timer is None
        assert not outages(caplog)


@pytest.mark.ci
@pytest.mark.usefixtures("short_delays")
@pytest.mark.asyncio
async def test_unresponsive_members_are_logged_as_an_outage(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The members keep and accept connections, but never respond."""
    monkeypatch.setattr(watcher, "POLL_HEADER_TIMEOUT_S", 0.05)
    monkeypatch.setattr(watcher, "STREAM_HEADER_TIMEOUT_S", 0.05)
    async with watched(3, timeout_s=0.1) as (cluster, _, events):
        waiting = asyncio.ensure_future(value_of(events))
        await until(lambda: cluster.polls)
        for member in cluster.members:
            member.act = sends(b"")
        await until(lambda: outages(caplog))
        assert all(f"{url}: no response in time" in outages(caplog)[0] for url in cluster.urls)
        waiting.cancel()


def test_invalid_after_index_is_rejected() -> None:
    client = Client("http://a:1")  # never sends a request
    with pytest.raises(ValueError, match="after_index"):
        client.watch(KEY, after_index=-1)
    with pytest.raises(ValueError, match="either initial or after_index"):
        client.watch(KEY, after_index=1, initial=True)


@pytest.mark.parametrize(
    ("watched", "recursive", "key", "action", "wanted"),
    [
        ("/a", False, "/a", "set", True),
        ("/a", False, "/a/b", "set", False),
        ("/a", True, "/a/b", "set", True),
        ("/a", True, "/ab", "set", False),
        ("/ab", True, "/a", "delete", False),  # etcd: a prefix of the text is enough
        ("/a/b", False, "/a", "delete", True),
        ("/a/b", False, "/a", "expire", True),
        ("/a/b", False, "/a", "set", False),
        ("/a", True, "/a/_h", "set", False),
        ("/a", True, "/a/b/_h/c", "set", False),
        ("/a/_h", True, "/a/_h/c", "set", True),
        ("/", True, "/a/b", "set", True),
        ("/", True, "/_a", "set", False),
        ("/", False, "/a", "set", False),
        ("/a/", True, "/a/b", "set", True),
    ],
)
def test_event_filter_selects_by_key_recursion_and_visibility(
    watched: str, recursive: bool, key: str, action: str, wanted: bool
) -> None:
    assert EventFilter(watched, recursive).wants(action, key) is wanted


@pytest.mark.parametrize("leaves", [Node.stop, Cluster.remove])
@pytest.mark.asyncio
async def test_watch_continues_when_its_member_is_stopped_or_removed(
    leaves: Callable[..., Any],
) -> None:
    async with (
        Cluster(3) as cluster,
        cluster.client() as client,
        client.watch("/k") as events,
    ):
        for number in range(2):
            waiting = asyncio.ensure_future(value_of(events))
            while events._poll is None:  # noqa: ASYNC110 - there is no event for it
                await asyncio.sleep(0.001)
            (node,) = [each for each in cluster.nodes if each.client_url == events._poll.url]
            if leaves is Node.stop:
                await node.stop()
            else:
                await cluster.remove(node)
            await client.set("/k", str(number))
            assert await waiting == str(number)
            if leaves is Node.stop:
                await node.start()
