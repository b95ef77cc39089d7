"""The metrics of the v3 API, and what etcd's standard dashboard and alerts need."""

import asyncio
import json
import re
import urllib.error
import urllib.request

import pytest

from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code
from kvraft.server.v3.messages import CampaignRequest
from tests.server.inprocess import scrape, shown, value
from tests.server.v3.services import failure, serving
from tests.support.loops import until

pytestmark = pytest.mark.asyncio

# The names in the expressions of etcd's contrib/mixin, with those of its Grafana 7 dashboard.
MIXIN = {
    "gauge": """
        etcd_server_has_leader etcd_server_quota_backend_bytes etcd_mvcc_db_total_size_in_bytes
        etcd_mvcc_db_total_size_in_use_in_bytes etcd_server_proposals_pending
        etcd_server_proposals_committed_total etcd_server_proposals_applied_total
        process_resident_memory_bytes up""",
    "counter": """
        etcd_server_leader_changes_seen_total etcd_server_proposals_failed_total
        etcd_network_peer_sent_failures_total etcd_network_peer_sent_bytes_total
        etcd_network_peer_received_bytes_total etcd_network_client_grpc_sent_bytes_total
        etcd_network_client_grpc_received_bytes_total grpc_server_started_total
        grpc_server_handled_total""",
    "histogram": """
        grpc_server_handling_seconds etcd_network_peer_round_trip_time_seconds
        etcd_disk_wal_fsync_duration_seconds etcd_disk_backend_commit_duration_seconds""",
}
NOT_EXPORTED = {
    "up": "Prometheus adds it to each scrape",
    "etcd_disk_backend_commit_duration_seconds": "the keys are in memory, not in a database file",
}


def scrape_v3(client):
    return scrape(client.member, client.member.running.client_port.metrics)


def series(name, method, kind="unary", code=""):
    service, _, method = method.partition("/")
    labels = f'grpc_method="{method}",grpc_service="etcdserverpb.{service}",grpc_type="{kind}"'
    status = f'grpc_code="{code}",' if code else ""
    return f"grpc_server_{name}{{{status}{labels}}}"


@pytest.mark.ci
async def test_the_metrics_of_the_etcd_mixin_are_exported_or_explained(tmp_path):
    async with serving(tmp_path, 2) as (client, _):
        await client.put(b"a")
        names = shown(await scrape_v3(client))
    expected = {name: kind for kind, text in MIXIN.items() for name in text.split()}
    assert {name for name in expected if name not in names} == set(NOT_EXPORTED)
    assert all(names[name][0] == kind for name, kind in expected.items() if name in names)
    assert names["grpc_server_handling_seconds"][1:] == (
        ("grpc_method", "grpc_service", "grpc_type"),
        [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10],
    )


@pytest.mark.ci
async def test_calls_and_keys_are_counted(tmp_path):
    async with serving(tmp_path, quota_bytes=6000) as (client,):
        await client.grant(600, 7)
        await client.put(b"a", b"1", 7)
        put = mvcc.RequestOp(request_put=mvcc.PutRequest(b"b"))
        await client.call("KV/Txn", mvcc.TxnRequest(success=[put]))
        await client.delete(b"b")
        await client.compact(3)
        assert (await failure(client.put(b"c", b"x" * 2000)))[0] == Code.RESOURCE_EXHAUSTED
        assert (await failure(client.call("KV/Invented")))[0] == Code.UNIMPLEMENTED
        await (await client.open("Lease/LeaseKeepAlive", mvcc.LeaseRef(7))).receive()
        url = f"{client.member.url}/v3/kv/range"
        (await asyncio.to_thread(urllib.request.urlopen, url, b'{"key":"YQ=="}')).close()
        size = (await client.call("Maintenance/Status")).db_size
        _, canceled = await client.watch(b"a"), await client.watch(b"b")
        canceled.cancel()
        await until(lambda: client.member.running.client_port.metrics.v3.watch_counts()[0] == 1)
        text = await scrape_v3(client)
    expected = {
        series("started_total", "KV/Put"): 2,
        series("handled_total", "KV/Put", code="OK"): 1,
        series("handled_total", "KV/Put", code="ResourceExhausted"): 1,
        series("handling_seconds_count", "KV/Put"): 2,
        series("handled_total", "KV/Range", code="OK"): 1,
        series("started_total", "Watch/Watch", "bidi_stream"): 2,
        series("handled_total", "Watch/Watch", "bidi_stream", "Canceled"): 1,
        series("handled_total", "Lease/LeaseKeepAlive", "bidi_stream", "OK"): 0,
        "etcd_mvcc_db_total_size_in_bytes": size,
        "etcd_server_quota_backend_bytes": 6000,
        "etcd_debugging_mvcc_keys_total": 1,
        "etcd_debugging_mvcc_current_revision": 4,
        "etcd_debugging_mvcc_compact_revision": 3,
        "etcd_debugging_mvcc_watcher_total": 1,
        "etcd_mvcc_put_total": 2,
        **{f"etcd_mvcc_{name}_total": 1 for name in ("range", "delete", "txn")},
        "etcd_debugging_lease_granted_total": 1,
        "etcd_debugging_lease_renewed_total": 1,
        "kvraft_leases": 1,
        "kvraft_nospace_alarm": 1,
    }
    assert {name: value(text, name) for name in expected} == expected
    assert "Invented" not in text
    assert 2000 < value(text, "etcd_network_client_grpc_received_bytes_total") < 2200
    assert value(text, "etcd_network_client_grpc_sent_bytes_total") > 0


@pytest.mark.ci
async def test_versions_id_and_health_checks_have_the_names_of_etcd(tmp_path):
    async with serving(tmp_path, 2) as (client, other):

        def get(path):
            try:
                with urllib.request.urlopen(client.member.url + path) as response:
                    return json.load(response)
            except urllib.error.HTTPError as error:
                with error:
                    return json.load(error)

        await client.put(b"a")
        version = (await asyncio.to_thread(get, "/version"))["etcdserver"]
        await asyncio.to_thread(get, "/health?serializable=true")
        await other.member.stop()
        for _ in range(2):
            await asyncio.to_thread(get, "/health")
        text = await scrape_v3(client)
    expected = {
        f'etcd_server_version{{server_version="{version}"}}': 1,
        'etcd_cluster_version{cluster_version="3.5"}': 1,
        f'etcd_server_id{{server_id="{client.member.member.member_id:x}"}}': 1,
        "etcd_server_is_learner": 0,
        "etcd_server_health_success": 1,
        "etcd_server_health_failures": 2,
    }
    assert {name: value(text, name) for name in expected} == expected
    assert shown(text)["etcd_server_health_failures"][0] == "counter"


@pytest.mark.ci
async def test_calls_that_wait_for_other_clients_are_counted_but_not_timed(tmp_path):
    async with serving(tmp_path) as (client,):
        await client.grant(600, 7)
        for method in ("Lock/Lock", "Election/Campaign"):
            await client.call(method, CampaignRequest(method.encode(), 7))
        text = await scrape_v3(client)
    assert re.findall(r'handling_seconds_count{grpc_method="(\w+)"', text) == ["LeaseGrant"]
    succeeded = re.findall(r'handled_total{grpc_code="OK",grpc_method="(\w+)".* 1\n', text)
    assert succeeded == ["LeaseGrant", "Lock", "Campaign"]


@pytest.mark.ci
async def test_calls_are_counted_by_known_client_versions(tmp_path):
    async with serving(tmp_path) as (client,):
        for version in ("3.5", "3.5", "3.4", "invented"):
            await client.call("Lease/LeaseLeases", **{"client-api-version": version})
        await client.watch(b"a")
        text = await scrape_v3(client)
    pattern = r'etcd_server_client_requests_total{client_api_version="(.*)",type="(.*)"} (.*)'
    assert sorted(re.findall(pattern, text)) == [
        ("3.4", "unary", "1"),
        ("3.5", "unary", "2"),
        ("unknown", "stream", "1"),
        ("unknown", "unary", "1"),
    ]
