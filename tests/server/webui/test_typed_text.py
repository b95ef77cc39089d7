"""What a user has typed or confirmed survives slow requests, Cancel and other clients."""

import pytest

from tests.server.webui.conftest import choose_action, click, go_to, hold, values, with_v3
from tests.server.webui.demo import put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def test_text_typed_during_a_save_stays_and_can_be_saved(page, cluster):
    client = cluster.client()
    client.set("/a", "")
    go_to(page, "/a")
    click(page, "Edit")
    area = page.get_by_label("Value of")
    area.fill("1")
    with hold(page, "PUT", "Save"):
        area.fill("12")
    expect(page.locator("#details .facts")).to_contain_text("1 byte")
    expect(area).to_have_value("12")
    expect(page.locator(".editor [role=alert]")).to_be_empty()
    with hold(page, "PUT", "Save"):
        area.fill("123")
        click(page, "Save")
    expect(page.locator("#value")).to_have_text("123")
    assert values(client) == {"/a": "123"}


def test_cancel_asks_before_it_discards_a_value(page, cluster):
    client = cluster.client()
    client.set("/a", "0")
    go_to(page, "/a")
    click(page, "Edit")
    area = page.get_by_label("Value of")
    area.fill("mine")
    client.set("/a", "theirs")
    click(page, "Keep mine")
    expect(area).to_be_focused()
    click(page, "Cancel")
    click(page, "Leave")
    click(page, "/")
    click(page, "New key")
    area = page.get_by_role("textbox", name="Value")
    area.fill("long text")
    page.keyboard.press("Escape")
    page.get_by_role("dialog", name="Discard this value?").get_by_text("Cancel").click()
    expect(area).to_have_value("long text")
    click(page, "Cancel")
    click(page, "Discard")
    expect(page.locator("dialog")).to_have_count(0)


def test_a_ttl_that_was_added_without_an_event_does_not_block_an_edit(page, cluster):
    client = cluster.client()
    client.set("/a", "0")
    go_to(page, "/a")
    click(page, "Edit")
    page.get_by_label("Value of").fill("mine")
    client.refresh("/a", ttl=1000)
    click(page, "Save")
    click(page, "Keep mine")
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("mine")


@with_v3
def test_delete_shows_a_changed_value_and_asks_again(page, cluster):
    put(cluster.urls[0], "a", "old")
    go_to(page, "!v3:a")
    choose_action(page, "Delete")
    put(cluster.urls[0], "a", "theirs")
    click(page, "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("has changed the value to: theirs")
    click(page, "Delete")
    expect(page.locator("#details")).to_contain_text("This key does not exist.")


def test_a_dialog_takes_no_text_while_its_action_runs(page, cluster):
    cluster.client().set("/a", "taken")
    go_to(page, "/")
    click(page, "New key")
    name, area = page.get_by_label("Name in"), page.get_by_role("textbox", name="Value")
    name.fill("a")
    area.fill("first")
    with hold(page, "PUT", "Create"):
        area.press("x")
        assert area.input_value() == "first"
        expect(name).not_to_be_editable()
    expect(page.get_by_role("dialog")).to_contain_text("already exists")
    name.fill("b")
    click(page, "Create")
    expect(page.locator("#value")).to_have_text("first")
