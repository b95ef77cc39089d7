"""`kvraftctl member`: valid and invalid responses from the cluster."""

import json

import pytest

from tests.cli.conftest import Ran, kvraftctl
from tests.cli.fakes import FIRST, Cluster

NEW = {"id": "4d", "name": "", "peerURLs": ["http://d:1"], "clientURLs": []}


UPDATE_ARGUMENTS = (
    "Provide an ID and a list of comma separated peerURL"
    " (0xabcd http://example.com,http://example1.com)"
)


@pytest.fixture
def cluster():
    fake = Cluster()
    with fake.stub:
        yield fake


def test_list_keeps_the_order_of_the_server(cluster):
    cluster.members({**FIRST, "id": "ff"}, NEW, FIRST)
    assert cluster.ctl("member", "list").out == (
        "ff: name=n1 peerURLs=http://a:1,http://a:2 clientURLs=u isLeader=false\n"
        "4d[unstarted]: peerURLs=http://d:1\n"
        "1a: name=n1 peerURLs=http://a:1,http://a:2 clientURLs=u isLeader=true\n"
    )


@pytest.mark.parametrize("body", ["{}", '{"members":null}', '{"members":[]}'])
def test_list_prints_nothing_if_the_response_has_no_members(cluster, body):
    cluster.put("GET", "/v2/members", 200, body)
    assert cluster.ctl("member", "list") == Ran(0, "", "")


@pytest.mark.parametrize(
    ("status", "body", "text"),
    [
        (200, "garbage", "invalid character 'g' looking for beginning of value"),
        (200, "", "unexpected end of JSON input"),
        (403, "", "unexpected status code 403"),
        (500, "", "client: etcd cluster is unavailable or misconfigured"),
    ],
)
def test_failure_to_fetch_the_member_list_is_reported(cluster, status, body, text):
    cluster.put("GET", "/v2/members", status, body)
    assert cluster.ctl("member", "list") == Ran(1, "", text + "\n")
    text = f"Error while verifying ID against known members: {text}\n"
    assert cluster.ctl("member", "remove", "1a") == Ran(1, "", text)


def test_list_fails_if_the_leader_cannot_be_fetched(cluster):
    cluster.put("GET", "/v2/members/leader", 200, "x")
    text = "Failed to get leader:  invalid character 'x' looking for beginning of value\n"
    assert cluster.ctl("member", "list") == Ran(1, "", text)


def test_add_quotes_the_variables_for_a_shell(cluster):
    cluster.put("POST", "/v2/members", 201, NEW)
    cluster.members(FIRST, {**NEW, "name": ""})
    done = cluster.ctl("member", "add", 'in"fra\\3', " http://d:1 ")
    assert done == Ran(
        0,
        'Added member named in"fra\\3 with ID 4d to cluster\n\n'
        'ETCD_NAME="in\\"fra\\\\3"\n'
        'ETCD_INITIAL_CLUSTER="n1=http://a:1,n1=http://a:2,in\\"fra\\\\3=http://d:1"\n'
        'ETCD_INITIAL_CLUSTER_STATE="existing"\n',
        "",
    )
    request = cluster.stub.seen[0]
    assert (request.body, request.headers["content-type"]) == (
        b'{"peerURLs":["http://d:1"]}',
        "application/json",
    )


def test_add_reports_the_new_member_even_if_listing_then_fails(cluster):
    cluster.put("POST", "/v2/members", 201, NEW)
    cluster.put("GET", "/v2/members", 403)
    assert cluster.ctl("member", "add", "x", "http://d:1") == Ran(
        1, "Added member named x with ID 4d to cluster\n", "unexpected status code 403\n"
    )


@pytest.mark.parametrize(
    ("status", "body", "text"),
    [
        (409, '{"message":"etcdserver: ID exists"}', "etcdserver: ID exists"),
        (409, "{}", ""),
        (409, "no", "invalid character 'o' in literal null (expecting 'u')"),
        (400, '{"message":"x"}', "unexpected status code 400"),
        (200, json.dumps(NEW), "unexpected status code 200"),
        (201, "no", "invalid character 'o' in literal null (expecting 'u')"),
    ],
)
def test_add_reports_error_responses(cluster, status, body, text):
    cluster.put("POST", "/v2/members", status, body)
    assert cluster.ctl("member", "add", "x", "http://d:1") == Ran(1, "", text + "\n")


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("ftp://a:1", "URL scheme must be http or https: ftp://a:1"),
        ("http://a", 'URL address does not have the form "host:port": http://a'),
        ("http://a:1/", "URL must not contain a path: http://a:1/"),
        ("http://a:x", 'parse "http://a:x": invalid port ":x" after host'),
        ("a:1", "URL scheme must be http or https: a:1"),
        ("", "URL scheme must be http or https: "),
    ],
)
def test_invalid_peer_url_is_rejected_by_the_client(cluster, url, text):
    for words in (("add", "x", url), ("update", "1a", url)):
        ran = cluster.ctl("member", *words)
        assert (ran.code, ran.out) == (1, "")
        assert ran.err.startswith(text)
    assert not [request for request in cluster.stub.seen if request.method in ("POST", "PUT")]


def test_update_takes_several_urls(cluster):
    cluster.put("PUT", "/v2/members/1a", 204)
    done = cluster.ctl("member", "update", "1a", "https://b:2, http://a:1")
    assert done == Ran(0, "Updated member with ID 1a in cluster\n", "")
    assert cluster.stub.seen[-1].body == b'{"peerURLs":["http://a:1","https://b:2"]}'


@pytest.mark.parametrize(
    ("status", "body", "text"),
    [
        (404, '{"message":"No such member: 12"}', "No such member: 12"),
        (409, '{"message":"etcdserver: peerURL exists"}', "etcdserver: peerURL exists"),
        (401, '{"message":"Insufficient credentials"}', "unexpected status code 401"),
        (410, "", "unexpected status code 410"),
    ],
)
def test_update_reports_error_responses(cluster, status, body, text):
    cluster.put("PUT", "/v2/members/12", status, body)
    assert cluster.ctl("member", "update", "12", "http://a:1") == Ran(1, "", text + "\n")


@pytest.mark.parametrize("status", [204, 410])
def test_remove_treats_204_and_410_as_success(cluster, status):
    cluster.put("DELETE", "/v2/members/1a", status)
    assert cluster.ctl("member", "remove", "1a") == Ran(0, "Removed member 1a from cluster\n", "")


def test_remove_by_name_fails_and_suggests_the_id(cluster):
    cluster.members(FIRST, {**FIRST, "id": "2b"})
    ran = cluster.ctl("member", "remove", "n1")
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.count("Found a member named n1; if this is correct, please use its ID") == 2
    assert "\tetcdctl member remove 1a\n" in ran.err
    assert ran.err.endswith("Couldn't find a member in the cluster with an ID of n1.\n")
    assert {request.method for request in cluster.stub.seen} == {"GET"}


def test_remove_and_update_select_a_member_by_name(cluster):
    cluster.members(NEW, FIRST)
    cluster.put("DELETE", "/v2/members/1a", 204)
    cluster.put("PUT", "/v2/members/1a", 204)
    updated = cluster.ctl("member", "update", "--name", "n1", "http://a:3")
    assert updated == Ran(0, "Updated member with ID 1a in cluster\n", "")
    removed = cluster.ctl("member", "remove", "--name", "n1")
    assert removed == Ran(0, "Removed member 1a from cluster\n", "")


@pytest.mark.parametrize("similar", ["n10", "an1", "n", "1", "N1", "n1.example.com", "n1 ", ""])
@pytest.mark.parametrize("words", [("remove",), ("update", "http://a:3")])
def test_name_selects_no_member_with_a_similar_name(cluster, words, similar):
    cluster.members({**FIRST, "name": similar})
    ran = cluster.ctl("member", words[0], "--name", "n1", *words[1:])
    assert ran == Ran(1, "", "no member is named n1; see `kvraftctl member list`\n")
    assert {request.method for request in cluster.stub.seen} == {"GET"}


@pytest.mark.parametrize("similar", ["1", "a", "1a0", "21a"])
def test_id_selects_no_member_with_a_similar_id(cluster, similar):
    cluster.members({**FIRST, "id": similar})
    ran = cluster.ctl("member", "remove", "1a")
    assert ran == Ran(1, "", "Couldn't find a member in the cluster with an ID of 1a.\n")
    assert {request.method for request in cluster.stub.seen} == {"GET"}


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("n1",), "several members are named n1; pass an ID: 1a, 2b"),
        (("1a",), "no member is named 1a; see `kvraftctl member list`"),
        (("",), "Provide a single member ID"),
        (("n1", "1a"), "Provide a single member ID"),
    ],
)
def test_remove_requires_a_unique_name(cluster, words, text):
    cluster.members(FIRST, {**FIRST, "id": "2b"}, NEW)
    assert cluster.ctl("member", "remove", "--name", *words) == Ran(1, "", f"{text}\n")
    assert {request.method for request in cluster.stub.seen} <= {"GET"}


def test_remove_prefers_an_id_over_an_equal_name(cluster):
    cluster.members({**FIRST, "name": "2b"}, {**FIRST, "id": "2b"})
    cluster.put("DELETE", "/v2/members/2b", 204)
    done = cluster.ctl("member", "remove", "2b")
    assert (done.code, done.out) == (0, "Removed member 2b from cluster\n")
    assert done.err.startswith("Found a member named 2b;")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("list", "x"), "No arguments accepted"),
        (("add",), "Provide a name and a single member peerURL"),
        (("remove",), "Provide a single member ID"),
        (("remove", "1", "2"), "Provide a single member ID"),
        (("update", "1"), UPDATE_ARGUMENTS),
    ],
)
def test_wrong_argument_count_fails_before_any_request(words, text):
    dead = ("--endpoints", "http://127.0.0.1:1")
    assert kvraftctl(*dead, "member", *words) == Ran(1, "", text + "\n")
