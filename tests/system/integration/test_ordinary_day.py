"""A rolling restart, a killed leader and cut connections disturb no client.

Each client is an asynchronous generator. It starts, and yields a function that returns what must
not change. When it is resumed, it follows a real change.
"""

import asyncio
import sys
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import pytest

from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import free_ports
from jepsen_like.sim.layers.fakes import FakeKernel
from kvraft import Client
from kvraft.layers.flannel import iptables
from tests.layers.flannel import hosts as flannel_hosts
from tests.layers.fleet.ctl.fakes import run as fleetctl
from tests.layers.fleet.hosts import Machine
from tests.support.loops import until
from tests.support.relay import Relay

TTL = 30


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


def version(path):
    return path.stat().st_ino, path.stat().st_mtime_ns


@asynccontextmanager
async def started(daemon):
    daemon.start()
    try:
        yield
        daemon.check_alive()
    finally:
        await asyncio.to_thread(daemon.power_off)
        print(daemon.log_tail())


@asynccontextmanager
async def in_background(coroutine):
    task = asyncio.create_task(coroutine)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait([task])


async def confd(admin, urls, directory):
    dest, reloads = directory / "shop.conf", directory / "reloads"
    for name, text in {
        "templates/shop.tmpl": '# {{datetime}}\n{{getv "/shop/port"}}\n',
        "conf.d/shop.toml": f'[template]\nsrc = "shop.tmpl"\ndest = "{dest}"\nkeys = ["/shop"]\n'
        f"reload_cmd = \"tail -n 1 '{dest}' >>'{reloads}'\"\n",
    }.items():
        (directory / name).parent.mkdir()
        (directory / name).write_text(text)
    await admin.set("/shop/port", "8001")
    command = [sys.executable, "-m", "kvraft.layers.confd", "-watch", f"-confdir={directory}"]
    command += ["-config-file=/none", *(f"-node={url}" for url in urls)]
    async with started(Daemon("confd", "confd", command, directory / "confd.log")):
        await until(lambda: lines(reloads))
        yield lambda: (version(dest), lines(reloads))
        await admin.set("/shop/port", "8002")
        await until(lambda: "8002" in lines(reloads))
        assert lines(reloads) == ["8001", "8002"]


async def flannel(admin, urls, directory):
    async def add_host(number):
        lease = f'{{"PublicIP":"192.168.77.{number}","BackendType":"host-gw"}}'
        await admin.set(f"{flannel_hosts.SUBNETS}/10.5.{number}.0-24", lease)

    config = '{"Network":"10.5.0.0/16","SubnetMin":"10.5.9.0","Backend":{"Type":"host-gw"}}'
    await admin.set("/coreos.com/network/config", config)
    await add_host(2)
    kernel, removed = FakeKernel(), []
    kernel.on_remove = removed.append
    settings = flannel_hosts.make_settings(directory)
    async with Client(urls) as client, flannel_hosts.running(client, kernel, settings):
        yield lambda: (kernel.state, list(removed), version(directory / "1.env"))
        await add_host(3)
        await until(lambda: len(kernel.state) == 2)
        assert not removed


async def fleet(admin, urls, directory):
    starts = directory / "starts"

    async def start(name):
        unit = directory / f"{name}.service"
        script = f'echo {name} >>"{starts}"; exec sleep 1000'
        unit.write_text(f"[Service]\nExecStart=/bin/sh -c '{script}'\n")
        options = "--driver=etcd", f"--endpoint={urls[0]}", "--request-timeout=20"
        result = await asyncio.to_thread(fleetctl, *options, "start", "--no-block", str(unit))
        assert result.code == 0, result
        await until(lambda: name in lines(starts))

    settings = {"etcd_servers": ",".join(urls), "public_ip": "127.0.0.1", "agent_ttl": f"{TTL}s"}
    async with started(Machine(directory, "host", free_ports(1)[0], **settings)):
        await start("first")
        yield lambda: lines(starts)
        await start("second")
        assert lines(starts) == ["first", "second"]


async def mapping(admin, urls, directory):
    await admin.set("/settings/a", "1")
    async with Client(urls) as client, client.mapping("/settings") as copy:
        yield lambda: dict(copy)
        await admin.set("/settings/a", "2")
        await until(lambda: copy["a"] == 2)


async def election(admin, urls, directory):
    announced = []

    async def observe(client):
        async for leader in client.election("boss").observe():
            announced.append(leader and leader.value)

    async with Client(urls) as candidate, Client(urls) as observer:
        leadership = await candidate.election("boss", "first", ttl=TTL).campaign()
        async with in_background(observe(observer)):
            await until(lambda: announced)
            yield lambda: (leadership.held, list(announced))
            await candidate.close()
            await until(lambda: None in announced)
            assert announced == ["first", None]


async def _contend(urls, make):
    async with Client(urls) as holder, Client(urls) as waiter:
        held = await make(holder, "holder").acquire()
        async with in_background(make(waiter, "waiter").acquire()) as waiting:
            yield lambda: (held.held, held.fencing_index, waiting.done())
            await holder.close()
            await until(waiting.done)
            assert waiting.result().held


def lock(admin, urls, directory):
    return _contend(urls, lambda client, _: client.lock("job", ttl=TTL))


def claim(admin, urls, directory):
    return _contend(urls, lambda client, name: client.claim("/role", name, ttl=TTL))


async def faults(cluster, relays):
    """Inject one fault after another, and yield the name of each."""
    for member in cluster.members:
        await asyncio.to_thread(member.terminate)
        member.start()
        await asyncio.to_thread(cluster.wait_ready)
        yield f"a restart of {member.name}"

    leader = await asyncio.to_thread(cluster.leader)
    leader.kill()
    await asyncio.to_thread(cluster.leader)
    yield "the leader's death"
    leader.start()
    await asyncio.to_thread(cluster.wait_ready)

    for relay in relays:
        relay.cut()
    for relay in relays:
        await relay.listen()
    yield "cut connections"


@pytest.mark.timeout(600)
@pytest.mark.asyncio
async def test_everyday_faults_disturb_no_client(start_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(iptables, "_PROGRAM", "no-iptables")
    cluster = start_cluster(3)
    urls = [member.client_url for member in cluster.members]
    relays, clients, probes = {}, {}, {}

    def refreshes():
        return sum(relay.count("refresh=true") for relay in relays["claim"])

    async def observe():
        await until(lambda: all(any(each.watches for each in own) for own in relays.values()))
        return {name: probe() for name, probe in probes.items()}

    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        admin = await enter(Client(urls, timeout_s=30))
        for client in (confd, flannel, fleet, mapping, election, lock, claim):
            name = client.__name__
            relays[name] = [await enter(Relay(url)) for url in urls]
            own_urls = [relay.url for relay in relays[name]]
            clients[name] = await enter(aclosing(client(admin, own_urls, tmp_path)))
            probes[name] = await anext(clients[name])
        before = await observe()

        async for fault in faults(cluster, [each for own in relays.values() for each in own]):
            # Waiting for a refresh after each fault makes the whole day outlast the TTLs.
            count = refreshes()
            await until(lambda count=count: refreshes() > count)
            assert await observe() == before, f"after {fault}"

        for client in clients.values():
            await anext(client, None)
