"""The web UI blames only what has failed, and never calls a cut-off member healthy."""

import asyncio

import pytest

from kvraft.server.runtime.member import Member
from tests.server.webui.patchable import PatchableCluster
from tests.server.webui.scripts import holds, show, shows

pytestmark = pytest.mark.chromium

HEALTH = "#overview h1 .badge"
NO_QUORUM = "No quorum: writes fail, and reads may be stale."
APART = "m2 cannot reach the leader: its writes fail, and its reads may be stale."


@pytest.fixture
def trio():
    with PatchableCluster() as cluster:
        assert cluster.wait_leader() == "m1"
        yield cluster


@pytest.mark.parametrize("served_by", ["m1", "m2", "observer"])
def test_late_reports_are_not_a_loss_of_the_quorum(browser, trio, monkeypatch, served_by):
    async def hang(*_):
        await asyncio.Event().wait()

    browser.visit(trio.url(trio.add_observer() if served_by == "observer" else served_by))
    shows(browser, HEALTH, "Healthy")
    monkeypatch.setattr(Member, "fetch_document", hang)
    shows(browser, ".node.warn .state", "report is late", "report is late")
    shows(browser, ".node.leader :is(a, strong)", "m1")
    shows(browser, f"{HEALTH}, #alarm p, .node.bad", "Unknown")


@pytest.mark.slow
@pytest.mark.parametrize("served_by", ["m1", "m2"])
def test_a_member_that_the_leader_misses_is_unresponsive(browser, trio, served_by):
    browser.visit(trio.url(served_by))
    trio.pause("m3")
    shows(browser, ".node.bad .state", "unresponsive")
    shows(browser, f"{HEALTH}, #alarm p", "Degraded")


@pytest.mark.slow
@pytest.mark.parametrize(("served_by", "other"), [("m1", "m2"), ("m2", "m1")])
def test_a_frozen_majority_is_a_loss_of_the_quorum(browser, trio, served_by, other):
    browser.visit(trio.url(served_by))
    trio.pause(other)
    trio.pause("m3")
    shows(browser, f"#alarm p, {HEALTH}, .node.good", NO_QUORUM, "Unavailable")


@pytest.mark.slow
def test_a_member_without_a_link_to_the_leader_blames_no_other_follower(browser, trio):
    browser.visit(trio.url("m2"))
    trio.block("m1", "m2")
    shows(browser, ".node .state", "unreachable", "no leader", "follows m1")
    shows(browser, f"#alarm p, {HEALTH}", APART, "Unavailable")
    trio.heal()
    shows(browser, f"#alarm p, {HEALTH}", "Healthy")


@pytest.mark.parametrize("link", [("m2", "m1"), pytest.param(("m1", "m2"), marks=pytest.mark.slow)])
def test_a_link_to_the_leader_that_fails_in_one_direction_is_an_outage(browser, trio, link):
    browser.visit(trio.url("m2"))
    trio.block(*link, both=False)
    shows(browser, f"#alarm p, {HEALTH}", APART, "Unavailable")


def test_a_change_of_health_is_announced_and_in_the_title_of_a_hidden_tab(browser, trio):
    browser.visit(trio.url("m1"))
    show(browser, "!locks")
    shows(browser, "[aria-live]", "Cluster health: Healthy")
    holds(browser, "document.title === 'Locks and elections · kvraft'")
    browser.run("Object.defineProperty(document, 'hidden', { value: true })")
    trio.kill("m3")
    shows(browser, "[aria-live]", "Cluster health: Degraded")
    holds(browser, "document.title === 'Degraded · Locks and elections · kvraft'")


def test_the_read_only_hint_at_an_observer_names_the_observer(browser, trio):
    browser.visit(trio.url(trio.add_observer()))
    hint = "read-only: --ui=edit at this proxy or observer and at the members enables editing"
    shows(browser, "#cluster > span:last-child", hint)
