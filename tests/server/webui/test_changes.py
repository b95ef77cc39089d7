"""The list of changes, and the stream behind it."""

import re
from urllib.parse import urlsplit

import pytest

from kvraft.testing import Cluster
from tests.server.webui.conftest import (
    click,
    go_to,
    log_in,
    protect,
    reload,
    row,
    with_v3,
)
from tests.server.webui.demo import call, put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect

TIME = re.compile(r"\d:\d\d:\d\d")
LONG = "x" * 20_000


def writer(cluster, api):
    """Return the link of the API's root, and a function that writes a key there."""
    if api == "v2":
        return "/", cluster.client().set
    return "!v3:", lambda key, value: put(cluster.urls[0], key, value)


def lines(page):
    return page.locator("#changes li")


def discard_history(cluster, api):
    url = cluster.urls[0]
    if api == "v2":
        client = cluster.client()
        for _ in range(1001):
            client.set("/filler", "")
    else:
        put(url, "filler", "")
        revision = call(url, "v3/kv/put", key="AA==")["header"]["revision"]
        call(url, "v3/kv/compaction", revision=revision)


def test_a_limited_user_learns_why_there_is_no_list(page, cluster):
    protect(page, cluster)
    go_to(page, "/app/")
    reload(page)
    log_in(page, "alice", "pw")
    expect(lines(page)).to_have_text(["This list needs permission to read all keys."])


@pytest.mark.slow
def test_the_warning_of_an_outage_ends_for_a_user_who_may_not_watch(page, cluster, outage):
    cluster.client().set("/app/a", "1")
    protect(page, cluster)
    go_to(page, "/app/")
    page.add_init_script("delete window.SharedWorker")  # the test cannot see a worker's requests
    reload(page)
    log_in(page, "alice", "pw")
    expect(row(page, "a")).to_be_visible()

    with outage():
        page.wait_for_event("requestfailed", lambda request: "wait=true" in request.url)

    expect(page.locator("#notice")).to_be_hidden()


@pytest.mark.parametrize("api", ["v2", "v3"])
@with_v3
def test_missed_changes_have_no_time_and_lost_ones_leave_a_gap(page, cluster, outage, api):
    link, write = writer(cluster, api)
    write("a", "start")
    go_to(page, link)
    expect(lines(page).first).to_contain_text("start")
    write("a", "live")
    expect(lines(page).first).to_contain_text("live")
    expect(lines(page).first).to_contain_text(TIME)

    with outage():
        write("a", "missed")
    expect(lines(page).first).to_have_text(re.compile("^earlier.*missed$"))
    expect(page.locator("#changes")).not_to_contain_text("gap")

    with outage():
        discard_history(cluster, api)
    page.get_by_label("Filter changes").fill("a")
    expect(lines(page).first).to_have_text("gapChanges were missed here.")
    write("a", "after")
    expect(lines(page)).to_contain_text(["after", "gap", "missed", "live", "start", "begins at"])


@pytest.mark.parametrize("api", ["v2", "v3"])
@pytest.mark.parametrize("size", [1, 2], ids=["same-id", "other-id"])
@with_v3
def test_the_history_of_another_cluster_replaces_the_list(
    page, cluster, outage, request, api, size
):
    link, write = writer(cluster, api)
    write("a", "discarded-1")
    write("a", "discarded-2")
    go_to(page, f"{link}a")
    expect(lines(page).first).to_contain_text("discarded-2")
    expect(page.locator("#chosen")).to_contain_text("discarded-1")

    with outage():
        cluster.close()
        ports = (urlsplit(cluster.urls[0]).port, 0)[:size]
        other = Cluster(size, ports=ports, tick_ms=100, ui="edit", enable_v3=True)
        request.addfinalizer(other.close)
        _, write = writer(other, api)
        for key in "bcda":  # beyond the index of the old cluster
            write(key, f"new-{key}")

    expect(page.locator("#value")).to_have_text("new-a")
    expect(page.locator("main")).not_to_contain_text("discarded")
    go_to(page, link)
    expect(lines(page)).to_contain_text(["new-a", "new-d", "new-c", "new-b", "begins at"])


def test_the_list_denies_no_changes_before_the_history_arrives(page, cluster):
    cluster.client().set("/a", "earlier-value")
    page.add_init_script(
        """delete window.SharedWorker; // the test cannot delay a worker's requests
        const [send, gate] = [fetch, Promise.withResolvers()];
        window.release = gate.resolve;
        window.fetch = async (url, options) => {
          if (url.includes("stream=true")) await gate.promise;
          return send(url, options);
        };"""
    )
    go_to(page, "/")
    reload(page)
    expect(row(page, "a")).to_be_visible()
    expect(lines(page)).to_have_text(["Waiting for changes …"])
    page.evaluate("release()")
    expect(lines(page).first).to_contain_text("earlier-value")


def test_a_long_list_leads_to_its_older_changes(page, cluster):
    client = cluster.client()
    first, *_ = (client.set("/a", str(number)).node for number in range(203))
    go_to(page, "/")
    click(page, "Show 3 older changes")
    expect(page.locator("#changes .badge")).to_have_count(203)
    expect(lines(page).last).to_have_text(f"The list begins at index {first.modified_index}.")


def test_a_pause_holds_while_the_user_filters_and_navigates(page, cluster):
    client = cluster.client()
    client.set("/d/a", "before")
    go_to(page, "/d/a")
    expect(lines(page).first).to_contain_text("before")
    click(page, "Pause")
    client.set("/d/a", "during")
    expect(page.locator("#value")).to_have_text("during")

    page.get_by_label("Filter changes").fill("/d")
    go_to(page, "/")
    expect(page.locator("#changes h2")).to_have_text("Changes in /")
    assert "during" not in page.locator("#changes").inner_text()

    click(page, "Resume")
    expect(lines(page).first).to_contain_text("during")


@pytest.mark.parametrize("api", ["v2", "v3"])
@with_v3
def test_a_truncated_value_is_read_whole_while_the_server_has_it(page, cluster, api):
    _, write = writer(cluster, api)
    write("a", LONG + "old")
    write("a", LONG + "new")
    page.evaluate(
        """async (api) => {
          const { follow, readWhole } = await import("/ui/stream.js");
          const [ended, second] = [new AbortController(), Promise.withResolvers()];
          const events = (list) => list.at(-1).prevNode && second.resolve(list.at(-1));
          const listener = { events, connected() {} };
          follow(api, null, listener, ended.signal);
          const { prevNode, node } = await second.promise;
          ended.abort();
          listener.attempt.abort();
          const read = (of) => readWhole(of).then(({ value }) => value, ({ message }) => message);
          window.readBoth = () => Promise.all([prevNode, node].map(read));
        }""",
        api,
    )
    assert page.evaluate("readBoth()") == [LONG + "old", LONG + "new"]
    discard_history(cluster, api)
    assert page.evaluate("readBoth()") == 2 * ["The server no longer has this value."]
