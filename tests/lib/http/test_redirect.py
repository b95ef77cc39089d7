"""Redirects lead to the same key in every client, or fail with the client's own error."""

from urllib.parse import quote, unquote, unquote_to_bytes

import pytest

from kvraft import DidNotHappen, SyncClient
from kvraft.lib.http.redirect import redirect_url
from kvraft.server.bootstrap.discovery_client import DiscoveryClient, ServiceUnreachable
from tests.support.kvraftctl import session
from tests.support.scripted import RESULT, Scripted, Stub, http_response, responds, sends

pytestmark = pytest.mark.usefixtures("close_transports")

# In Latin-1, bytes of these characters are line ends or spaces.
KEYS = ("/Åland", "/voilà", "/日本 語", "/a\u2028b", "/a;")
INVALID = (
    "http://127.0.0.1:x/",
    "http://127.0.0.1:65536/",
    "http://[::1/",
    "https:///a",
    "http://a%0d%0ab/",
    "ftp://127.0.0.1/",
    "/100%",
)


def like_nginx(seen):
    """Redirect to the decoded path."""
    if seen.target.startswith("/moved"):
        return http_response(200, RESULT, X_Etcd_Index=7)
    path = unquote_to_bytes(seen.target.partition("?")[0])
    location = b"http://%b/moved%b" % (seen.headers["host"].encode(), path)
    return b"HTTP/1.1 307 Moved\r\nLocation: %b\r\nContent-Length: 0\r\n\r\n" % location


def test_client_and_kvraftctl_keep_the_key_across_a_redirect():
    with Stub(like_nginx) as stub, SyncClient(stub.url) as client:
        api = session(stub.url)
        for key in KEYS:
            client.set(key, "1")
            assert unquote(stub.seen[-1].target) == f"/moved/v2/keys{key}"
            api.request("PUT", f"/v2/keys{key}")
            assert unquote(stub.seen[-1].target) == f"/moved/v2/keys{key}"


@pytest.mark.asyncio
async def test_discovery_client_keeps_the_token_across_a_redirect():
    async with (
        Scripted(sends(like_nginx)) as server,
        DiscoveryClient(server.url + quote("/Åland")) as client,
    ):
        assert await client.size() == 1
        assert unquote(server.seen[-1].target) == "/moved/Åland/_config/size"
        server.act = responds(307, Location=INVALID[0])
        with pytest.raises(ServiceUnreachable, match="cannot follow the redirect"):
            await client.size()


@pytest.mark.parametrize("location", INVALID)
def test_invalid_redirect_location_raises_value_error(location):
    with pytest.raises(ValueError, match="cannot follow the redirect"):
        redirect_url("http://127.0.0.1:1/a", location)


def test_an_invalid_location_is_a_client_error():
    with (
        Stub(lambda _: http_response(307, Location=INVALID[0])) as stub,
        SyncClient(stub.url) as client,
        pytest.raises(DidNotHappen, match="cannot follow the redirect"),
    ):
        client.set("/a", "1")


@pytest.mark.parametrize(
    ("location", "url"),
    [("HTTPS://b?c#d", "https://b/?c"), ("../c", "http://a:1/c"), ("//b/c", "http://b/c")],
)
def test_redirect_location_is_resolved_to_an_absolute_url(location, url):
    assert redirect_url("http://a:1/x/y", location) == url
