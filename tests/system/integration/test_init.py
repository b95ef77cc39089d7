"""Other programs accept the files of `kvraft init`, for IPv4, IPv6 and host names."""

import re
import shutil
import socket
import ssl
import subprocess

import grpc
import pytest

from jepsen_like.cluster.members import KVRAFT, Member, free_ports, wait_until
from kvraft.tools.init.main import main as init

pytestmark = [pytest.mark.unix, pytest.mark.timeout(300)]

HOSTS = {"a": "127.0.0.1", "b": "[::1]", "c": "localhost"}


class Configured(Member):
    """A member that has only the settings of its `kvraft.env`."""

    def arguments(self):
        return [*self.command, "--data-dir", str(self.data_dir), *self.extra_flags]


@pytest.fixture
def site(tmp_path):
    directory = tmp_path / "cluster"
    assert init([str(directory), *map("=".join, HOSTS.items()), "--enable-v3"]) == 0
    return directory


@pytest.fixture
def members(site, tmp_path):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6 here")
    context = ssl.create_default_context(cafile=site / "admin/ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain(site / "admin/client.pem", site / "admin/client.key")
    made = [
        Configured(KVRAFT, name, tmp_path, tuple(free_ports(2)), host)
        for name, host in HOSTS.items()
    ]
    for member in made:
        text = (site / member.name / "kvraft.env").read_text()
        text = text.replace("/etc/kvraft", str(site / member.name))
        for other in made:
            for usual, port in zip((2379, 2380), other.ports, strict=True):
                text = text.replace(f"{other.host}:{usual}", f"{other.host}:{port}")
        member.environment = dict(re.findall(r"^(ETCD_\w+)=(.*)", text, re.MULTILINE))
        member.environment["ETCD_ELECTION_TIMEOUT"] = "3000"  # no elections on a busy machine
        member.client_url = member.environment["ETCD_ADVERTISE_CLIENT_URLS"]
        member.context = context
        member.start()
    try:
        for member in made:
            member.wait_ready()
        yield made
    finally:
        for member in made:
            if member.process is not None:
                member.kill()


@pytest.mark.etcdctl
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
