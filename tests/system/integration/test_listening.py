"""kvraft listens on host names, wildcards and IPv6 zones, on a machine without `::1`."""

from pathlib import Path
from typing import Final

import pytest

from tests.system.integration import ipv4_only

pytestmark = [
    pytest.mark.timeout(180),
    pytest.mark.skipif(bool(ipv4_only.missing()), reason=ipv4_only.missing() or "it can be tried"),
]

# Starts `python -m WORDS` and waits until all of the URLs before "--" respond.
SERVE: Final = """
import subprocess, sys, time, urllib.request
at = sys.argv.index("--")
program = subprocess.Popen([sys.executable, "-m", *sys.argv[at + 1:]])
for url in sys.argv[1:at]:
    while True:
        assert program.poll() is None, "the process exited"
        try:
            urllib.request.urlopen(url, timeout=10).read()
            break
        except OSError:
            time.sleep(0.05)
program.terminate()
program.wait()
"""
EMBED: Final = """
import asyncio, kvraft, urllib.request
async def main():
    for url in ("http://localhost:0", "http://localhost:2379", "http://[::]:0"):
        async with kvraft.Node(client_url=url) as node:
            await asyncio.to_thread(urllib.request.urlopen, node.client_url + "/version")
    urls = [f"http://localhost:{port}" for port in (1, 2, 3)]
    async with kvraft.Cluster(3, peer_sockets=True, peer_urls=urls) as cluster:
        await cluster.leader().set("/a", "1")
asyncio.run(main())
"""
# A link-local address stays tentative until the kernel has checked that no other host has it.
IN_A_ZONE: Final = """
import asyncio, kvraft, subprocess
def ip(words):
    return subprocess.run(["ip", *words.split()], check=True, capture_output=True, text=True).stdout
async def main():
    ip("link add eth0 type veth peer name eth1")
    ip("link set eth0 up")
    ip("link set eth1 up")
    while not (found := ip("-6 -o addr show dev eth0 scope link -tentative").split()):
        await asyncio.sleep(0.05)
    host = found[found.index("inet6") + 1].partition("/")[0]
    async with kvraft.Node(client_url=f"http://[{host}%25eth0]:0") as node:
        port = int(node.client_url.rpartition(":")[2])
        assert node.client_url == f"http://[{host}%25eth0]:{port}"
        reader, writer = await asyncio.open_connection(f"{host}%eth0", port)
        writer.write(f"GET /version HTTP/1.1\\r\\nHost: [{host}]:{port}\\r\\n\\r\\n".encode())
        assert b"200 OK" in await reader.readline()
        writer.close()
asyncio.run(main())
"""


@pytest.mark.parametrize("host", ["", "0.0.0.0", "[::]"])
def test_member_listens_on_a_wildcard_address(host: str, tmp_path: Path) -> None:
    listen = ("--listen-client-urls", f"http://{host}:2379")
    advertise = ("--advertise-client-urls", "http://127.0.0.1:2379")
    words = ("kvraft", "--data-dir", str(tmp_path / "d"), *listen, *advertise)
    ipv4_only.run_there(tmp_path, SERVE, "http://127.0.0.1:2379/version", "--", *words)


def test_member_listens_on_its_default_urls(tmp_path: Path) -> None:
    urls = [f"http://127.0.0.1:{port}/version" for port in (2379, 4001, 2380, 7001)]
    ipv4_only.run_there(tmp_path, SERVE, *urls, "--", "kvraft", "--data-dir", str(tmp_path / "d"))


def test_discovery_service_listens_on_localhost(tmp_path: Path) -> None:
    words = ("kvraft.server.discovery", "--addr", "localhost:8087", "--embedded", f"{tmp_path}/d")
    ipv4_only.run_there(tmp_path, SERVE, "http://127.0.0.1:8087/health", "--", *words)


def test_embedded_members_listen_on_localhost_and_wildcards(tmp_path: Path) -> None:
    ipv4_only.run_there(tmp_path, EMBED)


def test_member_listens_on_a_link_local_address_with_a_zone(tmp_path: Path) -> None:
    ipv4_only.run_there(tmp_path, IN_A_ZONE)


def test_member_listens_on_the_addresses_of_etcd_0_4_flags(tmp_path: Path) -> None:
    old = ("--addr", "127.0.0.1:4001", "--peer-addr", "127.0.0.1:7001")
    first = ("--initial-cluster", "default=http://127.0.0.1:7001")
    words = ("kvraft", "--data-dir", str(tmp_path / "d"), *old, *first)
    urls = ("http://127.0.0.1:4001/version", "http://127.0.0.1:7001/version")
    ipv4_only.run_there(tmp_path, SERVE, *urls, "--", *words)


def test_check_accepts_the_default_urls(tmp_path: Path) -> None:
    check = "import sys; from kvraft.main import main; main(sys.argv[1:])"
    found = ipv4_only.run_there(tmp_path, check, "--check", "--data-dir", str(tmp_path / "d"))
    assert "Can listen on http://localhost:2379" in found
    assert "Can listen on http://localhost:2380" in found
