"""The key browser shows TTLs, names, values and counts as they are stored."""

import re
from urllib.parse import quote

import pytest

from tests.server.webui.conftest import click, go_to, row, with_v3
from tests.server.webui.demo import call, put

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


@with_v3
@pytest.mark.parametrize("link", ["/", "!v3:/"])
def test_a_real_replacement_character_is_text(page, cluster, link):
    for name, value in (("real", "\ufffd".encode()), ("invalid", b"\xff")):
        query = f"value={quote(value)}&anyBytes=true"
        assert page.request.put(f"{cluster.urls[0]}/v2/keys/{name}?{query}").ok
        put(cluster.urls[0], f"/{name}", value)
    go_to(page, f"{link}real")
    expect(page.locator("#details .card header")).to_have_text("ValueText")
    click(page, "Edit")
    page.get_by_label("Value of").fill("\ufffd\ufffd")
    click(page, "Save")
    expect(page.locator("#details .facts")).to_contain_text("6 bytes")
    expect(page.locator("#value")).to_be_visible()
    go_to(page, f"{link}invalid")
    expect(page.locator("#chosen h1")).to_contain_text("invalid")
    click(page, "Edit")
    expect(page.locator("#notice")).to_contain_text("a browser would change")


@with_v3
def test_names_keep_their_order_and_joiners_and_take_escapes_in_either_case(page, cluster):
    (url,) = cluster.urls
    family, first, second = "👨\u200d👩\u200d👧\u200d👦 photos", "שלום", "עולם גדול ויפה"
    call(url, "v3/lease/grant", TTL=1000, ID=0xAB)
    for key in (family, f"{first}/{second}", b"\xff"):
        put(url, key, "old", 0xAB)
    go_to(page, r"!v3:\xFF")
    expect(page.locator("#details .facts")).to_contain_text("lease 00000000000000ab")
    put(url, b"\xff", "new")
    expect(page.locator("#value")).to_have_text("new")
    expect(row(page, family).locator(".cut > :first-child")).to_have_text(family)
    names = page.locator("#changes bdi")
    expect(names).to_have_text([f"{first}/", second])
    # One script finds and measures them, because a redraw may replace the elements.
    left, right = page.evaluate(
        "[...document.querySelectorAll('#changes bdi')].map((name) => name.offsetLeft)"
    )
    assert left < right


def test_the_table_sorts_numbers_and_marks_what_it_cuts(page, cluster):
    client = cluster.client()
    for name, value in {"a": "10", "b": "x" * 300, "c": "9", "d": "-1.5", "e/f/g": ""}.items():
        client.set(f"/{name}", value)
    go_to(page, "/")
    click(page, "Sort by Value")
    cells = page.locator("[role=gridcell]:nth-child(2)")
    expect(cells).to_have_text(["-1.5", "1 entry", "9", "10", re.compile("^x+…$")])
