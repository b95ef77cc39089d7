"""Each earlier value that the server has can be restored, and its row stays where it is."""

import pytest

from tests.server.webui.conftest import click, go_to, with_v3
from tests.server.webui.demo import b64, call, put

pytestmark = [pytest.mark.chromium, pytest.mark.usefixtures("busy")]
expect = pytest.importorskip("playwright.sync_api").expect

WRITE_WHILE_BLOCKED = """(writes) => {
  for (const [method, message] of writes) {
    const request = new XMLHttpRequest();
    request.open("POST", `/v3/kv/${method}`, false);
    request.setRequestHeader("Content-Type", "application/json");
    request.send(JSON.stringify(message));
  }
}"""


def version(page, value):
    return page.locator("details li").filter(has=page.get_by_text(value, exact=True))


def test_restore_stays_under_the_pointer_while_the_key_changes(page, cluster):
    client = cluster.client()
    for value in ("aimed at", "skipped", "current"):
        client.set("/a", value)
    page.set_viewport_size({"width": 1000, "height": 800})  # the value is above the list
    go_to(page, "/a")
    page.get_by_text("Earlier values (2)").click()
    version(page, "skipped").get_by_text("Diff").click()
    expect(page.locator("ins")).to_have_text("current")
    version(page, "aimed at").get_by_text("Restore").hover()
    client.set("/a", "newer")
    client.set("/a", "many\n" * 9)
    expect(page.locator("#value")).to_contain_text("many")
    page.mouse.down()
    page.mouse.up()
    expect(page.locator("#value")).to_have_text("aimed at")
    click(page, "Show 3 newer")
    expect(page.locator("details li")).to_have_count(5)


def test_a_failed_restore_shows_its_error(page, cluster):
    client = cluster.client()
    for value in "12":
        client.set("/a", value)
    go_to(page, "/a")
    page.get_by_text("Earlier values (1)").click()
    page.route("**/v2/keys/a?prevIndex=*", lambda route: route.abort())
    click(page, "Restore")
    expect(version(page, "1").get_by_role("alert")).to_contain_text("Cannot reach the member.")
    assert client.get("/a").node.value == "2"


@with_v3
def test_all_v3_values_from_before_a_deletion_can_be_reached(page, cluster):
    (url,) = cluster.urls
    for number in range(25):
        put(url, "a", f"value {number}")
    call(url, "v3/kv/deleterange", key=b64("a"))
    for _ in range(101):  # the list of changes no longer has the key
        put(url, "other", "")
    go_to(page, "!v3:a")
    page.get_by_text("Earlier values (20+)").click()
    click(page, "Show older values")
    version(page, "value 0").get_by_text("Restore").click()
    expect(page.locator("#value")).to_have_text("value 0")


def write_others(url, count):
    """Push the earlier changes out of the page's list of changes."""
    puts = [{"request_put": {"key": b64(f"other/{number}")}} for number in range(100)]
    for _ in range(count // len(puts)):
        call(url, "v3/kv/txn", success=puts)


@with_v3
def test_a_compaction_ends_the_open_list_with_its_line(page, cluster):
    (url,) = cluster.urls
    for number in range(25):
        put(url, "a", f"value {number}")
    for _ in range(101):  # the list of changes no longer has the key
        put(url, "other", "")
    go_to(page, "!v3:a")
    page.get_by_text("Earlier values (19+)").click()
    (record,) = call(url, "v3/kv/range", key=b64("a"))["kvs"]
    call(url, "v3/kv/compaction", revision=record["mod_revision"])
    click(page, "Show older values")
    expect(page.locator("details")).to_contain_text("A compaction has discarded older values.")
    expect(page.locator("details li")).to_have_count(19)


@with_v3
@pytest.mark.parametrize("is_open", [False, True])
def test_changes_that_the_page_has_dropped_leave_no_gap(page, cluster, is_open):
    (url,) = cluster.urls
    for number in range(2):
        put(url, "a", str(number))
    go_to(page, "!v3:a")
    summary, rows = page.locator("summary"), page.locator("details li code, details li .hint")
    expect(summary).to_have_text("Earlier values (1)")
    if is_open:
        summary.click()
    for number in range(2, 61):
        if number == 30:
            call(url, "v3/kv/deleterange", key=b64("a"))
        put(url, "a", str(number))
    write_others(url, 1000)
    put(url, "a", "last")
    expect(page.locator("#value")).to_have_text("last")
    (page.get_by_text("+ newer") if is_open else summary).click()
    expected = [*map(str, range(60, 29, -1)), "deleted", *map(str, range(29, -1, -1))]
    expect(rows.first).to_have_text("60")
    while (shown := rows.all_inner_texts()) != expected:
        assert shown == expected[: len(shown)]
        click(page, "Show older values")
        expect(rows).not_to_have_count(len(shown))
    expect(page.locator("details > .hint")).to_have_count(0)


@with_v3
def test_a_key_that_appears_and_is_created_again_keeps_its_first_value(page, cluster):
    (url,) = cluster.urls
    go_to(page, "!v3:a")
    expect(page.locator("#chosen")).to_contain_text("This key does not exist.")
    writes = [
        ("put", {"key": b64("other")}),  # the page gets the later events in one batch
        ("put", {"key": b64("a"), "value": b64("first")}),
        ("deleterange", {"key": b64("a")}),
        ("put", {"key": b64("a"), "value": b64("second")}),
    ]
    page.evaluate(WRITE_WHILE_BLOCKED, writes)
    expect(page.locator("#value")).to_have_text("second")
    write_others(url, 1000)
    put(url, "a", "last")
    expect(page.locator("#value")).to_have_text("last")
    page.locator("summary").click()
    rows = page.locator("details li code, details li .hint")
    expect(rows).to_have_text(["second", "deleted", "first"])
