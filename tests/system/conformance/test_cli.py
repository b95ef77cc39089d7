"""Replays the recorded runs of etcdctl 2.3.8 with kvraftctl against real members, byte for byte.

The cases and the replayer are kept as they were recorded; ``replay_cli.py --help`` explains both.
On one member, most commands run in process (``cli_at_once.py``); on three, each is a process.
The cases are split among several servers, as most of their time is spent waiting. Each server
runs its cases sequentially, because indices are compared.
"""

import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster
from tests.system.conformance.attempts import dealt, in_time, run_replay
from tests.system.conformance.recordings import (
    CLI,
    CLI_AT_ONCE,
    CLI_CASES,
    CLI_LATE,
    CLI_TIMED,
    members_needed,
)

CASE_COUNT: Final = 191
SERVERS: Final = 6
EACH: Final = (sys.executable, str(Path(__file__).with_name("replay_cli.py")), "--cli", CLI)

pytestmark = pytest.mark.timeout(300)


def test_recording_has_all_cases() -> None:
    assert len(CLI_CASES) == CASE_COUNT


def test_kvraftctl_matches_the_recording_on_one_member(tmp_path: Path) -> None:
    lines = [line for line in CLI_CASES if members_needed(line) == 1]

    def replay(some: Sequence[str]) -> str:
        directory = Path(tempfile.mkdtemp(dir=tmp_path))
        with Cluster(KVRAFT, 1, directory) as cluster:
            (member,) = cluster.start().members
            options = ("--url", member.client_url, "--data-dir", str(member.data_dir))
            return run_replay((*CLI_AT_ONCE, *options), some, directory)

    with ThreadPoolExecutor(SERVERS) as pool:
        failures = "".join(pool.map(replay, dealt(lines, SERVERS)))
    # Each password check costs a server 50 ms of CPU time, and a request times out after one
    # second. A watch must be registered before the change that it prints.
    failures = in_time(lines, failures, replay, late=CLI_LATE, timed=CLI_TIMED)
    if failures:
        pytest.fail(failures, pytrace=False)


def test_kvraftctl_matches_the_recording_on_three_members(tmp_path: Path) -> None:
    lines = [line for line in CLI_CASES if members_needed(line) > 1]
    assert lines
    with Cluster(KVRAFT, 3, tmp_path) as cluster:
        member = cluster.start().followers()[0]
        failures = run_replay((*EACH, "--url", member.client_url), lines, tmp_path)
    if failures:
        pytest.fail(failures, pytrace=False)
