"""A running proxy: finding members, saving their URLs, shutdown and TLS."""

import asyncio
import ssl
import time
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import cycle, permutations
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trustme

from jepsen_like.cluster.members import free_ports
from kvraft.errors import DiskFull
from kvraft.lib.clock import ManualClock
from kvraft.lib.http import pool
from kvraft.lib.net.tls import TlsError
from kvraft.server.bootstrap import proxy_state
from kvraft.server.http.http2_frames import PREFACE, RELAYED_PREFACE
from kvraft.server.proxy import main
from kvraft.server.proxy.main import ProxyServer
from tests.server.proxy.fakes import FakeMember, never_respond, no_fatal, proxying, settings
from tests.server.transport.authority import Authority
from tests.support.loops import until
from tests.support.scripted import breaks, responds

pytestmark = pytest.mark.asyncio
FAST = ("--proxy-refresh-interval", "100")


def saved(data_dir):
    cluster = proxy_state.load(str(data_dir))
    return cluster and cluster.peer_urls


async def test_members_are_found_through_the_first_peer_that_responds(member, tmp_path, lines):
    async with FakeMember() as gone, FakeMember() as other:
        gone.cut()
        async with proxying(tmp_path, gone, member, other) as (_, connect):
            response = await (await connect()).request("GET", "/v2/config/local/proxy")
            assert response.body == b'{"endpoints":["%b"]}\n' % member.url.encode()
            assert (member.list_requests, other.list_requests) == (1, 1)
            assert f'proxy: endpoints found ["{member.url}"]' in lines
            url = "http://127.0.0.1:0"
            assert lines[-1] == f"etcdmain: proxy: listening for client requests on {url}"
        await until(lambda: saved(tmp_path) == (member.url,))


def lists(cluster_id, *members):
    listed = [{"id": one.port, "peerURLs": [one.url], "clientURLs": [one.url]} for one in members]
    return responds(200, listed, X_Etcd_Cluster_Id=cluster_id)


def respond_in_order(monkeypatch, members):
    """Delay each member's list until the proxy has had time to act on the earlier ones."""
    turns, fetch = cycle(member.url for member in members), main._fetch_members
    turn = next(turns)

    async def fetch_in_turn(upstream, url):
        nonlocal turn
        await until(lambda: turn == url)
        await asyncio.sleep(0.002)
        found = await fetch(upstream, url)
        turn = next(turns)
        return found

    monkeypatch.setattr(main, "_fetch_members", fetch_in_turn)


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
async def test_another_cluster_at_a_members_address_is_no_endpoint(tmp_path, monkeypatch, order):
    async with FakeMember() as a, FakeMember() as b, FakeMember() as c:
        # Only the number of responses distinguishes the clusters, so each response matters.
        a.lister = lists("f", a, b, c)
        b.lister = c.lister = lists("1", a, b, c)
        respond_in_order(monkeypatch, [(a, b, c)[position] for position in order])
        async with proxying(tmp_path, a, b, c) as (proxy, _):
            await until(lambda: saved(tmp_path))
            assert {*proxy._director.available()} == {b.url, c.url}
            a.lister = lists("f", a)
            await proxy._refresh(proxy._upstream)
            assert {*proxy._director.available()} == {b.url, c.url}
            assert {*saved(tmp_path)} == {a.url, b.url, c.url}


async def test_an_outage_does_not_move_the_proxy_to_another_cluster(tmp_path):
    async with FakeMember() as a, FakeMember() as b, FakeMember() as c:
        for one in a, b, c:
            one.lister, one.cluster_id = lists("1", a, b, c), "1"
        async with proxying(tmp_path, a, b, c) as (proxy, connect):
            await until(lambda: saved(tmp_path))
            a.lister, a.cluster_id = lists("f", a), "f"
            b.lister = c.lister = responds(503, {})
            await proxy._refresh(proxy._upstream)
            assert {*saved(tmp_path)} == {a.url, b.url, c.url}
            assert (await (await connect()).request("PUT", "/v2/keys/order")).status == 200
            assert not a.seen


@pytest.mark.parametrize("taken", [1, 2])
async def test_a_restarted_proxy_leaves_its_cluster_only_for_a_majority(taken):
    async with FakeMember() as a, FakeMember() as b, FakeMember() as c:
        with TemporaryDirectory() as data_dir:
            a.lister = b.lister = c.lister = lists("1", a, b, c)
            async with proxying(Path(data_dir), a, b, c):
                await until(lambda: saved(data_dir))
            a.lister = b.lister = c.lister = responds(503, {})
            others = (a, b)[:taken]
            for one in others:
                one.lister = lists("f", *others)
            async with proxying(Path(data_dir), a, b, c) as (proxy, _):
                await proxy._refresh(proxy._upstream)
                assert len(proxy._director.available()) == (0 if taken == 1 else 2)
                assert proxy_state.load(data_dir).cluster_id == ("1" if taken == 1 else "f")


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_new_connection_reaches_only_the_proxys_own_cluster(tmp_path, is_restored):
    async with FakeMember() as a, FakeMember() as b, FakeMember() as c:
        members = {one.url: one for one in (a, b, c)}
        for one in members.values():
            one.lister, one.cluster_id = lists("1", a, b, c), "1"
        async with proxying(tmp_path, a, b, c) as (proxy, connect):
            first = members[proxy._director.available()[0]]
            for one in members.values() if is_restored else [first]:
                one.lister, one.cluster_id = lists("f", a, b, c), "f"
            response = await (await connect()).request("PUT", "/v2/keys/order")
            assert response.status == 200
            assert sum(len(one.seen) for one in members.values()) == 1
            assert is_restored or not first.seen


@asynccontextmanager
async def cluster_of_three(*flags):
    """Yield a way to connect to a proxy, and its members in the order in which it tries them."""
    async with FakeMember() as a, FakeMember() as b, FakeMember() as c:
        members = {one.url: one for one in (a, b, c)}
        for one in members.values():
            one.lister, one.cluster_id = lists("1", a, b, c), "1"
        with TemporaryDirectory() as data_dir:
            async with proxying(Path(data_dir), a, b, c, flags=flags) as (proxy, connect):
                await until(proxy._director.available)
                # Only a dial or a check must move the proxy to another member.
                await proxy._health.stop()
                yield connect, [members[url] for url in proxy._director.available()]


@pytest.mark.ci
async def test_a_write_leaves_a_dead_machine_after_the_dial_timeout(monkeypatch):
    async with cluster_of_three("--proxy-dial-timeout=200") as (connect, (dead, *others)):
        dial, checks = pool.connect, []

        async def drop_packets(address, *arguments):
            if address.port == dead.port:
                await asyncio.Future()
            return await dial(address, *arguments)

        async def record(seen, _writer):
            checks.append(seen)

        monkeypatch.setattr(pool, "connect", drop_packets)
        dead.on_cluster_check = record
        assert (await (await connect()).request("PUT", "/v2/keys/order")).status == 200
        assert not checks, "on an idle connection, the check would wait for the response timeout"
        assert sum(len(one.seen) for one in others) == 1


@pytest.mark.ci
async def test_a_cluster_check_may_take_longer_than_the_dial_timeout():
    async with cluster_of_three("--proxy-dial-timeout=200") as (connect, members):
        for one in members:
            one.on_cluster_check = lambda *_: asyncio.sleep(0.4)
        assert (await (await connect()).request("PUT", "/v2/keys/order")).status == 200


async def test_a_grpc_connection_skips_another_cluster():
    async with cluster_of_three("--enable-v3") as (connect, (foreign, own, _)):
        foreign.cluster_id = "f"

        async def greet(reader, writer):
            if await reader.read(len(RELAYED_PREFACE)) == RELAYED_PREFACE:
                writer.write(b"hello")
            writer.close()

        has_spoken = asyncio.Event()

        def speak_first(_reader, writer):
            writer.write(b"foreign")
            stack.callback(writer.close)
            has_spoken.set()

        # The proxy's checks use the connections that are already open.
        foreign.on_cluster_check = lambda *_: has_spoken.wait()
        own._server.close()
        foreign._server.close()
        async with (
            await asyncio.start_server(greet, "127.0.0.1", own.port),
            await asyncio.start_server(speak_first, "127.0.0.1", foreign.port),
            AsyncExitStack() as stack,
        ):
            client = await connect()
            client.writer.write(PREFACE)
            assert await client.reader.read() == b"hello"
        assert not foreign.seen


async def test_a_proxy_forwards_no_cluster_check(member, tmp_path):
    async with proxying(tmp_path, member) as (_, connect):
        assert (await (await connect()).request("GET", "/v2/members?cluster-check")).status == 204


async def test_start_waits_only_once_for_a_hung_member(member, tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.proxy.main.PROBE_TIMEOUT_S", 0.01)
    probed = []

    async def is_alive(_upstream, endpoint):
        probed.append(endpoint)
        return True

    monkeypatch.setattr("kvraft.server.proxy.main._is_alive", is_alive)
    async with FakeMember() as hung:
        hung.lister, member.lister = never_respond, lists("1", hung, member)
        async with proxying(tmp_path, hung, member) as (proxy, _):
            await until(lambda: probed)
            assert probed == [member.url]
            assert proxy._director.available() == [member.url, hung.url]


async def test_member_list_is_refreshed_and_saved(member, tmp_path, lines):
    async with proxying(tmp_path, member, flags=FAST) as (proxy, _):
        found = [*proxy._director.available()]
        member.client_urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
        await until(lambda: len(proxy._director.available()) == 2)
        assert found == [member.url]
        assert len([line for line in lines if "endpoints found" in line]) == 1
        async with FakeMember() as moved:
            member.members_text = b'[{"id":1,"peerURLs":["%b"]}]' % moved.url.encode()
            await until(lambda: moved.list_requests > 0)
            assert saved(tmp_path) == (moved.url,)


@pytest.mark.parametrize("text", [b"404 page not found\n", b"[" * 2_000_000])
async def test_a_malformed_member_list_counts_as_no_response(member, tmp_path, text):
    async with FakeMember() as bad:
        bad.members_text = text
        async with proxying(tmp_path, bad, member) as (proxy, _):
            assert proxy._director.available() == [member.url]


async def test_endpoints_stay_while_no_peer_responds(member, tmp_path, lines):
    async with proxying(tmp_path, member, flags=FAST) as (proxy, _):
        member.members_text = b"nonsense"
        before = member.list_requests
        await until(lambda: member.list_requests >= before + 3)
        assert proxy._director.available() == [member.url]
        message = "could not retrieve cluster information from the given urls"
        assert [line for line in lines if message in line] == [f"etcdmain: proxy: {message}"]


@pytest.mark.ci
async def test_proxy_without_endpoints_returns_503_until_it_finds_a_member(member, tmp_path):
    member.cut()
    async with proxying(tmp_path, member) as (proxy, connect):
        client = await connect()
        assert (await client.request("GET", "/v2/keys/a")).status == 503
        assert saved(tmp_path) is None
        await member.listen()
        await until(lambda: proxy._director.available() == [member.url])
        assert (await client.request("GET", "/v2/keys/a")).status == 200


async def test_unresponsive_peer_does_not_block_startup(member, tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.proxy.main.FIRST_REFRESH_S", 0.05)
    member.lister = never_respond
    async with proxying(tmp_path, member) as (_, connect):
        assert (await (await connect()).request("GET", "/v2/keys/a")).status == 503


@pytest.mark.ci
async def test_endpoint_is_available_again_after_the_failure_wait(tmp_path, lines):
    clock = ManualClock()
    async with (
        FakeMember() as member,
        proxying(tmp_path, member, flags=("--proxy-failure-wait", "7000"), clock=clock) as (
            proxy,
            connect,
        ),
    ):
        member.cut()
        client = await connect()
        assert (await client.request("GET", "/v2/keys/a")).status == 502
        assert (await client.request("GET", "/v2/keys/a")).status == 503
        await member.listen()
        clock.advance(7_000_000_000)
        assert proxy._director.available() == [member.url]
        assert (await client.request("GET", "/v2/keys/a")).status == 200
        text = f"proxy: marked endpoint {member.url} available, to retest connectivity"
        await until(lambda: text in lines)


async def test_unresponsive_members_are_tried_last(member, tmp_path):
    async with FakeMember() as stuck:
        stuck.on_probe = breaks()
        member.client_urls = [stuck.url, member.url]
        async with proxying(tmp_path, member) as (proxy, _):
            await until(lambda: proxy._director.available() == [member.url, stuck.url])
            assert stuck.checks


async def test_own_address_is_excluded_from_the_endpoints(member, tmp_path):
    (port,) = free_ports(1)
    member.client_urls = [f"http://localhost:{port}", member.url, "http://proxy.example:1"]
    flags = (
        *("--listen-client-urls", f"http://127.0.0.1:{port}"),
        *("--advertise-client-urls", "http://proxy.example:1"),
    )
    async with proxying(tmp_path, member, flags=flags) as (proxy, _):
        assert proxy._director.available() == [member.url]


async def test_full_disk_does_not_stop_the_proxy(member, tmp_path, monkeypatch, lines):
    def full(*_args):
        raise DiskFull("cluster: No space left on device")

    monkeypatch.setattr("kvraft.server.bootstrap.proxy_state.save", full)
    async with proxying(tmp_path, member) as (_, connect):
        assert (await (await connect()).request("GET", "/v2/keys/a")).status == 200
        assert any("No space left" in line for line in lines)


async def test_address_in_use_fails_startup_without_leaking_tasks(member, tmp_path):
    flags = ("--listen-client-urls", member.url)
    proxy = ProxyServer(settings(tmp_path, *flags), [member.url], no_fatal)
    with pytest.raises(OSError, match="in use"):
        await proxy.start()
    assert len(asyncio.all_tasks()) <= 1 + len(member.serving)


@pytest.mark.ci
async def test_shutdown_closes_watches(member, tmp_path, lines):
    member.act = never_respond
    async with proxying(tmp_path, member) as (proxy, connect):
        client = await connect()
        client.send("GET", "/v2/keys/a?wait=true")
        await until(lambda: bool(member.seen))
        start_s = time.monotonic()
        await proxy.stop()
        assert time.monotonic() - start_s < 5
        assert await client.reader.read() == b""
        async with asyncio.timeout(5):
            await member.lost.wait()
    assert not [line for line in lines if "prematurely" in line]


async def test_a_bug_in_the_refresh_is_fatal(member, tmp_path, monkeypatch):
    failure = ZeroDivisionError()
    errors = []
    proxy = ProxyServer(settings(tmp_path, *FAST), [member.url], errors.append)
    await proxy.start()

    def fail(_text):
        raise failure

    monkeypatch.setattr("kvraft.server.proxy.main.parse_members", fail)
    await until(lambda: errors == [failure])
    await proxy.stop()


# --- TLS -------------------------------------------------------------------------------


async def test_proxy_uses_tls_with_clients_and_members(tmp_path, lines):
    """The proxy presents its peer certificate to members, and its server certificate to clients.

    Clients need no certificate here, so it warns that they all get the proxy's permissions.
    """
    authority = Authority(tmp_path)
    cert, key, *_ = authority.issue("both")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.file))
    context.load_cert_chain(cert, key)
    context.verify_mode = ssl.CERT_REQUIRED
    flags = (
        *("--listen-client-urls", "https://127.0.0.1:0"),
        *("--cert-file", cert, "--key-file", key),
        *("--peer-cert-file", cert, "--peer-key-file", key),
        *("--peer-trusted-ca-file", str(authority.file)),
    )
    async with (
        FakeMember(tls=context) as member,
        proxying(tmp_path / "p", member, flags=flags) as (proxy, connect),
    ):
        assert proxy._director.available() == [member.url]
        client = await connect(ssl=authority.context())
        assert (await client.request("GET", "/v2/keys/a", "Host: localhost")).body == b"{}"
        (warning,) = [line for line in lines if "need no certificate" in line]
        assert f"their requests are forwarded with {cert}" in warning


async def test_a_member_without_a_trusted_certificate_is_not_used(member, tmp_path, lines):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("127.0.0.1").configure_cert(context)
    flags = ("--peer-trusted-ca-file", str(Authority(tmp_path).file))
    async with FakeMember(tls=context) as untrusted:
        member.client_urls = [untrusted.url]
        async with proxying(tmp_path / "p", member, flags=flags) as (_, connect):
            response = await (await connect()).request("PUT", "/v2/keys/a", body=b"value=1")
            assert response.status == 502
            assert b"may have been executed" not in response.body
            assert any("cannot verify the certificate of 127.0.0.1" in line for line in lines)
            assert untrusted.seen == []


async def test_https_without_a_certificate_is_rejected(tmp_path):
    config = settings(tmp_path, "--listen-client-urls", "https://127.0.0.1:0")
    with pytest.raises(TlsError, match="KeyFile and CertFile are not presented"):
        ProxyServer(config, [], no_fatal)
