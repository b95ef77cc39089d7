"""Failover, redirects, endpoint synchronization, and the output of --debug."""

import time
from contextlib import suppress

import pytest

from kvraft.client.codec import FORM
from kvraft.lib.cli.errors import (
    ClusterUnavailable,
    DeadlineExceeded,
    Failure,
    NoEndpoints,
    bare_failure,
)
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import parse_url
from kvraft.lib.http.message import UNAVAILABLE_HEADER
from kvraft_cli.session import Session
from tests.server.transport.authority import Authority
from tests.support.kvraftctl import no_tls, session, transports
from tests.support.scripted import Stub, by_path, http_response
from tests.support.sockets import closed_url, silent_address

pytestmark = pytest.mark.usefixtures("close_transports")


def unavailable(call):
    with pytest.raises(ClusterUnavailable) as caught:
        call()
    assert caught.value.text == "client: etcd cluster is unavailable or misconfigured"
    return [error.text for error in caught.value.attempts]


def refused(url):
    return f"dial tcp {url.removeprefix('http://')}: connect: connection refused"


def test_request_path_is_cleaned_escaped_and_appended_to_the_endpoint():
    with Stub(lambda _: http_response(200)) as stub:
        api = session(stub.url + "/pre/")
        api.request("GET", "/v2/keys//a b/", query=[("x", "1 2")])
        api.request("PUT", "/v2/keys/../k", b"value=1", FORM)
    first, second = stub.seen
    assert first.target == "/pre/v2/keys/a%20b/?x=1+2"
    assert "content-type" not in first.headers
    assert "content-length" not in first.headers
    assert (second.target, second.body) == ("/pre/v2/k", b"value=1")
    assert second.headers["content-type"] == FORM


def test_request_fails_over_until_an_endpoint_responds():
    dead = closed_url()
    with (
        Stub(lambda _: http_response(500)) as ill,
        Stub(lambda _: http_response(404, "no")) as well,
    ):
        api = session(dead, ill.url, well.url)
        assert api.request("GET", "/x").body == b"no"
        # later requests go to the same endpoint
        assert api.request("GET", "/x").body == b"no"
    assert len(ill.seen) == 1
    assert len(well.seen) == 2


def test_error_lists_every_attempt():
    dead = closed_url()

    def status_from_path(request):
        return http_response(int(request.target.removeprefix("/")))

    with Stub(status_from_path) as stub:
        for status, text in (
            (500, f"client: etcd member {stub.url} has no leader"),
            (503, f"client: etcd member {stub.url} has no leader"),
            (504, f"client: etcd member {stub.url} returns server error [Gateway Timeout]"),
            (599, f"client: etcd member {stub.url} returns server error []"),
        ):
            api = session(dead, stub.url)
            with pytest.raises(ClusterUnavailable) as caught:
                api.request("GET", f"/{status}")
            assert [error.text for error in caught.value.attempts] == [refused(dead), text]


def test_error_quotes_the_reason_for_a_rejection():
    cause = "etcdserver: no space left on the device of the data directory"
    key = {"errorCode": 300, "message": "Raft Internal Error", "cause": cause, "index": 0}
    for document in (key, {"message": cause}):
        with Stub(lambda _, body=document: http_response(500, body)) as stub:
            api = session(stub.url)
            with pytest.raises(ClusterUnavailable) as caught:
                api.request("PUT", "/x")
        text = f"client: etcd member {stub.url} rejected the request: {cause}"
        assert [error.text for error in caught.value.attempts] == [text]
        assert bare_failure(caught.value).text == f"{caught.value.text}\n{text}\n"


def test_error_detail_numbers_the_attempts():
    one, two = closed_url(), closed_url()
    with pytest.raises(ClusterUnavailable) as caught:
        session(one, two).request("GET", "/")
    assert caught.value.detail == (
        "client: etcd cluster is unavailable or misconfigured\n"
        f"error #0: {refused(one)}\nerror #1: {refused(two)}\n"
    )
    assert caught.value.all_unreachable


def slow(_):
    time.sleep(0.2)
    return http_response(200, "late")


def test_header_timeout_names_the_endpoint():
    with Stub(slow) as stub:
        api = session(stub.url + "/p", timeout_s=0.05)
        text = f"client: endpoint {stub.url}/p exceeded header timeout"
        assert unavailable(lambda: api.request("GET", "/x")) == [text]
        # the timeout does not apply to watches, and 0 disables it
        assert api.request("GET", "/x", waits=True).body == b"late"
        api = session(stub.url, timeout_s=0)
        assert api.request("GET", "/x").body == b"late"


def test_total_timeout_stops_failover():
    with Stub(slow) as stub:
        api = session(stub.url, stub.url, total_timeout_s=0.05)
        with pytest.raises(DeadlineExceeded):
            api.request("GET", "/x")
        with pytest.raises(DeadlineExceeded):
            api.request("GET", "/x")
        assert len(stub.seen) == 1
        assert api.request("GET", "/x", limited=False).body == b"late"
        api.restart_timeout()
        with pytest.raises(DeadlineExceeded):
            api.request("GET", "/x")


def test_zero_total_timeout_fails_immediately():
    lines = []
    api = session("http://h", total_timeout_s=0, lines=lines)
    with pytest.raises(DeadlineExceeded, match="^context deadline exceeded$"):
        api.request("GET", "/x")
    assert lines == ["cURL Command: curl -X GET http://h/x"]


def test_request_without_endpoints_raises_no_endpoints():
    with pytest.raises(NoEndpoints, match="^client: no endpoints available$"):
        session().request("GET", "/x")


def test_redirects_keep_method_body_and_credentials():
    lines = []
    with Stub(lambda _: http_response(200, "here")) as there:
        location = there.url + "/else%2F?a=b"
        with Stub(lambda _: http_response(307, Location=location)) as stub:
            api = session(stub.url, credentials="al:pw", lines=lines)
            assert api.request("PUT", "/x", b"value=1", FORM).body == b"here"
    (request,) = there.seen
    assert (request.method, request.target, request.body) == ("PUT", "/else%2F?a=b", b"value=1")
    assert request.headers["authorization"] == "Basic YWw6cHc="
    assert lines == [
        f'cURL Command: curl -X PUT {stub.url}/x -d "value=1"',
        f'cURL Command: curl -X PUT {location} -d "value=1"',
    ]


@pytest.mark.parametrize(
    ("location", "text"),
    [
        (None, "Location header not set"),
        ("/else", 'unsupported protocol scheme ""'),
        ("http://h:x/", "Location header not valid URL: http://h:x/"),
        ("again", "client: too many redirects"),
    ],
)
def test_invalid_or_endless_redirect_is_an_error(location, text):
    def redirect(request):
        if location is None:
            return http_response(307)
        return http_response(302, Location=stub.url if location == "again" else location)

    with Stub(redirect) as stub:
        api = session(stub.url)
        assert unavailable(lambda: api.request("GET", "/x")) == [text]
    assert len(stub.seen) == (11 if location == "again" else 1)


def members(*urls):
    listed = [{"id": str(n), "name": "n", "clientURLs": list(u)} for n, u in enumerate(urls)]
    return http_response(200, {"members": listed})


def test_sync_replaces_the_given_endpoints_with_advertised_urls():
    lines = []
    with Stub(
        by_path({"/v2/members": members(["http://a:1", "http://b:2"], ["http://c"])})
    ) as stub:
        api = session(stub.url, lines=lines)
        api.synchronise()
        api.report_endpoints()
    assert sorted(map(str, api.endpoints)) == ["http://a:1", "http://b:2", "http://c"]
    after = list(map(str, api.endpoints))
    assert lines == [
        f"start to sync cluster using endpoints({stub.url})",
        f"cURL Command: curl -X GET {stub.url}/v2/members",
        f"got endpoints({','.join(after)}) after sync",
        f"Cluster-Endpoints: {', '.join(after)}",
    ]


@pytest.mark.parametrize("suffix", ["", "/"])
@pytest.mark.parametrize("is_other_given", [False, True])
def test_sync_stays_with_the_member_that_listed_the_members(monkeypatch, suffix, is_other_given):
    monkeypatch.setattr("kvraft_cli.session.shuffled", list)
    with Stub(lambda _: None) as other, Stub(lambda _: members([other.url], [stub.url])) as stub:
        api = session(*[other.url] * is_other_given, stub.url + suffix)
        api.synchronise()
        api.request("DELETE", "/v2/keys/lock")
    assert [request.target for request in other.seen] == ["/v2/members"] * is_other_given
    assert [request.target for request in stub.seen] == ["/v2/members", "/version", "/v2/keys/lock"]


def synchronised(*urls, **options):
    with pytest.raises(Failure) as caught:
        session(*urls, **options).synchronise()
    return caught.value.text, caught.value.code


def test_sync_without_a_server_fails_with_code_2():
    dead = closed_url()
    text = "Error:  client: etcd cluster is unavailable or misconfigured\n"
    assert synchronised(dead) == (f"{text}error #0: {refused(dead)}\n\n", 2)


@pytest.mark.parametrize(
    "bad",
    [
        http_response(404, "no"),
        http_response(500),
        http_response(200, "<html>"),
        http_response(200, "[]"),
        http_response(200, '{"members": [1]}'),
        http_response(200, '{"members": [{"clientURLs": ["http://h:x"]}]}'),
    ],
)
def test_sync_falls_back_to_v2_peers(bad):
    dead = closed_url()
    peers = http_response(200, "http://a:1, http://b:2")
    with Stub(by_path({"/v2/members": bad, "/v2/peers": peers})) as stub:
        api = session(dead, stub.url)
        api.synchronise()
    assert sorted(map(str, api.endpoints)) == ["http://a:1", "http://b:2"]


HTML = "<html>sign in, please</html>"


@pytest.mark.parametrize(
    ("listed", "peers"),
    [
        (http_response(200, HTML), http_response(200, HTML)),
        (http_response(401, HTML), http_response(401, HTML)),
        (http_response(403), http_response(403)),
        (http_response(404, "no"), http_response(404, "no")),
        (http_response(500), http_response(500)),
        (http_response(502, HTML), None),
        (http_response(403), None),
        (http_response(200, "[" * 5000), http_response(404)),
        (http_response(200, '{"members": 5}'), http_response(404)),
        (
            http_response(200, '{"members": [{"clientURLs": ["localhost:2379"]}]}'),
            http_response(404),
        ),
        (
            http_response(200, '{"members": [{"clientURLs": ["http://"]}]}'),
            http_response(200, "a, b"),
        ),
        (http_response(200, "{}"), None),
        (members(), None),
        (members([]), None),
    ],
)
def test_sync_keeps_the_given_endpoints_if_no_others_are_listed(listed, peers):
    """A proxy may forward only the keys API, and members need not publish any URL."""
    key = http_response(404, '{"errorCode": 100}')
    routes = {"/v2/members": listed, "/v2/peers": peers, "/v2/keys/a": key}
    with Stub(lambda request: routes[request.target]) as stub:
        api = session(stub.url)
        api.synchronise()
        assert api.request("GET", "/v2/keys/a").status == 404
    assert [str(url) for url in api.endpoints] == [stub.url]


def test_request_fails_after_sync_with_a_server_that_is_not_etcd():
    with Stub(by_path({})) as stub:
        api = session(stub.url)
        api.synchronise()
        assert unavailable(lambda: api.request("GET", "/x")) == ['unsupported protocol scheme ""']


def test_sync_rejects_an_unknown_scheme():
    assert synchronised("ftp://h") == ('Error:  unsupported protocol scheme "ftp"\n', 4)


def test_sync_obeys_the_total_timeout():
    with Stub(by_path({})) as stub:
        failure = synchronised(stub.url, total_timeout_s=0)
    assert failure == ("Error:  context deadline exceeded\n", 4)


def test_debug_line_quotes_empty_and_binary_bodies():
    lines = []
    dead = closed_url()
    api = session(dead, lines=lines)
    unavailable(lambda: api.request("PUT", "/d", b""))
    unavailable(lambda: api.request("PUT", "/d", b'{"a": "\xff\n"}'))
    assert lines == [
        f'cURL Command: curl -X PUT {dead}/d -d ""',
        f'cURL Command: curl -X PUT {dead}/d -d "{{\\"a\\": \\"\\xff\\n\\"}}"',
    ]


def test_endpoints_come_in_random_order():
    urls = [parse_url(f"http://h{number}") for number in range(10)]
    orders = {tuple(Session(Transport(no_tls), urls).endpoints) for _ in range(20)}
    assert len(orders) > 1
    assert all(sorted(order) == sorted(urls) for order in orders)


def test_password_is_not_sent_after_a_downgrade_to_http(tmp_path):
    authority = Authority(tmp_path)
    found = http_response(200, "here")
    with Stub(by_path({"/v2/keys/a": found})) as clear:
        response = http_response(307, Location=clear.url + "/v2/keys/a")
        routes = {
            "/v2/members": members([clear.url]),
            "/v2/keys/a": found,
            "/v2/keys/moved": response,
            "/v2/auth/users/al": response,
        }
        with Stub(by_path(routes), authority.server_context()) as stub:
            transports.append(Transport(authority.context))
            api = Session(transports[-1], [parse_url(stub.url)], credentials="al:pw")
            api.synchronise()
            assert list(map(str, api.endpoints)) == [stub.url], (
                "the advertised http URL must be ignored"
            )
            assert api.request("GET", "/v2/keys/a").body == b"here"
            assert clear.seen == []
            assert api.request("GET", "/v2/keys/moved").body == b"here"
            errors = unavailable(lambda: api.request("PUT", "/v2/auth/users/al", b'{"password":1}'))
            assert errors == [
                f"cannot redirect to {clear.url}/v2/keys/a: the password would be unencrypted"
            ]
    assert ["authorization" in request.headers for request in clear.seen] == [False]


@pytest.mark.ci
def test_given_endpoint_is_the_fallback_if_no_advertised_url_is_reachable():
    """As curl does: members may advertise names that the client cannot resolve."""
    key = http_response(200, "here")
    unknown = ["http://infra0.invalid:2379", closed_url()]
    with Stub(by_path({"/v2/members": members(unknown), "/v2/keys/a": key})) as stub:
        api = session()
        api.endpoints = [parse_url(stub.url)]
        api.synchronise()
        assert sorted(map(str, api.endpoints)) == sorted(unknown)
        assert api.request("PUT", "/v2/keys/a", b"value=1", FORM).body == b"here"
        api.endpoints = api.endpoints[:1]
        assert api.request("PUT", "/v2/keys/a", b"value=1", FORM).body == b"here", (
            "the fallback is now tried first"
        )
    with silent_address() as (host, port):
        response = members([f"http://{host}:{port}"])
        with Stub(by_path({"/v2/members": response, "/v2/keys/a": key})) as stub:
            api = session(stub.url, timeout_s=1)
            api.synchronise()
            assert api.request("GET", "/v2/keys/a").body == b"here"
    # a request that reached a member is not sent again
    with Stub(lambda _: None) as broken:
        listed = {"/v2/members": members([broken.url]), "/v2/keys/a": key}
        with Stub(by_path(listed)) as stub:
            api = session(stub.url)
            api.synchronise()
            assert unavailable(lambda: api.request("PUT", "/v2/keys/a", b"")) == ["EOF"]


def test_a_member_that_sends_its_clients_away_is_asked_for_the_reason():
    health = http_response(503, {"health": "false", "reason": "it has no leader"})
    stub = Stub(lambda seen: health if seen.target == "/health" else None)
    with stub, pytest.raises(ClusterUnavailable) as raised:
        session(stub.url).request("GET", "/v2/keys/a")
    assert [str(attempt) for attempt in raised.value.attempts] == ["EOF: it has no leader"]


def writes(stub):
    return [request for request in stub.seen if request.method != "GET"]


def member(write):
    return Stub(lambda request: http_response(200) if request.method == "GET" else write())


@pytest.mark.parametrize(
    ("response", "is_resent"),
    [
        (http_response(500), False),
        (http_response(502), False),
        (http_response(500, '{"errorCode":300,"cause":"etcdserver: request timed out"}'), False),
        (None, False),
        (http_response(500, '{"errorCode":300,"cause":"etcdserver: too many requests"}'), True),
        (http_response(501), True),
    ],
)
def test_a_write_is_resent_only_if_it_was_certainly_rejected(monkeypatch, response, is_resent):
    monkeypatch.setattr("kvraft_cli.session.shuffled", list)
    first, second = member(lambda: response), member(lambda: http_response(200))
    with first, second, suppress(ClusterUnavailable):
        session(first.url, second.url).request("DELETE", "/v2/keys/a")
    assert (len(writes(first)), len(writes(second))) == (1, is_resent)


def test_a_write_awaits_its_response_beyond_the_header_timeout():
    def late():
        time.sleep(0.1)
        return http_response(200, "late")

    with member(late) as stub:
        api = session(stub.url, timeout_s=0.05, total_timeout_s=60)
        api.transport.exchange("GET", api.pinned_endpoint)  # connects without a time limit
        assert api.request("DELETE", "/v2/keys/a").body == b"late"


@pytest.mark.parametrize(
    "version", [None, http_response(503), http_response(200, "", **{UNAVAILABLE_HEADER: "true"})]
)
def test_a_write_avoids_a_member_that_takes_no_clients(monkeypatch, version):
    monkeypatch.setattr("kvraft_cli.session.shuffled", list)
    with Stub(lambda _: version) as first, member(lambda: http_response(200)) as second:
        assert session(first.url, second.url).request("DELETE", "/v2/keys/a").status == 200
    assert not writes(first)


def test_a_write_that_no_member_takes_ends_with_the_reason(monkeypatch):
    routes = {
        "/version": http_response(200, "", **{UNAVAILABLE_HEADER: "true"}),
        "/health": http_response(503, {"health": "false", "reason": "no leader"}),
    }

    def expire(*_):
        raise DeadlineExceeded

    with Stub(by_path(routes)) as stub:
        api = session(closed_url(), stub.url)
        monkeypatch.setattr(api, "_follow_redirects", expire)
        with pytest.raises(DeadlineExceeded, match="exceeded: no leader"):
            api.request("DELETE", "/v2/keys/a")
