"""Replays the recorded cases of the routes other than keys against real members, byte for byte.

Each case needs an empty server, so the replayer starts one per case. The cases are split among
several replayers, as most of their time is spent waiting for servers to start.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pytest

from tests.system.conformance.recordings import ADMIN_CASES, run_fresh_replay

CASE_COUNT: Final = 47
REPLAYERS: Final = 4

pytestmark = pytest.mark.timeout(400)


def test_new_members_respond_as_recorded(tmp_path: Path) -> None:
    assert len(ADMIN_CASES) == CASE_COUNT
    assert all(json.loads(line)["fresh"] for line in ADMIN_CASES)

    def replay_share(number: int) -> str:
        directory = tmp_path / str(number)
        directory.mkdir()
        return run_fresh_replay(ADMIN_CASES[number::REPLAYERS], directory)

    with ThreadPoolExecutor(REPLAYERS) as pool:
        failures = "".join(pool.map(replay_share, range(REPLAYERS)))
    if failures:
        pytest.fail(failures, pytrace=False)
