"""Look-ups: outside every limit, one per name at a time, kept and shared."""

import asyncio
import socket
import threading

import pytest

from kvraft.lib.net import dns_cache
from kvraft.lib.net.dns_cache import DnsCache
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


class Resolver:
    """Answers each question when it is told to; `at_once` is what it says without being told."""

    def __init__(self):
        self.asked = []
        self.at_once = {}
        self._answers = {}
        self._changed = threading.Condition()

    def ask(self, host):
        with self._changed:
            self.asked.append(host)
            self._changed.notify_all()
            if host in self.at_once:
                found = self.at_once[host]
            else:
                assert self._changed.wait_for(lambda: host in self._answers, 30)
                found = self._answers.pop(host)
        if isinstance(found, Exception):
            raise found
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (found, 0))]

    def answer(self, host, found):
        with self._changed:
            self._answers[host] = found
            self._changed.notify_all()


class Time:
    def __init__(self):
        self.now_s = 1000.0


@pytest.fixture
def resolver():
    return Resolver()


@pytest.fixture
def time():
    return Time()


@pytest.fixture
def names(resolver, time, monkeypatch):
    monkeypatch.setattr(dns_cache, "DNS_REFRESH_WAIT_S", 0.01)
    return DnsCache(resolver.ask, lambda: time.now_s)


async def found(names, host):
    ((*_, address),) = await names.addresses(host, 2380)
    assert address[1] == 2380
    return str(address[0])


async def test_clients_of_one_name_share_one_lookup(names, resolver):
    waiting = [asyncio.create_task(found(names, "m0")) for _ in range(20)]
    await until(lambda: resolver.asked == ["m0"])
    waiting.pop().cancel()
    resolver.answer("m0", "10.0.0.1")
    assert await asyncio.gather(*waiting) == ["10.0.0.1"] * 19
    assert await found(names, "m0") == "10.0.0.1"
    assert resolver.asked == ["m0"]


async def test_a_late_lookup_is_kept_for_the_next_client(names, resolver):
    """So a limit that is shorter than a look-up is reached once, and not for ever."""
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await found(names, "m0")
    resolver.answer("m0", "10.0.0.1")
    assert await found(names, "m0") == "10.0.0.1"
    assert resolver.asked == ["m0"]


async def test_an_answer_that_comes_just_before_the_question_serves(names, resolver, monkeypatch):
    resolver.at_once["m0"] = "10.0.0.1"
    await found(names, "m0")
    fresh = names._fresh_addresses
    too_early = [None]
    monkeypatch.setattr(
        names, "_fresh_addresses", lambda host: too_early.pop() if too_early else fresh(host)
    )
    assert await found(names, "m0") == "10.0.0.1"
    assert resolver.asked == ["m0"]


async def test_an_old_answer_is_used_while_a_newer_one_does_not_come(names, resolver, time):
    resolver.answer("m0", "10.0.0.1")
    await found(names, "m0")
    time.now_s += dns_cache.DNS_FRESH_S
    assert await found(names, "m0") == "10.0.0.1"
    assert await found(names, "m0") == "10.0.0.1"
    assert resolver.asked == ["m0"] * 2, "the second question is still open"
    resolver.answer("m0", "10.0.0.2")
    await until(lambda: not names._running)
    assert await found(names, "m0") == "10.0.0.2"
    assert resolver.asked == ["m0"] * 2


async def test_a_doubted_name_is_asked_for_at_once(names, resolver, monkeypatch):
    """A pod has moved: with a name server that works, the next attempt finds it."""
    names.mark_stale("m0")
    resolver.at_once["m0"] = "10.0.0.1"
    assert await found(names, "m0") == "10.0.0.1"
    resolver.at_once["m0"] = "10.0.0.2"
    assert await found(names, "m0") == "10.0.0.1"
    names.mark_stale("m0")
    monkeypatch.setattr(dns_cache, "DNS_REFRESH_WAIT_S", 30)
    assert await found(names, "m0") == "10.0.0.2"


async def test_a_name_without_an_address_is_asked_for_again(names, resolver):
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    resolver.at_once["m0"] = unknown
    for _ in range(2):
        with pytest.raises(OSError, match="not known"):
            await found(names, "m0")
    resolver.at_once["m0"] = "10.0.0.1"
    assert await found(names, "m0") == "10.0.0.1"


async def test_failing_name_servers_do_no_harm_for_a_day(names, resolver, time):
    resolver.at_once["m0"] = "10.0.0.1"
    await found(names, "m0")
    resolver.at_once["m0"] = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
    time.now_s += dns_cache.MAX_STALE_S - 1
    assert await found(names, "m0") == "10.0.0.1"
    time.now_s += 1
    with pytest.raises(OSError, match="Temporary"):
        await found(names, "m0")


@pytest.mark.parametrize("code", [socket.EAI_NONAME, socket.EAI_NODATA])
async def test_a_removed_name_loses_its_addresses(names, resolver, time, monkeypatch, code):
    monkeypatch.setattr(dns_cache, "DNS_REFRESH_WAIT_S", 30)
    resolver.at_once["m0"] = "10.0.0.1"
    await found(names, "m0")
    time.now_s += dns_cache.DNS_FRESH_S
    for error in (socket.gaierror(code, "gone"), socket.gaierror(socket.EAI_AGAIN, "outage")):
        resolver.at_once["m0"] = error
        with pytest.raises(OSError, match=error.strerror):
            await found(names, "m0")


async def test_what_is_no_host_name_is_an_unknown_one():
    with pytest.raises(OSError, match="label"):
        await found(DnsCache(), "a..b")


async def test_addresses_need_no_question(names, resolver):
    assert await found(names, "127.0.0.1") == "127.0.0.1"
    assert await found(names, "::1") == "::1"
    assert resolver.asked == []


async def test_a_zone_stands_in_the_address(names):
    """Event loops pass on the text alone."""
    index, name = socket.if_nameindex()[0]
    assert await found(names, f"fe80::1%{name}") == f"fe80::1%{index}"


async def test_there_are_bounds(names, resolver, monkeypatch):
    monkeypatch.setattr(dns_cache, "MAX_LOOKUP_THREADS", 2)
    monkeypatch.setattr(dns_cache, "MAX_CACHED_NAMES", 3)
    hosts = [f"m{number}" for number in range(5)]
    waiting = [asyncio.create_task(found(names, host)) for host in hosts]
    await until(lambda: len(resolver.asked) == 2)
    assert names._threads == 2
    for host in hosts:
        resolver.answer(host, "10.0.0.1")
    await asyncio.gather(*waiting)
    assert sorted(resolver.asked) == hosts, "the others had their turn"
    assert len(names._entries) == 3
    await until(lambda: names._threads == 0)
