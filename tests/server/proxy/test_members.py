"""Parsing of untrusted member lists."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.server.proxy.main import MemberUrls, parse_member_urls


def test_urls_of_all_members_are_collected():
    text = (
        b'[{"id":8729200085569202685,"peerURLs":["http://b:2","http://a:2"],"name":"n1",'
        b'"clientURLs":["http://a:1"]},{"id":18446744073709551615,"peerURLs":["http://c:2"]}]\n'
    )
    assert parse_member_urls(text) == MemberUrls(
        ("http://a:2", "http://b:2", "http://c:2"), ("http://a:1",)
    )


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"", "Expecting value"),
        (b"404 page not found\n", "Extra data"),
        (b"\xff", "can't decode"),
        (b"[" * 200_000, "invalid JSON"),
        (b"{}", "not a list of members"),
        (b"null", "not a list of members"),
        (b"1", "not a list of members"),
        (b"[1]", "a member has no ID"),
        (b"[{}]", "a member has no ID"),
        (b"[]", "no member has a peer URL"),
        (b'[{"id":1,"peerURLs":"http://a:1"}]', "not a list of strings"),
        (b'[{"id":1,"peerURLs":[1]}]', "not a list of strings"),
        (b'[{"id":1,"peerURLs":["a"]}]', "URL"),
        (b'[{"id":1,"peerURLs":["http://a:1"],"clientURLs":["http://a:1/path"]}]', "path"),
    ],
)
def test_invalid_member_list_is_rejected(text, reason):
    with pytest.raises(ValueError, match=reason):
        parse_member_urls(text)


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: (
        st.lists(inner)
        | st.dictionaries(st.sampled_from(["peerURLs", "clientURLs", "id"]) | st.text(), inner)
    ),
    max_leaves=12,
)


@pytest.mark.ci
@given(VALUES)
def test_arbitrary_json_raises_only_value_error(document):
    try:
        parse_member_urls(json.dumps(document).encode())
    except ValueError:
        pass
