"""v3 auth on a member process: client certificates as users, and the warning about an open API."""

from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import grpc
import pytest

from jepsen_like.cluster.members import call, wait_until
from kvraft.core.mvcc import errors
from tests.server.transport.authority import Authority
from tests.support.grpcio_stub import Stub, failure
from tests.system.integration.support import log_of, run_member, tls_flags, wait_for_log

pytestmark = pytest.mark.timeout(120)

WARNING = "uth is enabled for the v3 API only"


def test_certificate_cn_is_the_user_and_an_open_v2_api_is_reported(new_cluster, tmp_path):
    ca, cluster = Authority(tmp_path), new_cluster(1, "--enable-v3")
    (member,) = cluster.members
    member.client_url = member.client_url.replace("http:", "https:")
    member.extra_flags = (
        *member.extra_flags,
        "--enable-v2",
        *tls_flags(ca.issue("member", "127.0.0.1")),
    )
    member.context = ca.context(ca.issue("root", common_name="root"))
    cluster.start()

    def post(path, **request):
        return call(member.client_url, "POST", f"/v3/{path}", None, 60, member.context, request)

    def grpc_failure(name, method):
        files = ca.issue("client", common_name=name)
        pems = [Path(each).read_bytes() for each in (ca.file, files.key_file, files.cert_file)]
        with Stub(member.client_url, grpc.ssl_channel_credentials(*pems)) as stub:
            path = f"/etcdserverpb.{method}"
            return failure(stub.channel.unary_unary(path), b"\n\1k" * (method == "KV/Put"), 60)

    def backup_status(name, **headers):
        context = ca.context(ca.issue("client", common_name=name))
        address = member.client_url.removeprefix("https://")
        with closing(HTTPSConnection(address, timeout=60, context=context)) as connection:
            connection.request("GET", "/v2/admin/backup", headers=headers)
            return connection.getresponse().status

    for name in ("root", "app"):
        post("auth/user/add", name=name, options={"no_password": True})
    post("auth/user/grant", user="root", role="root")
    assert post("auth/enable").status == 200
    wait_for_log(member, WARNING)
    assert post("kv/put", key="aw==").body["message"] == errors.USER_EMPTY[1]
    denied = errors.PERMISSION_DENIED
    expected = {"root": None, "app": denied, "stranger": denied, None: denied}
    assert {name: grpc_failure(name, "KV/Put") for name in expected} == expected
    # `etcdctl endpoint health` lists the alarms, and probes often have no user.
    for method in ("Maintenance/Alarm", "Maintenance/Status", "Cluster/MemberList"):
        assert [grpc_failure(name, method) for name in ("stranger", None)] == [None, None]
    assert grpc_failure("stranger", "Maintenance/Defragment") == denied
    assert [backup_status(name) for name in expected] == [200, 401, 401, 401]
    assert backup_status("root", **{"X-Forwarded-For": "10.0.0.1"}) == 401

    member.kill()
    assert WARNING in run_member(member, "--check").stdout
    earlier = log_of(member).count(WARNING)
    member.start()
    wait_until("the start logs the warning", lambda: log_of(member).count(WARNING) > earlier)
