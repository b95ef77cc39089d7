"""The findings of `kvraft --check`."""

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
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from jepsen_like.cluster.members import free_ports
from kvraft.core.auth import model
from kvraft.core.raft.entry import Entry, EntryKind, HardState
from kvraft.core.storage import PosixFiles, Storage
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.certificates import Certificates
from kvraft.server.bootstrap.process_kind import ProcessKind
from kvraft.server.bootstrap.replica_builder import initial_entries, new_cluster
from kvraft.tools.admin import check
from kvraft.tools.admin.check import Severity
from tests.server.api.fakes import FakeService
from tests.server.api.protected import protect, protect_v3, put_role
from tests.server.bootstrap.helpers import parsed
from tests.server.transport.authority import FAR, LONG_AGO, OUTDATED, Authority
from tests.support.sockets import closed_url

OK, WARNING, ERROR = Severity.OK, Severity.WARNING, Severity.ERROR


class Setup:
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

    def create_member(self, *requests):
        """Create a member's data in the directory, with these committed v2 requests."""
        bootstrap = new_cluster({"default": [self.peer]}, "etcd-cluster", "default")
        entries, state = initial_entries(bootstrap.members)
        for index, request in enumerate(requests, len(entries) + 1):
            entries.append(Entry(state.term, index, EntryKind.NORMAL, encode_request(0, request)))
        state = HardState(state.term, state.vote, len(entries))
        storage = Storage.create(PosixFiles(), str(self.data), bootstrap.identity, entries, state)
        storage.close()


@pytest.fixture(autouse=True)
def _few_syncs_and_restored_limit(monkeypatch):
    monkeypatch.setattr(check, "_PROBE_SYNCS", 3)
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.fixture
def place(tmp_path):
    return Setup(tmp_path)


def _examine(place, *more):
    return list(check.examine(place.settings(*more)))


def _texts(severity, found):
    return [text for one, text in found if one is severity]


def _only_finding(severity, found, part):
    """Return the only finding of this severity that contains `part`."""
    (text,) = [text for text in _texts(severity, found) if part in text]
    return text


def test_valid_settings_pass_without_creating_files(place):
    found = _examine(place)
    assert _texts(ERROR, found) == []
    _only_finding(OK, found, "The process will run as a member.")
    _only_finding(OK, found, f"Can listen on {place.client}.")
    _only_finding(OK, found, "Will bootstrap cluster")
    _only_finding(OK, found, "a new member will be created")
    assert os.listdir(place.directory) == []


def test_host_name_that_means_loopback_is_a_warning_and_no_error(place, host_names):
    host_names["debian"] = ["127.0.0.1"]
    assert "loopback" not in str(_examine(place))
    url = place.peer.replace("127.0.0.1", "debian")
    found = _examine(place, "--listen-peer-urls", url)
    _only_finding(WARNING, found, f"cannot reach {url}, because debian resolves to the loopback")
    assert _texts(ERROR, found) == []


def test_server_cannot_start_on_the_data_of_a_state_machine(place):
    place.create_member(Request(Op.COMMAND, b"", b"command"))
    assert "cannot apply entry 2 " in _only_finding(ERROR, _examine(place), "state machine")


def test_member_that_ran_alone_cannot_start_with_a_longer_list(place):
    place.create_member()
    assert "stays alone" not in str(_examine(place))
    words = "--initial-cluster", f"default={place.peer},b={closed_url()}"
    _only_finding(ERROR, _examine(place, *words), "holds a single-member cluster")
    found = _examine(place, *words, "--initial-cluster-state=existing")
    _only_finding(WARNING, found, "Ignoring the 2 members")
    assert _texts(ERROR, found) == []


def test_log_files_are_checked_but_not_created(place):
    bad = f"{place.directory}/missing/log", str(place.directory)
    found = _examine(place, f"--log-outputs=stdout,{place.directory}/log,{','.join(bad)}")
    assert [text.partition(";")[0].split()[-1] for text in _texts(ERROR, found)] == list(bad)
    assert os.listdir(place.directory) == []


def test_report_ends_with_a_summary_and_sets_the_exit_code(place):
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


def test_findings_are_colored_and_counted():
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
    ("flags", "severity", "pattern"),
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
def test_problematic_url_and_cluster_flags_are_reported(place, flags, severity, pattern):
    found = _texts(severity, _examine(place, *flags.replace("PEER", place.peer).split()))
    assert len(re.findall(pattern.replace("PEER", place.peer), "\n".join(found))) == 1, found


@pytest.mark.parametrize(
    ("listen", "advertise", "warns"),
    [("127.0.0.1", "192.0.2.7", 2), ("127.0.0.1", "localhost", 0), ("0.0.0.0", "192.0.2.7", 0)],
)
def test_listening_only_on_localhost_warns_of_another_advertised_address(listen, advertise, warns):
    settings = parsed(
        f"--listen-client-urls=http://{listen}:1",
        f"--advertise-client-urls=http://{advertise}:1",
        f"--listen-peer-urls=http://{listen}:2",
        f"--initial-advertise-peer-urls=http://{advertise}:2",
    )
    found = _texts(WARNING, check._check_advertised_urls(settings))
    assert sum("listens only on localhost" in text for text in found) == warns


def test_address_in_use_is_an_error(place):
    with socket.create_server(("127.0.0.1", int(place.peer.rpartition(":")[2]))):
        text = _only_finding(ERROR, _examine(place), "Cannot listen on")
    assert place.peer in text
    assert "choose another port in --listen-peer-urls" in text


def test_same_client_and_peer_address_is_an_error(place):
    found = _examine(place, "--listen-peer-urls", place.client)
    assert "another listen URL" in _only_finding(ERROR, found, "Cannot listen on")


# --- certificates -----------------------------------------------------------------------


def _https(place):
    url = place.client.replace("http:", "https:")
    return ["--listen-client-urls", url, "--advertise-client-urls", url]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("host", "dates", "severity", "pattern"),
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
def test_certificate_host_and_expiry_are_checked(place, host, dates, severity, pattern):
    files = Authority(place.directory).issue("server", host, **dates)
    words = ["--cert-file", files.cert_file, "--key-file", files.key_file]
    found = _examine(place, *_https(place), *words)
    assert _texts(ERROR, found) == []
    assert len(re.findall(pattern, "\n".join(_texts(severity, found)))) == 1


def test_missing_certificate_files_are_an_error(place):
    text = _only_finding(ERROR, _examine(place, *_https(place)), "Client TLS")
    assert "KeyFile and CertFile are not presented" in text
    words = ["--peer-cert-file", "/no/such", "--peer-key-file", "/no/such"]
    text = _only_finding(ERROR, _examine(place, *words), "Peer TLS")
    assert "open /no/such: no such file or directory" in text


def _secure(place, clients, members):
    """The flags of a member that uses TLS for both clients and peers."""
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
def test_shared_ca_for_clients_and_peers_is_a_warning(place):
    """The certificates are compared: one CA may appear in several files or in a bundle."""
    clients = Authority(place.directory, "clients")
    members = Authority(place.directory, "members")
    words = [*_secure(place, clients, members), "--peer-client-cert-auth"]
    text = "can impersonate a member"
    assert not [found for found in _texts(WARNING, _examine(place, *words)) if text in found]
    _only_finding(WARNING, _examine(place, *words, "--trusted-ca-file", str(members.file)), text)
    bundle = place.directory / "bundle.pem"
    bundle.write_bytes(clients.file.read_bytes() + members.file.read_bytes())
    _only_finding(WARNING, _examine(place, *words, "--trusted-ca-file", str(bundle)), text)


@pytest.mark.ci
def test_weak_or_implied_checks_of_peer_certificates_are_reported(place):
    clients = Authority(place.directory, "clients")
    members = Authority(place.directory, "members")
    words = _secure(place, clients, members)
    _only_finding(WARNING, _examine(place, *words), "Peers need a certificate, because")
    found = _examine(place, *words, "--peer-client-cert-auth=false")
    assert "set --peer-client-cert-auth" in _only_finding(
        WARNING, found, "does not require a certificate"
    )
    found = _examine(place, *words, "--peer-client-cert-auth", "--peer-trusted-ca-file", "")
    _only_finding(ERROR, found, "--peer-client-cert-auth requires --peer-trusted-ca-file")


@pytest.mark.ci
def test_the_peer_port_of_an_observer_is_checked_like_a_members(place, caplog):
    members = Authority(place.directory, "members")
    words = [*_secure(place, Authority(place.directory, "clients"), members), "--proxy", "observe"]
    words.append("--peer-client-cert-auth=false")
    _only_finding(WARNING, _examine(place, *words), "copy all keys")
    Certificates(parsed(*words))
    assert "copy all keys" in caplog.text, "also at the start"
    found = _examine(place, *words, "--peer-client-cert-auth")
    assert not [text for text in _texts(WARNING, found) if "copy all keys" in text]
    found = _examine(place, *words, "--listen-peer-urls", place.peer)
    _only_finding(WARNING, found, f"The scheme of peer url {place.peer} is http")
    _only_finding(OK, found, f"Can listen on {place.peer}")
    assert place.peer in _only_finding(WARNING, found, "copy all keys")


def test_proxy_that_forwards_anonymous_clients_with_its_certificate_is_a_warning(place):
    ours = Authority(place.directory).issue("proxy")
    words = ["--proxy", "on", "--peer-cert-file", ours.cert_file, "--peer-key-file", ours.key_file]
    text = _only_finding(WARNING, _examine(place, *words), "need no certificate")
    assert f"{place.client} need no certificate" in text


# --- bootstrap --------------------------------------------------------------------------


def test_even_cluster_size_is_a_warning(place):
    (port,) = free_ports(1)
    cluster = f"default={place.peer},b=http://127.0.0.1:{port}"
    found = _examine(place, "--initial-cluster", cluster)
    _only_finding(WARNING, found, "A cluster of 2 tolerates no more failures than a cluster of 1")


def test_unreachable_existing_cluster_is_an_error(place):
    (port,) = free_ports(1)
    cluster = f"default={place.peer},b=http://127.0.0.1:{port}"
    words = ["--initial-cluster", cluster, "--initial-cluster-state", "existing"]
    text = _only_finding(ERROR, _examine(place, *words), "Cannot join the running cluster")
    assert "cannot fetch cluster info from peer urls" in text


@pytest.mark.ci
def test_unreachable_join_url_is_only_a_warning(place):
    found = _examine(place, "--join", closed_url())
    assert "connection refused" in _only_finding(WARNING, found, "cannot add this member now")
    assert _texts(ERROR, found) == []


def test_proxy_is_checked_without_its_peer_port(place):
    found = _examine(place, "--proxy", "on", "--initial-cluster", "b=http://127.0.0.1:2")
    assert _texts(ERROR, found) == []
    _only_finding(OK, found, "The process will run as a proxy.")
    _only_finding(OK, found, "the proxy will query http://127.0.0.1:2")
    assert not any(place.peer in text for text in _texts(OK, found))


# --- the data directory -----------------------------------------------------------------


def test_existing_member_data_overrides_bootstrap_and_proxy_flags(place):
    place.create_member()
    before = sorted(path for path in place.data.rglob("*"))
    found = _examine(place, "--initial-cluster", "other=http://127.0.0.1:9", "--proxy", "on")
    assert _texts(ERROR, found) == []
    _only_finding(OK, found, "belongs to member")
    _only_finding(WARNING, found, "so --proxy has no effect")
    assert sorted(path for path in place.data.rglob("*")) == before


@pytest.mark.parametrize(
    ("limit_mb", "flags", "severity", "part"),
    [
        (1000, ["--quota-backend-bytes=2000000"], WARNING, "raise --quota-backend-bytes"),
        (16, [], WARNING, "will be rejected; provide more memory"),
        (1000, ["--enable-v3"], OK, "use 0% of the 393 MB"),
    ],
)
def test_quota_is_compared_with_the_stored_keys(
    place, monkeypatch, limit_mb, flags, severity, part
):
    monkeypatch.setattr(check.memory, "available_bytes", lambda: limit_mb * 10**6)
    place.create_member(Request(Op.SET, b"/large", bytes(2_000_000)))
    assert part in _only_finding(severity, _examine(place, *flags), "The v2 keys use")


def test_v3_without_a_decision_on_compaction_is_a_warning(place):
    for flags, expected in (([], 1), (["--auto-compaction-retention=0"], 0)):
        warnings = _texts(WARNING, _examine(place, "--enable-v3", *flags))
        assert sum("Without compaction" in text for text in warnings) == expected


def test_v2_keys_are_a_warning_if_v2_is_disabled(place):
    place.create_member(Request(Op.SET, b"/k", b"v"))
    _only_finding(
        WARNING,
        _examine(place, "--enable-v3", "--enable-v2=false"),
        "has v2 keys, but --enable-v2=false closes them",
    )


def test_force_new_cluster_needs_data_and_is_not_an_ordinary_restart(place):
    _only_finding(ERROR, _examine(place, "--force-new-cluster"), "contains no member data")
    place.create_member()
    found = _examine(place, "--force-new-cluster")
    _only_finding(WARNING, found, "will remove all other members")
    assert _texts(ERROR, found) == []
    assert "will restart" not in str(found)
    (place.data / "member/forced").touch()
    _only_finding(WARNING, _examine(place, "--force-new-cluster"), "will remove no member")


@pytest.mark.parametrize("link", ["mount", "mount/data", "mount/data/member/snap", "wal"])
def test_link_is_an_error_only_while_it_dangles(place, tmp_path, link):
    place.data, flag = tmp_path / "mount/data", f"--wal-dir={tmp_path}/wal"
    (tmp_path / link).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / link).symlink_to(tmp_path / "disk")
    _only_finding(ERROR, _examine(place, flag), f"{link} is a symbolic link")
    (tmp_path / "disk").mkdir()
    assert _texts(ERROR, _examine(place, flag)) == []


@pytest.mark.parametrize(
    ("name", "severity"), [("", ERROR), ("lock", ERROR), ("wal", ERROR), ("snap", WARNING)]
)
def test_unwritable_member_file_is_an_error_if_a_start_needs_it(place, monkeypatch, name, severity):
    place.create_member()
    denied = str(place.data / "member" / name)
    # No file mode denies access to root.
    monkeypatch.setattr(os, "access", lambda path, *_, **__: path != denied)
    found = _examine(place)
    _only_finding(severity, found, f"to {denied};")
    assert len(_texts(ERROR, found)) == (severity is ERROR)


def test_unwritable_member_directory_without_data_is_an_error(place, monkeypatch):
    (place.data / "member").mkdir(parents=True)
    assert _texts(ERROR, _examine(place)) == []
    monkeypatch.setattr(os, "access", lambda path, *_, **__: not path.endswith("/member/"))
    _only_finding(ERROR, _examine(place), "Cannot create a member in")


def test_locked_data_directory_is_an_error(place):
    place.create_member()
    lock = PosixFiles().lock(f"{place.data}/member/lock")
    try:
        _only_finding(ERROR, _examine(place), "Another process is using")
    finally:
        os.close(lock)


def test_world_readable_data_directory_is_a_warning(place):
    place.data.mkdir(mode=0o755)
    place.data.chmod(0o755)
    _only_finding(WARNING, _examine(place), f"run: chmod 700 {place.data}")


def test_data_directory_is_shown_as_an_absolute_path(place, monkeypatch):
    monkeypatch.chdir(place.directory)
    _only_finding(
        OK, _examine(place, "--data-dir", "here"), f"{place.directory}/here does not exist"
    )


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
def test_suspicious_data_directory_name_is_a_warning(place, monkeypatch, name, part):
    monkeypatch.chdir(place.directory)
    _only_finding(WARNING, _examine(place, "--data-dir", name), part)


def test_corrupt_wal_is_an_error(place):
    place.create_member()
    (segment,) = (place.data / "member" / "wal").glob("*.wal")
    data = bytearray(segment.read_bytes())
    data[40] ^= 1
    segment.write_bytes(data + data)
    _only_finding(ERROR, _examine(place), "Cannot use the data directory")


def test_member_and_proxy_data_in_one_directory_is_an_error(place):
    (place.data / "member").mkdir(parents=True, mode=0o700)
    (place.data / "proxy").mkdir(mode=0o700)
    _only_finding(ERROR, _examine(place), "Both member and proxy directories exist")


def test_clock_earlier_than_the_wal_is_a_warning(place):
    place.create_member()
    (segment,) = (place.data / "member" / "wal").glob("*.wal")
    future_s = time.time() + 7200
    os.utime(segment, (future_s, future_s))
    _only_finding(WARNING, _examine(place), "earlier than the newest WAL file")


@pytest.mark.parametrize(
    ("sync_ms", "severity", "part"),
    [
        (5, OK, "at most 5.0 ms."),
        (50, WARNING, "slow, and every write waits"),
        (150, WARNING, "too slow for a heartbeat every 100 ms"),
    ],
)
def test_sync_latency_determines_the_severity(place, sync_ms, severity, part):
    ticks = count()
    timer = lambda: next(ticks) * sync_ms / 1000  # noqa: E731
    found = list(check.check_disk(place.settings(), ProcessKind.MEMBER, os.geteuid(), timer))
    _only_finding(severity, found, part)


def test_free_space_of_a_separate_wal_directory_is_checked(place):
    found = _examine(place, "--wal-dir", f"{place.directory}/wal")
    assert sum("GiB is free" in text for _mark, text in found) == 2


def test_data_directory_of_another_user_is_a_warning(place):
    place.create_member()
    found = list(check.check_disk(place.settings(), ProcessKind.MEMBER, os.geteuid() + 1))
    assert any("belongs to user" in text for text in _texts(WARNING, found))


@dataclass
class _Disk(PosixFiles):
    """A disk whose reported properties the test sets."""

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


def _check_disk(place, disk, monkeypatch):
    monkeypatch.setattr(check, "PosixFiles", lambda: disk)
    return list(check.check_disk(place.settings(), ProcessKind.MEMBER, os.geteuid()))


@pytest.mark.parametrize(
    ("disk", "severity", "part"),
    [
        (_Disk(free=100 << 20), ERROR, "Only 0.1 GiB is free"),
        (_Disk(free=1 << 30), WARNING, "Only 1.0 GiB is free"),
        (_Disk(writable=False), ERROR, "Cannot create files in"),
        (_Disk(writable=False, read_only=True), ERROR, "is on a read-only file system"),
        (_Disk(syncs_directories=False), WARNING, "cannot sync directories"),
    ],
)
def test_full_unwritable_or_unsyncable_disk_is_reported(place, monkeypatch, disk, severity, part):
    _only_finding(severity, _check_disk(place, disk, monkeypatch), part)


@pytest.mark.parametrize(
    ("kind", "severity", "part"),
    [
        ("ext4", OK, "is on ext4"),
        ("tmpfs", WARNING, "a reboot loses all data"),
        ("nfs4", WARNING, "locks and syncs may be unreliable"),
        ("fuse.sshfs", WARNING, "locks and syncs may be unreliable"),
        ("fuseblk", OK, "is on fuseblk"),
        ("overlay", WARNING, "mount a volume there"),
    ],
)
def test_unsuitable_file_system_is_a_warning(place, monkeypatch, kind, severity, part):
    disk = _Disk()
    where = os.path.realpath(place.directory)
    disk.mounts = (
        "22 1 8:1 / / rw,relatime - xfs /dev/sda1 rw\n"
        f"23 22 8:2 / {where} rw,relatime shared:1 - {kind} /dev/sdb rw\n"
        f"24 22 8:2 / {where}x rw,relatime - btrfs /dev/sdc rw\n"
    ).encode()
    _only_finding(severity, _check_disk(place, disk, monkeypatch), part)


# --- the machine ------------------------------------------------------------------------


def test_unset_clock_is_a_warning():
    (found,) = check._check_clock(0.0)
    assert found.severity is WARNING
    assert "1970-01-01" in found.text


@pytest.mark.parametrize(
    ("limit", "severity", "part"),
    [
        (150, ERROR, "file descriptor limit[150] of etcd process is too low"),
        (500, WARNING, "open file limit allows"),
        (20000, OK, "open file limit allows"),
    ],
)
def test_open_file_limit_determines_the_severity(monkeypatch, limit, severity, part):
    monkeypatch.setattr(resource, "getrlimit", lambda _what: (limit, limit))
    (found,) = check._check_descriptor_limit()
    assert found.severity is severity
    assert part in found.text


def _peer_certificate(directory, subject, extension):
    """Write a CA named "ca", and a certificate without key identifiers; return their flags."""
    ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    issuer = x509.Name.from_rfc4514_string("CN=ca")
    for file, name, owner, wanted in (
        ("trusted-ca", issuer, ca_key, x509.BasicConstraints(True, None)),
        ("cert", x509.Name.from_rfc4514_string(f"CN={subject}"), key, extension),
    ):
        builder = x509.CertificateBuilder(issuer, name, owner.public_key(), 1, LONG_AGO, FAR)
        signed = builder.add_extension(wanted, critical=False).sign(ca_key, hashes.SHA256())
        (directory / file).write_bytes(signed.public_bytes(Encoding.PEM))
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (directory / "key").write_bytes(pem)
    return [f"--peer-{file}-file={directory / file}" for file in ("trusted-ca", "cert", "key")]


USAGE = x509.ExtendedKeyUsageOID
BOTH_ROLES = x509.ExtendedKeyUsage([USAGE.SERVER_AUTH, USAGE.CLIENT_AUTH])
NETSCAPE_CLIENT = x509.UnrecognizedExtension(
    x509.ObjectIdentifier("2.16.840.1.113730.1.1"), bytes.fromhex("03020780")
)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("subject", "extension", "cause"),
    [
        ("member", BOTH_ROLES, ""),
        ("ca", BOTH_ROLES, "its CA's subject"),
        ("member", x509.KeyUsage(False, False, True, *[False] * 6), "digitalSignature"),
        ("member", NETSCAPE_CLIENT, "nsCertType"),
        ("member", x509.ExtendedKeyUsage([USAGE.ANY_EXTENDED_KEY_USAGE]), "anyExtendedKeyUsage"),
        ("member", x509.ExtendedKeyUsage([USAGE.SERVER_AUTH]), "clientAuth"),
    ],
)
def test_peer_certificate_is_verified_as_by_a_peer(place, subject, extension, cause):
    url = place.peer.replace("http:", "https:")
    words = _peer_certificate(place.directory, subject, extension)
    words += ["--peer-client-cert-auth", f"--listen-peer-urls={url}"]
    words += [f"--initial-advertise-peer-urls={url}", "--initial-cluster"]
    alone = _examine(place, *words, f"default={url}")
    assert _texts(ERROR, alone) == []
    other = closed_url().replace("http:", "https:")
    errors = _texts(ERROR, _examine(place, *words, f"default={url},other={other}"))
    assert [cause in text for text in errors] == ([True] if cause else [])
    assert set(errors) <= set(_texts(WARNING, alone))


@pytest.mark.parametrize(
    ("flags", "part"), [((), "keys are closed"), (("--enable-v2",), "any client")]
)
def test_v2_keys_beside_only_v3_auth_are_a_warning(flags, part):
    service = FakeService()
    protect_v3(service)
    service.store.apply(Request(Op.SET, b"/k", b"v"))
    enable_v2 = server_settings.parse(["--enable-v3", *flags], {}).enable_v2
    _only_finding(WARNING, list(check._check_auth(service.store, enable_v2)), part)


@pytest.mark.parametrize(
    ("flags", "part"), [((), "v3 API is closed"), (("--enable-v2",), "any client")]
)
def test_v3_beside_only_v2_auth_is_a_warning(flags, part):
    service = FakeService()
    protect(service)
    enable_v2 = server_settings.parse(["--enable-v3", *flags], {}).enable_v2
    _only_finding(WARNING, list(check._check_auth(service.store, enable_v2)), part)


@pytest.mark.parametrize(
    ("has_auth", "writable", "count"), [(True, "/*", 1), (True, "/public/*", 0), (False, "/*", 0)]
)
def test_a_guest_who_may_write_everything_is_a_warning(has_auth, writable, count):
    service = FakeService()
    protect(service, has_auth)
    put_role(service, "guest", ("/*",), (writable,))
    assert len(_texts(WARNING, list(check._check_guest(service.store)))) == count


@pytest.mark.parametrize("switch", [b"true", b"false"])
def test_auth_at_a_default_peer_port_is_a_warning(place, switch):
    def warnings(settings):
        found = check.check_disk(settings, ProcessKind.MEMBER, os.geteuid())
        return [text for text in _texts(WARNING, found) if "feeds no observer" in text]

    place.create_member(Request(Op.PUT_RECORD, model.SWITCH, switch))
    configured = place.settings()
    default = configured._replace(given=configured.given - {"listen-peer-urls"})
    assert len(warnings(default)) == (switch == b"true")
    assert warnings(configured) == warnings(default._replace(max_observers=0)) == []
