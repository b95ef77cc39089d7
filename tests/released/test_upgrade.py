"""The first release and today's program in one cluster, and as each other's clients."""

from __future__ import annotations

import contextlib
import itertools
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, Self

import pytest

from jepsen_like.cluster import released
from jepsen_like.cluster.connection import Response
from jepsen_like.cluster.members import KVRAFT, Cluster, Member, wait_until
from kvraft import ClientError, SyncClient
from tests.released.contents import ROOT_PASSWORD, ask

pytestmark = pytest.mark.released

TOUR: Final = Path(__file__).with_name("tour.py")
FLAGS: Final = ("--corrupt-check-interval=1", "--snapshot-count=500")
ROOT: Final = {"username": "root", "password": ROOT_PASSWORD}


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with the packages of the first release."""
    place = tmp_path_factory.mktemp("released")
    released.unpack(place)
    return place


@pytest.fixture
def old_cluster(tmp_path: Path, program: Path) -> Iterator[Cluster]:
    """Three members of the first release, where only root may write."""
    with Cluster(released.command(program), 3, tmp_path) as cluster:
        for member in cluster.members:
            member.extra_flags = FLAGS
        cluster.start()
        url = cluster.members[0].client_url
        user = {"user": "root", "password": ROOT_PASSWORD, "roles": ["root"]}
        ask(url, "PUT", "/v2/auth/users/root", document=user)
        ask(url, "PUT", "/v2/auth/enable")
        ask(url, "DELETE", "/v2/auth/roles/guest")
        yield cluster
        print(cluster.logs())


def restart(member: Member) -> None:
    """Stop it, and go on with today's program."""
    member.terminate()
    member.command = KVRAFT
    member.start()


class Writers:
    """Threads that write through one member each, and remember what was acknowledged."""

    def __init__(self, cluster: Cluster) -> None:
        self.acknowledged: set[str] = set()
        self._over = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(member,)) for member in cluster.members
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _write(self, member: Member) -> None:
        with SyncClient(member.client_url, **ROOT) as client:
            for number in itertools.count():
                key = f"/written/{member.name}-{number}"
                with contextlib.suppress(ClientError):
                    client.set(key, key)
                    self.acknowledged.add(key)
                if self._over.wait(0.01):
                    return


def serves_root_alone(members: list[Member]) -> None:
    """A write through each member is judged by its user, under every leader."""
    for member in members:
        ask(member.client_url, "PUT", f"/v2/keys/{member.name}", {"value": "root's", "ttl": 9999})
        answer = member.call("PUT", f"/v2/keys/{member.name}", {"value": "a guest's"})
        assert answer.status == 401, answer


def compared(members: list[Member]) -> None:
    """Wait until all have found their data equal at an entry of the log behind this moment."""

    def metrics(name: str) -> list[int | None]:
        answers = [member.call("GET", "/metrics") for member in members]
        return [Response(one.status, one.headers, one.body).metric(name) for one in answers]

    before = max(metrics("kvraft_applied_index"))

    def equal() -> bool:
        entries = metrics("kvraft_corrupt_check_index")
        return len(set(entries)) == 1 and entries[0] >= before

    wait_until("the members compare their data", equal)
    assert set(metrics("kvraft_corrupt_check_failures_total")) == {0}


def led_by(cluster: Cluster, leaders: list[Member], act: Callable[[], None]) -> None:
    """Do something while one of these leads. Any other leader is stopped, and so hands over."""
    while True:
        leader = cluster.leader()
        if leader in leaders:
            act()
            if cluster.leader() is leader:
                return
        else:
            leader.terminate()
            leader.start()
            cluster.wait_ready()


@pytest.mark.slow
def test_a_cluster_is_upgraded_member_by_member(old_cluster: Cluster) -> None:
    """Each version leads both, under writes through all members."""
    members = old_cluster.members

    def all_work() -> None:
        serves_root_alone(members)
        compared(members)

    with Writers(old_cluster) as writers:
        *first, last = *old_cluster.followers(), old_cluster.leader()
        restart(first[0])
        old_cluster.wait_ready()
        led_by(old_cluster, [first[1], last], all_work)
        restart(first[1])
        old_cluster.wait_ready()
        led_by(old_cluster, first, all_work)
        restart(last)
        old_cluster.wait_ready()
        all_work()
    compared(members)
    for member in members:
        listed = ask(member.client_url, "GET", "/v2/keys/written?quorum=true")["node"]["nodes"]
        assert writers.acknowledged <= {
            node["key"] for node in listed if node["key"] == node["value"]
        }
    assert len(writers.acknowledged) > 100


def toured(server: Member, environment: dict[str, str]) -> str:
    """The contents for a program made for the first release, with today's packages."""
    done = subprocess.run(
        [sys.executable, "-P", str(TOUR), server.client_url],
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_clients_and_servers_of_both_versions(tmp_path: Path, program: Path) -> None:
    """A program sees the same, whichever of the two it meets or is run with."""
    old, today = {"PYTHONPATH": str(program)}, {"PYTHONPATH": str(released.ROOT)}
    seen = {}
    for number, (server, client) in enumerate(itertools.product(("old", "today"), repeat=2)):
        place = tmp_path / str(number)
        place.mkdir()
        command = released.command(program) if server == "old" else KVRAFT
        with Cluster(command, 1, place) as cluster:
            cluster.start()
            seen[server, client] = toured(cluster.members[0], old if client == "old" else today)
    expected = seen["old", "old"].partition("frobnicate\n")[0]
    assert "user list" in expected
    for (_, client), text in seen.items():
        same, _, unknown_command = text.partition("frobnicate\n")
        assert same == expected
        # The one correction: the first release exits with 0 after an unknown command.
        assert unknown_command.split()[0] == ("0" if client == "old" else "3")
