"""The findings of `kvraft --check`."""

from __future__ import annotations

import io
import os
import re
import resource
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from itertools import count

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.core.raft.entry import HardState
from kvraft.core.storage import PosixFiles, Storage
from kvraft.server.bootstrap.certificates import Certificates
from kvraft.server.bootstrap.process_kind import ProcessKind
from kvraft.server.bootstrap.replica_builder import initial_entries, new_cluster
from kvraft.tools.admin import check
from kvraft.tools.admin.check import Severity
from tests.cli.conftest import closed_url
from tests.server.bootstrap.helpers import parsed
from tests.server.transport.authority import OUTDATED, Authority

OK, WARNING, ERROR = Severity.OK, Severity.WARNING, Severity.ERROR


class Place:
    """A directory and addresses to examine."""

    def __init__(self, directory):
        self.directory = directory
        self.data = directory / "data"
        client, peer = free_ports(2)
        self.client, self.peer = f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}"

    def settings(self, *more):
        words = [
            *("--data-dir", str(self.data), "--listen-client-urls", self.client),
            *("--advertise-client-urls", self.client, "--listen-peer-urls", self.peer),
            *("--initial-advertise-peer-urls", self.peer),
        ]
        if not {"--initial-cluster", "--discovery", "--discovery-srv", "--join"} & set(more):
            words += ("--initial-cluster", f"default={self.peer}")
        return parsed(*words, *more)

    def found(self):
        """Leave a member in the directory."""
        founding = new_cluster({"default": [self.peer]}, "etcd-cluster", "default")
        entries, state = initial_entries(founding.members)
        storage = Storage.create(
            PosixFiles(), str(self.data), founding.identity, entries, HardState(*state)
        )
        storage.close()


@pytest.fixture(autouse=True)
def _quick_and_harmless(monkeypatch):
    monkeypatch.setattr(check, "_PROBE_SYNCS", 3)
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.fixture
def place(tmp_path):
    return Place(tmp_path)


def _examine(place, *more):
    return list(check.examine(place.settings(*more)))


def _of(mark, found):
    return [text for one, text in found if one is mark]


def _the(mark, found, part):
    """The only finding of this mark that says this."""
    (text,) = [text for text in _of(mark, found) if part in text]
    return text


def test_all_is_well_and_nothing_is_changed(place):
    found = _examine(place)
    assert _of(ERROR, found) == []
    _the(OK, found, "The process will run as a member.")
    _the(OK, found, f"Can listen on {place.client}.")
    _the(OK, found, "Will bootstrap cluster")
    _the(OK, found, "a new member will be created")
    assert os.listdir(place.directory) == []


def test_log_files_are_checked_but_not_created(place):
    bad = f"{place.directory}/missing/log", str(place.directory)
    found = _examine(place, f"--log-outputs=stdout,{place.directory}/log,{','.join(bad)}")
    assert [text.partition(";")[0].split()[-1] for text in _of(ERROR, found)] == list(bad)
    assert os.listdir(place.directory) == []


def test_the_report(place):
    out = io.StringIO()
    assert check.run(place.settings(), out) == 0
    *lines, last = out.getvalue().splitlines()
    assert all(line.startswith(("ok       ", "warning  ")) for line in lines)
    assert last.startswith("Ready to start: ")
    out = io.StringIO()
    assert check.run(place.settings("--initial-cluster", "b=http://127.0.0.1:1"), out) == 1
    assert "error    couldn't find local name" in out.getvalue()
    assert out.getvalue().endswith("The start would fail: 1 error.\n")


@pytest.mark.ci
def test_a_closed_pipe_causes_no_traceback(place):
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as out:
        words = [sys.executable, "-m", "kvraft", "--check", f"--data-dir={place.data}"]
        words += [f"--listen-peer-urls={place.peer}", f"--listen-client-urls={place.client}"]
        words += [f"--advertise-client-urls={place.client}"]
        ran = subprocess.run(words, stdout=out, stderr=subprocess.PIPE, check=False)
    assert (ran.returncode, ran.stderr) == (1, b"")


def test_colours_and_counts():
    out = io.StringIO()
    some = [check.ok("a  b\nc"), check.error("d"), check.warning("e"), check.error("f")]
    counts = check.write_findings(some, out, colour=True)
    assert counts == {OK: 1, WARNING: 1, ERROR: 2}
    assert out.getvalue().splitlines()[:2] == [
        "\x1b[32mok     \x1b[0m  a b c",
        "\x1b[31merror  \x1b[0m  d",
    ]


# --- addresses --------------------------------------------------------------------------


UNKNOWN = "http://no.such.host.invalid:1"


@pytest.mark.parametrize(
    ("flags", "mark", "pattern"),
    [
        ("--listen-peer-urls http://192.0.2.7:1", ERROR, "192.0.2.7.*machine does not have"),
        (f"--listen-client-urls {UNKNOWN}", ERROR, f"{UNKNOWN}.*correct --listen-client-urls"),
        (f"--advertise-client-urls {UNKNOWN}", WARNING, f"Cannot resolve the host of {UNKNOWN}"),
        (
            "--advertise-client-urls http://0.0.0.0:2379",
            WARNING,
            "http://0.0.0.0:2379 in --advertise-client-urls is a wildcard address",
        ),
        (
            "--initial-cluster default=PEER,b=http://b.invalid:2380",
            WARNING,
            "PEER in --initial-advertise-peer-urls is a loopback address",
        ),
        ("--initial-cluster default=http://127.0.0.1:9", ERROR, "must include default=PEER"),
        ("--name x", ERROR, 'couldn\'t find local name "x"'),
        ("--discovery http://127.0.0.1:1/token", OK, "http://127.0.0.1:1/token.*would register"),
        (f"--discovery {UNKNOWN}", ERROR, f"Cannot resolve the host in --discovery {UNKNOWN}"),
    ],
)
def test_findings_about_flags(place, flags, mark, pattern):
    found = _of(mark, _examine(place, *flags.replace("PEER", place.peer).split()))
    assert len(re.findall(pattern.replace("PEER", place.peer), "\n".join(found))) == 1, found


def test_an_address_that_is_taken(place):
    with socket.create_server(("127.0.0.1", int(place.peer.rpartition(":")[2]))):
        text = _the(ERROR, _examine(place), "Cannot listen on")
    assert place.peer in text
    assert "choose another port in --listen-peer-urls" in text


def test_one_address_for_two_purposes(place):
    found = _examine(place, "--listen-peer-urls", place.client)
    assert "another listen URL" in _the(ERROR, found, "Cannot listen on")


# --- certificates -----------------------------------------------------------------------


def _https(place):
    url = place.client.replace("http:", "https:")
    return ["--listen-client-urls", url, "--advertise-client-urls", url]


@pytest.mark.parametrize(
    ("host", "dates", "mark", "pattern"),
    [
        ("127.0.0.1", {}, OK, "cert.pem.* days"),
        (
            "elsewhere.example",
            {},
            WARNING,
            "is not valid for the advertised URL https://127.0.0.1.*add the name or address",
        ),
        ("127.0.0.1", OUTDATED, WARNING, "expired on 2020-01-02.*; renew it"),
    ],
)
def test_the_name_and_the_dates_of_a_certificate(place, host, dates, mark, pattern):
    files = Authority(place.directory).issue("server", host, **dates)
    words = ["--cert-file", files.cert_file, "--key-file", files.key_file]
    found = _examine(place, *_https(place), *words)
    assert _of(ERROR, found) == []
    assert len(re.findall(pattern, "\n".join(_of(mark, found)))) == 1


def test_certificates_that_cannot_be_used(place):
    text = _the(ERROR, _examine(place, *_https(place)), "Client TLS")
    assert "KeyFile and CertFile are not presented" in text
    words = ["--peer-cert-file", "/no/such", "--peer-key-file", "/no/such"]
    text = _the(ERROR, _examine(place, *words), "Peer TLS")
    assert "open /no/such: no such file or directory" in text


def _secure(place, clients, members):
    """The flags of a member that asks both its clients and the others for certificates."""
    urls = {"client": place.client, "peer": place.peer}
    https = {side: url.replace("http:", "https:") for side, url in urls.items()}
    ours = members.issue("member")
    return [
        *("--listen-client-urls", https["client"], "--advertise-client-urls", https["client"]),
        *("--listen-peer-urls", https["peer"], "--initial-advertise-peer-urls", https["peer"]),
        *("--initial-cluster", f"default={https['peer']}"),
        *("--cert-file", ours.cert_file, "--key-file", ours.key_file, "--client-cert-auth"),
        *("--peer-cert-file", ours.cert_file, "--peer-key-file", ours.key_file),
        *("--trusted-ca-file", str(clients.file), "--peer-trusted-ca-file", str(members.file)),
    ]


@pytest.mark.ci
def test_one_authority_for_clients_and_members(place):
    """The certificates are compared: the same one may stand in several files, among others."""
    clients = Authority(place.directory, "clients")
    members = Authority(place.directory, "members")
    words = [*_secure(place, clients, members), "--peer-client-cert-auth"]
    text = "can impersonate a member"
    assert not [found for found in _of(WARNING, _examine(place, *words)) if text in found]
    _the(WARNING, _examine(place, *words, "--trusted-ca-file", str(members.file)), text)
    bundle = place.directory / "bundle.pem"
    bundle.write_bytes(clients.file.read_bytes() + members.file.read_bytes())
    _the(WARNING, _examine(place, *words, "--trusted-ca-file", str(bundle)), text)


@pytest.mark.ci
def test_members_that_require_no_certificates(place):
    clients = Authority(place.directory, "clients")
    members = Authority(place.directory, "members")
    words = _secure(place, clients, members)
    found = _examine(place, *words)
    assert "set --peer-client-cert-auth" in _the(WARNING, found, "does not require a certificate")
    found = _examine(place, *words, "--peer-client-cert-auth", "--peer-trusted-ca-file", "")
    _the(WARNING, found, "any CA that this system trusts")


@pytest.mark.ci
def test_the_peer_port_of_an_observer_is_checked_like_a_members(place, caplog):
    members = Authority(place.directory, "members")
    words = [*_secure(place, Authority(place.directory, "clients"), members), "--proxy", "observe"]
    _the(WARNING, _examine(place, *words), "copy all keys")
    Certificates(parsed(*words))
    assert "copy all keys" in caplog.text, "also at the start"
    found = _examine(place, *words, "--peer-client-cert-auth")
    assert not [text for text in _of(WARNING, found) if "copy all keys" in text]
    found = _examine(place, *words, "--listen-peer-urls", place.peer)
    _the(WARNING, found, f"The scheme of peer url {place.peer} is http")
    _the(OK, found, f"Can listen on {place.peer}")
    assert place.peer in _the(WARNING, found, "copy all keys")


def test_a_proxy_that_lends_its_certificate(place):
    ours = Authority(place.directory).issue("proxy")
    words = ["--proxy", "on", "--peer-cert-file", ours.cert_file, "--peer-key-file", ours.key_file]
    text = _the(WARNING, _examine(place, *words), "need no certificate")
    assert f"{place.client} need no certificate" in text


# --- the first members ------------------------------------------------------------------


def test_an_even_cluster(place):
    (port,) = free_ports(1)
    cluster = f"default={place.peer},b=http://127.0.0.1:{port}"
    found = _examine(place, "--initial-cluster", cluster)
    _the(WARNING, found, "A cluster of 2 tolerates no more failures than a cluster of 1")


def test_a_cluster_to_join_that_does_not_respond(place):
    (port,) = free_ports(1)
    cluster = f"default={place.peer},b=http://127.0.0.1:{port}"
    words = ["--initial-cluster", cluster, "--initial-cluster-state", "existing"]
    text = _the(ERROR, _examine(place, *words), "Cannot join the running cluster")
    assert "cannot fetch cluster info from peer urls" in text


def test_a_member_that_is_to_join_by_itself(place):
    found = _examine(place, "--join", closed_url())
    assert "connection refused" in _the(WARNING, found, "cannot add this member now")
    assert _of(ERROR, found) == []


def test_a_proxy(place):
    found = _examine(place, "--proxy", "on", "--initial-cluster", "b=http://127.0.0.1:2")
    assert _of(ERROR, found) == []
    _the(OK, found, "The process will run as a proxy.")
    _the(OK, found, "the proxy will query http://127.0.0.1:2")
    assert not any(place.peer in text for text in _of(OK, found))


# --- the data directory -----------------------------------------------------------------


def test_a_member_that_was_here_before(place):
    place.found()
    before = sorted(path for path in place.data.rglob("*"))
    found = _examine(place, "--initial-cluster", "other=http://127.0.0.1:9", "--proxy", "on")
    assert _of(ERROR, found) == []
    _the(OK, found, "belongs to member")
    _the(WARNING, found, "so --proxy has no effect")
    assert sorted(path for path in place.data.rglob("*")) == before


def test_a_directory_in_use(place):
    place.found()
    lock = PosixFiles().lock(f"{place.data}/member/lock")
    try:
        _the(ERROR, _examine(place), "Another process is using")
    finally:
        os.close(lock)


def test_a_directory_that_others_may_read(place):
    place.data.mkdir(mode=0o755)
    place.data.chmod(0o755)
    _the(WARNING, _examine(place), f"run: chmod 700 {place.data}")


def test_a_directory_is_shown_with_its_whole_path(place, monkeypatch):
    monkeypatch.chdir(place.directory)
    _the(OK, _examine(place, "--data-dir", "here"), f"{place.directory}/here does not exist")


@pytest.mark.parametrize(
    ("name", "part"),
    [
        ('"/var/lib/kvraft"', "is enclosed in quotes"),
        ("'data'", "is enclosed in quotes"),
        ("~/data", "begins with ~"),
        ("data\r", "Windows line endings"),
        (" data", "contains surrounding whitespace"),
    ],
)
def test_suspicious_names_of_directories(place, monkeypatch, name, part):
    monkeypatch.chdir(place.directory)
    _the(WARNING, _examine(place, "--data-dir", name), part)


def test_a_damaged_log(place):
    place.found()
    (segment,) = (place.data / "member" / "wal").glob("*.wal")
    data = bytearray(segment.read_bytes())
    data[40] ^= 1
    segment.write_bytes(data + data)
    _the(ERROR, _examine(place), "Cannot use the data directory")


def test_both_kinds_of_data(place):
    (place.data / "member").mkdir(parents=True, mode=0o700)
    (place.data / "proxy").mkdir(mode=0o700)
    _the(ERROR, _examine(place), "Both member and proxy directories exist")


def test_the_clock_is_behind_the_log(place):
    place.found()
    (segment,) = (place.data / "member" / "wal").glob("*.wal")
    future_s = time.time() + 7200
    os.utime(segment, (future_s, future_s))
    _the(WARNING, _examine(place), "earlier than the newest WAL file")


@pytest.mark.parametrize(
    ("sync_ms", "mark", "part"),
    [
        (5, OK, "at most 5.0 ms."),
        (50, WARNING, "slow, and every write waits"),
        (150, WARNING, "too slow for a heartbeat every 100 ms"),
    ],
)
def test_the_speed_of_the_disk(place, sync_ms, mark, part):
    ticks = count()
    timer = lambda: next(ticks) * sync_ms / 1000  # noqa: E731
    found = list(check.check_disk(place.settings(), ProcessKind.MEMBER, os.geteuid(), timer))
    _the(mark, found, part)


def test_a_log_on_a_disk_of_its_own(place):
    found = _examine(place, "--wal-dir", f"{place.directory}/wal")
    assert sum("GiB is free" in text for _mark, text in found) == 2


def test_the_owner(place):
    place.found()
    found = list(check.check_disk(place.settings(), ProcessKind.MEMBER, os.geteuid() + 1))
    assert any("belongs to user" in text for text in _of(WARNING, found))


@dataclass
class _Disk(PosixFiles):
    """A disk that says of itself what a test wants."""

    free: int = 1 << 40
    mounts: bytes = b""
    writable: bool = True
    read_only: bool = False
    syncs_directories: bool = True

    def free_bytes(self, path):
        return self.free

    def read(self, path):
        return self.mounts if path == "/proc/self/mountinfo" else super().read(path)

    def may_write(self, path):
        return self.writable

    def is_read_only(self, path):
        return self.read_only

    def sync_dir(self, path):
        return self.syncs_directories


def _on(place, disk, monkeypatch):
    monkeypatch.setattr(check, "PosixFiles", lambda: disk)
    return list(check.check_disk(place.settings(), ProcessKind.MEMBER, os.geteuid()))


@pytest.mark.parametrize(
    ("disk", "mark", "part"),
    [
        (_Disk(free=100 << 20), ERROR, "Only 0.1 GiB is free"),
        (_Disk(free=1 << 30), WARNING, "Only 1.0 GiB is free"),
        (_Disk(writable=False), ERROR, "Cannot create files in"),
        (_Disk(writable=False, read_only=True), ERROR, "is on a read-only file system"),
        (_Disk(syncs_directories=False), WARNING, "cannot sync directories"),
    ],
)
def test_the_disk(place, monkeypatch, disk, mark, part):
    _the(mark, _on(place, disk, monkeypatch), part)


@pytest.mark.parametrize(
    ("kind", "mark", "part"),
    [
        ("ext4", OK, "is on ext4"),
        ("tmpfs", WARNING, "a reboot loses all data"),
        ("nfs4", WARNING, "locks and syncs may be unreliable"),
        ("fuse.sshfs", WARNING, "locks and syncs may be unreliable"),
        ("fuseblk", OK, "is on fuseblk"),
        ("overlay", WARNING, "mount a volume there"),
    ],
)
def test_the_file_system(place, monkeypatch, kind, mark, part):
    disk = _Disk()
    where = os.path.realpath(place.directory)
    disk.mounts = (
        "22 1 8:1 / / rw,relatime - xfs /dev/sda1 rw\n"
        f"23 22 8:2 / {where} rw,relatime shared:1 - {kind} /dev/sdb rw\n"
        f"24 22 8:2 / {where}x rw,relatime - btrfs /dev/sdc rw\n"
    ).encode()
    _the(mark, _on(place, disk, monkeypatch), part)


# --- the machine ------------------------------------------------------------------------


def test_a_clock_that_was_never_set():
    (found,) = check._check_clock(0.0)
    assert found.severity is WARNING
    assert "1970-01-01" in found.text


@pytest.mark.parametrize(
    ("limit", "mark", "part"),
    [
        (150, ERROR, "file descriptor limit[150] of etcd process is too low"),
        (500, WARNING, "open file limit allows"),
        (20000, OK, "open file limit allows"),
    ],
)
def test_open_files(monkeypatch, limit, mark, part):
    monkeypatch.setattr(resource, "getrlimit", lambda _what: (limit, limit))
    (found,) = check._check_descriptor_limit()
    assert found.severity is mark
    assert part in found.text
