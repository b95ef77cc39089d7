"""Decides which files `kvraft init` writes. Pure: the caller reads files and creates keys.

The members' CA signs only peer certificates. The clients' CA signs those of clients and of the
client ports, so that a member with `--join` is accepted there while the two ports share no CA.

Invariants:
* A file is replaced only if its content is what an earlier run wrote.
* A key is never replaced. So a renewal changes one file for each certificate, and a reader never
  finds a certificate that does not match its key.
* If only the first of the planned files are written, the same command writes the rest.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Callable, Collection, Iterator
from hashlib import sha256
from typing import Final, NamedTuple

from kvraft.tools.init import contents
from kvraft.tools.init.cluster import Cluster

CAS: Final = ("members", "clients")
STATE: Final = "ca/cluster.json"


class Certificate(NamedTuple):
    """A certificate at `stem`.pem, with its key at `stem`.key."""

    stem: str
    ca: str
    subject: str
    hosts: tuple[str, ...] = ()


class Inputs(NamedTuple):
    """What a plan depends on, besides the cluster."""

    directory: str
    read: Callable[[str], bytes | None]
    """Returns the content of a file in the directory; None if it does not exist."""
    ca_certificates: dict[str, bytes]
    alerts: bytes
    new_key: Callable[[], bytes]
    issue: Callable[[Certificate, bytes], bytes]


class Plan(NamedTuple):
    """The files to write, in order, and the edited files that stay."""

    files: dict[str, bytes]
    edited: dict[str, list[str]]
    """For each edited file, the settings that we would write and that it lacks."""
    not_issued: list[str]
    """The edited certificates that were due."""


def plan(cluster: Cluster, inputs: Inputs, *, renew: bool, added: Collection[str]) -> Plan:
    """Plan the files of the members and clients, and record their digests in `cluster`."""
    result = Plan({}, {}, [])

    def is_edited(path: str) -> bool:
        found = inputs.read(path)
        edited = found is not None and _digest(found) not in cluster.digests.get(path, ())
        if edited:
            result.edited[path] = []
        return edited

    def write(path: str, data: bytes) -> None:
        found = inputs.read(path)
        if data != found:
            result.files[path] = data
            # Also the old digest, in case the run is killed before it replaces the file.
            cluster.digests[path] = [_digest(each) for each in (found, data) if each is not None]

    for certificate in _certificates(cluster):
        path, key_path = f"{certificate.stem}.pem", f"{certificate.stem}.key"
        key = inputs.read(key_path)
        is_due = renew or path.partition("/")[0] in added or None in (key, inputs.read(path))
        if is_edited(path):
            if is_due:
                result.not_issued.append(path)
        elif is_due:
            new_key = inputs.new_key() if key is None else key
            write(path, inputs.issue(certificate, new_key))
            if key is None:  # second, so that an old certificate never remains with a new key
                result.files[key_path] = new_key
    for path, data in _other_files(cluster, inputs):
        if inputs.read(path) == data or not is_edited(path):
            write(path, data)
        elif path.endswith((".env", "prometheus.yml")):
            result.edited[path] = _missing_lines(inputs.read(path) or b"", data)
    return result


def _missing_lines(found: bytes, wanted: bytes) -> list[str]:
    present = {line.strip() for line in _normalize(found).splitlines()}
    lines = (line.strip() for line in wanted.splitlines() if line and not line.startswith(b"#"))
    return [line.decode(errors="replace") for line in lines if line not in present]


def _client_directories(cluster: Cluster) -> list[str]:
    return ["admin", "prometheus", *(f"clients/{name}" for name in cluster.clients)]


def _certificates(cluster: Cluster) -> Iterator[Certificate]:
    for name, host in cluster.members.items():
        yield Certificate(f"{name}/tls/peer", "members", f"kvraft peer {name}", (host,))
        yield Certificate(f"{name}/tls/server", "clients", f"kvraft server {name}", (host,))
    for directory in _client_directories(cluster):
        name = directory.rpartition("/")[2]
        yield Certificate(f"{directory}/client", "clients", f"kvraft client {name}")


def _other_files(cluster: Cluster, inputs: Inputs) -> Iterator[tuple[str, bytes]]:
    for name in cluster.members:
        yield f"{name}/kvraft.env", contents.member_env(cluster, name).encode()
        for ca in CAS:
            yield f"{name}/tls/{ca}-ca.pem", _normalize(inputs.ca_certificates[ca])
    for directory in _client_directories(cluster):
        yield f"{directory}/ca.pem", _normalize(inputs.ca_certificates["clients"])
    yield (
        "admin.env",
        contents.admin_env(cluster, inputs.directory).encode(errors="surrogateescape"),
    )
    yield "prometheus/prometheus.yml", contents.prometheus_config(cluster).encode()
    yield "prometheus/alerts.yml", inputs.alerts


def _digest(data: bytes) -> str:
    return sha256(_normalize(data)).hexdigest()


def _normalize(data: bytes) -> bytes:
    """Undo what a transfer through Windows does to a text file, which is not an edit."""
    return data.removeprefix(BOM_UTF8).replace(b"\r\n", b"\n")
