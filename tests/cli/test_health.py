"""`kvraftctl cluster-health`: healthy, unhealthy and unreachable members."""

import pytest

from kvraft.client.codec import is_healthy, object_of
from kvraft.server.http.response import OVERLOADED
from tests.cli.conftest import Ran, kvraftctl
from tests.support.scripted import Stub, by_path, http_response


def health(*bodies, terminal=False):
    """Check members that respond with these bodies; return the result and the members' URLs.

    An empty body closes the connection. One server plays all members, each under its own path.
    """

    def respond(request):
        if request.target == "/v2/members":
            listed = [{"id": str(number), "clientURLs": [url]} for number, url in enumerate(urls)]
            return http_response(200, {"members": listed})
        body = bodies[int(request.target.split("/")[1])]
        return http_response(503, body) if body else None

    with Stub(respond) as stub:
        urls = [f"{stub.url}/{number}" for number in range(len(bodies))]
        return kvraftctl("--endpoints", stub.url, "cluster-health", terminal=terminal), urls


@pytest.mark.parametrize(
    ("body", "healthy"),
    [
        (b'{"health": "true"}', True),
        (b'{"health":true}', True),
        (b'{"health": "false", "reason": ""}', False),
        (b'{"health":1}', False),
        (b"{}", False),
        (b"[]", False),
        (b"true", False),
    ],
)
def test_only_health_true_counts_as_healthy(body, healthy):
    assert is_healthy(object_of(body)) is healthy


def test_member_at_its_quota_is_reported_as_taking_no_new_data():
    ran, _ = health('{"health": "false", "reason": "NOSPACE: full"}')
    assert "member 0 takes no new data: NOSPACE: full" in ran.out


def test_unhealthy_member_is_reported_with_its_reason():
    ran, (full, odd) = health('{"health": "false", "reason": "no\\nspace"}', '{"reason": 1}')
    assert ran.out.splitlines() == [
        f"member 0 is unhealthy: got unhealthy result from {full}",
        "member 0 takes no writes: no\\nspace",
        f"member 1 is unhealthy: got unhealthy result from {odd}",
        "cluster is unhealthy",
    ]


def test_member_with_an_unresolvable_host_is_checked_at_the_given_endpoint():
    unresolvable = "http://infra0.invalid:2379"
    routes = {
        "/v2/members": http_response(
            200, {"members": [{"id": i, "clientURLs": [unresolvable]} for i in "ab"]}
        ),
        "/v2/stats/self": http_response(200, {"id": "a"}),
        "/health": http_response(200, '{"health": "true"}'),
    }
    with Stub(by_path(routes)) as stub:
        ran = kvraftctl("--endpoints", stub.url, "cluster-health")
    assert ran.code == 0
    lines = [line for line in ran.out.splitlines() if not line.startswith("failed to check")]
    assert lines == [
        f"member a is healthy: got healthy result from {stub.url}",
        f"member b is unreachable: [{unresolvable}] are all unreachable",
        "cluster is healthy",
    ]


def test_cluster_with_one_healthy_member_is_healthy():
    ran, (ill, well, gone, odd) = health('{"health":false}', '{"health":"true"}', "", "OK")
    assert ran == Ran(
        0,
        f"member 0 is unhealthy: got unhealthy result from {ill}\n"
        f"member 1 is healthy: got healthy result from {well}\n"
        f"failed to check the health of member 2 on {gone}: Get {gone}/health: EOF\n"
        f"member 2 is unreachable: [{gone}] are all unreachable\n"
        f"failed to check the health of member 3 on {odd}:"
        " invalid character 'O' looking for beginning of value\n"
        f"member 3 is unreachable: [{odd}] are all unreachable\ncluster is healthy\n",
        "",
    )


def test_member_with_too_many_connections_is_reported_with_that_cause():
    ran, (url,) = health(OVERLOADED.decode().splitlines()[-1])
    assert f"on {url}: 503 Service Unavailable: too many connections" in ran.out


def test_cluster_without_members_is_unhealthy():
    ran, _ = health()
    assert ran == Ran(5, "cluster is unhealthy\n", "")


def test_missing_ca_file_exits_with_4():
    ran = kvraftctl("--ca-file", "/none/ca", "cluster-health")
    assert (ran.code, ran.out) == (4, "")
    assert ran.err == "Error:  open /none/ca: no such file or directory\n"


def test_terminal_gets_a_warning_if_only_some_members_are_healthy():
    well, ill = '{"health":true}', '{"health":false}'
    for third in (ill, ""):
        ran, _ = health(well, well, third, terminal=True)
        assert (ran.code, ran.out.splitlines()[-1]) == (0, "cluster is healthy")
        assert ran.err.startswith("warning: not all members are healthy (2 of 3);")
    for body in (well, ill):
        assert health(body, body, terminal=True)[0].err == ""


@pytest.fixture
def stores(monkeypatch):
    """The endpoints `/a` and `/b` are separate clusters with equal IDs; `/proxy` leads to `/a`."""
    monkeypatch.setattr("kvraft_cli.session.shuffled", list)
    routes = {"/a/health": http_response(200, {"health": True})}
    with Stub(lambda request: routes.get(request.target)) as stub:
        for endpoint, member in (("a", "a"), ("proxy", "a"), ("b", "b")):
            listed = [{"id": "1", "clientURLs": [f"{stub.url}/{member}"]}]
            routes[f"/{endpoint}/v2/members"] = http_response(200, {"members": listed})
        yield stub


def test_only_an_endpoint_that_lists_other_members_causes_a_warning(stores):
    url = stores.url
    alone = kvraftctl("--endpoints", f"{url}/a", "cluster-health")
    endpoints = f"{url}/down,{url}/a,{url}/proxy"
    assert kvraftctl("--endpoints", endpoints, "cluster-health") == alone
    ran = kvraftctl("--endpoints", f"{endpoints},{url}/b", "cluster-health")
    assert (ran.code, ran.out) == (0, alone.out)
    (warning,) = ran.err.splitlines()
    assert warning.startswith(f"warning: {url}/b lists other members than {url}/a,")


def test_default_endpoints_get_no_further_request(stores, monkeypatch):
    defaults = f"{stores.url}/a,{stores.url}/down"
    monkeypatch.setattr("kvraft.client.options.DEFAULT_ENDPOINTS", defaults)
    assert kvraftctl("cluster-health").code == 0
    assert [request.target for request in stores.seen] == ["/a/v2/members", "/a/health"]
