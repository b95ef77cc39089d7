"""Debian's etcdctl, speaking v2, works on a cluster of three without noticing whose it is.

`tests/system/sidebyside` compares many more of its command lines with what a real etcd leads to.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, call, wait_until
from tests.system.integration import ctl
from tests.system.integration.conftest import StartCluster

pytestmark = [pytest.mark.etcdctl, pytest.mark.timeout(120)]

KEYS: Final = (
    ("set /a/b hello", 0, "hello\n"),
    ("get --quorum /a/b", 0, "hello\n"),
    ("update /a/b world", 0, "world\n"),
    ("rm /a/b", 0, "PrevNode.Value: world\n"),
    ("get --quorum /a/b", 4, "Error:  100: Key not found (/a/b) ["),
    ("mk /mk/a 1", 0, "1\n"),
    ("mk /mk/a 2", 4, "Error:  105: Key already exists (/mk/a) ["),
    ("set /mk/a 3 --swap-with-value 2", 4, "Error:  101: Compare failed ([2 != 1]) ["),
    ("set /mk/a 3 --swap-with-value 1", 0, "3\n"),
    ("mkdir /dir", 0, ""),
    ("mkdir /dir", 4, "Error:  105: Key already exists"),
    ("set /dir/sub/key 1", 0, "1\n"),
    ("ls --recursive -p --sort --quorum /dir", 0, "/dir/sub/\n/dir/sub/key\n"),
    ("rmdir /dir", 4, "Error:  108: Directory not empty"),
    ("rm --recursive /dir", 0, ""),
    ("ls --quorum /dir", 4, "Error:  100:"),
    ("set /timed v --ttl 100", 0, "v\n"),
)
"""Command line, exit status and output; of an error only its beginning, as an index follows."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One cluster for all tests here: each uses keys of its own."""
    with Cluster(KVRAFT, 3, tmp_path_factory.mktemp("etcdctl")) as running:
        yield running.start()


def endpoints(cluster: Cluster) -> tuple[str, str]:
    urls = [member.client_url for member in cluster.members if member.running]
    return "--endpoints", ",".join(urls)


def etcdctl(cluster: Cluster, *arguments: str, status: int = 0) -> str:
    return ctl.etcdctl(*endpoints(cluster), *arguments, status=status)


def start_watching(cluster: Cluster, *arguments: str) -> subprocess.Popen[str]:
    """Start a watch; returns once a member has it. That of the test before is counted for a moment
    longer than its program runs."""
    wait_until("no watch is left", lambda: watchers(cluster) == 0)
    watch = subprocess.Popen(
        ["etcdctl", *endpoints(cluster), *arguments],
        env={**os.environ, "ETCDCTL_API": "2"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    wait_until("the watch waits", lambda: watchers(cluster) == 1)
    return watch


def watchers(cluster: Cluster) -> int:
    """Watchers that wait somewhere in the cluster."""
    running = [member for member in cluster.members if member.running]
    return sum(
        call(member.client_url, "GET", "/v2/stats/store").body["watchers"] for member in running
    )


def test_keys_and_directories(cluster: Cluster) -> None:
    for line, status, expected in KEYS:
        said = etcdctl(cluster, *shlex.split(line), status=status)
        assert said.startswith(expected) if status else said == expected, line
    key, *_, ttl, _, _, value = etcdctl(
        cluster, "-o", "extended", "get", "--quorum", "/timed"
    ).splitlines()
    assert (key, value) == ("Key: /timed", "v")
    assert 50 < int(ttl.removeprefix("TTL: ")) <= 100


def test_watch_prints_the_change(cluster: Cluster) -> None:
    watch = start_watching(cluster, "watch", "/watched")
    etcdctl(cluster, "set", "/watched", "seen")
    assert watch.communicate(timeout=30)[0] == "seen\n"
    assert watch.returncode == 0


def test_exec_watch_runs_the_command_for_each_change(cluster: Cluster, tmp_path: Path) -> None:
    script = 'echo "$ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE" >> "$0"'
    output = tmp_path / "changes"
    watch = start_watching(
        cluster, "exec-watch", "--recursive", "/execd", "--", "sh", "-c", script, str(output)
    )
    try:
        etcdctl(cluster, "set", "/execd/a", "1")
        etcdctl(cluster, "set", "/execd/b", "2")
        etcdctl(cluster, "rm", "/execd/a")
        expected = ["set /execd/a 1", "set /execd/b 2", "delete /execd/a "]
        wait_until(
            "the command ran three times",
            lambda: output.exists() and output.read_text().splitlines() == expected,
        )
    finally:
        watch.kill()
        watch.communicate()


def test_members(cluster: Cluster) -> None:
    *lines, last = etcdctl(cluster, "cluster-health").splitlines()
    assert last == "cluster is healthy"
    healthy = {line.rpartition(" ")[2] for line in lines if "is healthy: got healthy" in line}
    assert healthy == {member.client_url for member in cluster.members}
    lines = etcdctl(cluster, "member", "list").splitlines()
    leader = cluster.leader()
    assert sorted(line.partition("name=")[2] for line in lines) == [
        f"{member.name} peerURLs={member.peer_url} clientURLs={member.client_url}"
        f" isLeader={str(member is leader).lower()}"
        for member in cluster.members
    ]


def test_works_on_while_one_member_is_down(cluster: Cluster) -> None:
    down = cluster.leader()
    down.kill()
    try:
        cluster.leader()
        assert etcdctl(cluster, "set", "/one/down", "fine") == "fine\n"
        health = etcdctl(cluster, "cluster-health", status=5)
        assert "is unreachable" in health
        assert "cluster is degraded" in health
    finally:
        down.start()
        down.wait_ready()


def test_members_change(start_cluster: StartCluster) -> None:
    (host,) = start_cluster(1).members

    def member(*arguments: str, status: int = 0) -> str:
        return ctl.etcdctl("--endpoints", host.client_url, "member", *arguments, status=status)

    text = member("add", "new", "http://127.0.0.1:9")
    found = re.match(r"Added member named new with ID ([0-9a-f]+) to cluster\n", text)
    assert found is not None, text
    assert f"m1={host.peer_url}" in text
    assert f"{found[1]}[unstarted]: peerURLs=http://127.0.0.1:9\n" in member("list")
    text = member("update", found[1], "http://127.0.0.1:10")
    assert text == f"Updated member with ID {found[1]} in cluster\n"
    assert f"{found[1]}[unstarted]: peerURLs=http://127.0.0.1:10\n" in member("list")
    assert member("remove", found[1]) == f"Removed member {found[1]} from cluster\n"
    assert member("list").count("\n") == 1
    assert "Couldn't find a member" in member("remove", found[1], status=1)
