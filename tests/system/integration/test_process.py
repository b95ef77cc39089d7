"""The server as a process: command lines, start-up, signals, service manager, and exit."""

import os
import re
import signal
import socket
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from jepsen_like.cluster.members import (
    ETCD,
    KVRAFT,
    READY_TIMEOUT_S,
    Cluster,
    Member,
    Proxy,
    wait_until,
)
from tests.system.integration.conftest import NewCluster
from tests.system.integration.support import (
    log_of,
    new_member,
    run,
    run_member,
    start,
)

STAMP = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6} ")


def lines(text: str) -> list[str]:
    """The lines of a log without their dates."""
    return [STAMP.sub("", line, count=1) for line in text.splitlines()]


def log(member: Member) -> list[str]:
    return lines(log_of(member))


# --- exits without serving --------------------------------------------------------------


def test_version_and_invalid_settings_exit_without_starting_a_member() -> None:
    """One case of each kind: --version, an unknown flag, an invalid environment variable."""
    shown = run(*KVRAFT, "--version")
    assert (shown.returncode, shown.stderr) == (0, "")
    assert shown.stdout.startswith("etcd Version: 2.3.8\n")
    rejected = run(*KVRAFT, "--nope")
    assert (rejected.returncode, rejected.stdout) == (2, "")
    first, usage, *_ = rejected.stderr.splitlines()
    assert first == "flag provided but not defined: -nope"
    assert usage.startswith("usage: kvraft [flags]")
    rejected = run(*KVRAFT, environ={"ETCD_SNAPSHOT_COUNT": "x"})
    assert (rejected.returncode, rejected.stdout) == (1, "")
    assert lines(rejected.stderr) == [
        "I | flags: recognized and used environment variable ETCD_SNAPSHOT_COUNT=x",
        'C | etcdmain: invalid value "x" for ETCD_SNAPSHOT_COUNT: parse error',
    ]


def test_address_in_use_fails_without_creating_the_data_dir(one: Member) -> None:
    with socket.create_server(("127.0.0.1", int(one.client_url.rpartition(":")[2]))):
        result = run_member(one)
    assert result.returncode == 1
    assert "bind: address already in use" in lines(result.stderr)[-1]
    assert not one.data_dir.exists()


def test_new_member_reports_its_name_and_store_stats_like_etcd(one: Member) -> None:
    one.name = "\u00e9<&>"
    one.initial_cluster = f"{one.name}={one.peer_url}"
    by_name = one.client_url.replace("127.0.0.1", "localhost")  # the same address
    one.extra_flags = ("--listen-client-urls", f"{one.client_url},{by_name},{one.client_url}")
    start(one)
    for url in (f"{one.client_url}/v2/members", f"{one.peer_url}/members"):
        with urllib.request.urlopen(url) as response:
            assert '"name":"\u00e9\\u003c\\u0026\\u003e"'.encode() in response.read()
    counters = one.call("GET", "/v2/stats/store").body
    counted_by_etcd = {"getsFail": 1, "setsSuccess": 2, "createSuccess": 1}
    assert {name: value for name, value in counters.items() if value} == counted_by_etcd


@pytest.mark.parametrize("same_ports", [True, False])
def test_second_process_on_the_same_data_dir_fails_on_the_lock(
    one: Member, tmp_path: Path, same_ports: bool
) -> None:
    start(one)
    other = one if same_ports else new_member(tmp_path, "other")
    other.name, other.data_dir = one.name, one.data_dir
    result = run_member(other)
    assert result.returncode == 1
    assert "C | etcdserver: open wal error: file already locked" in lines(result.stderr)
    assert one.ready()


@pytest.mark.realetcd
def test_etcd_data_dir_is_rejected_and_left_unchanged(one: Member) -> None:
    one.command = ETCD
    start(one)
    one.terminate()
    before = {path: path.stat().st_mtime_ns for path in one.data_dir.rglob("*.wal")}
    one.command = KVRAFT
    result = run_member(one)
    assert result.returncode == 1
    assert "was written by etcd 3" in lines(result.stderr)[-1]
    assert "with its --name, --initial-cluster" in lines(result.stderr)[-1]
    assert {path: path.stat().st_mtime_ns for path in one.data_dir.rglob("*.wal")} == before


@pytest.mark.linux
def test_running_member_holds_the_lock_that_etcd_takes_on_a_log(one: Member) -> None:
    """etcd 3.5 truncates a segment that it can lock but not read."""
    start(one)
    (segment,) = one.data_dir.rglob("*.wal")
    with segment.open("r+b") as file:
        with pytest.raises(BlockingIOError):
            os.lockf(file.fileno(), os.F_TLOCK, 0)
        one.terminate()
        os.lockf(file.fileno(), os.F_TLOCK, 0)


def test_check_passes_for_a_new_member_and_fails_for_a_running_one(one: Member) -> None:
    result = run_member(one, "--check")
    assert (result.returncode, result.stderr) == (0, "")
    assert "Ready to start" in result.stdout.splitlines()[-1]
    assert not one.data_dir.exists()
    start(one)
    result = run_member(one, "--check")
    assert result.returncode == 1
    assert "Another process is using" in result.stdout
    assert "\x1b" not in result.stdout


# --- start-up ---------------------------------------------------------------------------


def in_order(found: Sequence[str], wanted: Sequence[str]) -> None:
    """Assert that lines with these prefixes occur in this order."""
    rest = iter(found)
    for prefix in wanted:
        assert any(line.startswith(prefix) for line in rest), f"{prefix} not in {found}"


def test_start_and_restart_log_etcds_lines_in_order(one: Member) -> None:
    start(one)
    expected = [
        "I | etcdmain: etcd Version: 2.3.8",
        "I | etcdmain: kvraft Version: ",
        f"I | etcdmain: listening for peers on {one.peer_url}",
        f"I | etcdmain: listening for client requests on {one.client_url}",
        f"I | etcdserver: name = {one.name}",
        f"I | etcdserver: data dir = {one.data_dir}",
        f"I | etcdserver: member dir = {one.data_dir}/member",
        "I | etcdserver: heartbeat = 100ms",
        "I | etcdserver: election = 1000ms",
        "I | etcdserver: snapshot count = 10000",
        f"I | etcdserver: advertise client URLs = {one.client_url}",
        f"I | etcdserver: initial advertise peer URLs = {one.peer_url}",
        f"I | etcdserver: initial cluster = {one.name}={one.peer_url}",
        "I | etcdserver: starting member ",
        "I | etcdserver: starting server... [version: 2.3.8, cluster version: to_be_decided]",
    ]
    in_order(log(one), expected)
    in_order(log(one), [*expected, "I | raft: "])
    later = {"set the initial cluster version to 2.3", "published {Name:"}
    wait_until("the lines are logged", lambda: all(part in log_of(one) for part in later))
    one.terminate()
    one.log_file.unlink()
    start(one)
    member = "the server is already initialized as member before, starting as etcd member..."
    in_order(
        log(one),
        [
            f"N | etcdmain: {member}",
            "I | etcdmain: listening for peers on",
            "I | etcdserver: name = ",
            "I | etcdserver: restarting member ",
            "I | etcdserver: starting server... ",
        ],
    )
    assert not any("initial cluster =" in line for line in log(one))


# --- signals ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("number", "name"), [(signal.SIGTERM, "terminated"), (signal.SIGINT, "interrupt")]
)
def test_member_logs_the_signal_and_exits_by_it(one: Member, number: int, name: str) -> None:
    start(one)
    assert one.signal(number) == -number
    assert log(one)[-1] == f"N | osutil: received {name} signal, shutting down..."


def test_sigint_stops_a_member_that_inherited_it_as_ignored(one: Member) -> None:
    """A shell script's background commands inherit SIGINT as ignored."""
    one.command = ("sh", "-c", 'trap "" INT; exec "$@"', "sh", *KVRAFT)
    start(one)
    assert one.signal(signal.SIGINT) == -signal.SIGINT


def test_member_survives_sighup_and_sigusr1_and_dumps_stacks_on_sigquit(one: Member) -> None:
    start(one)
    for number in (signal.SIGHUP, signal.SIGUSR1):
        os.kill(one.pid, number)
        assert one.call("PUT", "/v2/keys/a", {"value": "b"}).status in (200, 201)
    assert one.running
    assert one.signal(signal.SIGQUIT) == 2
    assert "most recent call first" in log_of(one)


def test_passwords_are_hidden_in_logs_debug_pages_and_check(one: Member) -> None:
    start(one)
    one.terminate()
    host = one.client_url.removeprefix("http://")
    one.initial_cluster = ""
    one.extra_flags = (
        *("--discovery", "http://user:hunter2@discovery.invalid/token"),
        *("--discovery-proxy=user:hunter2@proxy.invalid:3128", "--enable-pprof"),
        *("--listen-client-urls", f"http://user:hunter2@{host}"),
    )
    one.environment["ETCD_ROOT_PASSWORD"] = "hunter2"
    start(one)
    text = log_of(one)
    assert "unrecognized environment variable ETCD_ROOT_PASSWORD\n" in text
    assert f"listening for client requests on http://***@{host}" in text
    for path in ("/debug/vars", "/debug/pprof/cmdline"):
        with urllib.request.urlopen(one.client_url + path) as response:
            text += response.read().decode()
    assert "hunter2" not in text
    checked = run_member(one, "--check")
    assert "hunter2" not in checked.stdout + checked.stderr


# --- systemd ----------------------------------------------------------------------------


class Manager:
    """A service manager's end of the notification socket."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(path))
        self._socket.settimeout(READY_TIMEOUT_S)
        self.received: list[str] = []

    def wait(self, wanted: Callable[[str], bool]) -> str:
        """Return the next matching message. All messages are kept in `received`."""
        while True:
            text = self._socket.recv(4096).decode()
            self.received.append(text)
            if wanted(text):
                return text

    def close(self) -> None:
        self._socket.close()


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Manager]:
    made = Manager(tmp_path / "notify")
    monkeypatch.setenv("NOTIFY_SOCKET", str(made.path))
    monkeypatch.setenv("WATCHDOG_USEC", "400000")
    yield made
    made.close()


def test_systemd_is_notified_of_each_state(one: Member, manager: Manager) -> None:
    one.start()
    manager.wait(lambda text: text == "READY=1")
    assert one.ready()
    for _time in range(3):
        manager.wait(lambda text: text == "WATCHDOG=1")
    status = next(text for text in manager.received if text.startswith("STATUS=member"))
    assert "of cluster" in status
    os.kill(one.pid, signal.SIGHUP)
    manager.wait(lambda text: text.startswith("RELOADING=1"))
    manager.wait(lambda text: text == "READY=1")
    one.terminate()
    manager.wait(lambda text: text == "STOPPING=1")


def test_an_observer_is_ready_once_it_has_a_copy(
    tmp_path: Path, manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(KVRAFT, 1, tmp_path)
    observer = Proxy(tmp_path, cluster.members[0].initial_cluster, "--proxy=observe")
    try:
        observer.start()
        manager.wait(lambda text: text == "STATUS=looking for a member to follow")
        assert "READY=1" not in manager.received
        monkeypatch.delenv("NOTIFY_SOCKET")  # the member has no manager
        cluster.start()
        manager.wait(lambda text: text == "READY=1")
        assert observer.call("GET", "/v2/keys/").status == 200
        source = cluster.members[0].peer_url
        manager.wait(lambda text: text == f"STATUS=serving reads, following {source}")
    finally:
        observer.kill()
        cluster.kill()


def test_member_without_a_quorum_is_not_ready_and_extends_the_start_timeout(
    new_cluster: NewCluster, manager: Manager
) -> None:
    new_cluster(3).members[0].start()
    manager.wait(lambda text: text.startswith("EXTEND_TIMEOUT_USEC="))
    manager.wait(lambda text: text.endswith("without a leader"))
    assert "READY=1" not in manager.received
