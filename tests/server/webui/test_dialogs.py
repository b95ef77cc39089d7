"""Dialogs keep their input until the operation succeeds, and show why it failed."""

import pytest

from kvraft.server.api.keys import TIMED_OUT
from tests.server.webui.conftest import choose_action, click, log_in, open_key, protect, row

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def test_a_new_key_that_is_rejected_can_be_corrected(page, cluster):
    client = cluster.client()
    client.set("/taken", "1")
    click(page, "New key")
    dialog = page.get_by_role("dialog")
    name, value = page.get_by_label("Name in /"), page.get_by_label("Value", exact=True)
    name.fill("taken")
    value.fill("long text")
    click(page, "Create")
    expect(dialog).to_contain_text("Key already exists: /taken")
    name.fill("taken/below")
    click(page, "Create")
    expect(dialog).to_contain_text("Not a directory: /taken")
    name.fill("folder/")
    click(page, "Create")
    expect(dialog).to_contain_text("A directory cannot have a value")
    expect(value).to_have_value("long text")
    name.fill("free")
    click(page, "Create")
    expect(page.locator("#value")).to_have_text("long text")
    expect(dialog).to_have_count(0)
    assert client.get("/taken").value == "1"


@pytest.mark.slow
def test_name_with_a_trailing_slash_creates_an_empty_directory(page, cluster):
    click(page, "New key")
    page.get_by_label("Name in /").fill("a//b/")
    page.get_by_label("TTL in seconds").fill("100")
    click(page, "Create")
    expect(page.locator("#chosen")).to_contain_text("directory with 0 keys")
    expect(row(page, "b/")).to_be_visible()
    node = cluster.client().get("/a/b").node
    assert (node.dir, node.nodes, 0 < node.ttl <= 100) == (True, (), True)


@pytest.mark.slow
def test_ttl_can_be_changed_and_removed(page, cluster):
    client = cluster.client()
    client.set("/folder/a", 'one\r\ntwo "ü"\n', ttl=1000)
    open_key(page, "folder/")
    for key in ("/folder", "/folder/a"):
        choose_action(page, "TTL")
        page.get_by_label("TTL in seconds").fill("9999999999999999999999")
        click(page, "Change")
        expect(page.get_by_role("dialog")).to_contain_text("The TTL is too long")
        page.get_by_label("TTL in seconds").fill("5000")
        click(page, "Change")
        expect(page.locator("#ttl")).to_contain_text("expires in 4,9")
        assert 1000 < client.get(key).node.ttl <= 5000
        choose_action(page, "TTL")
        page.get_by_label("TTL in seconds").fill("")
        click(page, "Change")
        expect(page.locator("#ttl")).to_have_count(0)
        assert client.get(key).node.ttl is None
        row(page, "a").click()
    assert client.get("/folder/a").value == 'one\r\ntwo "ü"\n'


@pytest.mark.slow
def test_a_path_that_is_rejected_can_be_corrected(page, cluster):
    client = cluster.client()
    client.set("/a/b", "1")
    client.set("/value", "2")
    open_key(page, "a/")
    choose_action(page, "Rename or copy")
    dialog = page.get_by_role("dialog")
    path = page.get_by_label("New path")
    for wrong, reason in (
        ("/a", "The new path is the same as the old one."),
        ("/a/c", "Cannot move or copy /a into itself."),
        ("/value/c", "Not a directory: /value"),
    ):
        path.fill(wrong)
        click(page, "Preview")
        expect(dialog).to_contain_text(reason)
        expect(path).to_have_value(wrong)
    path.fill("/c")
    click(page, "Preview")
    expect(dialog).to_contain_text("Write to /c?")
    click(page, "Cancel")
    expect(path).to_have_value("/c")
    click(page, "Preview")
    click(page, "Write")
    expect(dialog).to_have_count(0)
    assert client.get("/c/b").value == "1"


@pytest.mark.slow
def test_denied_write_prompts_for_login_and_keeps_the_input(page, cluster):
    cluster.client().set("/a", "1")
    protect(page, cluster, guest_reads=True)
    click(page, "New key")
    page.get_by_label("Name in /").fill("b")
    page.get_by_label("Value", exact=True).fill("2")
    click(page, "Create")
    log_in(page, "alice", "wrong")
    expect(page.get_by_role("dialog")).to_contain_text("Wrong user name or password.")
    log_in(page, "alice", "pw")
    expect(page.get_by_role("dialog")).to_contain_text(
        "Permission denied. Log in as a user with access."
    )
    expect(page.get_by_label("Value", exact=True)).to_have_value("2")
    click(page, "Create")
    expect(page.get_by_role("dialog")).to_contain_text("Permission denied for alice.")
    log_in(page, "root", "pw")
    expect(page.locator("#value")).to_have_text("2")
    click(page, "Edit")
    page.get_by_label("Value of /b").fill("3")
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("3")


def test_rejected_edit_keeps_its_text_and_shows_the_error(page, cluster):
    cluster.client().set("/a", "1")
    open_key(page, "a")
    click(page, "Edit")
    area = page.get_by_label("Value of /a")
    area.fill("typed")
    page.route("**/v2/keys/a?*", lambda route: route.fulfill(status=507, body="no space left"))
    click(page, "Save")
    expect(page.get_by_role("alert")).to_have_text("no space left")
    expect(area).to_have_value("typed")
    page.unroute("**/v2/keys/a?*")
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("typed")


@pytest.mark.slow
def test_timeout_warns_that_the_write_may_still_be_applied(page, cluster):
    click(page, "New key")
    page.get_by_label("Name in /").fill("a")
    error = {"errorCode": 300, "message": "Raft Internal Error", "cause": TIMED_OUT.decode()}
    page.route("**/v2/keys/a?*", lambda route: route.fulfill(status=500, json=error))
    click(page, "Create")
    expect(page.get_by_role("dialog")).to_contain_text("A write may still be applied")


@pytest.mark.slow
def test_control_enter_saves_and_keeps_the_focus(page, cluster):
    click(page, "New key")
    page.get_by_label("Name in /").fill("d/a")
    page.get_by_label("Value", exact=True).press("Control+Enter")
    expect(page).to_have_title("/d/a · kvraft")
    click(page, "/")
    for name in ("d/", "a"):
        expect(page.get_by_role("gridcell", name=name, exact=True)).to_be_visible()
        expect(page.get_by_role("grid")).to_be_focused()
        page.keyboard.press("Enter")
    expect(page.locator("#value")).to_be_focused()
    click(page, "Edit")
    page.keyboard.type("typed")
    page.keyboard.press("Control+Enter")
    expect(page.locator("#value")).to_have_text("typed")
    expect(page.locator("#value")).to_be_focused()
