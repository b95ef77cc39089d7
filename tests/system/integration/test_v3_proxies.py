"""etcdctl through proxy and observer processes, with client certificates, auth and a failover."""

import os
import subprocess
from contextlib import ExitStack

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Proxy, wait_until
from tests.server.transport.authority import Authority

pytestmark = [pytest.mark.slow, pytest.mark.etcdctl]


def secure(server, ca):
    """Require client certificates. The server's own certificate names the user `root`."""
    files = ca.issue(server.name, common_name="root")
    server.client_url = server.client_url.replace("http:", "https:")
    server.context = ca.context(files)
    server.extra_flags += ("--enable-v3", "--client-cert-auth")
    for side in ("", "peer-") if isinstance(server, Proxy) else ("",):
        server.extra_flags += (
            f"--{side}cert-file={files.cert_file}",
            f"--{side}key-file={files.key_file}",
            f"--{side}trusted-ca-file={ca.file}",
        )


class Etcdctl:
    def __init__(self, server, files, exits):
        self._exits = exits
        self._command = (
            *("etcdctl", f"--endpoints={server.client_url}", "--command-timeout=60s"),
            *("--dial-timeout=60s", f"--cacert={files.trusted_ca_file}"),
            *(f"--cert={files.cert_file}", f"--key={files.key_file}"),
        )

    def start(self, line):
        process = subprocess.Popen(
            [*self._command, *line.split()],
            env={"PATH": os.environ["PATH"], "ETCDCTL_API": "3"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._exits.enter_context(process)
        self._exits.callback(process.kill)
        return process

    def __call__(self, line, text=""):
        return self.start(line).communicate(text, 120)[0]


def read_until(process, wanted):
    assert any(wanted in line for line in process.stdout), (
        f"etcdctl exited without printing {wanted}"
    )


@pytest.mark.parametrize("mode", ["on", "observe"])
def test_etcdctl_keeps_its_own_identity_and_survives_a_failover(mode, tmp_path):
    ca = Authority(tmp_path)
    with Cluster(KVRAFT, 3, tmp_path) as cluster, ExitStack() as exits:
        proxy = Proxy(tmp_path, cluster.members[0].initial_cluster, f"--proxy={mode}")
        for server in (*cluster.members, proxy):
            secure(server, ca)
        cluster.start()
        proxy.start()
        exits.callback(proxy.kill)
        ctl = Etcdctl(proxy, ca.issue("client", common_name="nobody"), exits)
        wait_until("the proxy is healthy", lambda: proxy.call("GET", "/health").status == 200)
        for line in ("user add root:secret", "user grant-role root root", "auth enable"):
            assert "Error" not in ctl(line)
        root = Etcdctl(cluster.members[0], ca.issue("root", common_name="root"), exits)
        assert root("put k first") == "OK\n"
        for line in ("put k stolen", "get k", "user list"):
            assert "user name is empty" in ctl(line)

        user = "--user=root:secret"
        assert ctl(f"{user} get k") == "k\nfirst\n"
        assert "SUCCESS" in ctl(f"{user} txn", 'value("k") = "first"\n\nput k second\n\n\n')
        assert ctl(f"{user} lock name echo locked") == "locked\n"
        read_until(ctl.start(f"{user} elect office me"), "me")
        watch = ctl.start(f"{user} watch k --rev=1")
        renewals = ctl.start(f"{user} lease keep-alive {ctl(f'{user} lease grant 15').split()[1]}")
        read_until(watch, "second")
        read_until(renewals, "keepalived")

        used = proxy.call("GET", "/v2/config/local/proxy").body["endpoints"][0]
        next(member for member in cluster.members if member.client_url == used).kill()
        wait_until("a write succeeds", lambda: ctl(f"{user} put k third") == "OK\n")
        read_until(watch, "third")
        read_until(renewals, "keepalived")
        assert "Traceback" not in proxy.log_file.read_text()
