"""Many tabs of one member's web UI, which share the browser's limit of six connections."""

from urllib.parse import urlsplit

import pytest

from jepsen_like.cluster.members import call, wait_until
from kvraft.testing import Cluster
from tests.server.webui.conftest import open_key, reload, row, visit

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def wait_for_streams(cluster, count):
    """Wait until the member has `count` watchers."""
    wait_until(
        f"there are {count} watchers",
        lambda: call(cluster.urls[0], "GET", "/v2/stats/store").body["watchers"] == count,
    )


def test_seven_tabs_share_one_stream(page, cluster):
    client = cluster.client()
    client.set("/a", "1")
    tabs = [page, *(page.context.new_page() for _ in range(6))]
    for tab in tabs[1:]:
        visit(tab, cluster.urls[0])
    for tab in tabs:
        tab.bring_to_front()  # a tab in the background is drawn once a second
        open_key(tab, "a")
        expect(tab.locator("#value")).to_have_text("1")
    wait_for_streams(cluster, 1)
    client.set("/a", "2")
    for tab in tabs:
        expect(tab.locator("#value")).to_have_text("2")
        expect(tab.locator("#changes .badge")).to_have_count(2)
        expect(tab.locator("#notice")).to_be_hidden()


@pytest.mark.slow
def test_tab_without_shared_workers_watches_only_while_visible(page, cluster):
    client = cluster.client()
    client.set("/a", "1")
    page.add_init_script("delete window.SharedWorker")
    reload(page)
    open_key(page, "a")
    expect(page.locator("#value")).to_have_text("1")
    wait_for_streams(cluster, 1)
    set_hidden = """(hidden) => {
      Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
      document.dispatchEvent(new Event("visibilitychange"));
    }"""
    page.evaluate(set_hidden, True)
    wait_for_streams(cluster, 0)
    client.set("/a", "2")
    client.set("/b", "new")
    page.evaluate(set_hidden, False)
    expect(page.locator("#value")).to_have_text("2")
    expect(row(page, "b")).to_be_visible()
    client.set("/a", "3")
    expect(page.locator("#value")).to_have_text("3")
    expect(page.locator("#changes .badge")).to_have_count(4)


def test_keys_are_reloaded_if_a_new_cluster_takes_over_the_port(page, cluster):
    client = cluster.client()
    for number in range(5):
        client.set("/old", str(number))
    open_key(page, "old")
    expect(page.locator("#value")).to_have_text("4")
    port = urlsplit(cluster.urls[0]).port
    expect(page.locator("#cluster li")).to_contain_text("m1 leader")
    cluster.close()
    expect(page.locator("#cluster li")).to_have_text("m1 unreachable (this member)")
    with Cluster(1, ui="edit", ports=(port,)) as replacement:
        replacement.client().set("/new", "1")
        expect(row(page, "new")).to_be_visible()
        expect(row(page, "old")).to_have_count(0)
        expect(page.locator("#chosen")).to_contain_text("This key does not exist.")
        replacement.client().set("/later", "1")
        expect(row(page, "later")).to_be_visible()
