"""Real members, `kvraftctl` and the client library on networks with DNS or IPv6 faults."""

import subprocess
import sys

import pytest

from tests.support import network

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(bool(network.missing()), reason=f"no own network: {network.missing()}"),
    pytest.mark.timeout(300),
]

# Three new members with host names in their peer URLs.
CLUSTER_SCRIPT = """
import contextlib, tempfile
from pathlib import Path
from jepsen_like.cluster.members import KVRAFT, Member, wait_until
from tests.support import network

urls = [f"http://{host}:{network.PEER_PORT}" for host in network.HOSTS]
with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
    for number, url in enumerate(urls):
        ports = network.CLIENT_PORT, network.PEER_PORT
        member = Member(KVRAFT, f"m{number}", Path(directory), ports, network.address(number))
        member.listen_peer_url, member.peer_url = member.peer_url, url
        member.initial_cluster = ",".join(f"m{n}={each}" for n, each in enumerate(urls))
        member.start()
        stack.callback(member.kill)
    put = lambda: member.call("PUT", "/v2/keys/first", {"value": "1"}, 1).status in (200, 201)
    wait_until("the first write", put, 240)
    print("written")
"""

# One etcd-like server at the first host, for clients that connect by host name.
CLIENT_SCRIPT = """
import subprocess, sys, tempfile
from pathlib import Path
from jepsen_like.cluster.members import KVRAFT, Member
from kvraft import SyncClient
from tests.support import network

url = f"http://{network.HOSTS[0]}:{network.CLIENT_PORT}"
with tempfile.TemporaryDirectory() as directory:
    ports = network.CLIENT_PORT, network.PEER_PORT
    member = Member(KVRAFT, "m0", Path(directory), ports, network.address(0))
    member.start()
    try:
        member.wait_ready(120)
        ctl = [sys.executable, "-m", "kvraft_cli.main", "--no-sync", "--endpoint", url]
        patient = [*ctl, "--timeout", "60s", "--total-timeout", "60s"]
        subprocess.run([*patient, "set", "/a", "by ctl"], check=True)
        with SyncClient([url], timeout_s=60, connect_timeout_s=30) as client:
            print(client.get("/a").value)
        backup = [sys.executable, "-m", "kvraft", "backup", "--endpoint", url]
        subprocess.run([*backup, "--out", str(Path(directory) / "copy")], check=True)
    finally:
        member.kill()
"""


def run(kind, *words):
    done = subprocess.run(
        network.command(kind, [sys.executable, *words]), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("kind", ["ipv6-dropped", "dead-name-server"])
def test_new_cluster_accepts_a_write_despite_network_faults(kind):
    assert run(kind, "-c", CLUSTER_SCRIPT) == "written\n"


def test_clients_reach_a_host_whose_first_address_is_unresponsive():
    assert "by ctl\nby ctl\n" in run("ipv6-dropped", "-c", CLIENT_SCRIPT)


def test_srv_lookup_uses_search_domains():
    """As for a Kubernetes service, `etcd` expands to `etcd.example.test`."""
    script = (
        "import asyncio; from kvraft.server.bootstrap.srv import srv_cluster;"
        "print(asyncio.run(srv_cluster('etcd', 'here', ['http://m1.example.test:2380'])))"
    )
    found = run("kubernetes", "-c", script)
    assert "here=http://m1.example.test:2380" in found
    assert found.count("=http://") == 3
