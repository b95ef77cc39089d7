"""A real kube-apiserver that stores its objects in a cluster."""

import json
import ssl
import urllib.request
from collections.abc import Generator
from functools import partial
from pathlib import Path
from typing import Any, Final

import trustme

from jepsen_like.cluster.members import LOCALHOST, Cluster, Response, call, free_ports, wait_until
from tests.system.v3_clients.support import TIMEOUT_S, StartProgram, installed

CACHED: Final = "/api/v1/namespaces/default/configmaps"
UNCACHED: Final = "/api/v1/namespaces/default/secrets"
KUBECONFIG: Final = """
clusters: [{{name: test, cluster: {{server: "{url}", certificate-authority: "{ca}"}}}}]
users: [{{name: test, user: {{client-certificate: "{key}", client-key: "{key}"}}}}]
contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
current-context: test
"""
type Object = dict[str, Any]


class ApiServer:
    def __init__(self, cluster: Cluster, start_program: StartProgram, directory: Path) -> None:
        self.cluster, self._start_program = cluster, start_program
        (port,) = free_ports(1)
        self.url = f"https://{LOCALHOST}:{port}"
        authority, self.context = trustme.CA(), ssl.create_default_context()
        authority.configure_trust(self.context)
        admin = authority.issue_cert("admin", common_name="a", organization_name="system:masters")
        admin.configure_cert(self.context)
        authority.cert_pem.write_to_path(ca := directory / "ca.pem")
        own = authority.issue_cert(LOCALHOST).private_key_and_cert_chain_pem
        own.write_to_path(key := directory / "server.pem")
        admin.private_key_and_cert_chain_pem.write_to_path(admin_key := directory / "admin.pem")
        self.kubeconfig = directory / "kubeconfig"
        self.kubeconfig.write_text(KUBECONFIG.format(url=self.url, ca=ca, key=admin_key))
        self._flags = (
            f"--etcd-servers={','.join(member.client_url for member in cluster.members)}",
            f"--bind-address={LOCALHOST}",
            f"--advertise-address={LOCALHOST}",
            f"--secure-port={port}",
            f"--client-ca-file={ca}",
            f"--tls-cert-file={key}",
            f"--tls-private-key-file={key}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://issuer.test",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--endpoint-reconciler-type=none",
            "--authorization-mode=RBAC",
            "--watch-cache-sizes=secrets#0",
        )

    def start(self, *flags: str) -> None:
        self.kill = self._start_program(
            installed("conda/bin/kube-apiserver", "micromamba"),
            *self._flags,
            *flags,
            ready=lambda: all(
                self.call("GET", path).status == 200
                for path in ("/readyz", "/api/v1/namespaces/default")
            ),
        )

    def call(self, method: str, path: str, document: Object | None = None) -> Response:
        return call(self.url, method, path, None, TIMEOUT_S, self.context, document)

    def retry(
        self, method: str, path: str, document: Object | None, *statuses: int, poll_s: float = 0.2
    ) -> Object:
        """Repeat a request until it has one of these statuses, and return the body."""

        def attempt() -> Object:
            response = self.call(method, path, document)
            if response.status not in statuses:
                raise ConnectionError(response)
            return dict(response.body)

        return wait_until(f"{method} {path}", attempt, TIMEOUT_S, poll_s)

    def get(self, path: str) -> Object:
        return self.retry("GET", path, None, 200)

    def create(self, path: str, name: str, **fields: object) -> Object:
        """409 means that an attempt with an unknown outcome was applied."""
        return self.retry("POST", path, {"metadata": {"name": name}, **fields}, 201, 409)

    def watch(self, path: str, version: str) -> Generator[tuple[str, Object]]:
        """Yield the events after a version; resumes after server errors, as an informer does."""
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(0, self.context)
        while True:
            url = f"{self.url}{path}?watch=1&resourceVersion={version}"
            connect = partial(urllib.request.build_opener(*handlers).open, url, timeout=TIMEOUT_S)
            with wait_until(f"a watch on {path}", connect, TIMEOUT_S, poll_s=0.2) as stream:
                for event in map(json.loads, stream):
                    if event["type"] == "ERROR" and event["object"]["code"] >= 500:
                        break
                    yield event["type"], event["object"]
                    version = version_of(event["object"])


def version_of(found: Object) -> str:
    return str(found["metadata"]["resourceVersion"])
