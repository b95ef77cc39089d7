"""The flannel daemon, with a real store and a fake kernel."""

import asyncio
import logging
import random
from ipaddress import IPv4Address, IPv4Network

import pytest
import pytest_asyncio

from jepsen_like.cluster.members import ETCD, LOCALHOST, Cluster, call, free_ports
from jepsen_like.sim.layers.fakes import FakeKernel
from kvraft.client.client import Client
from kvraft.client.errors import CompareFailed, OutcomeUnknown, ReadFailed, Unauthorized
from kvraft.client.refresher import boot_time
from kvraft.embedded.node import Node
from kvraft.errors import CallerError
from kvraft.layers.flannel import diagnostics, health, iptables
from kvraft.layers.flannel.daemon import Daemon
from kvraft.layers.flannel.kernel import KernelError
from kvraft.layers.flannel.leases import LeaseError, Leases
from kvraft.layers.flannel.network_config import BackendError
from kvraft.layers.flannel.routes import FdbEntry, Neighbour, Route, Tunnel
from kvraft.testing.fakekeys import FakeKeys
from tests.layers.flannel.hosts import SUBNETS, interface, make_settings, running
from tests.layers.flannel.tables import Tables
from tests.support.loops import until

SHORT_HOLD_S = 0.2

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]

CONFIG = "/coreos.com/network/config"
HOST_GW = '{"Network": "10.5.0.0/16", "Backend": {"Type": "host-gw"}}'
PEER_KEY = f"{SUBNETS}/10.5.2.0-24"
PEER_LEASE = '{"PublicIP":"192.168.77.2","BackendType":"host-gw"}'
ROUTE = "10.5.2.0/24 via 192.168.77.2 dev eth0"


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    """Shorten the retry and repair intervals, which are normally seconds."""
    for name in ("REPAIR_INTERVAL_S", "RETRY_S", "RENEW_RETRY_S"):
        monkeypatch.setattr(f"kvraft.layers.flannel.daemon.{name}", 0.01)
    monkeypatch.setattr("kvraft.layers.flannel.daemon.SETTLE_S", 0.0)
    monkeypatch.setattr("kvraft.layers.flannel.daemon.LOST_LEASE_HOLD_S", SHORT_HOLD_S)


@pytest.fixture(autouse=True)
def _no_iptables(monkeypatch):
    monkeypatch.setattr(iptables, "_PROGRAM", "no-iptables")


@pytest_asyncio.fixture
async def kernel(store):
    """The kernel of the first host; the store has the lease of a second one."""
    await store.set(CONFIG, HOST_GW)
    await store.set(PEER_KEY, PEER_LEASE)
    return FakeKernel()


async def wait_for_syncs(kernel, count=3):
    """Wait until the daemon has read the kernel state more than `count` further times."""
    reads = kernel.reads
    await until(lambda: kernel.reads > reads + count)


async def own_key(store):
    nodes = (await store.get(SUBNETS, recursive=True)).node.nodes
    (key,) = (node.key for node in nodes if node.value and "192.168.77.1" in node.value)
    return key


async def test_rules_follow_the_routes_without_waiting_for_the_next_check(
    store, kernel, tmp_path, monkeypatch
):
    tables = Tables()
    monkeypatch.setattr(iptables, "_call", tables.call)
    monkeypatch.setattr(iptables, "_PROGRAM", "iptables")
    monkeypatch.setattr(iptables, "RULES_INTERVAL_S", 3600)

    def accepted():
        return [rule.split()[1] for rule in tables.chains["filter", "FORWARD"] if "NEW" in rule]

    async with running(store, kernel, make_settings(tmp_path)):
        await until(lambda: accepted() == ["192.168.77.2/32"])
        await store.set(f"{SUBNETS}/10.5.4.0-24", PEER_LEASE.replace("77.2", "77.4"))
        await until(lambda: len(accepted()) == 2)
        await store.delete(PEER_KEY)
        await until(lambda: accepted() == ["192.168.77.4/32"])
        tables.chains["filter", "FORWARD"].clear()
        await store.set(f"{SUBNETS}/10.5.4.0-24", PEER_LEASE.replace("77.2", "77.4"), ttl=600)
        await wait_for_syncs(kernel)
        assert not accepted(), "a renewal runs no iptables"


async def test_routes_are_added_and_removed_as_leases_change(store, kernel, tmp_path, caplog):
    caplog.set_level(logging.INFO)
    async with running(store, kernel, make_settings(tmp_path)):
        assert kernel.state == [ROUTE]
        await store.set(f"{SUBNETS}/notes", "hello")
        await store.set(f"{SUBNETS}/10.5.3.0-24", "no JSON")
        await store.set(f"{SUBNETS}/10.5.4.0-24", PEER_LEASE.replace("77.2", "77.4"))
        fourth = "10.5.4.0/24 via 192.168.77.4 dev eth0"
        await until(lambda: kernel.state == [ROUTE, fourth])
        await store.delete(PEER_KEY)
        await until(lambda: kernel.state == [fourth])
        await wait_for_syncs(kernel)
    assert kernel.state == [fourth]  # a restart interrupts nothing
    no_lease = "which is not a valid lease:"
    invalid = [line for line in caplog.messages if no_lease in line]
    assert invalid == [
        f"ignoring {SUBNETS}/notes, {no_lease} its name is not a subnet such as 10.5.34.0-24",
        f"ignoring {SUBNETS}/10.5.3.0-24, {no_lease} its value is not a JSON object",
    ]


async def test_external_kernel_changes_are_repaired(store, kernel, tmp_path, caplog):
    await store.set(CONFIG, HOST_GW.replace("host-gw", "vxlan"))
    data = '"BackendData":{"VtepMAC":"0a:00:00:00:00:02"}}'
    value = PEER_LEASE.replace("host-gw", "vxlan").replace("}", f",{data}")
    await store.set(PEER_KEY, value, ttl=60)
    async with running(store, kernel, make_settings(tmp_path)):
        complete = kernel.state
        assert len(complete) == 3
        kernel.installed.pop()
        await until(lambda: kernel.state == complete)
        (tunnel,) = kernel.tunnels.values()
        await kernel.remove_device(tunnel.name)
        await until(lambda: kernel.state == complete)
        assert list(kernel.tunnels.values()) == [tunnel]  # other hosts use its MAC
        kernel.refused = set(complete)
        kernel.installed.clear()
        await wait_for_syncs(kernel)
        kernel.refused = set()
        await until(lambda: kernel.state == complete)
    assert len([line for line in caplog.messages if "network is unreachable" in line]) == 3


async def test_routes_are_kept_while_store_is_unreachable(tmp_path):
    directory = tmp_path / "store"
    store = Node(directory, client_url="http://127.0.0.1:0")
    await store.start()
    await store.set(CONFIG, HOST_GW)
    await store.set(PEER_KEY, PEER_LEASE)
    kernel = FakeKernel()
    async with (
        store.client(timeout_s=0.2) as client,
        running(client, kernel, make_settings(tmp_path)) as daemon,
    ):
        store.pause()
        await wait_for_syncs(kernel, 10)
        assert kernel.state == [ROUTE]
        assert not daemon.done()
        await store.resume()
        await store.delete(PEER_KEY)
        await until(lambda: kernel.state == [])
    await store.stop()


async def test_lost_lease_stops_daemon_and_restart_reuses_subnet(store, kernel, tmp_path):
    async with running(store, kernel, make_settings(tmp_path)) as daemon:
        key = await own_key(store)
        await store.delete(key)
        await until(daemon.done)
        daemon.result()
    assert kernel.state == [ROUTE]
    async with running(store, kernel, make_settings(tmp_path), seed=2):
        assert await own_key(store) == key


async def test_subnet_file_is_written_once_that_is_possible(store, kernel, tmp_path, caplog):
    directory = tmp_path / "flannel"
    directory.touch()
    async with running(store, kernel, make_settings(directory)):
        await wait_for_syncs(kernel)
        directory.unlink()
        await until((directory / "1.env").exists)
    assert caplog.text.count("Failed to write subnet file") == 1


async def test_keep_subnet_reacquires_lost_lease(store, kernel, tmp_path):
    async with running(store, kernel, make_settings(tmp_path, "-keep-subnet")) as daemon:
        key = await own_key(store)
        before = (await store.get(key)).node
        lost_s = boot_time()
        deleted = await store.delete(SUBNETS, recursive=True)
        again = await store.wait(key, after_index=deleted.node.modified_index)
        assert again.value == before.value
        await until(lambda: kernel.state == [])
        # Other hosts also need time to reacquire their leases.
        assert boot_time() - lost_s >= SHORT_HOLD_S
        await store.set(key, PEER_LEASE.replace("77.2", "77.9"))
        await until(daemon.done)
        daemon.result()


async def test_routes_are_kept_while_hosts_reacquire_their_leases(
    store, kernel, tmp_path, monkeypatch
):
    monkeypatch.setattr("kvraft.layers.flannel.daemon.LOST_LEASE_HOLD_S", 3600.0)
    async with running(store, kernel, make_settings(tmp_path, "-keep-subnet")):
        key = await own_key(store)
        await store.delete(PEER_KEY)  # the daemon sees this deletion before that of its own lease
        await wait_for_syncs(kernel)
        deleted = await store.delete(key)
        await store.wait(key, after_index=deleted.node.modified_index)
        await wait_for_syncs(kernel)
        assert kernel.state == [ROUTE]
        # A new lease applies immediately, and replaces the lost lease of the same host.
        await store.set(f"{SUBNETS}/10.5.3.0-24", PEER_LEASE)
        await until(lambda: kernel.state == [ROUTE.replace("10.5.2", "10.5.3")])


async def test_lease_is_renewed_before_expiry_but_reservation_is_not(store, tmp_path):
    await store.set(CONFIG, HOST_GW)
    args = ("-subnet-lease-renew-margin", "1")
    kernel = FakeKernel()
    async with running(store, kernel, make_settings(tmp_path, *args)):
        key = await own_key(store)
        mine = (await store.get(key)).node
        await store.set(key, str(mine.value))
        changed = await store.set(key, str(mine.value), ttl=60)
        renewed = await store.wait(key, after_index=changed.node.modified_index)
        assert (renewed.node.ttl, renewed.value) == (86_400, mine.value)
        changed = await store.set(key, '{"PublicIP":"192.168.77.1"}')
        reserved = await store.wait(key, after_index=changed.node.modified_index)
        assert (reserved.node.ttl, reserved.value) == (None, mine.value)
        await store.set(PEER_KEY, PEER_LEASE)
        await until(lambda: kernel.state == [ROUTE])
        await wait_for_syncs(kernel)
        assert (await store.get(key)).node == reserved.node


async def test_failed_renewal_is_retried(store, tmp_path, monkeypatch, caplog):
    write, failures = Leases.write, [OutcomeUnknown("no answer"), CompareFailed(101, "changed")]

    async def flaky(leases, lease, own):
        if failures:
            raise failures.pop(0)
        return await write(leases, lease, own)

    monkeypatch.setattr(Leases, "write", flaky)
    await store.set(CONFIG, HOST_GW)
    async with running(store, FakeKernel(), make_settings(tmp_path)) as daemon:
        key = await own_key(store)
        changed = await store.set(key, str((await store.get(key)).value), ttl=60)
        renewed = await store.wait(key, after_index=changed.node.modified_index)
        assert (renewed.action, renewed.node.ttl) == ("compareAndSwap", 86_400)
        await store.set(key, "by mistake")
        await until(daemon.done)
    assert "Error renewing lease (trying again in 1 min): no answer" in caplog.text
    assert "its lease was overwritten: its value is not a JSON object" in caplog.text


async def test_existing_device_is_recreated_only_if_incompatible(store, tmp_path, caplog):
    kernel = FakeKernel()
    await store.set(CONFIG, HOST_GW.replace('"host-gw"', '"vxlan", "Port": 4789'))
    existing = Tunnel("flannel.1", 1, 4790, False, "eth0", IPv4Address("192.168.77.1"), "0a:")
    kernel.tunnels["flannel.1"] = existing
    async with running(store, kernel, make_settings(tmp_path)):
        created = kernel.tunnels["flannel.1"]
        assert (created.port, len(created.mac)) == (4789, 17)
        assert kernel.addresses["flannel.1"][0].network.prefixlen == 32
    async with running(store, kernel, make_settings(tmp_path), seed=2):
        assert kernel.tunnels["flannel.1"] == created
    expected = "incompatable configuration: port: 4789 vs 4790; recreating device"
    assert caplog.text.count(expected) == 1


async def test_daemon_waits_for_valid_network_config(store, tmp_path, caplog):
    async def start():
        async with running(store, FakeKernel(), make_settings(tmp_path)):
            pass

    starting = asyncio.create_task(start())
    await until(lambda: "Key not found" in caplog.text)
    assert "written with the v3 API" in caplog.text
    await store.set(CONFIG, "not json")
    await until(lambda: "literal null" in caplog.text)
    await store.set(CONFIG, HOST_GW)
    await starting


@pytest.mark.parametrize(
    ("config", "args", "error", "text"),
    [
        ('{"Network": "10.5.0.0/16", "Backend": {"Type": "nope"}}', [], BackendError, "type: nope"),
        (HOST_GW, ["-public-ip", "1.2.3.4"], KernelError, "not supported by host-gw backend"),
        (
            HOST_GW.replace("{", '{"SubnetMin": "10.5.2.0", "SubnetMax": "10.5.2.0", ', 1),
            [],
            LeaseError,
            "failed to acquire lease: out of subnets",
        ),
    ],
)
async def test_invalid_setup_fails_startup_without_taking_a_lease(
    store, tmp_path, config, args, error, text
):
    await store.set(CONFIG, config)
    await store.set(PEER_KEY, PEER_LEASE)
    with pytest.raises(error, match=text):
        async with running(store, FakeKernel(), make_settings(tmp_path, *args)):
            pass
    assert len((await store.get(SUBNETS)).node.nodes) == 1


def subnet_files(directory):
    """The subnet files of all daemons."""
    return {path.read_text() for path in directory.glob("*.env")}


async def test_twenty_unprivileged_hosts_get_distinct_subnets(store, tmp_path, monkeypatch):
    """The alloc backend only acquires leases, so it does not need CAP_NET_ADMIN."""
    monkeypatch.undo()
    config = '{"Network": "10.5.0.0/16", "Backend": {"Type": "alloc"}}'
    daemons = []
    for number in range(1, 21):
        kernel = FakeKernel(number)
        kernel.net_admin = False
        args = make_settings(tmp_path, "-net-config", config, number=number)
        daemons.append(running(store, kernel, args, seed=number))
    await asyncio.gather(*(daemon.__aenter__() for daemon in daemons))
    assert (await store.get(CONFIG)).value == config
    assert len((await store.get(SUBNETS)).node.nodes) == 20
    for daemon in daemons:
        await daemon.__aexit__(None, None, None)
    assert len(subnet_files(tmp_path)) == 20


@pytest.mark.realetcd
async def test_etcd_works_as_the_store(tmp_path):
    """etcd's responses differ in many details, and keys expire by its own clock."""
    with Cluster(ETCD, 1, tmp_path) as cluster:
        cluster.start()
        async with Client(cluster.members[0].client_url) as store:
            kernel = FakeKernel()
            await store.set(CONFIG, HOST_GW)
            await store.set(PEER_KEY, PEER_LEASE, ttl=60)
            async with running(store, kernel, make_settings(tmp_path, "-keep-subnet")):
                assert kernel.state == [ROUTE]
                await store.set(PEER_KEY, PEER_LEASE, ttl=1)
                await until(lambda: kernel.state == [])
                key = await own_key(store)
                deleted = await store.delete(key)
                again = await store.wait(key, after_index=deleted.node.modified_index)
                assert (again.action, again.node.ttl) == ("create", 86_400)


async def test_repeated_watch_error_is_logged_once(store, kernel, tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    watch, errors = store.watch, iter(range(5))

    def fail_at_first(key, **options):
        if next(errors, None) is not None:
            raise ReadFailed("not now")
        return watch(key, **options)

    monkeypatch.setattr(store, "watch", fail_at_first)
    async with running(store, kernel, make_settings(tmp_path)):
        await until(lambda: kernel.state == [ROUTE])
    assert [line for line in caplog.messages if "the leases" in line] == [
        "cannot watch the leases (retrying): not now",
        "resumed watching the leases",
    ]


async def test_the_health_endpoint_reports_that_the_daemon_runs():
    (port,) = free_ports(1)
    runner = await health.serve(LOCALHOST, port)
    try:
        url = f"http://{LOCALHOST}:{port}"
        response = await asyncio.to_thread(call, url, "GET", "/healthz")
        assert (response.status, response.body) == (200, b"flanneld is running")
        assert (await asyncio.to_thread(call, url, "GET", "/")).status == 404
        with pytest.raises(CallerError, match="^-healthz-ip, -healthz-port: "):
            await health.serve(LOCALHOST, port)
    finally:
        await runner.cleanup()


def route(subnet, gateway="192.168.77.253", device="eth0", **more):
    return Route(IPv4Network(subnet), IPv4Address(gateway), device, **more)


def tunnel_entries(subnet, mac):
    gateway = IPv4Network(subnet).network_address
    return {
        route(subnet, gateway, "flannel.1", onlink=True),
        Neighbour(gateway, mac, "flannel.1"),
        FdbEntry(mac, IPv4Address("192.168.77.9"), "flannel.1"),
    }


@pytest.mark.parametrize("backend", ["host-gw", "vxlan"])
async def test_only_entries_that_a_daemon_could_have_created_are_removed(store, tmp_path, backend):
    ranged = HOST_GW.replace("{", '{"SubnetMin": "10.5.10.0", "SubnetMax": "10.5.99.0", ', 1)
    await store.set(CONFIG, ranged.replace("host-gw", backend))
    foreign = {
        route("10.5.200.0/24"),
        route("10.5.32.0/20"),
        route("10.5.20.0/24", device="eth1"),
        route("10.5.21.0/24", has_source=True),
    }
    stale = {route("10.5.22.0/24")}
    if backend == "vxlan":
        foreign |= stale | tunnel_entries("10.5.201.0/24", "0a:00:00:00:00:07")
        foreign |= {
            route("172.20.0.0/16", "10.5.11.0", "flannel.1", onlink=True),
            Neighbour(IPv4Address("10.5.23.7"), "0a:00:00:00:00:08", "flannel.1"),
        }
        stale = tunnel_entries("10.5.24.0/24", "0a:00:00:00:00:09")
    kernel = FakeKernel()
    kernel.installed = foreign | stale
    async with running(store, kernel, make_settings(tmp_path)):
        assert kernel.installed == foreign


async def test_route_of_a_reservation_outside_the_range_ends_with_it(store, kernel, tmp_path):
    await store.set(CONFIG, HOST_GW.replace("{", '{"SubnetMin": "10.5.10.0", ', 1))
    async with running(store, kernel, make_settings(tmp_path)):
        assert kernel.state == [ROUTE]
        await store.delete(PEER_KEY)
        await until(lambda: kernel.state == [])


async def test_routes_of_an_earlier_subnet_length_are_removed(store, kernel, tmp_path):
    options = make_settings(tmp_path)
    async with running(store, kernel, options):
        assert kernel.state == [ROUTE]
    await store.delete(PEER_KEY)
    await store.set(CONFIG, HOST_GW.replace("{", '{"SubnetLen": 20, ', 1))
    async with running(store, kernel, options):
        assert kernel.state == []


@pytest.mark.parametrize("backend", ["host-gw", "vxlan"])
async def test_lease_follows_a_new_address_and_keeps_its_subnet(store, tmp_path, backend):
    await store.set(CONFIG, HOST_GW.replace("host-gw", backend))
    kernel = FakeKernel()
    async with running(store, kernel, make_settings(tmp_path)) as daemon:
        before = (await store.get(await own_key(store))).node
        kernel.set_interfaces(interface("eth0", "192.168.77.50/24"))
        moved = await store.wait(before.key, after_index=before.modified_index)
        assert '"PublicIP":"192.168.77.50"' in moved.value
        await wait_for_syncs(kernel)
        assert len((await store.get(SUBNETS)).node.nodes) == 1
        assert not daemon.done()
    if backend == "vxlan":
        tunnel = kernel.tunnels["flannel.1"]
        assert (str(tunnel.local), tunnel.mac in moved.value) == ("192.168.77.50", True)


@pytest.mark.parametrize(
    ("args", "now", "logged"),
    [
        (["-iface", "192.168.77.1"], interface("eth0", "192.168.77.50/24"), "no longer has"),
        (["-public-ip", "192.168.77.1"], interface("eth0", "192.168.77.50/24"), "no longer has"),
        ([], interface("eth0", "169.254.1.1/16"), "eth0 no longer has the address 192.168.77.1"),
        ([], interface("eth1", "192.168.88.1/24"), "no longer has"),
        ([], interface("eth0", "192.168.77.1/24", mtu=1400), "fell from 1500 to 1400"),
    ],
)
async def test_interface_change_that_cannot_be_followed_is_logged_once(
    store, kernel, tmp_path, caplog, args, now, logged
):
    async with running(store, kernel, make_settings(tmp_path, *args)):
        kernel.set_interfaces(now)
        await until(lambda: logged in caplog.text)
        await wait_for_syncs(kernel)
        assert await own_key(store)
    assert caplog.text.count(logged) == 1


FIRST, BESIDE, NEW = "192.168.77.1/24", "192.168.77.9/24", "192.168.77.50/24"
OTHER, FLOATING, FAR = "172.20.0.5/24", "192.168.77.99/32", "192.168.88.1/24"


@pytest.mark.parametrize(
    ("grace_s", "history"),
    [  # the addresses in the kernel's order; * marks the one in use, and ! one that is missing
        (300, f"*{FIRST} {OTHER} | !{FIRST} {OTHER} | {OTHER} *{FIRST}"),
        (0, f"*{FIRST} {OTHER} | *{OTHER} | {OTHER} *{FIRST}"),
        (300, f"*{FIRST} {BESIDE} | *{BESIDE} | {BESIDE} *{FIRST}"),
        (300, f"*{FIRST} | *{FIRST} {OTHER} | *{OTHER} | {OTHER} *{FIRST}"),
        (300, f"*{FIRST} | *{FIRST} {FAR} | *{FAR} | {NEW} *{FAR} | *{NEW} | {NEW} *{FAR}"),
        (300, f"*{FIRST} {OTHER} | *{FIRST} {OTHER} {FAR} | {OTHER} *{FAR}"),
        (300, f"*{FIRST} {BESIDE} | *{BESIDE} | {BESIDE} {FLOATING} *{NEW}"),
        (300, f"*{FIRST} | *{FIRST} {FLOATING} | !{FIRST} {FLOATING} | {FLOATING} *{FAR}"),
        (300, f"*{FIRST} {BESIDE} | *{BESIDE} | *{BESIDE} {FLOATING}"),
    ],
)
async def test_choice_among_several_addresses(store, tmp_path, monkeypatch, grace_s, history):
    monkeypatch.setattr("kvraft.layers.flannel.address_monitor.FALLBACK_GRACE_S", grace_s)
    await store.set(CONFIG, HOST_GW.replace("host-gw", "vxlan"))
    kernel, options = FakeKernel(), make_settings(tmp_path)

    def change(step):
        present = [word.lstrip("*") for word in step.split() if word[0] != "!"]
        kernel.set_interfaces(interface("eth0", *present))

    first, *steps = history.split("|")
    change(first)
    async with running(store, kernel, options):
        key = await own_key(store)
        for step in steps:
            change(step)
            await wait_for_syncs(kernel)
            (marked,) = (word for word in step.split() if word[0] in "*!")
            address = marked[1:].partition("/")[0]
            assert f'"{address}"' in (await store.get(key)).node.value, step
            assert str(kernel.tunnels["flannel.1"].local) == address
            output = []
            status = await diagnostics.check(options, store, kernel, output.append)
            assert (status, f"names {address}" in output[0]) == ("!" in step,) * 2, output


@pytest.mark.parametrize(("args", "leases"), [([], 1), (["-iface", "172.20.0.5"], 2)])
async def test_restart_keeps_an_address_that_is_no_longer_first(store, tmp_path, args, leases):
    await store.set(CONFIG, HOST_GW)
    kernel = FakeKernel()
    async with running(store, kernel, make_settings(tmp_path)):
        kernel.set_interfaces(interface("eth0", OTHER, FIRST))
    async with running(store, kernel, make_settings(tmp_path, *args)):
        await wait_for_syncs(kernel)
        assert len((await store.get(SUBNETS)).node.nodes) == leases
        assert await own_key(store)


async def test_ignored_config_fields_are_named(store, tmp_path, caplog):
    await store.set(CONFIG, HOST_GW.replace('"}}', '", "MTU": 1300}, "EnableIPv6": true}'))
    async with running(store, FakeKernel(), make_settings(tmp_path)):
        assert [line for line in caplog.messages if "network config" in line] == [
            f"ignoring {name} in the network config: it is not supported"
            for name in ("Backend.MTU", "EnableIPv6")
        ]


async def test_cleanup_claims_what_a_daemon_without_a_device_holds(store, kernel, tmp_path):
    options, other = make_settings(tmp_path), FakeKernel()
    async with running(store, kernel, options):
        await diagnostics.clean_up(options, other, print, store)
        assert other.claimed == kernel.claimed != ""


@pytest.mark.parametrize(
    "custom",
    [
        '{"Network": "10.9.0.0/16"',
        '{"Network": "10.5.0.0/17"',
        '{"Network": "10.5.0.0/16", "SubnetLen": 26',
    ],
)
async def test_net_config_is_written_only_if_it_fits_the_subnet_file(
    store, tmp_path, caplog, custom
):
    async def join(net_config):
        async with running(store, FakeKernel(), make_settings(tmp_path, "-net-config", net_config)):
            key = await own_key(store)
        await store.delete("/coreos.com", recursive=True)
        return key

    custom += ', "Backend": {"Type": "host-gw"}}'
    key = await join(custom)
    assert await join(custom) == key
    joining = asyncio.create_task(join(HOST_GW))
    await until(lambda: "to renumber the hosts" in caplog.text)
    await store.create(CONFIG, custom)
    assert await joining == key


@pytest.mark.parametrize("lost", ["", "lease", "file and device", "lease, file and device"])
async def test_host_keeps_the_interface_of_another_routing_table(store, tmp_path, lost):
    class TwoTables(FakeKernel):
        async def default_devices(self):
            return ["eth1", "eth0"]

    await store.set(CONFIG, HOST_GW.replace("host-gw", "vxlan"))
    kernel, options = TwoTables(), make_settings(tmp_path)
    kernel.set_interfaces(interface("eth0", FIRST), interface("eth1", FAR))
    async with running(store, kernel, make_settings(tmp_path, "-iface", "eth0")):
        key = await own_key(store)
    if "lease" in lost:
        await store.delete(key)
    if "file" in lost:
        (tmp_path / "1.env").unlink()
        kernel.tunnels.clear()
    async with running(store, kernel, options, seed=2):
        if lost == "lease, file and device":
            assert kernel.tunnels["flannel.1"].parent == "eth1"
        else:
            assert (kernel.tunnels["flannel.1"].parent, await own_key(store)) == ("eth0", key)
        assert await diagnostics.check(options, store, kernel, print) == 0


async def test_lease_from_before_a_reboot_is_rewritten_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.layers.flannel.daemon.RENEW_RETRY_S", 3600.0)
    store = FakeKeys()
    await store.set(CONFIG, HOST_GW.replace("host-gw", "vxlan"))
    async with running(store, FakeKernel(), make_settings(tmp_path)):
        key, backup = await own_key(store), store.nodes.copy()
    async with running(store, FakeKernel(), make_settings(tmp_path), seed=2):
        current = store.tree(key).value
        assert current != backup[key].value
        # This event makes the daemon read its lease, as a Resync does.
        store.put("set", key, backup[key].value, None)
        store.nodes = backup
        await until(lambda: store.tree(key).value == current)


@pytest.mark.parametrize("method", ["get", "watch"])
async def test_rejected_credentials_are_reported(store, kernel, tmp_path, monkeypatch, method):
    def reject(key, **options):
        raise Unauthorized(110, "The request requires user authentication")

    daemon = Daemon(make_settings(tmp_path), store, kernel, random.Random(1))
    with monkeypatch.context() as patch:
        patch.setattr(store, method, reject)
        task = asyncio.create_task(daemon.run())
        await until(lambda: daemon.is_unauthorized)
    await until(daemon.ready.is_set)
    assert not daemon.is_unauthorized
    task.cancel()
    await asyncio.wait((task,))
