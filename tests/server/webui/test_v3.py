"""The routes that list v3 keys for the web UI, and the UI's access to the gateway."""

import json
import random
from collections import Counter
from functools import partial
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from kvraft.lib.http.guards import FOREIGN_ORIGIN_TEXT, WEB_UI_READ_ONLY_TEXT
from tests.server.webui.conftest import read_only_v3, three_with_v3, with_v3
from tests.server.webui.demo import add_v3_users, b64, call, enqueue, put, take_python_locks


def names(url, token="", **request):
    return call(url, "v3readonly/ui/names", token, **request)


def rejection(send) -> tuple[int, bytes]:
    with pytest.raises(HTTPError) as raised:
        send()
    with raised.value as response:
        return response.status, response.read()


@with_v3
def test_keys_are_split_at_slashes(cluster):
    (url,) = cluster.urls
    for key in (b"/top", b"a", b"a/", b"a/b", b"a/c/d", b"a/c/e", b"a0", b"\xff"):
        put(url, key, b"\0\xfe")
    call(url, "v3/kv/deleterange", key=b64("a0"))
    key_a = ["a", 2, "\0\xfe", "3", "0"]
    key_ff = ["\xff", 2, "\0\xfe", "9", "0"]
    assert names(url) == {
        "revision": "10",
        "complete": True,
        "names": [["/", 1], key_a, ["a/", 4], key_ff],
    }
    assert [row[:2] for row in names(url, prefix=b64("a/"))["names"]] == [
        ["", 2],
        ["b", 2],
        ["c/", 2],
    ]
    limited = names(url, limit=2)
    assert (len(limited["names"]), limited["complete"]) == (2, False)
    assert names(url, limit=4)["complete"]


@pytest.mark.ci
@with_v3
def test_directories_are_counted_across_pages(cluster, seed):
    (url,) = cluster.urls
    rng = random.Random(seed)
    prefixes = rng.choices(["big/", "big/sub/", "small/", "", "n"], [30, 30, 1, 10, 10], k=4096)
    keys = [f"{prefix}{number}{rng.choice(['', '/x'])}" for number, prefix in enumerate(prefixes)]
    for start in range(0, len(keys), 128):
        puts = [{"request_put": {"key": b64(key)}} for key in keys[start : start + 128]]
        call(url, "v3/kv/txn", success=puts)
    call(url, "v3/kv/deleterange", key=b64("big/2"), range_end=b64("big/3"))
    for prefix in ("", "big/"):
        rests = [
            key[len(prefix) :] for key in keys if key.startswith(prefix) and key[:5] != "big/2"
        ]
        expected = Counter("".join(rest.partition("/")[:2]) for rest in rests)
        rows = names(url, prefix=b64(prefix))["names"]
        assert [(row[0], row[1] or 1) for row in rows] == sorted(expected.items()), f"seed {seed}"


@with_v3
def test_names_and_values_are_searched(cluster):
    (url,) = cluster.urls
    put(url, "deep/er/Needle", "hay")
    put(url, "other", "a NEEDLE in it")
    for in_values, found in ((False, ["deep/er/Needle"]), (True, ["deep/er/Needle", "other"])):
        assert [
            row[0] for row in names(url, text=b64("needle"), in_values=in_values)["names"]
        ] == found


@pytest.mark.ci
@with_v3
def test_users_see_only_what_they_may_read(cluster):
    (url,) = cluster.urls
    enqueue(url, "apps/shop/lock", 0x7FFF_FFFF_FFFF_FFFF)
    enqueue(url, "secret", 11)
    put(url, "secret/not-a-lock", "", lease=11)
    assert len(call(url, "v3readonly/ui/locks")["names"]) == 2
    add_v3_users(url)
    call(url, "v3/auth/enable")
    token = call(url, "v3/auth/authenticate", name="alice", password="pw")["token"]
    assert names(url, token, prefix=b64("apps/shop/"))["names"] == [["lock/", 1]]
    (lock,) = call(url, "v3readonly/ui/locks", token)["names"]
    assert (lock[0], lock[3][0][4]) == ("apps/shop/lock/", str(2**63 - 1))
    (lease,) = call(url, "v3readonly/ui/leases", token)["names"]
    assert lease[4] == ["apps/shop/lock/7fffffffffffffff"]
    assert names(url, token, lease=lease[0])["names"][0][0] == lease[4][0]
    assert rejection(lambda: names(url, token, lease=11))[0] == 403
    assert len(call(url, "v3readonly/ui/leases", token, ids=[11])["names"][0]) == 3  # no keys
    assert b"user name is empty" in rejection(lambda: call(url, "v3readonly/ui/leases"))[1]
    assert rejection(lambda: names(url, token))[0] == 403
    assert rejection(lambda: names(url, token, prefix=b64("apps/"), text=b64("s")))[0] == 403
    assert rejection(lambda: names(url, "wrong", prefix=b64("apps/shop/")))[0] == 401
    assert b"user name is empty" in rejection(lambda: names(url))[1]
    assert b"user name is empty" in rejection(lambda: call(url, "v3readonly/ui/locks"))[1]


@read_only_v3
def test_a_read_only_ui_can_read_but_not_write(cluster):
    (url,) = cluster.urls
    put(url, "a", "1")

    def post(path, **message):
        headers = {"Origin": url, "Referer": f"{url}/ui/"}
        with urlopen(Request(f"{url}/{path}", json.dumps(message).encode(), headers)) as response:
            return json.load(response)

    delete = [{"request_delete_range": {"key": b64("a")}}]
    assert rejection(lambda: post("v3/kv/txn", success=delete)) == (403, WEB_UI_READ_ONLY_TEXT)
    assert rejection(lambda: post("v3readonly/kv/txn", success=delete))[0] == 403
    assert rejection(lambda: post("v3readonly/kv/put", key=b64("a")))[0] == 403
    assert post("v3readonly/kv/range", key=b64("a"))["kvs"][0]["value"] == b64("1")


@with_v3
def test_single_key_locks_are_told_from_other_keys_with_leases(cluster):
    (url,) = cluster.urls
    take_python_locks(url)
    put(url, "services/web", "sixteen letters.", lease=0xA1)
    put(url, "/locks/readme", "no lease")
    found = call(url, "v3readonly/ui/locks")["names"]
    assert [row[0] for row in found] == ["/locks/billing", "nightly-report"]


@three_with_v3
def test_followers_list_the_ttl_that_only_the_leader_knows(cluster):
    call(cluster.urls[0], "v3/lease/grant", TTL=1000, ID=1)
    cluster.advance(600)
    call(cluster.urls[0], "v3/lease/keepalive", ID=1)
    for url in cluster.urls:
        assert 800 < call(url, "v3readonly/ui/leases")["names"][0][1] <= 1000


@with_v3
def test_a_lease_is_listed_with_the_keys_that_contain_a_text(cluster):
    (url,) = cluster.urls
    for lease, keys in ((1, ["a", "b", "c", "d", "web-1", "x"]), (2, ["y"])):
        call(url, "v3/lease/grant", TTL=1000, ID=lease)
        for key in keys:
            put(url, key, "", lease)
    found = call(url, "v3readonly/ui/leases", text=b64("WEB"))["names"]
    assert [row[3:] for row in found] == [[6, ["web-1"]], [1, ["y"]]]
    assert rejection(lambda: call(url, "v3readonly/ui/leases", text=b64("x" * 5000)))[0] == 400


@with_v3
def test_leases_are_listed_with_their_remaining_time_and_keys(cluster):
    (url,) = cluster.urls
    for lease in (1, 2):
        call(url, "v3/lease/grant", TTL=1000, ID=lease)
    for key in "abcd":
        put(url, key, "", lease=1)
    cluster.advance(400)
    used, unused = call(url, "v3readonly/ui/leases")["names"]
    assert 400 < used.pop(1) <= 600
    assert (used, unused[3:]) == (["1", 1000, 4, ["a", "b", "c"]], [0, []])
    assert [row[0] for row in call(url, "v3readonly/ui/leases", ids=["2", "3"])["names"]] == ["2"]


@with_v3
def test_a_foreign_origin_can_send_reads_but_neither_write_nor_see_responses(cluster):
    (url,) = cluster.urls
    write = {"success": [{"request_put": {"key": b64("a")}}]}

    def post(path, message, content_type="text/plain"):
        headers = {"Origin": "http://proxy.test", "Content-Type": content_type}
        return urlopen(Request(f"{url}/{path}", json.dumps(message).encode(), headers))

    with post("v3readonly/ui/names", {}) as response:
        assert "Access-Control-Allow-Origin" not in response.headers
    for path in ("v3/kv/txn", "v3readonly/auth/authenticate"):
        assert rejection(partial(post, path, write)) == (403, FOREIGN_ORIGIN_TEXT)
    assert rejection(lambda: post("v3readonly/kv/txn", write))[0] == 403
    assert rejection(lambda: post("v3readonly/%2e%2e/v3/kv/txn", write))[0] >= 400
    login = rejection(lambda: post("v3readonly/auth/authenticate", {}, "application/json"))
    assert b"authentication is not enabled" in login[1]
    assert names(url)["names"] == []


@with_v3
def test_revisions_are_listed_across_deletions_back_to_a_compaction(cluster):
    (url,) = cluster.urls
    put(url, "a", "first")
    put(url, "other", "")
    call(url, "v3/kv/deleterange", key=b64("a"))
    for number in range(19):
        put(url, "a", str(number))
    revisions = partial(call, url, "v3readonly/ui/revisions", key=b64("a"))
    newest = revisions()
    assert newest["names"] == [[str(revision), revision == 4] for revision in range(23, 3, -1)]
    assert not newest["complete"]
    assert revisions(before=4) == {"revision": "23", "complete": True, "names": [["2", False]]}
    call(url, "v3/kv/compaction", revision=3)
    assert revisions(before=4)["names"] == [["3", False]]
    call(url, "v3/kv/compaction", revision=5)
    assert revisions(before=6)["names"] == [["5", False]]
