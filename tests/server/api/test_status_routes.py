"""Version, health, statistics, metrics, log level, profiles (etcd-2.3.8.md, sections 17 to 20)."""

import asyncio
import json

import pytest

from kvraft.server.api.profiling import add_profiling_routes
from tests.server.api.protected import ROOT, protect
from tests.support.raw_http import get, request

PLAIN = b"text/plain; charset=utf-8"
LOG = b"/config/local/log"


@pytest.mark.parametrize("method", [b"GET", b"POST", b"PUT", b"DELETE", b"PATCH"])
def test_metrics_are_served_for_any_method(wire, client, method):
    wire.client()
    metrics = client.request(request(method, b"/metrics"))
    assert metrics.status == 200
    assert metrics.headers[b"Content-Type"] == b"text/plain; version=0.0.4"
    assert metrics.body == b"connections 2\n"


def test_head_request_for_metrics_returns_the_content_length(client):
    head = client.request(request(b"HEAD", b"/metrics"))
    assert (head.status, head.headers[b"Content-Length"]) == (200, b"14")


def test_debug_variables_are_sorted_one_per_line(client):
    variables = client.request(get(b"/debug/vars"))
    assert variables.status == 200
    assert variables.headers[b"Content-Type"] == b"application/json; charset=utf-8"
    assert variables.body == (
        b'{\n"cmdline": ["kvraft","\\u003cx\\u003e"],\n"raft.status": {"id":"1"}\n}\n'
    )


@pytest.mark.parametrize(
    ("body", "level"),
    [
        (b'{"Level":"DEBUG"}', "DEBUG"),
        (b'{"level":"info"}', "info"),
        (b' {"LEVEL":"x", "level":"Debug", "other": [1, {}]} and more', "Debug"),
        (b'{"Level":"INFO","level":null}', "INFO"),
    ],
)
def test_log_level_can_be_set(wire, client, body, level):
    changed = client.request(request(b"PUT", LOG, body, b"Content-Type: application/json"))
    assert (changed.status, changed.body) == (204, b"")
    assert b"Content-Type" not in changed.headers
    assert wire.service.diagnostics.levels == [level]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"Level":"loud"}', "Invalid log level loud"),
        (b"{}", "Invalid log level "),
        (b"null", "Invalid log level "),
        (b'{"other":"INFO"}', "Invalid log level "),
        (b"", "Invalid json body"),
        (b"INFO", "Invalid json body"),
        (b'"INFO"', "Invalid json body"),
        (b"[]", "Invalid json body"),
        (b'[["level","INFO"]]', "Invalid json body"),
        (b'{"Level":5}', "Invalid json body"),
        (b'{"Level":"INFO"', "Invalid json body"),
        (b"[" * 100_000, "Invalid json body"),
        (b"\xff\xfe", "Invalid json body"),
    ],
)
def test_invalid_log_level_request_returns_400(client, body, message):
    rejected = client.request(request(b"PUT", LOG, body))
    assert (rejected.status, json.loads(rejected.body)) == (400, {"message": message})
    assert rejected.headers[b"Content-Type"] == b"application/json"


def test_profiling_pages_are_served(wire, client):
    add_profiling_routes(wire.port.router)
    index = client.request(get(b"/debug/pprof"))
    assert (index.status, index.headers[b"Content-Type"]) == (200, PLAIN)
    pages = [line.split()[0].encode() for line in index.body.decode().splitlines()]
    assert b"/debug/pprof/goroutine" in pages
    assert client.request(get(b"/debug/pprof/")).status == 404

    async def fetch_pages():
        asyncio.current_task().set_name("the only task")
        bodies = {}
        for page in pages:
            client.send(get(page))
            wire.loop.run()
            bodies[page] = client.response().body
        return bodies

    bodies = asyncio.run(fetch_pages())
    assert b"MainThread" in bodies[b"/debug/pprof/threadcreate"]
    assert b"1 tasks" in bodies[b"/debug/pprof/tasks"]
    assert b"the only task" in bodies[b"/debug/pprof/goroutine"]
    assert b"generation 2" in bodies[b"/debug/pprof/gc"]
    assert b"builtins.dict" in bodies[b"/debug/pprof/heap"]
    assert b"\0" in bodies[b"/debug/pprof/cmdline"]


def test_version_route_reports_server_and_cluster_versions(wire, client):
    version = client.request(get(b"/version"))
    assert version.body == b'{"etcdserver":"2.3.8","etcdcluster":"2.3.0"}'
    assert version.headers.keys() == {b"Content-Type", b"Date", b"Content-Length"}
    wire.service.cluster_version = None
    assert b'"not_decided"' in client.request(get(b"/version")).body


def test_health_route_returns_503_when_the_member_is_unhealthy(wire, client):
    sent = client.round_trip(get(b"/health"))
    assert sent.endswith(b"Content-Type: " + PLAIN + b'\r\n\r\n{"health": "true"}')
    wire.service.healthy = False
    unhealthy = client.request(get(b"/health"))
    assert (unhealthy.status, unhealthy.body) == (503, b'{"health": "false"}\n')
    wire.service.write_rejection_reason = "no space"
    full = client.request(get(b"/health"))
    assert (full.status, full.body) == (503, b'{"health": "false", "reason": "no space"}\n')
    assert unhealthy.headers[b"X-Content-Type-Options"] == b"nosniff"


@pytest.mark.parametrize(
    ("has_quorum", "rejection", "failing"),
    [
        (True, "", ""),
        (False, "", "/health /health?exclude=NOSPACE /readyz /readyz/linearizable_read"),
        (True, "alarm NOSPACE", "/health /health?serializable=true"),
        (
            True,
            "disk full",
            (
                "/health /health?exclude=NOSPACE /health?serializable=true /readyz "
                "/readyz?exclude=x&exclude=linearizable_read"
            ),
        ),
    ],
)
def test_probes_reflect_quorum_and_write_rejections(wire, client, has_quorum, rejection, failing):
    wire.service.healthy, wire.service.write_rejection_reason = has_quorum, rejection
    for target in (
        "/health /health?exclude=NOSPACE /health?serializable=true /livez /livez/serializable_read "
        "/readyz /readyz/linearizable_read /readyz?exclude=x&exclude=linearizable_read"
    ).split():
        expected = 503 if target in failing.split() else 200
        assert client.request(get(target.encode())).status == expected, target


def test_a_member_that_serves_no_keys_is_alive_but_not_ready_for_local_reads(wire, client):
    wire.service.ready = False
    assert client.request(get(b"/livez/serializable_read")).status == 200
    assert client.request(get(b"/readyz/serializable_read")).status == 503


def test_version_marks_a_member_that_is_starting_or_sends_clients_away(wire):
    marks = []
    for wire.service.ready, reason in (True, ""), (False, ""), (False, "no leader"):
        wire.port.set_rejection_reason(reason)
        marks.append(wire.port.version_headers().partition(b"X-Kvraft-Unavailable: ")[2])
    assert marks == [b"", b"starting\r\n", b"true\r\n"]


def test_probes_list_their_checks_on_request_or_failure(wire, client):
    assert client.request(get(b"/livez")).body == b"ok\n"
    assert client.request(get(b"/livez?verbose")).body == b"[+]serializable_read ok\nok\n"
    assert client.request(get(b"/livez/linearizable_read")).status == 404
    wire.service.write_rejection_reason = "disk full"
    assert b"_read ok\n[-]writable failed: disk full\n" in client.request(get(b"/readyz")).body
    for wire.service.is_learner, status in ((False, 200), (True, 503)):
        assert client.request(get(b"/readyz/non_learner")).status == status


def test_member_that_awaits_its_vote_is_alive_but_not_healthy(wire, client):
    wire.service.awaits_vote = True
    response = client.request(get(b"/health"))
    assert (response.status, b"not a voter" in response.body) == (503, True)
    assert client.request(get(b"/health?serializable=true")).status == 200


def test_stats_routes_report_member_leader_observers_and_store(wire, client):
    own = client.request(get(b"/v2/stats/self"))
    assert own.body == b'{"name":"default","id":"7924593a81a969fd","state":"StateLeader"}'
    leader = client.request(get(b"/v2/stats/leader"))
    assert leader.body == b'{"leader":"7924593a81a969fd","followers":{}}'
    wire.service.leads = False
    follower = client.request(get(b"/v2/stats/leader"))
    assert (follower.status, follower.body) == (403, b'{"message":"not current leader"}')
    observers = client.request(get(b"/v2/stats/observers"))
    assert observers.body == b'{"observers":[],"more":0}'
    watching = wire.client()
    watching.send(get(b"/v2/keys/a?wait=true"))
    store = json.loads(client.request(get(b"/v2/stats/store")).body)
    assert list(store)[0] == "getsSuccess"
    assert list(store)[-1] == "watchers"
    assert store["watchers"] == 1
    assert (store["createSuccess"], store["setsSuccess"]) == (1, 2)


def test_only_an_administrator_sets_the_log_level(wire):
    protect(wire.service)
    body = b'{"Level":"INFO"}'
    assert wire.request(b"PUT", LOG, body).status == 401
    assert wire.service.diagnostics.levels == []
    assert wire.request(b"PUT", LOG, body, ROOT).status == 204
