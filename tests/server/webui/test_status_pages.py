"""The overview and the tables of the layers: long lists, order, phones and unknown states."""

import json

import pytest

from tests.server.webui.conftest import click, go_to, log_in, protect, reload, three_members
from tests.server.webui.demo import FLEET

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect

ASK_FOR_LOGIN = "void import('/ui/dialog.js').then(({ login }) => login('v2'))"


@pytest.mark.slow
def test_a_long_table_is_sorted_by_number_and_leads_to_all_rows(page):
    nodes = [{"key": f"{FLEET}/job/web@{n}.service/object", "value": "{}"} for n in range(600)]
    jobs = {"node": {"dir": True, "nodes": nodes}}
    page.route(f"**{FLEET}/job?*", lambda route: route.fulfill(json=jobs))
    go_to(page, "!units")
    names = page.locator("#table td:first-child")
    expect(page.locator("#table")).to_contain_text("500 of 600 rows")
    expect(names.nth(2)).to_have_text("web@2.service")
    page.locator("#table footer button").click()
    expect(names).to_have_count(600)
    page.get_by_label("Filter Units").fill("WEB@599")
    expect(names).to_have_text(["web@599.service"])
    nodes.append({"key": f"{FLEET}/job/web@5990.service/object", "value": "{}"})
    expect(names).to_have_text(["web@599.service", "web@5990.service"])
    expect(page.get_by_label("Filter Units")).to_be_focused()


def test_clearing_a_filter_restores_the_rows(page):
    page.evaluate(
        """async () => {
          const [{ badge }, { filteredTable }] =
            await Promise.all([import("/ui/dom.js"), import("/ui/filtered.js")]);
          const rows = Array.from({ length: 501 }, (_, at) => [badge(`row ${at}`)]);
          document.querySelector("main").prepend(filteredTable("rows", ["Name"], rows));
        }"""
    )
    for text, first in (("row 77", "row 77"), ("", "row 0")):
        page.get_by_label("Filter rows").fill(text)
        expect(page.locator(".filtered td").first).to_have_text(first)


def test_alarms_and_the_leader_are_on_the_first_screen_of_a_phone(page):
    page.set_viewport_size({"width": 390, "height": 500})
    expect(page.get_by_text("No alarms")).to_be_in_viewport()
    expect(page.locator(".node.leader")).to_be_in_viewport()


@three_members
def test_a_member_without_a_report_is_not_shown_as_healthy(page):
    def drop_report(route):
        status = route.fetch().json()
        next(each for each in status["members"] if each["name"] == "m2").pop("report", None)
        route.fulfill(json=status)

    expect(page.get_by_role("heading", level=1)).to_contain_text("Healthy")
    page.route("**/ui/cluster", drop_report)
    expect(page.get_by_role("heading", level=1)).to_contain_text("Unknown")
    expect(page.locator(".alarms")).to_have_text("Unknown")
    expect(page.locator("#cluster")).to_contain_text("m2 state unknown")
    page.unroute_all(behavior="wait")


def test_another_user_sees_nothing_of_the_layers_or_the_key_count(page, cluster):
    cluster.client().set(f"{FLEET}/machines/secret/object", json.dumps({}))
    protect(page, cluster)
    reload(page)
    page.evaluate(ASK_FOR_LOGIN)
    log_in(page, "root", "pw")
    expect(page.locator("#overview")).to_contain_text("v2: 1 key")
    click(page, "Machines 1")
    expect(page.locator("#table")).to_contain_text("secret")
    page.evaluate(ASK_FOR_LOGIN)
    log_in(page, "alice", "pw")
    expect(page.locator("#table")).to_contain_text("Permission denied for alice")
    expect(page.locator("#layers")).to_be_empty()
    go_to(page, "")
    expect(page.locator("#overview")).to_contain_text("v2: index")
