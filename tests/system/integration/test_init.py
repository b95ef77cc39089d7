"""Other programs accept the files of `kvraft init`, for IPv4, IPv6 and host names."""

import shutil
import subprocess

import grpc
import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.tools.init.main import main as init
from tests.support.sockets import needs_ipv6
from tests.system.integration.init_site import running_site

pytestmark = [pytest.mark.unix, pytest.mark.timeout(300)]

HOSTS = {"a": "127.0.0.1", "b": "[::1]", "c": "localhost"}


@pytest.fixture
def site(tmp_path):
    directory = tmp_path / "cluster"
    assert init([str(directory), *map("=".join, HOSTS.items()), "--enable-v3"]) == 0
    return directory


@pytest.fixture
def members(site, tmp_path):
    with running_site(site, HOSTS, tmp_path) as made:
        yield made


@pytest.mark.etcdctl
@needs_ipv6
def test_clients_accept_each_member_and_a_member_joins_again(site, members):
    ca, key, cert = (site / "admin" / name for name in ("ca.pem", "client.key", "client.pem"))
    tls = ["--cacert", ca, "--cert", cert, "--key", key]
    credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in (ca, key, cert)))
    etcdctl = ["etcdctl", *tls, "--dial-timeout=60s", "--command-timeout=60s", "--endpoints"]
    for member in members:
        url = member.client_url
        curl = ["curl", "-sSfg", "--noproxy", "*", *tls, f"{url}/version"]
        assert b"etcdserver" in subprocess.check_output(curl)
        assert subprocess.check_output([*etcdctl, url, "put", member.name, "1"]) == b"OK\n"
        address, options = url.removeprefix("https://"), [("grpc.enable_http_proxy", 0)]
        with grpc.secure_channel(address, credentials, options) as channel:
            assert channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", 60)

    first, _, last = members
    assert first.call("PUT", "/v2/keys/a", {"value": "1"}, 60).status == 201
    last.kill()
    shutil.rmtree(last.data_dir)
    last.extra_flags = ("--join", ",".join(member.client_url for member in members))
    last.start()
    last.wait_ready()
    wait_until("it has the key", lambda: last.call("GET", "/v2/keys/a").status == 200)


def test_promtool_accepts_the_configuration_and_its_rules(site):
    if not shutil.which("promtool"):
        pytest.skip("no promtool here (Debian: prometheus)")
    command = ["promtool", "check", "config", site / "prometheus/prometheus.yml"]
    assert "SUCCESS: 1 rule files found" in subprocess.check_output(command, cwd="/", text=True)
