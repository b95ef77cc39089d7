"""Replays etcd's recorded responses against members in this process.

The other tests of the API do not repeat what a recorded case asserts. `tests/system/conformance`
has the cases, and replays them against real processes.
"""

import asyncio
import json
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from jepsen_like.cluster.members import Member, free_ports, release_ports
from kvraft.server.bootstrap import settings
from kvraft.server.lifecycle import start_member
from tests.support.loops import until
from tests.system.conformance import replay
from tests.system.conformance.attempts import dealt, in_time
from tests.system.conformance.recordings import ADMIN_CASES, KEYS_LATE, KEYS_TIMED, cases

MEMBERS = 8  # concurrently: the cases mostly wait for expiry and for idle watches

pytestmark = pytest.mark.timeout(400)


def mismatches(lines, url):
    """A line for each failed step of these cases, in the format of `replay.py`."""
    return "".join(
        f"FAIL {case['name']}: step {number}: {step}: {problems}\n"
        for case in map(json.loads, lines)
        for number, step, problems in replay.replay(case | {"fresh": False}, url)
    )


async def replay_on_new_member(lines, directory):
    ports = free_ports(2)
    described = Member((), "default", Path(tempfile.mkdtemp(dir=directory)), tuple(ports))
    fatal = []
    server = await start_member(
        settings.parse(described.arguments(), {}), fatal.append, on_removed=list, owns_process=False
    )
    try:
        member = server.member
        await until(lambda: member.cluster_version and all(m.name for m in member.members()))
        return await asyncio.to_thread(mismatches, lines, described.client_url)
    finally:
        await server.stop()
        release_ports(ports)
        assert not fatal


@pytest.mark.ci
@pytest.mark.parametrize("fresh", [False, True], ids=["shared member", "one member each"])
def test_members_respond_as_recorded(fresh, tmp_path):
    lines = cases(fresh=fresh) + (ADMIN_CASES if fresh else [])

    def replay_all(some):
        shares = [[line] for line in some] if fresh else filter(None, dealt(some, MEMBERS))
        with ThreadPoolExecutor(MEMBERS) as pool:
            runs = (replay_on_new_member(share, tmp_path) for share in shares)
            return "".join(pool.map(asyncio.run, runs))

    if report := in_time(lines, replay_all(lines), replay_all, late=KEYS_LATE, timed=KEYS_TIMED):
        pytest.fail(report, pytrace=False)
