"""The example docs/examples/tickets.py, in real processes and with the steps of its guide."""

import json
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

import kvraft
from jepsen_like.cluster.members import free_ports, wait_until
from tests.docs.runner import ROOT, block_with

TIMEOUT_S = 120  # on a busy machine


class Service:
    """The processes of the example, and a client that retries as the example intends."""

    def __init__(self, directory, stack):
        self._directory, self._stack = directory, stack
        (directory / "certs.sh").write_text(block_with("tls.md", "new_ca() {"))
        certify, _ = block_with("guide/embedding.md", ". ./certs.sh").split("\n\n")
        subprocess.run(["sh", "-ec", certify], cwd=directory, check=True)
        self.client_tls, self.member_tls = self.context("client"), self.context("a")
        self.ports = {name: free_ports(3) for name in "abcd"}
        self.processes = {}

    def context(self, name=None):
        """Trust the members, and present the certificate of `name`, if there is one."""
        context = ssl.create_default_context(cafile=self._directory / "members-ca.pem")
        if name:
            context.load_cert_chain(*(self._directory / f"{name}.{end}" for end in ("pem", "key")))
        return context

    def urls(self, name):
        """The service URL, the client URL and the peer URL."""
        return [f"https://127.0.0.1:{port}" for port in self.ports[name]]

    def start(self, name, *flags):
        command = [sys.executable, ROOT / "docs/examples/tickets.py", name]
        command += [*map(str, self.ports[name]), *flags]
        process = self._stack.enter_context(subprocess.Popen(command, cwd=self._directory))
        self._stack.callback(process.kill)
        self.processes[name] = process

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def call(self, name, method, path):
        def attempt():
            assert self.processes[name].poll() is None, f"{name} has exited"
            return fetch(self.urls(name)[0] + path, self.client_tls, method)

        return json.loads(wait_until(f"{method} {path} at {name}", attempt, TIMEOUT_S))

    def leader(self, name):
        with kvraft.SyncClient(self.urls(name)[1], tls=self.member_tls, timeout_s=TIMEOUT_S) as api:
            return wait_until("a leader", api.leader, TIMEOUT_S).name


def fetch(url, tls, method="GET"):
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    )
    try:
        with opener.open(urllib.request.Request(url, method=method), timeout=TIMEOUT_S) as response:
            return response.read()
    except urllib.error.HTTPError as error:
        error.close()
        raise


@pytest.mark.timeout(600)
def test_service_survives_a_leader_kill_a_new_member_and_a_loss_of_quorum(tmp_path):
    with ExitStack() as stack:
        service = Service(tmp_path, stack)
        peers = ",".join(f"{name}={service.urls(name)[2]}" for name in "abc")
        for name in "abc":
            service.start(name, "--initial-cluster", peers)
        for name in "abc":
            assert service.call(name, "PUT", "/tickets/alice") == 1

        service_url, client_url, peer_url = service.urls("a")
        for url, tls in (
            (f"{service_url}/tickets", service.context()),
            (f"{client_url}/version", service.client_tls),
            (f"{peer_url}/version", service.client_tls),
        ):
            with pytest.raises(OSError) as rejected:  # noqa: PT011 - an alert or a reset
                fetch(url, tls)
            assert not isinstance(rejected.value, urllib.error.HTTPError)

        for url in (client_url, peer_url):
            assert b"etcdserver" in fetch(f"{url}/version", service.member_tls)

        leader = service.leader("a")
        survivor = next(name for name in "abc" if name != leader)
        service.kill(leader)
        assert service.call(survivor, "PUT", "/tickets/bob") == 2

        service.start(leader, "--initial-cluster", peers)
        assert service.call(leader, "GET", "/tickets") == {"alice": 1, "bob": 2}
        service.start("d", "--join", service.urls(survivor)[1])
        assert service.call("d", "PUT", "/tickets/carol") == 3
        for name in "abcd":
            assert service.call(name, "GET", "/tickets") == {"alice": 1, "bob": 2, "carol": 3}

        service.kill("a")
        service.kill("b")
        with pytest.raises(urllib.error.HTTPError, match="503"):
            fetch(f"{service.urls('c')[0]}/tickets/dave", service.client_tls, "PUT")
        service.start("a", "--initial-cluster", peers)
        assert service.call("c", "PUT", "/tickets/dave") == 4
