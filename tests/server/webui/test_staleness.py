"""What the web UI shows while an observer is cut off, or the cluster has no quorum."""

from contextlib import closing

import pytest

from kvraft.client.loopthread import Portal
from kvraft.testing.control import AsyncCluster
from tests.server.webui.conftest import go_to, three_members, visit

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def patchable():
    """A cluster in this process, where `monkeypatch` reaches it, and the portal to its loop."""
    cluster = AsyncCluster(1, ui="read")
    with closing(Portal()) as portal:
        portal.on_close(cluster.close)
        portal.call(cluster.start)
        yield cluster, portal


def test_a_page_at_an_observer_without_a_source_is_marked_stale(context, patchable, monkeypatch):
    cluster, portal = patchable
    with context.new_page() as page:
        visit(page, cluster.url(portal.call(cluster.add_observer)))
        health = page.get_by_role("heading", level=1)
        expect(health).to_contain_text("Healthy")
        with monkeypatch.context() as patch:
            # The observer loses the peer URL, but still forwards to the client URL.
            patch.setattr("kvraft.testing.observer._observer_url", lambda _: "")
            portal.call(cluster.heal)
            expect(page.locator(".alarms")).to_contain_text("serves stale data")
            expect(health).to_contain_text("Degraded")
            expect(page.locator("#cluster .bad")).to_have_text("this observer is stale")
            for view in ("/", "!locks"):
                go_to(page, view)
                expect(page.locator("#alarm")).to_contain_text("the data on this page is stale")
            expect(page.locator("#table")).to_have_class("unconfirmed")
        portal.call(cluster.heal)
        expect(page.locator("#alarm")).to_be_empty()
        expect(page.locator("#table")).to_have_class("")
        expect(page.locator("#cluster .bad")).to_have_count(0)


@three_members
def test_observers_keep_their_state_and_count_without_a_quorum(page):
    about = {"level": 1, "clientURLs": [], "behind": 0, "watchers": 0, "clients": 0}
    listed = [{**about, "name": "a"}, {**about, "name": "b", "unresponsive": True}]
    expect(page.get_by_role("heading", level=1)).to_contain_text("Healthy")
    status = page.request.get(page.url + "cluster").json()
    own = next(each for each in status["members"] if each["id"] == status["id"])
    own["report"]["observers"] = listed
    page.route("**/ui/cluster", lambda route: route.fulfill(json=status))
    states = page.locator(".node.observer .state")
    expect(states).to_have_text(["in sync", "unresponsive"])
    for member in status["members"]:
        if member is not own:
            member.pop("report", None)
            member["fault"] = "unresponsive"
    # The leader steps down later, and the observers leave and return.
    for lead, observers in ((own["id"], listed), ("0", []), ("0", listed[:1])):
        own["report"]["observers"] = observers
        own["report"]["raft"]["lead"] = lead
        status["v2Index"] += 1
        expect(page.locator("#overview")).to_contain_text(f"index {status['v2Index']}")
        expect(states).to_have_text(["state unknown"] * 2)
        expect(page.locator("#overview")).to_contain_text("2 observers")
        expect(page.get_by_role("button", name="Observers 2")).to_be_visible()
    page.unroute_all(behavior="wait")
