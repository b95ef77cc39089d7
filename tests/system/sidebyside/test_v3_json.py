"""The gateways of kvraft and etcd 3.5 accept the same JSON spellings, with the same results.

Spellings that only etcd 3.4 or an earlier release of kvraft accepts are in `tests/lib`.
"""

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster
from tests.system.conformance.replay_v3 import KVRAFT_V3, send

pytestmark = pytest.mark.etcd35

INTEGERS = """60 -60 -0 60.0 6e1 6E+1 600e-1 60.5 1e-400 1e19 1e400 9007199254740993.0
9.223372036854775807e18 9223372036854775808 "60" "60.0" "-6e1" "60.5" "+60" "0x3c" "" "NaN"
true null [60]""".split()
BYTES = '"YQ==" "YQ" "-_8=" "+/8" "Y" "" 97 null {}'.split()
SPELLINGS = [
    *(("lease/timetolive", f'{{"ID":{number}}}') for number in INTEGERS),
    *(("kv/put", f'{{"key":{key},"value":"dg==","prev_kv":true}}') for key in BYTES),
    *(("kv/put", f'{{"key":"YQ==","prevKv":{flag}}}') for flag in ("true", "null", '"true"', "1")),
    *(
        ("kv/range", f'{{"key":"AA==","rangeEnd":"AA==","limit":2.0,"sort_order":{order}}}')
        for order in ("2", "2.0", '"DESCEND"', "2.5", "null")
    ),
    *(("kv/range", '{"key":"YQ=="}' + rest) for rest in ("\n", " x", '{"key":1}', "\0")),
    *(("kv/range", body) for body in ("", "[]", "{", '{"Key":"YQ=="}', '{"key":"YQ==","x":[1.5]}')),
    ("kv/txn", '{"compare":[{"key":"Yg==","target":"CREATE","createRevision":0.0}]}'),
    ("kv/txn", '{"compare":null,"success":[{"requestRange":{"key":"YQ=="}}]}'),
    ("kv/txn", '{"compare":{}}'),
    ("lease/keepalive", '{"ID":1.0}{"ID":"2e0"} x'),
]


def outcome(url, path, body):
    """The texts of errors depend on the version of Go's libraries, so only codes are compared."""
    status, *documents = send(url, {"path": f"/v3/{path}", "body": body})
    return status, (documents if status == 200 else documents[0]["code"])


@pytest.mark.timeout(200)
def test_gateway_accepts_the_same_json_spellings_as_etcd(tmp_path_factory):
    with (
        Cluster(KVRAFT_V3, 1, tmp_path_factory.mktemp("kvraft")) as ours,
        Cluster(etcd35.COMMAND, 1, tmp_path_factory.mktemp("etcd")) as theirs,
    ):
        urls = [cluster.start().members[0].client_url for cluster in (ours, theirs)]
        found, expected = ([(step, outcome(url, *step)) for step in SPELLINGS] for url in urls)
    assert found == expected
