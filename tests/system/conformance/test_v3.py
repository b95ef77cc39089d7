"""Replays the recorded requests of the v3 API against kvraft, and against etcd to check them."""

import pytest

from jepsen_like.cluster.members import ETCD, Cluster
from tests.system.conformance.replay_v3 import KVRAFT_V3, load_steps, send


@pytest.mark.parametrize(
    ("command", "size"),
    [
        pytest.param(KVRAFT_V3, 1, id="member", marks=pytest.mark.quick),
        pytest.param(KVRAFT_V3, 3, id="follower", marks=pytest.mark.slow),
        pytest.param(ETCD, 1, id="etcd", marks=pytest.mark.realetcd),
    ],
)
def test_v3_gateway_responds_as_recorded(command, size, tmp_path):
    with Cluster(command, size, tmp_path) as cluster:
        cluster.start()
        url = (cluster.followers() or cluster.members)[0].client_url
        for number, step in enumerate(load_steps(), 1):
            if size > 1 and step["path"].endswith(("member/list", "transfer-leadership")):
                continue  # these describe the cluster
            assert step.get("ours") != step["response"], f"line {number}: outdated difference"
            expected = step["response"] if command == ETCD else step.get("ours", step["response"])
            assert send(url, step) == expected, f"line {number}: {step['path']}"
