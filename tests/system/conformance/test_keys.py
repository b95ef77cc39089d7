"""Replays the recorded cases of the keys API against real members, byte for byte.

The cases and the replayer are kept as they were recorded; ``replay.py --help`` explains both. The
cases are dealt out to several servers, as most of their time is spent waiting for keys to expire
and for watches to stay silent. On one server they run one after the other: indices are compared.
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
LATE: Final = "TimeoutError"  # no answer within 15 s, to a write of 10 MiB above all
TIMED: Final = {  # these compare a TTL, or what there is when a key is to expire
    json.loads(line)["name"] for line in CASES if "ttl" in line or '"sleep"' in line
}

pytestmark = pytest.mark.timeout(400)


def cases(*, fresh: bool) -> list[str]:
    assert len(CASES) == CASE_COUNT
    return [line for line in CASES if json.loads(line).get("fresh", False) == fresh]


def run_fresh_replay(lines: Sequence[str], directory: Path) -> str:
    """The same for cases that need a server nobody has written to: each gets one of its own.

    Its ports are drawn here. Those the replayer finds by itself are free for anybody until the
    server has started, and with several replayers at work two servers now and then meet on one.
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
    """Deal the cases out to clusters of that size; ``entry`` chooses the member to talk to, and
    ``but`` names cases that make no sense there.

    The clusters start one after the other: beside dozens of interpreters that start at once, the
    fresh servers of other replays would not be there as soon as the replayer asks for.
    """
    lines = [line for line in cases(fresh=False) if json.loads(line)["name"] not in but]
    starting = Lock()

    def replay(some: Sequence[str]) -> str:
        place = Path(tempfile.mkdtemp(dir=directory))
        with Cluster(KVRAFT, size, place) as cluster:
            with starting:
                cluster.start()
            return run_replay((*REPLAY, "--url", entry(cluster).client_url), some, place)

    with ThreadPoolExecutor(count) as pool:
        complaints = "".join(pool.map(replay, dealt(lines, count)))
    complaints = in_time(lines, complaints, replay, late=LATE, timed=TIMED)
    if complaints:
        pytest.fail(complaints, pytrace=False)


@pytest.mark.quick
def test_one_member_responds_as_recorded(tmp_path: Path) -> None:
    replay_on_clusters(8, 1, lambda cluster: cluster.members[0], tmp_path)


@pytest.mark.slow
def test_follower_of_three_responds_as_recorded(tmp_path: Path) -> None:
    replay_on_clusters(4, 3, lambda cluster: cluster.followers()[0], tmp_path)


def test_new_member_responds_as_recorded(tmp_path: Path) -> None:
    complaints = run_fresh_replay(cases(fresh=True), tmp_path)
    if complaints:
        pytest.fail(complaints, pytrace=False)
