"""The Leases view, and the lease of a new v3 key."""

import pytest

from jepsen_like.cluster.members import wait_until
from tests.server.webui.conftest import click, go_to, lose_response, with_v3
from tests.server.webui.demo import b64, call, put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect

CREATE = """(key) => import("/ui/v3.js").then((v3) => v3.create(key, "", 600)).catch(String)"""


@with_v3
def test_a_lease_has_the_id_that_etcdctl_prints_and_leads_to_all_keys(page, cluster):
    (url,) = cluster.urls
    for lease in (-0xA, 0xA):
        call(url, "v3/lease/grant", TTL=600, ID=lease)
    keys = ["a", "b" * 5000, "c", "d", "e"]
    for key in keys:
        put(url, key, "", 0xA)
    go_to(page, "!leases")
    expect(page.locator("td code")).to_have_text(["-00000000000000a", "000000000000000a"])
    expect(page.locator("td a")).to_have_text(["a", "c"])
    click(page, "and 3 others")
    expect(page.locator("td a")).to_have_text(keys)


@with_v3
def test_a_failed_creation_revokes_its_lease_unless_the_key_was_written(page, cluster):
    (url,) = cluster.urls
    lose_response(page)
    with page.expect_request_finished(lambda request: request.url.endswith("/timetolive")):
        assert "already exists" in page.evaluate(CREATE, "a")
    (record,) = call(url, "v3/kv/range", key=b64("a"))["kvs"]
    assert "already exists" in page.evaluate(CREATE, "a")
    only_used = [{"ID": record["lease"]}]
    wait_until("the revocation", lambda: call(url, "v3/lease/leases")["leases"] == only_used, 60)
