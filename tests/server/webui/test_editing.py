"""Earlier values, refreshed keys, and lists that must follow a deletion."""

import pytest

from tests.server.webui.busy import BUSY_KEY
from tests.server.webui.conftest import (
    choose_action,
    click,
    go_to,
    hold,
    open_key,
    row,
    values,
    visit,
    with_v3,
)
from tests.server.webui.demo import put

pytestmark = [pytest.mark.chromium, pytest.mark.usefixtures("busy")]
expect = pytest.importorskip("playwright.sync_api").expect


def save(page, text):
    click(page, "Edit")
    page.get_by_label("Value of").fill(text)
    click(page, "Save")
    expect(page.locator("#value")).to_have_text(text)


@with_v3
@pytest.mark.parametrize("link", ["/a", "!v3:a"])
def test_a_long_value_that_was_shown_can_be_restored(page, cluster, link):
    value = "long" * 5000
    cluster.client().set("/a", value)
    put(cluster.urls[0], "a", value)
    go_to(page, link)
    save(page, "typo")
    page.get_by_text("Earlier values (1)").click()
    click(page, "Restore")
    expect(page.locator("#value")).to_have_text(value)


def test_a_value_older_than_the_history_can_be_restored(page, cluster):
    client = cluster.client()
    client.set("/short", "old")
    client.set("/long", "long" * 5000)
    page.goto("about:blank")
    for _ in range(1010):
        client.set("/other", "")
    # A write during the page load could evict the event that its stream wants to start with.
    for name in ("short", "long"):
        client.set(f"/{name}", f"typo in {name}")
    page.add_init_script("delete window.SharedWorker")  # it may still have the first events
    visit(page, cluster.urls[0])
    for name, value in (("short", "old"), ("long", "long" * 5000)):
        open_key(page, name)
        expect(page.locator("#value")).to_have_text(f"typo in {name}")
        page.get_by_text("Earlier values (1)").click()
        click(page, "Restore")
        expect(page.locator("#value")).to_have_text(value)


def test_a_refreshed_ttl_is_not_a_conflict_but_a_new_value_is(page, cluster):
    client = cluster.client()
    client.set("/a", "1", ttl=1000)
    open_key(page, "a")
    expect(page.locator("#value")).to_have_text("1")
    client.refresh("/a", ttl=5000)
    save(page, "2")
    assert client.get("/a").node.ttl > 1000
    expect(page.locator("summary")).to_have_text("Earlier values (1)")
    choose_action(page, "Delete")
    client.set("/a", "theirs", ttl=1000)
    click(page, "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("has changed the value to: theirs")
    click(page, "Cancel")
    expect(page.locator("#value")).to_have_text("theirs")
    choose_action(page, "Delete")
    with hold(page, "DELETE", "Delete"):
        client.refresh("/a", ttl=1000)
    expect(row(page, "a")).to_have_count(0)


def test_restoring_an_expired_key_warns_that_it_becomes_permanent(page, cluster):
    client = cluster.client()
    client.set("/a", "1", ttl=1000)
    open_key(page, "a")
    cluster.advance(1001)
    expect(page.locator("#chosen")).to_contain_text("This key does not exist.")
    page.get_by_text("Earlier values (2)").click()
    click(page, "Restore")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("never expires")
    assert list(values(client)) == [f"/{BUSY_KEY}"]
    dialog.get_by_role("button", name="Restore").click()
    expect(page.locator("#value")).to_have_text("1")


def test_deleted_hidden_keys_and_search_results_leave_the_tree(page, cluster):
    client = cluster.client()
    for key in ("/_hidden", "/d/found", "/found"):
        client.set(key, "1")
    page.get_by_label("hidden keys").check()
    open_key(page, "_hidden")
    choose_action(page, "Delete")
    click(page, "Delete")
    expect(page.locator("#tree .name")).to_have_text(["d/", "found", BUSY_KEY])
    page.get_by_label("Search all names").fill("found")
    expect(page.locator("#found")).to_have_text("2 found")
    client.delete("/d", recursive=True)
    expect(page.get_by_role("treeitem")).to_have_text(["/found"])
    expect(page.locator("#found")).to_have_text("1 found")


def test_changes_appear_after_a_watch_was_dropped_silently(page, cluster, outage):
    client = cluster.client()
    client.set("/d/a", "1")
    open_key(page, "d/", "a")
    expect(page.locator("#changes .badge")).to_have_count(1)
    with outage(silent=True):
        client.set("/d/a", "2")
    client.set("/d/a", "3")
    expect(page.locator("#changes .badge")).to_have_count(3)
    expect(page.locator("#value")).to_have_text("3")
