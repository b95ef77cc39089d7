"""v3 auth on a member process: client certificates as users, and the warning about an open API."""

from functools import partial
from pathlib import Path

import grpc
import pytest

from jepsen_like.cluster.members import call, wait_until
from kvraft.core.mvcc import errors
from tests.server.transport.authority import Authority
from tests.server.v3.test_grpcio import Stub, failure
from tests.system.integration.support import log_of, run_member, tls_flags, wait_for_log

pytestmark = pytest.mark.timeout(120)

WARNING = "uth is enabled for the v3 API only"


def test_the_common_name_is_the_user_and_an_open_v2_api_is_reported(new_cluster, tmp_path):
    authority, cluster = Authority(tmp_path), new_cluster(1, "--enable-v3")
    (member,) = cluster.members
    member.client_url = member.client_url.replace("http:", "https:")
    member.extra_flags = (*member.extra_flags, *tls_flags(authority.issue("member", "127.0.0.1")))
    member.context = authority.context(authority.issue("root", common_name="root"))
    cluster.start()

    def post(path, **request):
        return call(member.client_url, "POST", f"/v3/{path}", None, 60, member.context, request)

    def put_as(name):
        files = authority.issue("client", common_name=name)
        pems = [
            Path(each).read_bytes() for each in (authority.file, files.key_file, files.cert_file)
        ]
        with Stub(member.client_url, grpc.ssl_channel_credentials(*pems)) as stub:
            return failure(partial(stub.put, b"k"))

    for name in ("root", "app"):
        post("auth/user/add", name=name, options={"no_password": True})
    post("auth/user/grant", user="root", role="root")
    assert post("auth/enable").status == 200
    wait_for_log(member, WARNING)
    assert post("kv/put", key="aw==").body["message"] == errors.USER_EMPTY[1]
    denied = errors.PERMISSION_DENIED
    expected = {"root": None, "app": denied, "stranger": denied, None: errors.USER_EMPTY}
    assert {name: put_as(name) for name in expected} == expected

    member.kill()
    assert WARNING in run_member(member, "--check").stdout
    earlier = log_of(member).count(WARNING)
    member.start()
    wait_until("the start logs the warning", lambda: log_of(member).count(WARNING) > earlier)
