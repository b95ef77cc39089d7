"""kvraftctl passes the recorded etcdctl 2.3.8 cases on a real etcd, except for those listed.

Debian's etcd is a 3.4, which still serves the v2 API with --enable-v2. The list is exact: a case
that begins to fail, or to pass, is noticed.
"""

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from jepsen_like.cluster.members import ETCD, Cluster
from tests.system.conformance.attempts import dealt, failed, in_time, run_replay
from tests.system.conformance.recordings import (
    CLI_AT_ONCE,
    CLI_CASES,
    CLI_LATE,
    CLI_TIMED,
    members_needed,
)

SERVERS = 8
# A watch must have reached the server before the next command changes something.
SETTLE_S = "2"

# Name of the case -> why it cannot pass there.
EXPLAINED = {
    "backup-live": "kvraftctl copies only kvraft data directories and rejects etcd's, because"
    " the formats differ"
}

pytestmark = [pytest.mark.realetcd, pytest.mark.timeout(300)]


def replay(lines, members, directory):
    workdir = Path(tempfile.mkdtemp(dir=directory))
    with Cluster(ETCD, members, workdir) as cluster:
        member = cluster.start().members[0]
        options = ("--url", member.client_url, "--settle", SETTLE_S)
        command = (*CLI_AT_ONCE, *options, "--data-dir", str(member.data_dir))
        return run_replay(command, lines, workdir)


def test_kvraftctl_matches_the_recording_on_one_etcd_member(tmp_path):
    lines = [line for line in CLI_CASES if members_needed(line) == 1]

    def on_one(some):
        return replay(some, 1, tmp_path)

    with ThreadPoolExecutor(SERVERS) as pool:
        report = "".join(pool.map(on_one, dealt(lines, SERVERS)))
    report = in_time(lines, report, on_one, late=CLI_LATE, timed=CLI_TIMED)
    assert failed(report) == set(EXPLAINED), report


def test_kvraftctl_matches_the_recording_on_three_etcd_members(tmp_path):
    lines = [line for line in CLI_CASES if members_needed(line) > 1]
    assert replay(lines, 3, tmp_path) == ""
