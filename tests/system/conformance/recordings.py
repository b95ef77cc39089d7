"""The recorded cases that several test modules replay, and the replay of the keys API."""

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
KEYS_CASES: Final = Path(__file__).with_name("keys.jsonl").read_text("utf-8").splitlines()
KEYS_CASE_COUNT: Final = 344
KEYS_LATE: Final = "TimeoutError"  # no response within 15 s, usually to a 10 MiB write
KEYS_TIMED: Final = {  # these compare a TTL, or depend on when a key expires
    json.loads(line)["name"] for line in KEYS_CASES if "ttl" in line or '"sleep"' in line
}

ADMIN_CASES: Final = Path(__file__).with_name("admin.jsonl").read_text("utf-8").splitlines()

CLI_CASES: Final = Path(__file__).with_name("etcdctl.jsonl").read_text("utf-8").splitlines()
CLI_LATE: Final = "cluster is unavailable or misconfigured"  # no response within a second
CLI_TIMED: Final = {  # a command has to start while another waits, or before a key expires
    json.loads(line)["name"] for line in CLI_CASES if '"background"' in line or '"sleep"' in line
}
CLI: Final = shlex.join([sys.executable, "-m", "kvraft_cli.main"])
CLI_AT_ONCE: Final = (sys.executable, "-m", "tests.system.conformance.cli_at_once", "--cli", CLI)


def cases(*, fresh: bool) -> list[str]:
    assert len(KEYS_CASES) == KEYS_CASE_COUNT
    return [line for line in KEYS_CASES if json.loads(line).get("fresh", False) == fresh]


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
    failures = in_time(lines, failures, replay, late=KEYS_LATE, timed=KEYS_TIMED)
    if failures:
        pytest.fail(failures, pytrace=False)


def members_needed(line: str) -> int:
    return int(json.loads(line).get("needs", {}).get("members", 1))
