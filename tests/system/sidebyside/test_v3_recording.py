"""The v3 conformance recording is of etcd 3.4. This checks that it also holds for etcd 3.5."""

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster
from tests.system.conformance.replay_v3 import load_steps, send
from tests.system.sidebyside.gateway import comparable


@pytest.mark.etcd35
def test_etcd_35_responds_like_etcd_34_or_like_kvraft(tmp_path):
    with Cluster(etcd35.COMMAND, 1, tmp_path) as cluster:
        url = cluster.start().members[0].client_url
        for number, step in enumerate(load_steps(), 1):
            if len(step["response"]) == 1:
                continue  # a wrong path or method, whose error text varies with grpc-gateway
            mask = step.get("mask", [])
            response = send(url, step | {"mask": [*mask, "message"] if "both" in mask else mask})
            expected = [step["response"], step.get("ours", step["response"])]
            if "progress_request" in step.get("body", ""):  # etcd responds from two goroutines
                expected.append([step["response"][0], *reversed(step["response"][1:])])
            assert comparable(response) in list(map(comparable, expected)), f"line {number}"
