"""Responses stall, crawl or break while other connections work; a real API, in virtual time."""

import asyncio
import random
from contextlib import suppress
from functools import partial

import pytest

from kvraft import Resync
from kvraft.client.client import allow_slow_reads
from kvraft.client.errors import MappingTimeout, ReadFailed
from kvraft.core.store.limits import HISTORY_EVENTS
from kvraft.core.store.request import Op, Request
from kvraft.embedded.memory_client import MemoryClient, connect_protocols
from kvraft.server.api.client_port import ClientPort
from kvraft.testing import virtual
from tests.client.conftest import InOrder
from tests.server.api.fakes import FakeService

run = partial(virtual.run, debug=False)
streams_and_polls = pytest.mark.parametrize("is_proxied", [False, True], ids=["stream", "poll"])


class Responses(asyncio.Protocol):
    def __init__(self):
        self.pieces = asyncio.StreamReader()

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.pieces.feed_data(data)

    def connection_lost(self, error):
        self.pieces.feed_eof()


class Link(asyncio.Protocol):
    """One connection to the member. `deliver(data, transport)` passes its responses on."""

    def __init__(self, member, deliver):
        self.member, self.deliver = member, deliver
        self.responses = Responses()

    def connection_made(self, transport):
        connect_protocols(asyncio.get_running_loop(), self.responses, self.member.port.connection())
        self.task = asyncio.create_task(self.relay(transport))

    def data_received(self, data):
        self.member.requests.append(data)
        if self.member.is_proxied:
            data = data.replace(b"\r\n", b"\r\nX-Forwarded-For: 127.0.0.1\r\n", 1)
        self.responses.transport.write(data)

    def connection_lost(self, error):
        self.task.cancel()
        self.responses.transport.abort()

    async def relay(self, transport):
        while data := await self.responses.pieces.read(1 << 20):
            await self.deliver(data, transport)
        transport.close()


class Member:
    """A member that records its requests, and the changes below `/w`."""

    def __init__(self, is_proxied=False):
        self.is_proxied = is_proxied
        self.service = FakeService()
        self.port = ClientPort(self.service, asyncio.get_running_loop(), None)
        self.requests = []
        self.changes = {}

    def client(self, *links):
        """Return a client with one endpoint per link; None refuses connections."""
        hosts = {f"127.0.0.{number}": link for number, link in enumerate(links, 1)}
        nodes = {host: partial(Link, self, link) for host, link in hosts.items() if link}
        return MemoryClient([f"http://{host}:2379" for host in hosts], nodes, rng=InOrder())

    @property
    def index(self):
        return self.service.store.index

    def change(self, name):
        """Set a key to the index of this change."""
        request = Request(Op.SET, f"/w/{name}".encode(), b"%d" % (self.index + 1))
        self.service.commit(request, lambda _: None)
        self.changes[self.index] = str(name)

    def change_others(self, count):
        for _ in range(count):
            self.service.commit(Request(Op.SET, b"/other", b""), lambda _: None)

    def state_at(self, last):
        return {name: index for index, name in self.changes.items() if index <= last}


def large_store():
    """Return a member whose listing is chunked, so that the client sees its progress."""
    member = Member()
    for number in range(100):
        member.change(number)
    return member


async def works(data, transport):
    transport.write(data)


async def hangs(data, transport):
    pass


async def stalls(data, transport):
    transport.write(data[:-10])


async def crawls(data, transport):
    for start in range(0, len(data), 400):
        transport.write(data[start : start + 400])
        await asyncio.sleep(1)


class RandomFaults:
    def __init__(self, rng):
        self.rng = rng
        self.remaining = 6

    async def __call__(self, data, transport):
        rng = self.rng
        while data and self.remaining and rng.random() < (0.7 if b"chunked" in data else 0.2):
            self.remaining -= 1
            # A stall is hardest to notice after the headers, and between two events.
            ends = [end for end in range(len(data)) if data.endswith(b"\n\r\n", 0, end)]
            cut = rng.choice(ends if ends and rng.random() < 0.6 else range(len(data)))
            transport.write(data[:cut])
            data = data[cut:]
            await asyncio.sleep(rng.choice((0.1, 7, 12, 20)))
            if rng.random() < 0.6:
                rng.choice((transport.abort, transport.close))()
                return
        transport.write(data)


async def change_randomly(member, rng):
    for _ in range(4):
        for _ in range(rng.randint(1, 5)):
            member.change(rng.randrange(30))
        member.change_others(rng.choices((1, 300, HISTORY_EVENTS), (20, 2, 1))[0])
        await asyncio.sleep(rng.choice((0, 1, 8)))
    member.change("last")


async def check_watch(member, client):
    index = min(member.changes)
    async for item in client.watch("/w", recursive=True, after_index=index):
        if isinstance(item, Resync):
            assert item.index - index > HISTORY_EVENTS
            state = {node.key.removeprefix("/w/"): int(node.value) for node in item.node.nodes}
            assert state == member.state_at(item.index)
        else:
            assert item.index == min(later for later in member.changes if later > index)
        index = item.index
        if "last" in member.state_at(index):
            return


async def check_mapping(member, client):
    while True:
        with suppress(MappingTimeout):
            async with client.mapping("/w") as mapping:
                # These changes precede the mapping's first poll, which has to catch up.
                member.change("a")
                member.change("b")
                while not {"b", "last"} <= mapping.keys():  # noqa: ASYNC110 - time is virtual
                    await asyncio.sleep(1)
                assert dict(mapping) == member.state_at(member.index)
                return


@streams_and_polls
@pytest.mark.parametrize("check", [check_watch, check_mapping])
@pytest.mark.parametrize("batch", range(4))
def test_bad_connection_loses_and_repeats_no_change(check, is_proxied, batch, seed):
    async def main(rng):
        member = Member(is_proxied)
        member.change("first")
        async with member.client(RandomFaults(rng)) as client, asyncio.timeout(600):
            await asyncio.gather(change_randomly(member, rng), check(member, client))

    for number in range(8):
        run(main(random.Random(f"{seed} {batch} {number}")))


def test_error_that_arrives_in_pieces_yields_a_resync():
    async def splits(data, transport):
        """Chunk the response, as a proxy may: with a length, it would be delivered whole."""
        head, _, body = data.partition(b"\r\n\r\n")
        head = head.replace(b"Content-Length: %d" % len(body), b"Transfer-Encoding: chunked")
        data = b"%b\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (head, len(body), body)
        transport.write(data[:-20])
        await asyncio.sleep(0.1)
        transport.write(data[-20:])

    async def main():
        member = Member()
        member.change_others(HISTORY_EVENTS)
        async with member.client(splits) as client:
            assert "cleared" in (await anext(client.watch("/w", after_index=1))).reason

    run(main())


def without_replay_index(data):
    return data.replace(b"X-Kvraft-Replay-Index", b"X-Unknown")


@streams_and_polls
def test_stall_within_an_event_loses_nothing_on_an_older_member(is_proxied):
    async def breaks(data, transport):
        if b"chunked" in data:
            await stalls(without_replay_index(data), transport)
            await asyncio.sleep(12)
            transport.abort()
        transport.write(data)

    async def main():
        member = Member(is_proxied)
        member.change("a")
        async with member.client(breaks) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(client.watch("/w/a", after_index=1)), 30)
        polls = [request for request in member.requests if b"wait=true" in request]
        assert len(polls) >= 3
        assert all(b"waitIndex=2" in request for request in polls)

    run(main())


@streams_and_polls
@pytest.mark.parametrize("is_older", [False, True])
def test_idle_watch_stays_within_the_history(is_proxied, is_older):
    transports = set()

    async def deliver(data, transport):
        transports.add(transport)
        transport.write(without_replay_index(data) if is_older else data)

    async def main():
        member = Member(is_proxied)
        # The member replays this change, but the watch does not yield it.
        member.change("a/_hidden")
        async with member.client(deliver) as client:
            event = asyncio.ensure_future(anext(client.watch("/w", recursive=True, after_index=1)))
            for _ in range(100):
                await asyncio.sleep(1.01)
                member.change_others(20)
            assert len(member.requests) <= 30
            for transport in transports:
                transport.abort()
            member.change("b")
            assert (await event).node.key == "/w/b"

    run(main())


@pytest.mark.parametrize(
    ("links", "requests", "limit_s"),
    [
        ((stalls, works, works), 2, 2),
        ((crawls, works, works), 2, 2),
        ((None, crawls, works), 2, 3),
        ((hangs, crawls, works), 3, 4),
        ((stalls, stalls, works), 3, 7),
        ((crawls,), 1, 20),
        ((crawls, crawls, crawls), 2, 22),
        ((crawls, None), 2, 23),
        ((crawls, hangs), 3, 28),
    ],
)
def test_slow_read_tries_another_endpoint_once_and_then_finishes(links, requests, limit_s):
    async def main():
        member = large_store()
        async with allow_slow_reads(member.client(*links)) as client, asyncio.timeout(limit_s):
            assert len((await client.get("/w")).node.nodes) == 100
        assert len(member.requests) == requests

    run(main())


@pytest.mark.parametrize(
    ("links", "limit_s"), [([stalls], 5.1), ([hangs] * 3, 5.1), ([stalls] * 3, 17)]
)
def test_slow_read_fails_if_no_endpoint_completes_a_response(links, limit_s):
    async def main():
        async with allow_slow_reads(large_store().client(*links)) as client:
            with pytest.raises(ReadFailed, match="no response in time"):
                await asyncio.wait_for(client.get("/w"), limit_s)

    run(main())
