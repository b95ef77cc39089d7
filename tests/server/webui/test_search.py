"""The search field, in a real browser."""

import pytest

from tests.server.webui.conftest import go_to, row, with_v3
from tests.server.webui.demo import put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


@with_v3
def test_a_search_can_be_limited_to_the_open_directory(page, cluster):
    for key in ("a/deep/é", "a/É", "b/é"):
        put(cluster.urls[0], key, "value")
    go_to(page, "!v3:a/")
    expect(row(page, "É")).to_be_visible()
    page.get_by_label("Search all names").fill("é")
    expect(page.locator("#found")).to_have_text("3 found")
    page.get_by_label("only in a/").check()
    expect(page.get_by_role("treeitem")).to_have_text(["a/deep/é", "a/É"])
    row(page, "a/deep/é").click()
    expect(page.locator("#value")).to_have_text("value")
    expect(page.get_by_label("only in a/", exact=True)).to_be_checked()


def test_results_follow_changes_and_an_error_ends_with_its_query(page, cluster):
    client, field = cluster.client(), page.get_by_label("Search all names")
    client.set("/old", "needle")
    page.get_by_label("in values").check()
    field.fill("needle")
    expect(page.locator("#found")).to_have_text("1 found")
    client.set("/old", "hay")
    client.set("/new", "needle")
    expect(page.get_by_role("treeitem")).to_have_text(["/new"])
    field.fill("n" * 5000)
    expect(page.locator("#found")).to_contain_text("longer than 4096 bytes")
    expect(row(page, "/new")).to_have_count(0)
    field.fill("hay")
    expect(page.get_by_role("treeitem")).to_have_text(["/old"])
    expect(page.get_by_text("longer than")).to_be_hidden()
