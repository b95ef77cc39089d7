"""Fixtures for the tests of the data of earlier releases."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like.campaign.checks import HISTORY_MISMATCH
from jepsen_like.cluster.members import KVRAFT, Cluster, Member
from tests.released.members import Start


@pytest.fixture(autouse=True)
def no_history_mismatch(tmp_path: Path) -> Iterator[None]:
    """No upgrade or rollback may make a member suspect a second history."""
    yield
    for log in tmp_path.rglob("*.log"):
        assert HISTORY_MISMATCH not in log.read_text(errors="replace"), log


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a single member of the current version on a data directory."""
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        member = cluster.members[0]

        def begin(data_dir: Path, *flags: str) -> Member:
            member.data_dir, member.extra_flags = data_dir, flags
            member.start()
            member.wait_ready()
            return member

        yield begin
        print(cluster.logs())
