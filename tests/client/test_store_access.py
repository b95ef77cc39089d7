"""kvraft/client/store_access.py: validation of settings, and credentials in URLs."""

import base64

import pytest

from kvraft.client.store_access import InvalidStoreSettings, StoreAccess
from tests.support.scripted import Scripted, responds

pytestmark = pytest.mark.asyncio


async def _error_of(access):
    with pytest.raises(InvalidStoreSettings) as caught:
        access.client()
    return str(caught.value)


async def test_error_names_the_invalid_setting(tmp_path):
    urls = ["http://127.0.0.1:2379"]
    both = "KeyFile and CertFile must both be present[key: k, cert: ]"
    assert await _error_of(StoreAccess(urls, key_file="k")) == both
    missing = str(tmp_path / "none.pem")
    assert missing in await _error_of(StoreAccess(["https://127.0.0.1:2379"], ca_file=missing))
    assert "two:1" in await _error_of(StoreAccess(["ftp://two:1"]))
    assert "at least one endpoint" in await _error_of(StoreAccess([]))
    users = ["http://me:a@one:1", "http://you:b@two:1"]
    assert await _error_of(StoreAccess(users)) == (
        "the endpoint URLs contain several users: me and you; use only one"
    )


async def test_credentials_come_from_the_url_unless_given_explicitly():
    wanted = "Basic " + base64.b64encode(b"me:p@ss:word").decode()
    async with Scripted(responds(200, {})) as server:
        host = server.url.removeprefix("http://")
        for access in (
            StoreAccess([f"http://me:p%40ss%3Aword@{host}/"]),
            StoreAccess([f"http://you:other@{host}"], username="me", password="p@ss:word"),
        ):
            async with access.client() as client:
                await client.version()
            assert server.seen[-1].headers["Authorization"] == wanted


async def test_a_password_in_an_https_url_does_not_go_to_an_http_one():
    text = "the password of an https URL would be sent to http://b:1 in clear text"
    assert await _error_of(StoreAccess(["https://al:pw@a:1", "http://b:1"])) == text
    for endpoints in (["https://al:pw@a:1", "https://b:1"], ["http://al:pw@a:1", "https://b:1"]):
        await StoreAccess(endpoints).client().close()


async def test_client_is_created_from_endpoints_without_other_settings():
    async with StoreAccess(["http://127.0.0.1:2379", "http://127.0.0.1:4001"]).client() as client:
        assert sorted(client.endpoints) == ["http://127.0.0.1:2379", "http://127.0.0.1:4001"]
