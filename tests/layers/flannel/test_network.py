"""Real networks with all backends at once. The hosts are network namespaces."""

import contextlib
import json
import socket
import subprocess
import sys
from importlib.util import find_spec
from itertools import permutations
from typing import Final, NamedTuple

import pytest

from jepsen_like.cluster import probes
from jepsen_like.cluster.members import wait_until
from jepsen_like.cluster.namespaces import Namespaces, socket_in
from kvraft.embedded.sync import SyncNode
from kvraft.layers.flannel.subnet_file import SubnetFile, parse_subnet_file, read_subnet_file

MISSING: Final = probes.missing("namespaces", "iptables") or (
    "" if find_spec("pyroute2") else "there is no pyroute2 (pip install pyroute2)"
)
pytestmark = [pytest.mark.ci, pytest.mark.skipif(bool(MISSING), reason=MISSING)]

HOSTS: Final = range(3)
CONTAINERS: Final = 10  # a container's number is its host's number plus this offset
BACKENDS: Final = ("udp", "vxlan", "host-gw")
PORT: Final = 7000
START_S: Final = 90.0  # for three interpreters on a busy machine
HEADERS_BYTES: Final = 28  # of IPv4 and UDP
IP_MTU_DISCOVER: Final = 10
IP_PMTUDISC_DO: Final = 2


def ip(namespace, *commands):
    batch = "\n".join([*commands, ""])
    subprocess.run(["ip", "-n", namespace, "-batch", "-"], input=batch, text=True, check=True)


class Network(NamedTuple):
    """The hosts, their store, and for each network a socket in the container on each host."""

    hosts: Namespaces
    store: SyncNode
    subnet_files: dict[tuple[str, int], SubnetFile]
    sockets: dict[tuple[str, int], socket.socket]


def second_octet(backend):
    return 61 + BACKENDS.index(backend)


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    directory = tmp_path_factory.mktemp("flannel")
    with (
        Namespaces() as hosts,
        SyncNode(client_url=f"http://{hosts.client_host}:0") as store,
        contextlib.ExitStack() as stack,
    ):
        for backend in BACKENDS:
            config = {"Network": f"10.{second_octet(backend)}.0.0/16", "Backend": {"Type": backend}}
            store.set(f"/{backend}/config", json.dumps(config))
        for number in HOSTS:
            daemons = start_host(hosts, number, str(store.client_url), directory)
            stack.enter_context(daemons)  # waits
            stack.callback(daemons.kill)
        subnet_files = {}
        for backend in BACKENDS:
            for number in HOSTS:
                path = str(directory / f"{backend}-{number}")
                found = wait_until(path, lambda path=path: read_subnet_file(path), START_S)
                subnet_files[backend, number] = found
                add_container(hosts, backend, number, found)
        sockets = {
            (backend, number): socket_in(
                hosts.namespace(CONTAINERS + number), str(found.subnet[2]), port=PORT
            )
            for (backend, number), found in subnet_files.items()
        }
        yield Network(hosts, store, subnet_files, sockets)
        for each in sockets.values():
            each.close()


def start_host(hosts, number, url, directory):
    """Start a host with a daemon for each backend, and a container without a network."""
    for member in (number, CONTAINERS + number):
        hosts.add(member, 1)
    ip(hosts.namespace(CONTAINERS + number), "link del eth0")
    lines = [
        f"-etcd-endpoints {url} -etcd-prefix /{backend} -iface eth0 "
        f"-subnet-file {directory}/{backend}-{number}\n"
        for backend in BACKENDS
    ]
    command = [*hosts.prefix(number), sys.executable, "-m", "tests.layers.flannel.daemons"]
    forward = "echo 1 > /proc/sys/net/ipv4/ip_forward"
    subprocess.run([*hosts.prefix(number), "sh", "-c", forward], check=True)
    with (directory / f"log-{number}").open("wb") as log:
        daemons = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
    daemons.stdin.write("".join(lines).encode())
    daemons.stdin.close()
    return daemons


def add_container(hosts, backend, number, found):
    """Connect the host's container to this network, as a container runtime would."""
    container, name = hosts.namespace(CONTAINERS + number), f"c{second_octet(backend)}"
    bridge = f"{found.subnet[1]}/{found.subnet.prefixlen}"
    ip(
        hosts.namespace(number),
        f"link add {name} type veth peer name {name} netns {container}",
        f"addr add {bridge} dev {name}",
        f"link set {name} up",
    )
    ip(
        container,
        f"addr add {found.subnet[2]}/{found.subnet.prefixlen} dev {name}",
        f"link set {name} mtu {found.mtu} up",
        f"route add {found.network} via {found.subnet[1]}",
    )


def arrives(sender, receiver, size):
    """Whether a packet of this size arrives without being fragmented.

    Earlier packets at the receiver do not count.
    """
    sender.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DO)
    receiver.settimeout(0.3)
    sender.sendto(bytes(size - HEADERS_BYTES), receiver.getsockname())
    try:
        data, source = receiver.recvfrom(1 << 16)
        return (len(data), source) == (size - HEADERS_BYTES, sender.getsockname())
    except TimeoutError:
        return False


@pytest.mark.parametrize("backend", BACKENDS)
def test_containers_reach_each_other_with_packets_of_full_size(network, backend):
    for one, other in permutations(HOSTS, 2):
        sender, receiver = network.sockets[backend, one], network.sockets[backend, other]
        mtu = network.subnet_files[backend, one].mtu
        assert mtu == {"udp": 1472, "vxlan": 1450, "host-gw": 1500}[backend]
        wait_until(f"{one} reaches {other}", lambda s=sender, r=receiver, m=mtu: arrives(s, r, m))
        with pytest.raises(OSError, match="Message too long"):
            arrives(sender, receiver, mtu + 1)


def test_expired_lease_removes_its_kernel_entries(network):
    mac, host = "0a:00:00:00:00:77", network.hosts.host(99)
    data = {"PublicIP": host, "BackendType": "vxlan", "BackendData": {"VtepMAC": mac}}

    def entries():
        shown = ("ip route", "ip neighbour show dev flannel.1", "bridge fdb show dev flannel.1")
        command = [*network.hosts.prefix(0), "sh", "-c", "; ".join(shown)]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    network.store.set("/vxlan/subnets/10.62.0.0-24", json.dumps(data), ttl=60)
    expected = (
        "10.62.0.0/24 via 10.62.0.0 dev flannel.1 onlink",
        f"10.62.0.0 lladdr {mac} PERMANENT",
        f"{mac} dst {host} self permanent",
    )
    wait_until("the entries exist", lambda: all(line in entries() for line in expected))
    network.store.set("/vxlan/subnets/10.62.0.0-24", json.dumps(data), ttl=1)
    wait_until(
        "the entries are removed", lambda: not any(word in entries() for word in ("10.62.0.0", mac))
    )


def test_entries_of_the_operator_survive_repairs(network):
    foreign = (
        f"route add 10.62.192.0/20 via {network.hosts.host(98)} dev eth0",
        f"route add 10.63.0.0/20 via {network.hosts.host(98)} dev eth0",
        f"route add 10.63.255.0/24 via {network.hosts.host(98)} dev eth0 metric 50",
        "route add 172.29.0.0/16 via 10.62.9.7 dev flannel.1 onlink",
        "neighbour add 10.62.9.7 lladdr 0a:00:00:00:00:66 dev flannel.1 nud permanent",
        "addr add 172.28.0.1/32 dev flannel.1",
    )

    def shown():
        command = [*network.hosts.prefix(0), "sh", "-c", "ip route; ip neighbour; ip addr"]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    ip(network.hosts.namespace(0), *foreign)
    for backend in ("vxlan", "host-gw"):  # a lease that comes and goes proves two full passes
        subnet = f"10.{second_octet(backend)}.0.0"
        data = {"PublicIP": network.hosts.host(99), "BackendType": backend}
        data["BackendData"] = {"VtepMAC": "0a:00:00:00:00:77"}
        network.store.set(f"/{backend}/subnets/{subnet}-24", json.dumps(data))
        wait_until("the route exists", lambda subnet=subnet: f"{subnet}/24" in shown())
        network.store.delete(f"/{backend}/subnets/{subnet}-24")
        wait_until("the route is removed", lambda subnet=subnet: f"{subnet}/24" not in shown())
    assert [line for line in foreign if line.split()[2] not in shown()] == []
    assert "0a:00:00:00:00:66" in shown()
    ip(network.hosts.namespace(0), *(line.replace(" add ", " del ") for line in foreign))


SET_UP: Final = """
import asyncio, subprocess, sys
from ipaddress import IPv4Address, IPv4Interface
from kvraft.layers.flannel.kernel import Kernel
from kvraft.layers.flannel.routes import Tunnel

async def main():
    async with Kernel() as kernel:
        here = IPv4Address(sys.argv[1])
        await kernel.make_tunnel(Tunnel("flannel.1", 1, 0, False, "eth0", here))
        # Removing an address in the same network also removes the device's address and routes.
        for length, others, route in ((32, "10.9.9.9/24", "flannel.1"), (16, "10.5.9.9/16", "")):
            own = IPv4Interface(f"10.5.1.0/{length}")
            batch = ["addr flush dev flannel.1", f"addr add {others} dev flannel.1"]
            batch += [f"addr add {own} dev flannel.1", "link set flannel.1 up"]
            batch += ["route add 10.7.2.0/24 via 10.7.2.0 dev flannel.1 onlink"]
            subprocess.run(["ip", "-batch", "-"], input="\\n".join(batch), text=True, check=True)
            await kernel.set_up("flannel.1", own, 1400)
            found = {each.name: each.addresses for each in await kernel.interfaces()}
            assert found["flannel.1"] == (own,), found
            assert await kernel.device_to(IPv4Address("10.7.2.1")) == route

asyncio.run(main())
"""


def test_set_up_removes_foreign_addresses_and_keeps_routes():
    with Namespaces() as hosts:
        hosts.add(0, 1)
        command = [*hosts.prefix(0), sys.executable, "-c", SET_UP, hosts.host(0)]
        subprocess.run(command, check=True)


RULES: Final = """
import asyncio, subprocess
from ipaddress import IPv4Network
from kvraft.layers.flannel.iptables import ensure, exempt, remove, rule_sets

async def main():
    sets = rule_sets(IPv4Network("10.5.0.0/16"), IPv4Network("10.5.5.0/24"), True)
    for rules in sets:
        assert [await ensure(rules), await ensure(rules)] == [True, False]
    for other in (
        "-A POSTROUTING -s 10.5.5.2 -j SNAT --to 192.168.77.200",
        "-I POSTROUTING -s 10.5.5.0/24 ! -o docker0 -j MASQUERADE",
    ):
        subprocess.run(["iptables", "-t", "nat", *other.split()], check=True)
        assert [await ensure(rules), await ensure(rules)] == [True, False]
    for senders in ([IPv4Network("192.168.77.2")], []):
        assert [await exempt(rules.network, senders) for _ in range(2)] == [True, False]
    assert [await remove(rules) for rules in sets] == [2, 4]

asyncio.run(main())
"""


def test_rules_are_recognized_in_real_iptables_output():
    with Namespaces() as hosts:
        hosts.add(0, 1)
        subprocess.run([*hosts.prefix(0), sys.executable, "-c", RULES], check=True)


STATUS_AND_CLEANUP: Final = """
import asyncio, sys
from kvraft.layers.flannel import main, settings
for order in ("-status", "-cleanup"):
    assert asyncio.run(main.run_action(settings.parse([*sys.argv[1:], order], {}))) == 0
"""


def test_status_shows_the_network_and_cleanup_removes_host_state(network, tmp_path):
    """Runs the real command: `-status` shows the network, and `-cleanup` leaves nothing behind."""
    hosts, number, file = network.hosts, 5, tmp_path / "subnet.env"
    hosts.add(number, 1)
    url = str(network.store.client_url)
    args = ["-etcd-endpoints", url, "-etcd-prefix", "vxlan", "-iface", "eth0"]
    args += ["-subnet-file", str(file), "-ip-masq"]

    def shown(*args):
        done = subprocess.run([*hosts.prefix(number), *args], stdout=subprocess.PIPE, check=True)
        return done.stdout.decode().splitlines()

    def rules():
        return shown("iptables", "-t", "nat", "-S", "POSTROUTING")

    def routes():
        return [line for line in shown("ip", "route") if "dev flannel.1 onlink" in line]

    command = [*hosts.prefix(number), sys.executable, "-m", "kvraft.layers.flannel.main", *args]
    daemon = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    try:
        wait_until(
            "the rules and routes exist", lambda: len(rules()) == 5 and len(routes()) == 3, START_S
        )
        subnet = parse_subnet_file(file.read_text()).subnet
        assert rules()[1:] == [
            "-A POSTROUTING -s 10.62.0.0/16 -d 10.62.0.0/16 -j RETURN",
            "-A POSTROUTING -s 10.62.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE",
            f"-A POSTROUTING ! -s 10.62.0.0/16 -d {subnet} -j RETURN",
            "-A POSTROUTING ! -s 10.62.0.0/16 -d 10.62.0.0/16 -j MASQUERADE",
        ]
        daemon.terminate()
        _, log = daemon.communicate()
        assert (daemon.returncode, "Exiting cleanly..." in log) == (0, True)
    finally:
        daemon.kill()
        daemon.wait()
    output = shown(sys.executable, "-c", STATUS_AND_CLEANUP, *args)
    assert [line.endswith("  ok") for line in output[1:5]].count(True) == 3
    assert "removed flannel.1" in output
    assert len(rules()) == 1
    assert not file.exists()
    assert "flannel" not in "".join(shown("ip", "link"))
