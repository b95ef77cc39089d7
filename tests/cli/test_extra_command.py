"""Errors, connections and help of the commands that etcdctl does not have."""

import http.client
import time
from contextlib import closing

import pytest

from kvraft.client.client import Client
from kvraft.core.replica.replica import TIMED_OUT
from kvraft_cli.mirror import store_io
from kvraft_cli.mirror.export_file import ExportHeader, encode
from tests.cli.conftest import Ran, kvraftctl
from tests.support.scripted import Stub, http_response
from tests.support.sockets import closed_url


def test_help_has_examples_and_exit_codes():
    for name in ("export", "import-json", "diff", "sync"):
        ran = kvraftctl(name, "--help")
        assert (ran.code, ran.err) == (0, "")
        assert ran.out.startswith(f"usage: kvraftctl {name} ")
        assert "examples:\n" in ran.out
        assert "exit codes: " in ran.out
        assert "http_proxy" in ran.out
        assert max(map(len, ran.out.splitlines())) <= 100


@pytest.mark.parametrize("command", ["export", "top", "bench"])
def test_unreachable_server_exits_with_2(command):
    ran = kvraftctl("--endpoints", closed_url(), command)
    assert (ran.code, ran.out) == (2, "")
    assert "connection refused" in ran.err


@pytest.mark.parametrize("path", ["/v2/keys", "/v2/keys/", "/a/v2//keys/b"])
def test_the_url_of_a_key_is_rejected_as_an_endpoint(source, path):
    """The keys would be looked for below that path, where no server has any."""
    given, both = source.url + path, f"{source.url},{source.url}{path}"
    host = given.removeprefix("http://")
    for words, argument in (
        (["diff", given, source.url], "SOURCE"),
        (["diff", source.url, both], "TARGET"),
        (["sync", "--once", host, source.url], "SOURCE"),
        (["--endpoints", given, "export"], "--endpoints"),
        (["--endpoints", given, "import-json", "-"], "--endpoints"),
        (["--endpoints", given, "top", "--once"], "--endpoints"),
        (["--endpoints", given, "bench"], "--endpoints"),
    ):
        typed = b"".join(encode(ExportHeader("/", (), 1, time.time(), "", ""), ()))
        ran = kvraftctl(*words, typed=typed)
        assert (ran.code, ran.out) == (2, ""), words
        assert f": {argument}: " in ran.err
        assert "is the URL of a key; pass only the server's URL: " in ran.err
        assert ran.err.endswith(host.partition("/v2/")[0] + "\n")
    assert kvraftctl("diff", f"{source.url}/", f"{source.url}, {source.url}").code == 0


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (MemoryError(), "out of memory"),
        (RecursionError("too deep\nhere"), "failed: RecursionError: too deep"),
        (KeyboardInterrupt(), "interrupted"),
        (BrokenPipeError(), "cannot write: the output pipe was closed"),
    ],
)
def test_diff_crash_exits_with_2_instead_of_reporting_a_difference(
    source, monkeypatch, error, text
):
    async def scan(*_):
        raise error

    monkeypatch.setattr(store_io, "scan", scan)
    ran = kvraftctl("diff", "-q", source.url, source.url)
    assert ran == Ran(2, "", f"kvraftctl diff: {text}\n")


def test_commands_stream_recursive_listings(source, target, monkeypatch):
    """Listings are parsed as they arrive; a million keys would need a gigabyte."""
    get = Client.get

    async def in_pieces(client, key, *, recursive=False, **how):
        assert not recursive
        return await get(client, key, **how)

    monkeypatch.setattr(Client, "get", in_pieces)
    exported = source.ctl("export")
    assert exported.code == 0
    assert target.ctl("import-json", "-", typed=exported.out.encode()).code == 0
    assert kvraftctl("diff", source.url, target.url).code == 0


def reverse_proxy(url, path="", allowed="/v2/keys"):
    """A reverse proxy that forwards `allowed` paths, drops etcd's headers, and denies the rest."""

    def respond(seen):
        if not seen.target.startswith(path + allowed):
            return http_response(403, "<html>forbidden</html>", Content_Type="text/html")
        kind = seen.headers.get("content-type")
        headers = {"Content-Type": kind} if kind else {}
        with closing(http.client.HTTPConnection(url.removeprefix("http://"))) as server:
            server.request(seen.method, seen.target.removeprefix(path), seen.body, headers)
            reply = server.getresponse()
            return http_response(reply.status, reply.read(), Content_Type="application/json")

    return respond


def test_commands_work_through_a_proxy_that_forwards_only_keys(source, target):
    """The proxy denies the member list, so the given endpoints are used."""
    with Stub(reverse_proxy(source.url)) as proxy:
        access = ("--endpoints", proxy.url)
        assert kvraftctl(*access, "set", "/app/name", "new") == Ran(0, "new\n", "")
        assert source.client.get("/app/name").value == "new"
        assert kvraftctl(*access, "export", "-q").out.count("\n") == 11
        assert kvraftctl("diff", "-q", proxy.url, source.url).code == 0
        ran = kvraftctl("sync", "--once", proxy.url, target.url)
        assert ran.code == 2
        assert "are different clusters; if they are, pass --same-ids" in ran.err
        assert kvraftctl("sync", "--once", "--same-ids", proxy.url, target.url).code == 0
    assert target.keys() == source.keys()


@pytest.mark.ci
@pytest.mark.parametrize(("path", "sent"), [("/a/etcd/", "/a/etcd"), ("/é d", "/%C3%A9%20d")])
def test_every_command_works_behind_a_reverse_proxy(source, target, path, sent):
    with Stub(reverse_proxy(target.url, sent, "/")) as proxy:
        url = proxy.url + path
        access = ("--no-sync", "--endpoints", url)
        assert kvraftctl("sync", "--once", "--same-ids", source.url, url).code == 0
        assert kvraftctl("diff", url, source.url).code == 0
        exported = kvraftctl(*access, "export").out.encode()
        assert kvraftctl(*access, "import-json", "--to", "/copy", "-", typed=exported).code == 0
        assert target.keys().keys() > {f"/copy{key}" for key in source.keys()}  # noqa: SIM118
        load = ("--seconds", "0.1", "--keys", "2", "--connections", "1", "--kinds", "put,get")
        assert kvraftctl(*access, "bench", *load).code == 0
        assert all(seen.target.startswith(f"{sent}/") for seen in proxy.seen)


def test_top_queries_an_unreachable_member_through_the_reverse_proxy(source):
    forward = reverse_proxy(source.url, "/etcd", "/")
    unreachable = closed_url().encode()

    def respond(seen):
        if seen.target != "/etcd/v2/members":
            return forward(seen)
        body = forward(seen).partition(b"\r\n\r\n")[2]
        return http_response(200, body.replace(source.url.encode(), unreachable))

    with Stub(respond) as proxy:
        kvraftctl("--endpoints", f"{proxy.url}/etcd", "top", "--once", "--interval", "0.1")
    assert "/etcd/v2/stats/self" in [seen.target for seen in proxy.seen]


def test_wrong_url_path_is_an_error_instead_of_an_empty_cluster(source, target):
    before, wrong = source.keys(), f"{target.url}/wrong"
    for words in (
        ["diff", wrong, wrong],
        ["sync", "--once", "--merge", "--delete", "--same-ids", wrong, source.url],
        ["--endpoints", wrong, "export"],
    ):
        assert kvraftctl(*words)[:2] == (2, ""), words
    assert source.keys() == before
    with Stub(lambda _: http_response(404, "<html>not found</html>")) as proxy:
        assert "including its path" in kvraftctl("--endpoints", proxy.url, "export").err


def test_export_hints_at_lost_quorum_if_a_member_responds_with_a_timeout():
    with Stub(lambda _: http_response(500, {"message": TIMED_OUT})) as survivor:
        urls = f"{survivor.url},{closed_url()}"
        ran = kvraftctl("--no-sync", "--endpoints", urls, "export", terminal=True)
    assert "cluster-health` shows whether the cluster has a quorum" in ran.err
