"""A receiver survives faults in the middle of a snapshot transfer.

Both faults cancel the receiving coroutine, whose cleanup can behave differently when it is
compiled. The members run the build that pytest imports.
"""

import asyncio
import random

import pytest

from jepsen_like.cluster import builds
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults import transfers
from jepsen_like.faults.fault import FaultContext
from jepsen_like.workloads.clients import Recorder
from kvraft.lib.versions import BUILD

pytestmark = [pytest.mark.ci, pytest.mark.timeout(240)]


@pytest.fixture
def context(tmp_path):
    with ProcessCluster(3, tmp_path, config=transfers.CONFIG) as cluster:
        cluster.start(cluster.numbers())
        cluster.wait_ready()
        builds.verify(cluster.member(0), BUILD)
        yield FaultContext(cluster, Recorder(), random.Random(1))


def logged_errors(cluster):
    logs = [member.log_file.read_text() for member in cluster.members]
    return [log for log in logs if "Traceback" in log or "Logging error" in log]


def test_receiver_accepts_the_next_leaders_snapshot_if_the_sender_freezes(context):
    asyncio.run(transfers.freeze_sender(context))
    assert logged_errors(context.cluster) == []


def test_receiver_exits_on_sigterm_and_catches_up_after_a_restart(context):
    asyncio.run(transfers.terminate_receiver(context))
    assert logged_errors(context.cluster) == []
