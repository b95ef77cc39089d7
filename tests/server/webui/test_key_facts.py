"""The key browser shows TTLs, names, values and counts as they are stored."""

from __future__ import annotations

import pytest

from tests.server.webui.conftest import click, go_to

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def test_refreshed_ttls_are_shown(page, cluster):
    client = cluster.client()
    client.make_dir("/d", ttl=1000)
    client.make_dir("/d/sub", ttl=1000)
    client.set("/d/x", "1", ttl=1000)
    go_to(page, "/d/")
    cells = page.locator("[role=gridcell]:nth-child(3)")
    expect(cells).to_contain_text(["min", "min"])
    for key in ("/d", "/d/sub", "/d/x"):
        client.refresh(key, ttl=259_000)
    expect(page.locator("#ttl")).to_contain_text("expires in 25")
    expect(cells).to_have_text(["2 d 23 h"] * 2)


def test_edits_do_not_extend_a_ttl(page, cluster):
    client = cluster.client()
    client.set("/a", "", ttl=1000)
    go_to(page, "/a")

    sent = []
    for text in "123":
        click(page, "Edit")
        page.get_by_label("Value of").fill(text)
        with page.expect_request(lambda request: request.method == "PUT") as write:
            click(page, "Save")
        sent.append(int(write.value.post_data_json["ttl"]))
        expect(page.locator("#value")).to_have_text(text)
    assert 1000 > sent[0] > sent[1] > sent[2] > 0
