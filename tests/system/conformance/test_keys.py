"""Replays the recorded cases of the keys API against real members, byte for byte.

The cases and the replayer are kept as they were recorded; ``replay.py --help`` explains both. The
cases are split among several servers, as most of their time is spent waiting on expirations and
idle watches. Each server runs its cases sequentially, because indices are compared.
"""

from __future__ import annotations

import json
import shlex
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Lock
from typing import Final

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Member, free_ports, release_ports
from tests.system.conformance.attempts import dealt, in_time, run_replay

REPLAY: Final = (sys.executable, "-m", "tests.system.conformance.replay_at_once")
CASES: Final = Path(__file__).with_name("keys.jsonl").read_text("utf-8").splitlines()
CASE_COUNT: Final = 352
LATE: Final = "TimeoutError"  # no response within 15 s, usually to a 10 MiB write
TIMED: Final = {  # these compare a TTL, or depend on when a key expires
    json.loads(line)["name"] for line in CASES if "ttl" in line or '"sleep"' in line
}

pytestmark = pytest.mark.timeout(400)


def cases(*, fresh: bool) -> list[str]:
    assert len(CASES) == CASE_COUNT
    return [line for line in CASES if json.loads(line).get("fresh", False) == fresh]


def run_fresh_replay(lines: Sequence[str], directory: Path) -> str:
    """Replay the cases that need an empty server, with a new server for each.

    The ports are reserved here. Ports that the replayer picks stay unreserved until the server
    starts, so servers of concurrent replayers would occasionally collide.
    """
    client_port, peer_port = free_ports(2)
    server = Member(KVRAFT, "default", directory, (client_port, peer_port))
    server.data_dir = Path("{dir}")  # the replayer fills in a new one for each case
    command = shlex.join(server.arguments())
    try:
        options = ("--fresh-cmd", command, "--fresh-port", str(client_port))
        return run_replay((*REPLAY, *options), lines, directory)
    finally:
        release_ports((client_port, peer_port))


def replay_on_clusters(
    count: int,
    size: int,
    entry: Callable[[Cluster], Member],
    directory: Path,
    but: Sequence[str] = (),
) -> None:
    """Split the cases among clusters of this size.

    ``entry`` selects the server that receives the requests, and ``but`` names cases to skip.
    The clusters start sequentially: dozens of interpreters starting at once would make the fresh
    servers of other replays miss their startup deadline.
    """
    lines = [line for line in cases(fresh=False) if json.loads(line)["name"] not in but]
    starting = Lock()

    def replay(some: Sequence[str]) -> str:
        workdir = Path(tempfile.mkdtemp(dir=directory))
        with Cluster(KVRAFT, size, workdir) as cluster:
            with starting:
                cluster.start()
            return run_replay((*REPLAY, "--url", entry(cluster).client_url), some, workdir)

    with ThreadPoolExecutor(count) as pool:
        failures = "".join(pool.map(replay, dealt(lines, count)))
    failures = in_time(lines, failures, replay, late=LATE, timed=TIMED)
    if failures:
        pytest.fail(failures, pytrace=False)


@pytest.mark.quick
def test_one_member_responds_as_recorded(tmp_path: Path) -> None:
    replay_on_clusters(8, 1, lambda cluster: cluster.members[0], tmp_path)


@pytest.mark.slow
def test_follower_of_three_responds_as_recorded(tmp_path: Path) -> None:
    replay_on_clusters(4, 3, lambda cluster: cluster.followers()[0], tmp_path)


def test_new_member_responds_as_recorded(tmp_path: Path) -> None:
    failures = run_fresh_replay(cases(fresh=True), tmp_path)
    if failures:
        pytest.fail(failures, pytrace=False)
