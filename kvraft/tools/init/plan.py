"""Decides which files `kvraft init` writes. Pure: the caller reads files and creates keys.

The members' CA signs only peer certificates. The clients' CA signs those of clients and of the
client ports, so that a member with `--join` is accepted there while the two ports share no CA.
A proxy connects to both ports with its peer files, so client ports then trust the members' CA too.

Invariants:
* A file is replaced only if its content is what an earlier run wrote.
* `local.env` belongs to the operator, and is only read. It is appended to `kvraft.env`, so that
  units of every release and `--env-file` find all settings in one file.
* Only a retired key is replaced. So a renewal changes one file for each certificate, and a reader
  never finds a certificate that does not match its key.
* If only the first of the planned files are written, the same command writes the rest.
* A step of replacing a CA begins only if the files show that the previous step is complete.
"""

import re
from codecs import BOM_UTF8
from collections.abc import Callable, Collection, Iterator
from hashlib import sha256
from typing import Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.lib.net.x509 import Summary
from kvraft.tools.init import contents
from kvraft.tools.init.cluster import Cluster

CAS: Final = ("members", "clients")
STATE: Final = "ca/cluster.json"
PROXIES: Final = "ca/proxies.json"
PUSH: Final = "push.sh"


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
    ca_file: Callable[[str], bytes]
    """Returns the content of a file in `ca`. Raises CallerError if it is missing."""
    summarize: Callable[[bytes], Summary | None]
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


def successor(ca: str) -> str:
    """Return the name of the files in `ca` of the CA that replaces this one."""
    return f"{ca}-new"


def use_new_cas(cluster: Cluster, inputs: Inputs) -> None:
    """Begin the second step of replacing a CA. Raises CallerError."""
    if not cluster.new_cas:
        raise CallerError("cannot use a new CA: there is none; run --trust-new-ca first")
    for path, ca in _ca_files(cluster):
        if ca in cluster.new_cas and not _trusts(inputs, path, successor(ca)):
            raise CallerError(
                f"cannot use the new CA: {path} lacks ca/{successor(ca)}.pem; repeat "
                f"--trust-new-ca {ca}, or add it if you have edited the file. Then copy the file"
            )
    cluster.uses_new_cas = True


def drop_old_cas(cluster: Cluster, inputs: Inputs) -> dict[str, bytes]:
    """Begin the last step; return the files of the CAs to overwrite. Raises CallerError."""
    is_needed = any(_has_old_issuer(cluster, inputs, one) for one in certificates(cluster))
    if is_needed or (cluster.new_cas and not cluster.uses_new_cas):
        raise CallerError(
            "cannot drop the old CA: certificates still need it; run --use-new-ca, and copy them"
        )
    for path, ca in _ca_files(cluster):
        is_kept = _is_old(cluster, inputs, ca) and _is_edited(cluster, inputs, path)
        if is_kept and _trusts(inputs, path, ca):
            raise CallerError(f"cannot drop the old CA: remove it from the edited file {path}")
    files = {
        f"ca/{ca}.{end}": inputs.ca_file(f"{successor(ca)}.{end}")
        for ca in cluster.new_cas
        for end in ("key", "pem")
    }
    cluster.new_cas, cluster.uses_new_cas = [], False
    return files


def retire(cluster: Cluster, inputs: Inputs, name: str) -> dict[str, str]:
    """Remove the client `name`, if it is one; return the path of each key, with its CA.

    `name` may also be admin, prometheus or a member. Raises CallerError.
    """
    # By the files, so that this also finds a removed member, and can be repeated.
    ends = ("tls/peer", "tls/server", "client")
    paths = (f"{one}/{end}" for one in (name.rstrip("/"), f"clients/{name}") for end in ends)
    stems = [stem for stem in paths if f"{stem}.pem" in cluster.digests]
    if not stems:
        raise CallerError(f"cannot retire {name}: there is no such client or member")
    if {f"{name}/tls/peer", f"clients/{name}/client"} <= {*stems}:
        raise CallerError(
            f"cannot retire {name}: it is both a client and a member; write clients/{name} for "
            f"the client, or {name}/ for the member"
        )
    keys = _retire_keys(cluster, inputs, name, stems)
    cluster.clients = [one for one in cluster.clients if f"clients/{one}/client" not in stems]
    return keys


def retire_all(cluster: Cluster, inputs: Inputs) -> dict[str, str]:
    """Return the path of every key, also of removed members, with its CA. Raises CallerError."""
    ends = ("/tls/peer.pem", "/tls/server.pem", "/client.pem")
    stems = [path.removesuffix(".pem") for path in cluster.digests if path.endswith(ends)]
    keys = _retire_keys(cluster, inputs, "all keys", stems)
    # Retiring all keys assumes that the whole directory has leaked, including the keys of any
    # successor CAs. Forget those CAs, so that the caller creates new successors.
    cluster.new_cas = []
    return keys


def _retire_keys(cluster: Cluster, inputs: Inputs, what: str, stems: list[str]) -> dict[str, str]:
    if cluster.uses_new_cas:
        raise CallerError(
            f"cannot retire {what} while a CA is replaced; finish with --drop-old-ca, and then "
            "repeat this command, because the new CA has certified the leaked keys"
        )
    if edited := [stem for stem in stems if _is_edited(cluster, inputs, f"{stem}.pem")]:
        raise CallerError(f"cannot retire {what}: {edited[0]}.pem was edited; delete it first")
    return {f"{one}.key": "members" if one.endswith("peer") else "clients" for one in stems}


def plan(cluster: Cluster, inputs: Inputs, *, renew: bool, added: Collection[str]) -> Plan:
    """Plan the files of the members and clients, and record their digests in `cluster`."""
    result = Plan({}, {}, [])

    def is_edited(path: str) -> bool:
        if edited := _is_edited(cluster, inputs, path):
            result.edited[path] = []
        return edited

    def write(path: str, data: bytes) -> None:
        found = inputs.read(path)
        if data != found:
            result.files[path] = data
            # Also the old digest, in case the run is killed before it replaces the file.
            cluster.digests[path] = [_digest(each) for each in (found, data) if each is not None]

    for certificate in certificates(cluster):
        path, key_path = f"{certificate.stem}.pem", f"{certificate.stem}.key"
        key = inputs.read(key_path)
        is_due = renew or path.partition("/")[0] in added or None in (key, inputs.read(path))
        is_due |= cluster.uses_new_cas and _has_old_issuer(cluster, inputs, certificate)
        found = inputs.summarize(inputs.read(path) or b"")
        if is_edited(path):
            if is_due:
                result.not_issued.append(path)
        elif is_due or (found and found.hosts != set(certificate.hosts)):
            new_key = inputs.new_key() if key is None else key
            write(path, inputs.issue(certificate, new_key))
            # Write the key after the certificate.
            # An interrupted run must not leave the old certificate with a new key.
            if key is None:
                result.files[key_path] = new_key
    for path, data in _other_files(cluster, inputs):
        if inputs.read(path) == data or not is_edited(path):
            write(path, data)
        elif path.endswith((".env", "prometheus.yml")):
            result.edited[path] = _missing_lines(inputs.read(path) or b"", data)
        elif path == PUSH:
            # Only the lines that name machines are settings; the code differs between releases.
            lines = _missing_lines(inputs.read(path) or b"", data)
            result.edited[path] = [
                line for line in lines if line.startswith(("machines=", "members=", "push "))
            ]
    return result


def missing_cas(cluster: Cluster, inputs: Inputs) -> Iterator[tuple[str, str]]:
    """Yield each edited file that lacks a CA that the proxies need, with the name of that CA."""
    return ((path, ca) for path, ca in _proxy_ca_files(cluster) if not _trusts(inputs, path, ca))


def _missing_lines(found: bytes, wanted: bytes) -> list[str]:
    """Quotes make no difference, because `member add` prints its settings with them."""
    present = {line.strip().translate(None, b"\"'") for line in _normalize(found).splitlines()}
    lines = (line.strip() for line in wanted.splitlines() if line and not line.startswith(b"#"))
    missing = (line for line in lines if line.translate(None, b"\"'") not in present)
    return [line.decode(errors="replace") for line in missing]


def _is_edited(cluster: Cluster, inputs: Inputs, path: str) -> bool:
    found = inputs.read(path)
    return found is not None and _digest(found) not in cluster.digests.get(path, ())


def _trusts(inputs: Inputs, path: str, ca: str) -> bool:
    return _normalize(inputs.ca_file(f"{ca}.pem")).strip() in _normalize(inputs.read(path) or b"")


def _is_old(cluster: Cluster, inputs: Inputs, ca: str) -> bool:
    """Whether a CA is being replaced; an interrupted last step may have overwritten it already."""
    return ca in cluster.new_cas and not _trusts(inputs, f"ca/{ca}.pem", successor(ca))


def _has_old_issuer(cluster: Cluster, inputs: Inputs, certificate: Certificate) -> bool:
    found = inputs.summarize(inputs.read(f"{certificate.stem}.pem") or b"")
    ca = inputs.summarize(inputs.ca_file(f"{certificate.ca}.pem"))
    is_issuer = found is not None and ca is not None and found.issuer == ca.subject
    return is_issuer and _is_old(cluster, inputs, certificate.ca)


def certificates(cluster: Cluster) -> Iterator[Certificate]:
    for name in cluster.machines():
        hosts = cluster.hosts(name)
        yield Certificate(f"{name}/tls/peer", "members", f"kvraft peer {name}", hosts)
        yield Certificate(f"{name}/tls/server", "clients", f"kvraft server {name}", hosts)
    for directory in cluster.client_directories():
        name = directory.rpartition("/")[2]
        yield Certificate(f"{directory}/client", "clients", f"kvraft client {name}")


def _ca_files(cluster: Cluster) -> Iterator[tuple[str, str]]:
    """Yield the path of each file of trusted CAs, once with the name of each CA in it."""
    yield from ((f"{name}/tls/{ca}-ca.pem", ca) for name in cluster.machines() for ca in CAS)
    yield from ((f"{directory}/ca.pem", "clients") for directory in cluster.client_directories())
    yield from _proxy_ca_files(cluster)


def _proxy_ca_files(cluster: Cluster) -> Iterator[tuple[str, str]]:
    if cluster.proxies:
        yield from ((f"{name}/tls/clients-ca.pem", "members") for name in cluster.members)
        yield from ((f"{name}/tls/members-ca.pem", "clients") for name in cluster.proxies)


def _own_settings(inputs: Inputs, path: str) -> bytes:
    """Return the text to append for one of the operator's files. Raises CallerError."""
    text = _normalize(inputs.read(path) or b"").replace(b"\r", b"\n").strip()
    if found := re.search(rb"(?m)^\s*(ETCD_(?:NAME|INITIAL_CLUSTER\w*|INITIAL_ADV\w*))\s*=", text):
        raise CallerError(
            f"cannot use {path}: kvraft init manages {found[1].decode()}; remove that line"
        )
    return text and b"%b%b:\n%b\n" % (contents.OWN_SETTINGS_HEADING, path.encode(), text)


def _other_files(cluster: Cluster, inputs: Inputs) -> Iterator[tuple[str, bytes]]:
    for name in cluster.machines():
        own = (_own_settings(inputs, path) for path in ("local.env", f"{name}/local.env"))
        yield f"{name}/kvraft.env", contents.kvraft_env(cluster, name).encode() + b"".join(own)
    trusted: dict[str, list[str]] = {}
    for path, ca in _ca_files(cluster):
        trusted.setdefault(path, []).extend((ca, successor(ca)) if ca in cluster.new_cas else (ca,))
    for path, cas in trusted.items():
        yield path, b"\n".join(_normalize(inputs.ca_file(f"{one}.pem")) for one in cas)
    yield PUSH, contents.push_script(cluster).encode()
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
