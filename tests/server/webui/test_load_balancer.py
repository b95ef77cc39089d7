"""The web UI behind a load balancer, which may send any local read to a member that lags."""

import re

import pytest

from kvraft.testing import Cluster
from tests.server.webui.conftest import (
    choose_action,
    click,
    go_to,
    lose_response,
    preview,
    values,
    visit,
    with_v3,
)
from tests.server.webui.demo import put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect

KEY_REQUESTS = re.compile("/v2/keys|/kv/range|/v3readonly/watch")


def is_local_read(request) -> bool:
    if request.url.endswith("/kv/range"):
        return request.post_data_json["serializable"]
    return request.method == "GET" and "quorum=true" not in request.url


@pytest.fixture
def lagging(page, cluster):
    """A second store that serves the page's local reads of keys. Both begin with the key /a.

    The page receives no events, because they could conceal a stale read.
    """

    def balance(route):
        url = route.request.url
        if "wait=true" in url or url.endswith("/watch"):
            return
        if is_local_read(route.request):
            route.fulfill(response=route.fetch(url=url.replace(cluster.urls[0], other.urls[0])))
        else:
            route.continue_()

    with Cluster(1, enable_v3=True) as other:
        for store in (cluster, other):
            store.client().set("/a", "old")
            put(store.urls[0], "/a", "old")
        page.add_init_script("delete window.SharedWorker")  # its requests cannot be intercepted
        page.route(KEY_REQUESTS, balance)
        visit(page, cluster.urls[0])
        yield other
        page.unroute_all(behavior="ignoreErrors")


def start_edit(page, link):
    go_to(page, link)
    click(page, "Edit")
    page.get_by_label("Value of").fill("new")


@with_v3
@pytest.mark.usefixtures("lagging")
@pytest.mark.parametrize("link", ["/a", "!v3:/a"])
def test_own_changes_are_shown_even_if_their_response_was_lost(page, link):
    start_edit(page, link)
    lose_response(page)
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("new")
    choose_action(page, "Delete")
    click(page, "Delete")
    expect(page.locator("#chosen")).to_contain_text("This key does not exist.")


@with_v3
def test_a_rename_moves_the_current_value_and_keeps_an_original_without_a_copy(
    page, cluster, lagging
):
    client = cluster.client()
    client.set("/from/moved", "current")
    client.set("/from/kept", "mine")
    client.set("/to/kept", "theirs")
    for key, value in {"/from/moved": "stale", "/from/kept": "mine", "/to/kept": "mine"}.items():
        lagging.client().set(key, value)
    go_to(page, "/from/")
    choose_action(page, "Rename or copy")
    preview(page, "/to")
    expect(page.get_by_role("dialog")).to_contain_text("1 new key, 1 with a different value")
    click(page, "Write")
    expect(page.locator("#notice")).to_contain_text("1 key written.")
    moved = {"/to/moved": "current", "/from/kept": "mine", "/to/kept": "theirs"}
    assert values(client) == {"/a": "old", **moved}


@with_v3
@pytest.mark.usefixtures("lagging")
def test_a_new_ttl_and_an_export_use_the_current_value(page, cluster):
    cluster.client().set("/a", "current")
    go_to(page, "/a")
    expect(page.locator("#value")).to_have_text("old")
    with page.expect_download() as download:
        choose_action(page, "Export")
    assert '"current"' in download.value.path().read_text()
    # An action that writes nothing must not make the display depend on a quorum.
    expect(page.locator("#notice")).to_contain_text("exported")
    expect(page.locator("#value")).to_have_text("old")
    choose_action(page, "TTL")
    page.get_by_label("TTL in seconds from now").fill("5000")
    click(page, "Change")
    expect(page.locator("#ttl")).to_be_visible()
    expect(page.locator("#value")).to_have_text("current")


def test_an_error_page_is_reported_by_its_status(page, cluster):
    cluster.client().set("/a", "old")
    start_edit(page, "/a")
    error_page = {"status": 502, "content_type": "text/html", "body": "<h1>Bad Gateway</h1>"}
    page.route(re.compile("prevIndex"), lambda route: route.fulfill(**error_page))
    click(page, "Save")
    expect(page.get_by_role("alert")).to_have_text(
        "A proxy responded with status 502. The change may have been applied."
    )
