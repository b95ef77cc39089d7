"""What the integration tests share: commands, member processes and HTTP requests."""

import contextlib
import http.client
import os
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, Member, call, free_ports, wait_until
from kvraft.server.transport.tls import TlsFiles
from tests.server.transport.authority import Authority

TIMEOUT_FLAGS: Final = ("--timeout", "25s", "--total-timeout", "25s")  # this machine may be busy
SERVERS: Final = [
    pytest.param(KVRAFT, id="kvraft"),
    pytest.param(ETCD, id="etcd", marks=pytest.mark.realetcd),
]

# --- commands ---------------------------------------------------------------------------


def run(*words: str, environ: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a command to completion, without the caller's ETCD variables."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
    return subprocess.run(
        words,
        env=clean | (environ or {}),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )


kvraftctl = partial(run, sys.executable, "-m", "kvraft_cli.main")


def etcdctl(*arguments: str, status: int = 0) -> str:
    """The output of Debian's etcdctl on both streams. It must exit with this status."""
    done = run("etcdctl", *TIMEOUT_FLAGS, *arguments, environ={"ETCDCTL_API": "2"})
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


# --- members ----------------------------------------------------------------------------


def new_member(directory: Path, name: str) -> Member:
    """An unstarted member of a new single-member cluster."""
    client, peer = free_ports(2)
    return Member(KVRAFT, name, directory, (client, peer))


def start(member: Member, *flags: str) -> Member:
    """Start a member, with these flags for this start only, and wait until it serves."""
    usual, member.extra_flags = member.extra_flags, (*member.extra_flags, *flags)
    member.start()
    member.extra_flags = usual
    member.wait_ready()
    return member


def run_member(member: Member, *flags: str) -> subprocess.CompletedProcess[str]:
    """Run a member that is expected to exit by itself."""
    return run(*member.arguments(), *flags)


def wait_exit(member: Member) -> int:
    """Wait for a member to exit by itself, and return its exit status."""
    assert member.process is not None
    status = member.process.wait(30)
    member.process = None
    return status


def log_of(member: Member) -> str:
    return member.log_file.read_text("utf-8", "replace")


def wait_for_log(member: Member, text: str) -> None:
    wait_until(f"{member.name} logs {text!r}", lambda: text in log_of(member))


def tls_flags(files: TlsFiles, prefix: str = "") -> tuple[str, ...]:
    given = [f"--{prefix}cert-file={files.cert_file}", f"--{prefix}key-file={files.key_file}"]
    if files.client_cert_auth:
        given.append(f"--{prefix}client-cert-auth")
    elif files.trusted_ca_file:
        given.append(f"--{prefix}client-cert-auth=false")
    if files.trusted_ca_file:
        given.append(f"--{prefix}trusted-ca-file={files.trusted_ca_file}")
    return tuple(given)


def secure(cluster: Cluster, clients: Authority, peers: list[Authority]) -> None:
    """Give every member a certificate for each of its ports, signed by these CAs."""
    for member, ca in zip(cluster.members, peers, strict=True):
        member.client_url = member.client_url.replace("http:", "https:")
        member.peer_url = member.peer_url.replace("http:", "https:")
        peer_files = ca.issue(f"{member.name}-peer")
        client_files = clients.issue(f"{member.name}-client", "127.0.0.1")
        member.extra_flags = (*tls_flags(client_files), *tls_flags(peer_files, "peer-"))
        member.context = clients.context(clients.issue("somebody"))
    initial = ",".join(f"{member.name}={member.peer_url}" for member in cluster.members)
    for member in cluster.members:
        member.initial_cluster = initial


@contextlib.contextmanager
def side_by_side(directory: Path, size: int, *flags: str) -> Iterator[list[Cluster]]:
    """A running cluster of kvraft, and one of a real etcd."""
    with contextlib.ExitStack() as stack:
        clusters = []
        for name, command in (("kvraft", KVRAFT), ("etcd", ETCD)):
            (directory / name).mkdir()
            cluster = stack.enter_context(Cluster(command, size, directory / name))
            for member in cluster.members:
                member.extra_flags = flags
            clusters.append(cluster.start())
        yield clusters


# --- requests ---------------------------------------------------------------------------


def put(member: Member, key: str, value: str, **form: str) -> int:
    """Set a key, which must succeed; returns its index."""
    response = member.call("PUT", f"/v2/keys/{key}", {"value": value, **form})
    assert response.status in (200, 201), response
    return int(response.body["node"]["modifiedIndex"])


def value_of(member: Member, key: str) -> str | None:
    """The value of a key, which may be followed by a query; None if it cannot be read."""
    response = member.call("GET", f"/v2/keys/{key}")
    return str(response.body["node"]["value"]) if response.status == 200 else None


def members_of(member: Member) -> list[dict[str, Any]]:
    return list(member.call("GET", "/v2/members").body["members"])


def add_member(via: Member, peer_url: str) -> int:
    """Request the addition of a member; returns the HTTP status."""
    document = {"peerURLs": [peer_url]}
    return call(via.client_url, "POST", "/v2/members", document=document).status


class Connection(http.client.HTTPConnection):
    """A persistent connection, for requests and responses that must match byte for byte."""

    def __init__(self, url: str) -> None:
        super().__init__(url.removeprefix("http://"), timeout=20)

    def exchange(
        self,
        method: str,
        path: str,
        body: str | None = None,
        content_type: str | None = None,
        credentials: str | None = None,
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        headers = {}
        if body is not None and content_type is not None:
            headers["Content-Type"] = content_type
        if credentials is not None:
            headers["Authorization"] = "Basic " + b64encode(credentials.encode()).decode()
        self.request(method, path, None if body is None else body.encode(), headers)
        response = self.getresponse()
        return response.status, response.headers, response.read()


def initial(cluster: Cluster) -> str:
    return cluster.members[0].initial_cluster
