"""The example docs/examples/tickets.py, in real processes and with the steps of its guide."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

import kvraft
from jepsen_like.cluster.members import free_ports, wait_until
from tests.docs.runner import ROOT
from tests.server.transport.authority import Authority

TIMEOUT_S = 120  # on a busy machine


class Service:
    """The processes of the example, and a client that retries as the example intends."""

    def __init__(self, directory, stack):
        self._directory, self._stack = directory, stack
        self.members = Authority(directory, "members-ca")
        self.client_tls = self.members.context(Authority(directory, "clients-ca").issue("client"))
        self.member_tls = self.members.context(self.members.issue("operator"))
        self.ports = {name: free_ports(3) for name in "abcd"}
        self.processes = {}
        for name in self.ports:
            files = self.members.issue(name)
            (directory / files.cert_file).rename(directory / f"{name}.pem")
            (directory / files.key_file).rename(directory / f"{name}.key")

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
            (f"{service_url}/tickets", service.members.context()),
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
