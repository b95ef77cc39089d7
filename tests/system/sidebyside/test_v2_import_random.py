"""Random v2 requests to etcd, many of which fail: `kvraft restore` computes the same keys."""

import random

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import ETCD, Cluster, wait_until
from kvraft.core.store.event import rfc3339
from kvraft.tools.admin import etcd_import
from tests.system.sidebyside.gateway import has_own_cluster_version

REQUESTS = 1500
PATHS = ["", "/a", "/a/b", "/a/b/c", "/a/d", "/e", "/e/f", "/g"]


def random_request(rng, index):
    options = {
        "value": ["", "x", "y"],
        "dir": ["true"],
        "recursive": ["true"],
        "refresh": ["true"],
        "ttl": ["", "3600", "7200"],
        "prevExist": ["true", "true", "false"],
        "prevValue": ["x", "y"],
        "prevIndex": [str(max(1, index - back)) for back in range(4)],
    }
    names = rng.sample(list(options), rng.randrange(4))
    query = "&".join(f"{name}={rng.choice(options[name])}" for name in names)
    (method,) = rng.choices(["PUT", "POST", "DELETE"], [12, 1, 4])
    return method, f"/v2/keys{rng.choice(PATHS)}?{query}"


def listed_by_etcd(member):
    response = member.call("GET", "/v2/keys/?recursive=true&quorum=true")
    nodes = response.body["node"].get("nodes", [])
    for node in nodes:
        nodes += node.get("nodes", [])
    fields = "value", "createdIndex", "modifiedIndex", "expiration"
    keys = {node["key"]: [node.get(field) for field in fields] for node in nodes}
    return int(response.headers["x-etcd-index"]), keys


def imported_from(member):
    store = etcd_import.read(str(member.data_dir), None, lambda text: None, False, "left").store
    nodes = [("", store.get(b"/"))]
    for path, node in nodes:
        nodes += [(f"{path}/{name.decode()}", child) for name, child in node.children.items()]
    return store.index, {
        path: [
            node.value.decode() if hasattr(node, "value") else None,
            node.created,
            node.modified,
            rfc3339(node.expiration_ns).decode() if node.expiration_ns else None,
        ]
        for path, node in nodes[1:]
    }


@pytest.mark.realetcd
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "commands",
    [
        pytest.param([ETCD], id="3.4"),
        pytest.param([etcd35.COMMAND], id="3.5", marks=pytest.mark.etcd35),
        pytest.param([ETCD, etcd35.COMMAND], id="upgraded", marks=pytest.mark.etcd35),
    ],
)
def test_import_computes_the_keys_that_etcd_lists(seed, tmp_path, commands):
    rng, index = random.Random(seed), 1
    with Cluster(commands[0], 1, tmp_path) as cluster:
        (member,) = cluster.members
        for member.command in commands:
            cluster.start()
            wait_until("the cluster version is set", lambda: has_own_cluster_version(member))
            for number in range(1, REQUESTS + 1):
                response = member.call(*random_request(rng, index))
                index = int(response.headers.get("x-etcd-index") or 0) or index
                if number % 300 == 0:
                    listed = listed_by_etcd(member)
                    assert imported_from(member) == listed
            member.terminate()
