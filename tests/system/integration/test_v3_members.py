"""`etcdctl member` on real processes, as playbooks and operators use it."""

import json

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Proxy, wait_until
from tests.support.etcdctl import FLAGS, add, etcdctl, retry

pytestmark = pytest.mark.etcdctl


def is_learner(member):
    (endpoint,) = json.loads(etcdctl(member, "endpoint", "status", "--write-out=json"))
    return endpoint["Status"].get("isLearner", False)


def test_script_adds_starts_and_promotes_a_learner(tmp_path):
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (first,) = cluster.members
        first.extra_flags = FLAGS
        cluster.start()
        assert etcdctl(first, "put", "k", "v") == "OK\n"
        learner, learner_id = add(cluster, first, "m2", "--learner")
        assert "in sync with leader" in etcdctl(first, "member", "promote", learner_id)
        learner.start()
        retry(first, f"m2, {learner.peer_url}, {learner.client_url}, true", "member", "list")
        for member in cluster.members:
            member.terminate()
            member.start()
        cluster.wait_ready()
        retry(learner, "k\nv\n", "get", "k", "--consistency=s")
        assert is_learner(learner)
        for path in ("kv/put", "kv/range", "watch", "cluster/member/list"):
            assert "rpc not supported for learner" in str(learner.call("POST", f"/v3/{path}").body)

        proxy = Proxy(tmp_path, first.initial_cluster, "--enable-v3")
        proxy.start()
        try:
            assert wait_until("the proxy has endpoints", proxy.endpoints) == [first.client_url]
            retry(proxy, "promoted", "member", "promote", learner_id)
        finally:
            proxy.kill()
        retry(first, f"{learner.client_url}, false", "member", "list")
        wait_until("the member has applied its promotion", lambda: not is_learner(learner))
        assert etcdctl(learner, "put", "k", "w") == "OK\n"
