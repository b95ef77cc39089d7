"""`cluster-health --ok-to-stop` beside scripted members. tests/system stops real ones."""

import pytest

from tests.cli.conftest import kvraftctl
from tests.support.scripted import Stub, http_response
from tests.support.sockets import closed_url

PROBE = "/v2/keys/_kvraftctl-ok-to-stop"


def metrics(own, ids="abc", cut="", voters=None):
    peers = (f'kvraft_peer_connected{{remoteID="{i}"}} {i not in cut:d}\n' for i in ids if i != own)
    return f"kvraft_voters {voters or len(ids)}\n{''.join(peers)}"


def check(changes, ids="abc", given="a", name="ma", options=()):
    """One server plays each member under its own path. `changes` replaces responses."""

    def respond(request):
        target = request.target.partition("?")[0]
        own, path = target[1], target[2:]
        listed = [{"id": i, "name": f"m{i}", "clientURLs": [f"{stub.url}/{i}"]} for i in ids]
        usual = {
            "/v2/members": (200, {"members": listed}),
            "/v2/stats/self": (200, {"id": own}),
            "/readyz": (200, "ok\n"),
            "/metrics": (200, metrics(own, ids)),
            PROBE: (404, {"errorCode": 100}),
        }
        response = changes.get(target, changes.get(path, usual[path]))
        return response and http_response(*response)

    with Stub(respond) as stub:
        endpoints = ",".join(f"{stub.url}/{each}" for each in given)
        ran = kvraftctl("--endpoints", endpoints, *options, "cluster-health", "--ok-to-stop", name)
        return ran, stub.seen


@pytest.mark.parametrize("name", ["ma", "a"])
def test_padded_write_comes_first_and_only_endpoints_get_the_password(name):
    ran, seen = check({}, name=name, options=("-u", "root:pw"))
    assert ran == (0, f"{name} may stop: a quorum needs 2 voters, and mb, mc would remain\n", "")
    (write,) = (each for each in seen if PROBE in each.target)
    assert len(write.target) > 4096
    assert all(each.target.endswith("/members") for each in seen[: seen.index(write)])
    assert {each.target[1] for each in seen if "authorization" in each.headers} == {"a"}


OTHER_LIST = 200, {"members": [{"id": "c", "name": "other"}]}
A_AGAIN = {"/c/metrics": (200, metrics("a"))}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"/v2/members": None}, "cannot list the members"),
        ({"/v2/members": OTHER_LIST}, "no member has this name"),
        ({"/b/v2/members": OTHER_LIST}, "lists other members"),
        ({"/v2/members": (200, {"members": [{"id": i, "name": "ma"} for i in "ab"]})}, "an ID"),
        ({PROBE: (401, {"errorCode": 110})}, "--username"),
        ({PROBE: (500, {"errorCode": 300})}, "needs a quorum"),
        ({PROBE: (404, {"message": "the v2 keys are disabled"})}, "are disabled"),
        # Another store at an advertised URL must not receive the write.
        ({"/c/v2/members": OTHER_LIST, f"/a{PROBE}": None, f"/b{PROBE}": None}, "cannot commit"),
        ({"/c/readyz": (503, "[-]writable failed: no space\n")}, "mc is not ready: no space"),
        ({"/c/readyz": None}, "mc does not report"),
        ({"/metrics": (200, "")}, "no other voter is ready"),
        ({"/c/metrics": (200, metrics("c", cut="b"))}, "mc is not connected to mb"),
        ({"/c/metrics": (200, metrics("c") + 'kvraft_disk_free_bytes{d="w"} 0\n')}, "is full"),
        ({"/c/metrics": (200, metrics("c", voters=4))}, "needs 3 voters"),
        (A_AGAIN, "mc does not report"),
        ({**A_AGAIN, "/c/v2/stats/self": (200, {"id": "a"})}, "mc does not report"),
        ({**A_AGAIN, "/c/v2/stats/self": (200, {"id": "a", "startTime": "1"})}, "two clusters"),
    ],
)
def test_any_doubt_is_a_no_with_its_reason(changes, reason):
    ran, _ = check(changes, given="ab")
    assert (ran.code, ran.err) == (5, "")
    assert reason in ran.out


@pytest.mark.parametrize(("cuts", "code"), [({"b": "cde"}, 0), ({"b": "c", "d": "e"}, 5)])
def test_five_members_need_three_that_are_all_connected(cuts, code):
    changes = {f"/{own}/metrics": (200, metrics(own, "abcde", cut)) for own, cut in cuts.items()}
    assert check(changes, "abcde")[0].code == code


@pytest.mark.parametrize("words", [("",), ("a", "b"), ("a", "--ok-to-stop=b"), ("a", "--forever")])
def test_anything_but_one_name_is_a_usage_error(words):
    ran = kvraftctl("--endpoints", closed_url(), "cluster-health", "--ok-to-stop", *words)
    assert (ran.code, ran.out) == (1, "")


def test_a_failed_request_is_reported_instead_of_a_guess():
    dead = closed_url()
    listed = [{"id": i, "name": f"m{i}", "clientURLs": [dead]} for i in "abc"]
    ran, _ = check({"/v2/members": (200, {"members": listed})})
    assert f"mb does not report its status at {dead} (" in ran.out
    assert "refused" in ran.out
    assert "check that kvraft runs" not in ran.out
    # The expected error of the test write is not a failure.
    ran, _ = check({"/c/metrics": (200, "")}, given="c")
    assert "/c; check that kvraft runs there" in ran.out


def test_the_option_without_dashes_is_rejected_and_other_words_are_ignored():
    with Stub(lambda _: http_response(200, {"members": []})) as stub:
        ran = kvraftctl("--endpoints", stub.url, "cluster-health", "ok-to-stop", "a")
        assert ran == (1, "", "ok-to-stop is an option; write --ok-to-stop NAME\n")
        ran = kvraftctl("--endpoints", stub.url, "cluster-health", "a")
        assert ran.out == "cluster is unhealthy\n"
