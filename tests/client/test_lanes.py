"""Many calls at once, and members that hang: the real client on fake members, in virtual time."""

import asyncio
import itertools
from urllib.parse import parse_qs

import pytest

from kvraft import Client
from kvraft.client.claim import Claim
from kvraft.client.dispatch import MAX_WIDTH, Timeouts, hedging
from kvraft.client.errors import DidNotHappen, OutcomeUnknown, ReadFailed
from kvraft.client.http import MAX_DIALS
from kvraft.client.lease import Lease
from kvraft.client.refresher import Refresher
from kvraft.client.requests import change, read
from kvraft.embedded.memory_client import connect_protocols
from kvraft.lib.http.lanes import TICK_S
from kvraft.testing import virtual
from kvraft.testing.virtual import now
from tests.client.conftest import InOrder
from tests.support.scripted import head, http_response

A, B, C = URLS = ["http://a:1", "http://b:1", "http://c:1"]


@pytest.fixture(autouse=True)
def many_open_files(monkeypatch) -> None:
    monkeypatch.setattr("kvraft.lib.system.descriptor_limit", lambda: 65536)


class Member:
    """`hangs`: "refused", "handshake", "process", or "disk", which forwards writes, and reads."""

    def __init__(self) -> None:
        self.hangs = ""
        self.latency_s = 0.01
        self.seen: list[str] = []
        self.dials = 0
        self.redirects_to = ""
        self.response: bytes | None = None  # replaces the usual one

    def count(self, word: str) -> int:
        return sum(word in line for line in self.seen)


class MemberConnection(asyncio.Protocol):
    def __init__(self, client: FakeClient, member: Member) -> None:
        self.client, self.member = client, member

    def connection_made(self, transport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        member = self.member
        method, target, _ = data.decode().split(" ", 2)
        member.seen.append(f"{method} {target}")
        if member.hangs == "process":
            return
        if "wait=true" in target:
            self.transport.write(head(200, X_Etcd_Index=1, X_Kvraft_Stream="complete"))
            return
        if member.redirects_to:
            response = http_response(307, b"", Location=member.redirects_to + target)
        else:
            response = member.response or self.client.apply(method, target)
        if not member.hangs or (method == "GET" and "quorum" not in target):
            asyncio.get_running_loop().call_later(member.latency_s, self.transport.write, response)


class FakeClient(Client):
    """Its members share one core for their handshakes."""

    def __init__(self, urls=URLS, **settings) -> None:
        super().__init__(urls, rng=InOrder(), **settings)
        self.at = {url: Member() for url in urls}
        self.versions: dict[str, int] = {}
        self._indices = itertools.count(2)
        self.handshake_s = 0.02
        self._core = asyncio.Lock()

    def _custom_dialer(self):
        return self._dial

    async def _dial(self, url, factory):
        self.at[url].dials += 1
        if self.at[url].hangs == "refused":
            raise ConnectionRefusedError
        async with asyncio.timeout(self._timeouts.connect_timeout_s):
            if self.at[url].hangs == "handshake":
                await asyncio.Event().wait()
            async with self._core:
                await asyncio.sleep(self.handshake_s)
        connection = factory()
        server = MemberConnection(self, self.at[url])
        connect_protocols(asyncio.get_running_loop(), connection, server)
        return connection

    def apply(self, method: str, target: str) -> bytes:
        key, _, query = target.removeprefix("/v2/keys").partition("?")
        expected = parse_qs(query).get("prevIndex")
        if expected and int(expected[0]) != self.versions.get(key):
            return http_response(412, {"errorCode": 101, "message": "Compare failed"})
        if method != "GET":
            self.versions[key] = next(self._indices)
        node = {"key": key, "value": "v", "modifiedIndex": self.versions.get(key, 1)}
        return http_response(200, {"action": "set", "node": node}, X_Etcd_Index=1)

    def set_latency(self, latency_s: float) -> None:
        for member in self.at.values():
            member.latency_s = latency_s

    def writes(self, count: int):
        calls = [self.set(f"/{number}", "v") for number in range(count)]
        return asyncio.gather(*calls, return_exceptions=True)


def run(scenario, *arguments, **settings) -> None:
    async def main() -> None:
        async with FakeClient(*arguments, **settings) as client:
            await scenario(client)
        assert len(asyncio.all_tasks()) == 1

    virtual.run(main(), debug=False)


def failures(results) -> list[type]:
    return [type(result) for result in results if isinstance(result, Exception)]


async def holds(client: FakeClient, ttl: int, seconds: float, fault) -> bool:
    """Whether a lock's key and a leased key both outlive the fault."""
    async with Lease(client, ttl, clock=now) as lease:
        await lease.set("/leased", "v")
        refresher = Refresher(client, "/held", ttl, now(), now)
        refresher.start()
        fault()
        await asyncio.sleep(seconds)
        await refresher.stop()
        return not refresher.lost.is_set() and not lease.lost_keys


# --- many calls ---------------------------------------------------------------------------


@pytest.mark.ci
def test_queued_calls_outlast_their_timeout_on_a_limited_number_of_connections() -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.002
        client.set_latency(2)
        began_s = now()
        assert not failures(await client.writes(800))
        assert now() - began_s > 5
        assert sum(member.count("PUT") for member in client.at.values()) == 800
        assert max(member.dials for member in client.at.values()) <= MAX_WIDTH

    run(scenario)


@pytest.mark.ci
def test_a_burst_leaves_most_descriptors_to_the_application(monkeypatch) -> None:
    monkeypatch.setattr("kvraft.lib.system.descriptor_limit", lambda: 1024)

    async def scenario(client) -> None:
        client.handshake_s = 0
        await asyncio.gather(*(client.get("/a") for _ in range(850)))
        assert client.at[A].dials <= 64

    run(scenario)


def test_a_low_limit_of_open_files_narrows_the_lanes(monkeypatch) -> None:
    monkeypatch.setattr("kvraft.lib.system.descriptor_limit", lambda: 256)

    async def scenario(client) -> None:
        client.handshake_s = 0
        assert not failures(await client.writes(40))
        assert client.at[A].dials == 16

    run(scenario)


@pytest.mark.ci
def test_a_slow_member_does_not_limit_the_rate_of_calls() -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.002
        client.set_latency(1.5)
        writes = []
        for _ in range(30):
            writes.append(client.writes(10))
            await asyncio.sleep(0.1)
        await asyncio.sleep(1.6)
        assert not any(failures(each.result()) for each in writes)

    run(scenario)


@pytest.mark.ci
@pytest.mark.parametrize("urls", [[A], URLS])
def test_stuck_writes_fail_in_time_and_do_not_hold_up_reads(urls) -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.001
        for member in client.at.values():
            member.hangs = "disk"
        writes = client.writes(MAX_WIDTH + 20)
        for _ in range(10):
            await asyncio.sleep(0.5)
            await asyncio.wait_for(client.get("/a"), 0.1)
        kinds = failures(writes.result())
        sent = sum(member.count("PUT") for member in client.at.values())
        assert (sent == len(kinds)) == (urls == URLS)
        assert kinds == [OutcomeUnknown] * sent + [DidNotHappen] * (MAX_WIDTH + 20 - sent)

    run(scenario, urls)


@pytest.mark.ci
def test_local_reads_neither_wait_for_hanging_quorum_reads_nor_prolong_them() -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.001
        client.at[A].hangs = "disk"
        calls = [client.get("/a", quorum=True) for _ in range(MAX_WIDTH + 20)]
        hanging = asyncio.gather(*calls, return_exceptions=True)
        for _ in range(6):
            await asyncio.sleep(1)
            async with asyncio.timeout(0.1):
                await client.get("/a")
        assert failures(hanging.result()) == [ReadFailed] * len(calls)

    run(scenario, [A])


@pytest.mark.ci
def test_queued_calls_leave_a_hung_member() -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.001
        client.at[A].hangs = "process"
        assert failures(await client.writes(MAX_WIDTH + 20)) == [OutcomeUnknown] * MAX_WIDTH

    run(scenario)


@pytest.mark.ci
def test_calls_survive_the_time_that_starting_them_takes() -> None:
    async def scenario(client) -> None:
        async def slow_start(number):
            asyncio.get_running_loop().now_s += 0.02
            return await client.set(f"/{number}", "v")

        assert len(await asyncio.gather(*map(slow_start, range(400)))) == 400

    run(scenario)


def test_handshakes_are_limited_and_calls_take_the_first_free_connection() -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.12  # nine at once would time out
        assert not failures(await client.writes(40))
        assert client.at[A].count("PUT") == 40

    run(scenario)


@pytest.mark.parametrize("connect_timeout_s", [0.3, 1])
@pytest.mark.parametrize("method", ["get", "delete"])
def test_calls_that_wait_for_a_dial_fail_over_with_it(method, connect_timeout_s) -> None:
    async def scenario(client) -> None:
        client.at[A].hangs, client.handshake_s = "handshake", 0
        began_s = now()
        await asyncio.gather(*(getattr(client, method)("/a") for _ in range(3 * MAX_DIALS)))
        assert client.at[A].dials == MAX_DIALS
        assert now() - began_s < connect_timeout_s + 0.2

    run(scenario, timeout_s=30, connect_timeout_s=connect_timeout_s)


def test_a_refused_dial_fails_no_call_that_waits_beside_it() -> None:
    async def scenario(client) -> None:
        dial, refusals = client._dial, iter([True, False, False] * MAX_DIALS)

        async def through_balancer(url, factory):
            if next(refusals, False):
                raise ConnectionResetError
            return await dial(url, factory)

        client._dial = through_balancer
        assert not failures(await client.writes(40))

    run(scenario, [A])


def test_a_dial_that_times_out_fails_no_call_that_waits_beside_it() -> None:
    async def scenario(client) -> None:
        dial, hangs = client._dial, itertools.cycle([True, False, False])

        async def through_balancer(url, factory):
            if next(hangs):
                await asyncio.wait_for(asyncio.Event().wait(), 1)
            return await dial(url, factory)

        client._dial = through_balancer
        client.set_latency(0.6)
        assert not failures(await client.writes(60))

    run(scenario, [A])


def test_redirected_calls_connect_in_turn() -> None:
    async def scenario(client) -> None:
        client.at[B] = Member()
        client.at[A].redirects_to, client.handshake_s = B, 0
        await client.writes(20)  # opens the connections to the endpoint that redirects
        for connection in list(client._http._pool.connections):
            if connection.endpoint == B:
                connection.abort()
        client.handshake_s = 0.12  # nine at once would time out
        assert not failures(await client.writes(20))
        assert client.at[A].count("PUT") == 40

    run(scenario, [A])


@pytest.mark.ci
def test_closing_sends_no_queued_call() -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.001
        client.set_latency(2)
        writes = client.writes(MAX_WIDTH + 20)
        await asyncio.sleep(1)
        await client.close()
        assert failures(await writes).count(DidNotHappen) == 20
        assert sum(member.dials for member in client.at.values()) == MAX_WIDTH

    run(scenario)


def test_closing_opens_no_queued_watch() -> None:
    async def scenario(client) -> None:
        http = client._open().http
        opening = [http.open(A, read("/v2/keys/a?wait=true"), 2) for _ in range(3 * MAX_DIALS)]
        results = asyncio.gather(*opening, return_exceptions=True)
        await asyncio.sleep(0.01)
        await client.close()
        assert (len(failures(await results)), client.at[A].dials) == (len(opening), MAX_DIALS)

    run(scenario)


@pytest.mark.ci
def test_refreshes_and_leased_writes_overtake_bulk_calls() -> None:
    async def scenario(client) -> None:
        client.set_latency(0.8)
        writes = client.writes(2000)
        await asyncio.sleep(0.5)
        await client.refresh("/other", 3)
        assert await holds(client, 3, 3.5, lambda: None)
        assert client.at[A].count("PUT") < 2000
        await writes

    run(scenario)


@pytest.mark.ci
def test_queued_releases_outlast_their_timeout() -> None:
    async def scenario(client) -> None:
        claims = [Claim(client, f"/{number}", "v", ttl=300, clock=now) for number in range(200)]
        await asyncio.gather(*(claim.acquire() for claim in claims))
        client.set_latency(0.6)
        await asyncio.gather(*(claim.release() for claim in claims))
        assert client.at[A].count("DELETE") == 200

    run(scenario)


@pytest.mark.ci
def test_watches_connect_in_turn_and_are_not_limited() -> None:
    async def scenario(client) -> None:
        waits = [asyncio.ensure_future(client.wait("/a", after_index=1)) for _ in range(200)]
        await asyncio.sleep(4.5)
        assert (client.at[A].count("stream=true"), client.at[A].dials) == (200, 200)
        await client.get("/a")
        for wait in waits:
            wait.cancel()
        await asyncio.wait(waits)

    run(scenario)


# --- what the timeout covers ---------------------------------------------------------------


def narrow(scenario):
    """Make a test of a scenario, in which each lane has a width of 1, and dials take no time."""

    async def prepared(client) -> None:
        client.handshake_s = 0
        await scenario(client)

    def test(monkeypatch) -> None:
        monkeypatch.setattr("kvraft.client.dispatch.MAX_WIDTH", 1)
        run(prepared)

    return test


async def outcome(call) -> tuple[str, float]:
    """Return the name of a call's result or error, and its duration in tenths of a second."""
    began_s = now()
    (result,) = await asyncio.gather(call, return_exceptions=True)
    return type(result).__name__, round(now() - began_s, 1)


async def release(client: FakeClient, limit_s: float = 3, is_urgent: bool = False):
    async with hedging(limit_s, is_urgent=is_urgent):
        return await client.delete("/a")


def only_a(client: FakeClient) -> Member:
    client._endpoints.replace([A])
    return client.at[A]


def set_all(client: FakeClient, **attributes) -> None:
    for member in client.at.values():
        vars(member).update(attributes)


@narrow
async def test_each_response_restarts_the_timeout_of_queued_calls(client) -> None:
    member = only_a(client)
    member.latency_s = 4
    asyncio.get_running_loop().call_later(9, setattr, member, "hangs", "process")
    results = await asyncio.gather(*(outcome(client.set("/a", "v")) for _ in range(5)))
    assert results[:3] == [("Result", 4), ("Result", 8), ("Result", 12)]
    assert results[3:] == [("OutcomeUnknown", 17), ("DidNotHappen", 17)]


@narrow
async def test_responses_to_other_calls_do_not_prolong_a_call_that_is_not_queued(client) -> None:
    set_all(client, latency_s=60)
    client.at[C].latency_s = 0.01
    call = asyncio.create_task(outcome(client._call(read("/v2/keys/a"), only=[A, B])))
    while not call.done():
        await client.self_stats(C)
        await asyncio.sleep(0.4)
    assert call.result() == ("ReadFailed", 5)


@narrow
async def test_a_blocked_event_loop_does_not_count_for_a_queued_call(client) -> None:
    async def block() -> None:
        asyncio.get_running_loop().now_s += 60

    only_a(client).hangs = "process"
    began_s = now()
    results = await asyncio.gather(client.set("/a", "v"), block(), return_exceptions=True)
    assert failures(results) == [OutcomeUnknown]
    assert now() - began_s == pytest.approx(65 - TICK_S)


@narrow
async def test_a_queued_write_leaves_time_for_each_endpoint(client) -> None:
    set_all(client, hangs="process")
    client.at[C].hangs = ""
    results = await asyncio.gather(*(outcome(client.set("/a", "v")) for _ in range(3)))
    assert results == [("OutcomeUnknown", 5), ("OutcomeUnknown", 5), ("Result", 3.4)]


@narrow
async def test_errors_name_each_endpoint_that_was_tried(client) -> None:
    set_all(client, hangs="refused")
    client.at[A].hangs = "process"
    stuck = asyncio.create_task(outcome(client.set("/a", "v")))
    await asyncio.sleep(0.1)
    client._endpoints.replace([A, B])
    with pytest.raises(DidNotHappen, match=f"{A}: no response to earlier requests; {B}: Conn"):
        await client.set("/a", "v")
    await stuck


@narrow
async def test_nothing_is_sent_after_the_deadline(client) -> None:
    only_a(client).hangs = "process"
    first = asyncio.create_task(outcome(client.get("/a")))
    await asyncio.sleep(0.1)
    client._dispatcher._timeouts = Timeouts(3, 1, 10)
    client.at[A].hangs, client.at[A].latency_s = "", 0
    assert await outcome(client.get("/a")) == ("ReadFailed", 3)
    await first
    assert client.at[A].count("GET") == 1
    assert await outcome(client.get("/a")) == ("Result", 0)


@narrow
async def test_a_refresh_that_gets_its_connection_after_the_deadline_is_not_sent(client) -> None:
    only_a(client).hangs, client.handshake_s = "process", 0.12
    others = asyncio.gather(*(outcome(release(client, 60, True)) for _ in range(20)))
    await asyncio.sleep(0.01)
    client._dispatcher._timeouts = Timeouts(1, 1, None)
    assert (await outcome(release(client, 60, True)))[0] == "DidNotHappen"
    await others
    assert client.at[A].dials == 20


@narrow
async def test_an_old_response_does_not_shorten_the_timeout_of_a_queued_call(client) -> None:
    only_a(client).latency_s = 1
    await client.set("/a", "v")
    await asyncio.sleep(20)
    first, cancelled, last = (asyncio.create_task(client.set("/a", "v")) for _ in range(3))
    await asyncio.sleep(0.5)
    for task in (cancelled, first):
        task.cancel()
    assert await outcome(last) == ("Result", 1)
    assert (first.cancelled(), cancelled.cancelled()) == (True, True)


@narrow
async def test_the_only_endpoint_is_not_reported_as_hung(client) -> None:
    only_a(client).hangs, hung = "process", []
    client._open().on_hang = hung.append
    assert (await outcome(client.set("/a", "v")), hung) == (("OutcomeUnknown", 5), [])


@narrow
async def test_an_unacceptable_response_is_skipped(client) -> None:
    probe = read("/v2/keys/a")
    response = await client._call(probe, is_acceptable=lambda each: each.endpoint == C)
    assert response.endpoint == C
    with pytest.raises(ReadFailed, match=f"{A}: status 200"):
        await client._call(probe, is_acceptable=lambda _: False)


@narrow
async def test_queued_calls_skip_a_member_that_is_found_to_hang(client) -> None:
    client.at[A].hangs = "handshake"
    results = await asyncio.gather(*(outcome(client.set("/a", "v")) for _ in range(3)))
    assert (results, client.at[A].dials) == ([("Result", 1)] * 3, 1)


@narrow
async def test_a_hung_member_still_gets_reads_and_the_writes_that_have_no_other(client) -> None:
    client._endpoints.hung(A, now())
    assert (await client._call(read("/v2/keys/a"), only=[A, B])).endpoint == A
    assert (await client._call(change("DELETE", "/v2/keys/a"), only=[A])).endpoint == A


@narrow
async def test_rounds_are_separated_by_growing_pauses_within_the_timeout(client) -> None:
    set_all(client, hangs="refused")
    client._rng.random = lambda: 1.0
    began_s = now()
    assert (await outcome(client.get("/a")))[0] == "ReadFailed"
    assert (now() - began_s, client.at[A].dials) == (pytest.approx(0.15 + 0.3), 3)
    client._dispatcher._timeouts = Timeouts(0.4, 1, None)
    began_s = now()
    await outcome(client.get("/a"))
    assert (now() - began_s, client.at[A].dials) == (pytest.approx(0.15), 5)


@narrow
async def test_queued_releases_outlast_their_limit_while_others_are_served(client) -> None:
    member = only_a(client)
    member.latency_s = 2
    asyncio.get_running_loop().call_later(5, setattr, member, "hangs", "process")
    results = await asyncio.gather(*(outcome(release(client)) for _ in range(5)))
    assert results[:3] == [("Result", 2), ("Result", 4), ("Result", 6)]
    assert results[3:] == [("TimeoutError", 9)] * 2


@narrow
async def test_a_queued_release_fails_in_time(client) -> None:
    only_a(client).hangs = "process"
    results = await asyncio.gather(outcome(release(client, 60)), outcome(release(client)))
    assert results == [("OutcomeUnknown", 5), ("TimeoutError", 3)]


@narrow
async def test_a_queued_release_is_not_hedged_but_leaves_a_stalled_member(client) -> None:
    set_all(client, latency_s=0.5)
    assert not failures(await asyncio.gather(*(release(client) for _ in range(8))))
    assert [member.count("DELETE") for member in client.at.values()] == [8, 0, 0]
    client.at[A].hangs = "process"
    results = await asyncio.gather(outcome(release(client, 4)), outcome(release(client, 1.6)))
    assert results == [("Result", 1.5), ("Result", 0.9)]


@narrow
async def test_hedged_calls_wait_for_no_others_and_refreshes_not_even_for_each_other(client):
    only_a(client).latency_s = 1
    calls = [client.delete("/a"), release(client), *(release(client, 3, True) for _ in range(2))]
    assert await asyncio.gather(*map(outcome, calls)) == [("Result", 1)] * 4


@narrow
async def test_hedging_ends_with_its_block(client) -> None:
    await release(client)
    client.at[A].hangs = "process"
    with pytest.raises(OutcomeUnknown):
        await client.set("/a", "v")


@narrow
async def test_a_hedged_call_has_three_rounds(client) -> None:
    set_all(client, hangs="refused")
    assert (await outcome(release(client)))[0] == "DidNotHappen"
    assert [member.dials for member in client.at.values()] == [3, 3, 3]


@narrow
async def test_a_hedged_call_waits_for_its_first_attempt_after_the_others_have_failed(client):
    set_all(client, response=http_response(500, {"errorCode": 300, "message": "timed out"}))
    client.at[A].response, client.at[A].latency_s = None, 2.5
    assert await outcome(release(client)) == ("Result", 2.5)


@narrow
async def test_a_member_that_a_hedge_overtakes_is_tried_last_from_then_on(client) -> None:
    client.at[A].hangs = "process"
    began_s = now()
    await release(client, 1.2)
    assert (client.endpoints, len(asyncio.all_tasks())) == ([B, C, A], 1)
    assert now() - began_s == pytest.approx(0.31)
    client.at[B].hangs = "process"
    client.at[C].hangs, client.at[A].hangs = "refused", ""
    await release(client)
    assert client.endpoints[0] == A


@pytest.mark.parametrize(("timeout_s", "latency_s"), [(5, 0.8), (5, 0.1), (0.5, 60)])
def test_only_a_late_failure_counts_as_a_hang(timeout_s, latency_s) -> None:
    async def scenario(client) -> None:
        client.at[A].response = http_response(500, {"errorCode": 300, "message": "timed out"})
        client.at[A].latency_s, hung = latency_s, []
        client._open().on_hang = hung.append
        await outcome(client.set("/a", "v"))
        assert client._endpoints.candidates(now())[-1] == A
        await outcome(client._call(read("/v2/keys/a"), only=[A], rounds=1))
        assert hung == [A] * (latency_s > 0.1)

    run(scenario, timeout_s=timeout_s)


# --- a member hangs -----------------------------------------------------------------------


@pytest.mark.parametrize("how", ["disk", "process"])
@pytest.mark.parametrize("ttl", [1, 3, 20])
def test_holders_outlive_a_hung_member(how, ttl) -> None:
    async def scenario(client) -> None:
        assert await holds(client, ttl, 4 * ttl, lambda: setattr(client.at[A], "hangs", how))
        assert client.at[A].count("refresh") == 2  # only the first of each key

    run(scenario)


@pytest.mark.parametrize("urls", [[A], URLS])
def test_holders_stay_at_their_member_if_all_are_slow(urls) -> None:
    async def scenario(client) -> None:
        assert await holds(client, 9, 30, lambda: client.set_latency(2.8))
        assert client.endpoints == urls

    run(scenario, urls)


@pytest.mark.parametrize(("first_s", "others_s"), [(2.6, 1.7), (3.2, 2.2), (3.2, 1), (1.5, 0.3)])
def test_holders_outlive_the_rejection_of_a_second_refresh(first_s, others_s) -> None:
    async def scenario(client) -> None:
        def slow_down() -> None:
            client.set_latency(others_s)
            client.at[A].latency_s = first_s

        assert await holds(client, 10, 30, slow_down)

    run(scenario)


@pytest.mark.ci
@pytest.mark.parametrize("urls", [[A], URLS])
def test_many_holders_outlive_slow_disks(urls) -> None:
    async def scenario(client) -> None:
        client.handshake_s = 0.002
        client.set_latency(1.6)
        holders = [Refresher(client, f"/{number}", 10, now(), now) for number in range(200)]
        for holder in holders:
            holder.start()
        await asyncio.sleep(14)
        await asyncio.gather(*(holder.stop() for holder in holders))
        assert not any(holder.lost.is_set() for holder in holders)

    run(scenario, urls)


def test_release_goes_to_another_member() -> None:
    async def scenario(client) -> None:
        async with Claim(client, "/role", "v", clock=now):
            client.at[A].hangs = "process"
        assert client.at[B].count("DELETE") == 1

    run(scenario)


def test_revoke_goes_to_another_member() -> None:
    async def scenario(client) -> None:
        async with Lease(client, 30, clock=now) as lease:
            await lease.set("/leased", "v")
            client.at[A].hangs = "process"
        assert client.at[B].count("DELETE") == 1

    run(scenario)


@pytest.mark.parametrize("hangs", ["process", ""])
def test_a_cancelled_lease_gives_up_on_its_keys_only_in_an_outage(hangs) -> None:
    async def hold(client) -> None:
        async with Lease(client, 300, clock=now) as lease:
            await asyncio.gather(*(lease.set(f"/{number}", "v") for number in range(40)))
            set_all(client, hangs=hangs, latency_s=1)
            await asyncio.Event().wait()

    async def scenario(client) -> None:
        assert await outcome(asyncio.wait_for(hold(client), 1)) == ("TimeoutError", 6)
        await asyncio.sleep(10)
        assert (client.at[A].count("DELETE") == 40) == (not hangs)

    run(scenario, [A])


def test_hung_member_is_used_again_only_after_the_others_have_failed() -> None:
    async def scenario(client) -> None:
        client.at[A].hangs = "disk"
        with pytest.raises(OutcomeUnknown):
            await client.set("/a", "v")
        await asyncio.sleep(600)
        await client.self_stats(A)  # proves nothing about its disk
        await client.set("/a", "v")
        assert client.at[A].count("PUT") == 1
        client.at[A].hangs = ""
        client.at[B].hangs = client.at[C].hangs = "process"
        await client.get("/a")
        await client.set("/a", "v")
        assert client.at[A].count("PUT") == 2

    run(scenario)


@pytest.mark.parametrize(("timeout_s", "first"), [(0.5, A), (1, B)])
def test_only_a_long_wait_of_a_cancelled_call_counts(timeout_s, first) -> None:
    async def scenario(client) -> None:
        client.at[A].latency_s = 2
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.set("/a", "v"), timeout_s)
        assert client.endpoints[0] == first

    run(scenario)


@pytest.mark.parametrize(("how", "polls_elsewhere"), [("disk", 1), ("", 0)])
def test_idle_watch_checks_its_member_when_a_call_hangs_there(how, polls_elsewhere) -> None:
    async def scenario(client) -> None:
        wait = asyncio.ensure_future(client.wait("/a", after_index=1))
        await asyncio.sleep(75)  # its next regular check is ten seconds away
        client.at[A].hangs = "disk"
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.set("/a", "v"), 1)
        client.at[A].hangs = how
        await asyncio.sleep(6)
        assert client.at[B].count("wait=true") == polls_elsewhere
        wait.cancel()
        await asyncio.wait([wait])

    run(scenario)


def test_hedged_calls_keep_the_meaning_of_their_errors() -> None:
    async def scenario(client) -> None:
        for member in client.at.values():
            member.hangs = "process"
        async with hedging(60, is_urgent=True):
            with pytest.raises(OutcomeUnknown):
                await client.refresh("/a", 5)
            with pytest.raises(ReadFailed):
                await client.get("/a")
            with pytest.raises(OutcomeUnknown):
                await asyncio.create_task(client.create_in_order("/a", "v"))
        assert sum(member.count("POST") for member in client.at.values()) == 1

    run(scenario)
