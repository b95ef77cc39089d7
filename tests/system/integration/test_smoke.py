"""A real three-member cluster accepts v2 and v3 writes. Every tier starts with this."""

import pytest

from jepsen_like.cluster.members import call
from kvraft.lib.versions import BUILD
from tests.system.integration.support import put, value_of

pytestmark = pytest.mark.quick


def v3(member, path, **request):
    return call(member.client_url, "POST", f"/v3/{path}", document=request)


def test_three_members_replicate_a_v2_and_a_v3_write(start_cluster):
    members = start_cluster(3, "--enable-v3").members
    put(members[0], "greeting", "hello")
    key = {"key": "Z3JlZXRpbmc="}
    assert v3(members[1], "kv/put", **key, value="aGVsbG8=").status == 200
    for member in members:
        assert value_of(member, "greeting?quorum=true") == "hello"
        assert v3(member, "kv/range", **key).body["kvs"][0]["value"] == "aGVsbG8="
        assert f'build="{BUILD}"' in str(member.call("GET", "/metrics").body)
