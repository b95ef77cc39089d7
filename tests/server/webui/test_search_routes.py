"""The members' search for the web UI, in both APIs."""

import json
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from kvraft.core.store.limits import VIEW_CHUNK_BYTES
from kvraft.core.store.text_search import TextSearch
from tests.server.webui.conftest import with_v3
from tests.server.webui.demo import b64, call, put


@with_v3
def test_text_in_any_script_is_found_in_either_case(cluster):
    (url,) = cluster.urls
    for key, value in {"café": "", "ÉCOLE": "", "cafe": "日本", "road": "ΟΔΟΣ"}.items():
        cluster.shared_client.set(f"/{key}", value)
        put(url, key, value)
    for text, expected in {"é": ["café", "ÉCOLE"], "日本": ["cafe"], "οδος": ["road"]}.items():
        for typed in (text, text.upper()):
            with urlopen(f"{url}/ui/names/?values=1&{urlencode({'text': typed})}") as response:
                assert [row[0] for row in json.load(response)["names"]] == expected
            rows = call(url, "v3readonly/ui/names", text=b64(typed), in_values=True)["names"]
            assert [row[0].encode("latin-1").decode() for row in rows] == expected


@pytest.mark.parametrize("before_end", range(1, 9))
def test_a_match_may_cross_the_end_of_a_piece(before_end):
    search = TextSearch("ékk".encode())
    data = b"\xff" * (VIEW_CHUNK_BYTES - before_end) + "É\u212a\u212a".encode() + b"x" * 100
    assert any(map(search.matches, search.pieces(data)))


def test_a_byte_that_is_not_utf8_matches_only_itself():
    search = TextSearch(b"\xc9")
    assert [search.matches(data) for data in (b"a\xc9b", b"\xe9", b"\xff")] == [True, False, False]


@pytest.mark.parametrize("text", ["istanbul", "ISTANBUL", "İstanbul"])
def test_a_dotted_capital_i_matches_a_plain_i(text):
    search = TextSearch(text.encode())
    assert all(
        search.matches(name.encode()) for name in ("İstanbul", "İstanbul".lower(), "istanbul")
    )


def found_v3(url, text, **request):
    return [row[0] for row in call(url, "v3readonly/ui/names", text=b64(text), **request)["names"]]


@with_v3
def test_a_double_s_matches_a_sharp_s(cluster):
    (url,) = cluster.urls
    for key in ("Strasse", "Straße", "Strase"):
        cluster.shared_client.set(f"/{key}", "")
        put(url, key, "")
    with urlopen(f"{url}/ui/names/?text=STRASSE") as response:
        assert json.load(response)["count"] == 2
    assert len(found_v3(url, "STRASSE")) == 2
    assert len(found_v3(url, "STRAS")) == 3


@with_v3
def test_v3_bytes_match_within_a_letter(cluster):
    (url,) = cluster.urls
    put(url, b"\xc3\x9c\xff", "")
    put(url, b"\xc3\xbc\xff", "")
    assert found_v3(url, b"\x9c\xff") == ["\xc3\x9c\xff"]


@with_v3
def test_deleted_v3_keys_are_found_until_their_values_are_compacted(cluster):
    (url,) = cluster.urls
    revisions = {}
    for key in ("d/key-1", "d/key-2", "d/key-again", "d/other", "e/key"):
        put(url, key, "key")
        revisions[key] = call(url, "v3/kv/deleterange", key=b64(key))["header"]["revision"]
    put(url, "d/key-again", "")
    assert found_v3(url, "KEY", prefix=b64("d/"), deleted=True) == ["d/key-1", "d/key-2"]
    assert found_v3(url, "KEY", deleted=True, limit=1) == ["d/key-1"]
    call(url, "v3/kv/compaction", revision=revisions["d/key-1"])
    assert found_v3(url, "KEY", deleted=True) == ["d/key-2", "e/key"]
