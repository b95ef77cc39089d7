"""The client against real member processes: failover, endpoint discovery, and TLS."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path
from signal import SIGCONT, SIGSTOP

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Member
from kvraft import Client, Resync
from kvraft.client.errors import DidNotHappen, OutcomeUnknown
from kvraft.client.watcher import Watch
from tests.server.transport.authority import Authority
from tests.system.integration.support import tls_flags

pytestmark = [pytest.mark.ci, pytest.mark.timeout(120)]

WRITES = 100  # the minimum number of acknowledged writes, even on a slow machine


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared cluster; each test must leave all members running."""
    with Cluster(KVRAFT, 3, tmp_path_factory.mktemp("cluster")) as running:
        yield running.start()
        print(running.logs())


def urls(cluster: Cluster) -> list[str]:
    return [member.client_url for member in cluster.members]


async def write(client: Client, done: asyncio.Event) -> tuple[set[str], set[str]]:
    """Write values in sequence; return those acknowledged, and those with an unknown outcome."""
    written, unknown = set(), set()
    number = 0
    while not done.is_set() or len(written) < WRITES:
        number += 1
        try:
            await client.set(f"/w/{number % 5}", str(number))
            written.add(str(number))
        except OutcomeUnknown:
            unknown.add(str(number))
        except DidNotHappen:
            await asyncio.sleep(0.05)
        await asyncio.sleep(0.002)
    await client.set("/w/end", "end")
    return written, unknown


async def read(watch: Watch) -> list[str]:
    """Collect the values until the end marker, and check that the indexes increase."""
    values, index = [], watch.index
    async for event in watch:
        assert not isinstance(event, Resync), event
        assert event.index > index
        index = event.index
        assert event.value is not None
        if event.value == "end":
            break
        values.append(event.value)
    return values


def test_watch_yields_each_write_once_while_members_fail(cluster: Cluster) -> None:
    """The leader is killed and restarted; then the next leader is paused and resumed."""

    async def main() -> None:
        done = asyncio.Event()
        writer, reader = Client(urls(cluster)), Client(urls(cluster))
        async with writer, reader, reader.watch("/w", recursive=True) as watch:
            writing = asyncio.create_task(write(writer, done))
            reading = asyncio.create_task(read(watch))
            await asyncio.sleep(0.5)
            for act, undo in (
                (Member.kill, Member.start),
                (lambda one: os.kill(one.pid, SIGSTOP), lambda one: os.kill(one.pid, SIGCONT)),
            ):
                victim = await asyncio.to_thread(cluster.leader)
                act(victim)
                await asyncio.sleep(2)
                undo(victim)
                await asyncio.to_thread(cluster.wait_ready)
            done.set()
            written, unknown = await writing
            values = await asyncio.wait_for(reading, 60)
        assert len(written) >= WRITES
        assert len(values) == len(set(values))
        assert written <= set(values) <= written | unknown
        assert values == sorted(values, key=int)

    asyncio.run(main())


def test_sync_endpoints_allows_failover_from_a_single_url(cluster: Cluster) -> None:
    """One URL is enough to discover the other members, and to fail over to them."""

    async def main() -> None:
        first = cluster.members[0]
        async with Client(first.client_url, sync_endpoints=True) as client:
            await client.set("/a", "1")
            assert sorted(client.endpoints) == sorted(urls(cluster))
            await asyncio.to_thread(first.kill)
            for _ in range(10):
                assert (await client.get("/a", quorum=True)).value == "1"
            leader = await client.leader()
            assert leader is not None
            assert (await client.leader_stats())["leader"] == leader.id

    asyncio.run(main())
    cluster.members[0].start()
    cluster.wait_ready()


def test_mutual_tls_requires_the_ca_and_a_client_certificate(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = authority.issue("somebody")
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        member = cluster.members[0]
        member.client_url = member.client_url.replace("http:", "https:")
        member.extra_flags = tls_flags(authority.issue("server"))
        member.context = authority.context(files)
        cluster.start()

        async def main() -> None:
            url = member.client_url
            by_files = Client(
                url,
                ca_file=str(authority.file),
                cert_file=files.cert_file,
                key_file=files.key_file,
            )
            async with by_files as client:
                assert (await client.set("/a", "1")).created
                async with client.watch("/a") as events:
                    await client.set("/a", "2")
                    assert (await anext(events)).index == (await client.get("/a")).etcd_index
            # The server sends a TLS alert, so the write certainly was not applied.
            async with Client(url, ca_file=str(authority.file)) as client:
                with pytest.raises(DidNotHappen, match=r"(?i)certificate"):
                    await client.set("/a", "3")
            async with Client(url) as client:
                with pytest.raises(DidNotHappen, match="cannot verify the server's certificate"):
                    await client.set("/a", "3")

        asyncio.run(main())
