"""The store backend against a real server: reads, watches and locks."""

from functools import partial

import pytest

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft import Client
from kvraft.client.errors import KeyNotFound
from kvraft.layers.confd.backends.listing import BackendError, Closed
from kvraft.layers.confd.backends.store import Store, get_once, outermost_keys
from kvraft.layers.confd.update import read_group
from tests.layers.confd.fakes import resource
from tests.support.scripted import Stub, breaks, http_response


def no_client():
    raise AssertionError("no client is needed")


@pytest.fixture
def store(kvraft_server):
    with kvraft_server.client() as client:
        for key in ("/a/b", "/a/c/d", "/ab", "/_hidden/x"):
            client.set(key, f"value of {key} é")
    store = Store([kvraft_server.url], partial(Client, kvraft_server.url), plain=True)
    yield store
    store.close()


def test_direct_read_does_not_create_a_client(store, kvraft_server):
    direct = Store([kvraft_server.url], no_client, plain=True)
    found = direct.read(["/a", "/_hidden"])
    names = ["/a/b", "/a/c/d", "/_hidden/x"]
    assert found.values == {name: f"value of {name} é" for name in names}
    assert found.store_index > 0
    with pytest.raises(KeyNotFound, match="/nope"):
        direct.read(["/a", "/nope"])
    assert store.read([]).values == {}


def test_direct_read_falls_back_to_client_if_member_is_unreachable(kvraft_server):
    (port,) = free_ports(1)
    store = Store([f"http://127.0.0.1:{port}"], partial(Client, kvraft_server.url), plain=True)
    with kvraft_server.client() as client:
        client.set("/a", "1")
    assert store.read(["/a"]).values == {"/a": "1"}
    store.close()
    release_ports([port])


def test_changes_after_the_index_are_reported(store, kvraft_server):
    index = store.read(["/a"]).store_index
    with kvraft_server.client() as client:
        missed = client.set("/a/b", "changed before anybody listens")
        with store.follow(["/a", "/_hidden"], index) as next_change:
            change = next_change(None)
            assert change.store_index == missed.node.modified_index
            client.set("/ab", "of no concern")
            hidden = client.set("/_hidden/x", "changed")
            change = next_change(None)
            assert change.store_index == hidden.node.modified_index
            assert next_change(0) is None
            store.close()
            with pytest.raises(Closed):
                next_change(None)
    with pytest.raises(Closed):
        store.lock("/locks/a", 30)


def test_watch_of_the_common_parent_reports_only_listed_keys(store, kvraft_server, monkeypatch):
    monkeypatch.setattr("kvraft.layers.confd.backends.store.MAX_KEY_WATCHES", 1)
    wanted = ["/a/b", "/a/c", "/x/y", "/_hidden/x"]
    store.plan_watches([wanted, []])
    assert list(store._shared_feeds) == ["/", "/_hidden/x"]
    with kvraft_server.client() as client:
        client.set("/x/y", "")
        with store.follow(wanted, store.read(wanted).store_index) as next_change:
            for key in ("/a/b", "/a/c/d", "/_hidden/x", "/x"):
                client.set("/ab", "of no concern")
                assert next_change(0) is None
                deleted = client.delete(key, recursive=True)
                assert next_change(None).store_index == deleted.node.modified_index


def test_late_follower_of_a_shared_watch_misses_no_change(store, kvraft_server, monkeypatch):
    monkeypatch.setattr("kvraft.layers.confd.backends.store.MAX_KEY_WATCHES", 1)
    store.plan_watches([["/a/b"], ["/a/c"]])
    assert list(store._shared_feeds) == ["/a"]
    index = store.read(["/a"]).store_index
    with kvraft_server.client() as client, store.follow(["/a/b"], index) as early:
        client.set("/a/c/d", "changed")
        client.set("/a/b", "changed")
        early(None)
        with store.follow(["/a/c"], index) as late:
            assert late(0).store_index > index


def test_snapshot_returns_the_same_keys_as_the_store(store, kvraft_server):
    with kvraft_server.client() as client:
        client.make_dir("/a/empty")
    keys = ["/", "/a", "/a/b", "/a/empty", "/_hidden/x"]
    read_keys = store.snapshot([*keys, "/a/nope", "/_nope"])
    for key in keys:
        assert read_keys([key]) == store.read([key])
    for key in ("/a/nope", "/_nope"):
        with pytest.raises(KeyNotFound, match=key):
            read_keys([key])


@pytest.fixture
def read_while_writing(store, kvraft_server, monkeypatch, tmp_path):
    """Reads a group, and increments some keys before each request. Returns values and requests."""

    def run(keys, changing):
        requests, original = [], store._read

        def write_then_read(key):
            requests.append(key)
            for name in changing:
                client.set(name, str(len(requests)))
            return original(key)

        monkeypatch.setattr(store, "_read", write_then_read)
        group = tuple(resource(tmp_path, keys=(key,), reload_group="web") for key in keys)
        with kvraft_server.client() as client:
            listings, _ = read_group(store, group)
        return [each.values[key] for each, key in zip(listings, keys, strict=True)], requests

    return run


@pytest.mark.parametrize("keys", [["/x", "/x"], ["/x", "/y"], ["/_h/x", "/_h/y", "/_h/z"]])
def test_multi_key_read_is_consistent_during_concurrent_writes(read_while_writing, keys):
    values, _ = read_while_writing(keys, changing=keys)
    assert len(set(values)) == 1


def test_multi_key_read_retries_without_reading_parent_if_one_key_changes(read_while_writing):
    _, requests = read_while_writing(["/x", "/ab"], changing=["/x", "/unrelated"])
    assert requests == ["/x", "/ab", "/x", "/ab"]


def test_multi_key_read_fails_if_no_consistent_read_is_possible(read_while_writing):
    with pytest.raises(BackendError, match="cannot read /x, /_y at one index: they keep changing"):
        read_while_writing(["/x", "/_y"], changing=["/x", "/_y"])


def test_lock_key_exists_only_while_lock_is_held(store, kvraft_server):
    with kvraft_server.client() as client:
        with store.lock("/locks/nginx", 30):
            assert len(client.get("/locks/nginx").node.nodes) == 1
        assert client.get("/locks").node.nodes == ()


@pytest.mark.parametrize(
    ("keys", "watched"),
    [
        (["/a", "/a/b", "/ab"], ["/a", "/ab"]),
        (["/a/b", "/", "/a"], ["/"]),
        (["/a", "/a"], ["/a"]),
        (["/a", "/a/_x", "/a/_x/y"], ["/a", "/a/_x"]),
        ([], []),
    ],
)
def test_watches_omit_nested_keys_unless_hidden(keys, watched):
    assert outermost_keys(keys) == watched


@pytest.mark.parametrize(
    "partial_response", [b"", b"no HTTP\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9"]
)
def test_get_once_returns_none_for_truncated_response(partial_response):
    with Stub(lambda _: None) as server:
        server.act = breaks(partial_response)
        assert get_once(server.url, "/v2/keys/") is None


@pytest.mark.parametrize("url", ["https://127.0.0.1:1", "http://127.0.0.1:1/p", "http://a:b@h:1"])
def test_get_once_skips_urls_with_tls_path_or_credentials(url):
    assert get_once(url, "/v2/keys/") is None


@pytest.mark.ci
@pytest.mark.parametrize("plain", [True, False])
@pytest.mark.parametrize(("version", "hints"), [("2.3.8", 0), ("3.5.0", 1)])
def test_missing_key_gets_one_hint_if_the_server_has_v3(plain, version, hints, caplog):
    def respond(request):
        if request.target == "/version":
            return http_response(200, f'{{"etcdserver":"{version}"}}'.encode())
        return http_response(404, {"errorCode": 100, "message": "Key not found", "index": 1})

    with Stub(respond) as stub:
        store = Store([stub.url], partial(Client, stub.url), plain)
        for _ in range(2):
            with pytest.raises(KeyNotFound):
                store.read(["/a"])
        store.close()
    assert caplog.text.count("written with the v3 API") == hints
