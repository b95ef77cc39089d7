"""Random v3 requests to kvraft and to etcd 3.5: same responses, and the same history."""

import random
from base64 import b64encode

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster
from tests.system.conformance.replay_v3 import KVRAFT_V3, send
from tests.system.sidebyside.gateway import comparable

REQUESTS = 1000
# Fewer than 12, above which etcd's sort is not stable.
KEYS = [b64encode(key).decode() for key in (b"a", b"a\0", b"a/1", b"a/2", b"b", b"c", b"\xff")]
VALUES = ["", "YQ==", "Yg=="]
LEASES = [1, 2, -3]
TO_THE_END = "AA=="


class Requests(random.Random):
    revision = 1

    def some(self, share, **choices):
        return {name: self.choice(of) for name, of in choices.items() if self.random() < share}

    def recent(self):
        return range(max(0, self.revision - 12), self.revision + 2)

    def interval(self, ends=(*KEYS, TO_THE_END)):
        return self.some(0.99, key=KEYS) | self.some(0.5, range_end=ends)

    def range(self):
        bounds = [f"{end}_{kind}_revision" for end in ("min", "max") for kind in ("mod", "create")]
        return (
            self.interval()
            | self.some(0.4, limit=range(4), sort_order=range(3), sort_target=range(5))
            | self.some(0.15, keys_only=[True], count_only=[True], revision=self.recent())
            | self.some(0.1, **dict.fromkeys(bounds, self.recent()))
        )

    def put(self):
        return (
            self.some(0.99, key=KEYS)
            | self.some(0.8, value=VALUES, prev_kv=[True])
            | self.some(0.1, lease=LEASES, ignore_value=[True], ignore_lease=[True])
        )

    def delete_range(self):
        """Never to the end of the key space: etcd would overlook a put of a deleted key."""
        return self.interval(KEYS) | self.some(0.5, prev_kv=[True])

    def compare(self):
        operands = [("version", range(4)), ("create_revision", self.recent())]
        operands += [("mod_revision", self.recent()), ("value", VALUES), ("lease", LEASES)]
        target = self.randrange(len(operands))
        operand = self.some(0.8, **dict([operands[target]]))
        return self.interval() | operand | {"target": target, "result": self.randrange(4)}

    def txn(self, depth=2):
        """At most one nested transaction per branch: etcd overlooks conflicts between two."""

        def branch():
            kinds = self.choices(["range", "put", "delete_range"], [3, 3, 1], k=self.randrange(4))
            ops = [{f"request_{kind}": getattr(self, kind)()} for kind in kinds]
            if depth and self.random() < 0.2:
                ops.insert(self.randint(0, len(ops)), {"request_txn": self.txn(depth - 1)})
            return ops

        compares = [self.compare() for _ in range(self.randrange(3))]
        return {"compare": compares, "success": branch(), "failure": branch()}

    def step(self):
        lease = {"ID": self.choice(LEASES)}
        weighted = [
            (10, "kv/range", self.range()),
            (10, "kv/put", self.put()),
            (10, "kv/txn", self.txn()),
            (2, "kv/deleterange", self.delete_range()),
            (2, "lease/grant", lease | {"TTL": 3600}),
            (1, "lease/revoke", lease),
            (1, "lease/keepalive", lease),
            (0.3, "kv/compaction", {"revision": max(1, self.choice(self.recent()))}),
        ]
        ((_, path, body),) = self.choices(weighted, [weight for weight, *_ in weighted])
        return {"path": f"/v3/{path}", "body": body}


@pytest.mark.etcd35
@pytest.mark.timeout(400)
def test_random_v3_requests_get_the_same_responses_as_etcd(seed, tmp_path_factory):
    requests, compacted = Requests(seed), 1
    with (
        Cluster(KVRAFT_V3, 1, tmp_path_factory.mktemp("kvraft")) as ours,
        Cluster(etcd35.COMMAND, 1, tmp_path_factory.mktemp("etcd")) as theirs,
    ):
        urls = [cluster.start().members[0].client_url for cluster in (ours, theirs)]

        def compare(step):
            response, expected = (comparable(send(url, step)) for url in urls)
            assert response == expected, step
            return response

        for number in range(REQUESTS):
            step = requests.step()
            status, response = compare(step)
            requests.revision = int(response.get("header", f"@{requests.revision}")[1:])
            if status == 200 and step["path"].endswith("compaction"):
                compacted = step["body"]["revision"]
            if number % 50 == 0 and compacted < requests.revision:
                watch = {"range_end": TO_THE_END, "start_revision": compacted, "prev_kv": True}
                compare({"path": "/v3/watch", "body": {"create_request": watch}, "lines": 2})
