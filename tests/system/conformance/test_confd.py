"""Replays the recorded runs of confd 0.16.0 with kvraft-confd.

``replay_confd.py --help`` explains the cases. In `res.mode_without_leading_zero`, confd gave 0130.
"""

import json
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster
from tests.system.conformance.confd_at_once import COMMAND

HERE: Final = Path(__file__).parent
CASES: Final = HERE / "confd.jsonl"
CASE_COUNT: Final = 243
PROCESS_CASES: Final = 4  # those whose names begin with `res.check`

# All cases in one process, or a few with one process each.
AT_ONCE: Final = (
    sys.executable,
    "-m",
    "tests.system.conformance.confd_at_once",
    "--confd",
    COMMAND,
)
EACH: Final = (
    *(sys.executable, str(HERE / "replay_confd.py")),
    *("--confd", shlex.join([sys.executable, "-m", "kvraft.layers.confd"])),
    *("--only", "res.check"),
)

pytestmark = pytest.mark.timeout(300)


def with_whole_messages(recorded: str) -> str:
    """The replayer matches a part of each message. Require template errors to match in full."""
    cases = [json.loads(line) for line in recorded.splitlines()]
    for case in cases:
        _, start, rest = case["expect"].get("error_full", "").partition("template: ")
        if start and "MISSING" not in rest:  # confd printed that one through printf once more
            case["expect"]["error_contains"] = start + rest
    return "\n".join(map(json.dumps, cases))


@pytest.mark.parametrize(
    ("server", "replay", "count"),
    [
        pytest.param(KVRAFT, AT_ONCE, CASE_COUNT, id="kvraft"),
        pytest.param(ETCD, AT_ONCE, CASE_COUNT, id="etcd", marks=pytest.mark.realetcd),
        pytest.param(KVRAFT, EACH, PROCESS_CASES, id="processes"),
    ],
)
def test_confd_matches_the_recording(
    server: Sequence[str], replay: Sequence[str], count: int, tmp_path: Path
) -> None:
    cases = tmp_path / "cases.jsonl"
    cases.write_text(with_whole_messages(CASES.read_text("utf-8")))
    with Cluster(server, 1, tmp_path) as cluster:
        (member,) = cluster.start().members
        run = subprocess.run(
            [*replay, "--etcd", member.client_url, str(cases)],
            capture_output=True,
            text=True,
            check=False,
        )
    if run.stdout != f"{count} passed, 0 failed\n":
        pytest.fail(run.stdout + run.stderr, pytrace=False)
