"""The polled views show how old they are, and what their rows leave out."""

import json

import pytest

from tests.server.webui.conftest import with_v3
from tests.server.webui.demo import FLEET, call, enqueue, put
from tests.server.webui.scripts import fill, holds, press, show, shows

pytestmark = pytest.mark.chromium

SUBNETS = "/coreos.com/network/subnets"
# The status of the cluster still arrives. `resume()` sends the requests that have waited.
STALL_READS = """
  const [send, gate] = [window.fetch, Promise.withResolvers()];
  window.resume = gate.resolve;
  window.fetch = async (url, options) => {
    if (url !== "/ui/cluster") await gate.promise;
    return send.call(window, url, options);
  };
"""
# In Firefox, a script has a `Date` of its own.
SKIP_AN_HOUR = "const now = window.Date.now; window.Date.now = () => now() + 3600 * 1000"
TABLE = "document.querySelector('#table').textContent"


@with_v3
@pytest.mark.slow
@pytest.mark.parametrize("view", ["leases", "locks", "subnets"])
def test_a_view_whose_reads_stall_shows_its_age_and_counts_down(browser, cluster, view):
    enqueue(cluster.urls[0], "migration", 0xA)
    cluster.client().set(f"{SUBNETS}/10.1.1.0-24", '{"PublicIP": "10.0.0.1"}', ttl=3599)
    browser.visit(f"{cluster.urls[0]}/ui/#!{view}")
    holds(browser, rf"/5\d min/.test({TABLE})")
    browser.run(STALL_READS)
    holds(browser, rf"/\d+ s old/.test({TABLE})")
    browser.run(SKIP_AN_HOUR)
    shows(browser, "#table [data-end]", "0 s")
    browser.run("window.resume()")
    shows(browser, "#table header .badge")


def test_a_subnet_has_its_expiry(browser, cluster):
    for number, ttl in ((1, 86400 + 3599), (2, None)):
        cluster.client().set(f"{SUBNETS}/10.1.{number}.0-24", '{"PublicIP": "10.0.0.1"}', ttl=ttl)
    browser.visit(f"{cluster.urls[0]}/ui/#!subnets")
    holds(browser, rf"/in 1 d 5\d min.*never/.test({TABLE})")


def test_a_unit_that_should_be_on_a_machine_but_is_not_reported_is_a_warning(browser, cluster):
    for state in ("inactive", "launched", "loaded"):
        cluster.client().set(f"{FLEET}/job/{state}.service/object", json.dumps({}))
        cluster.client().set(f"{FLEET}/job/{state}.service/target-state", state)
    browser.visit(f"{cluster.urls[0]}/ui/#!units")
    shows(browser, "#table tr:has(.warn) td:first-child", "launched.service", "loaded.service")


@with_v3
def test_an_expanded_lease_can_be_collapsed(browser, cluster):
    call(cluster.urls[0], "v3/lease/grant", TTL=600, ID=1)
    for key in "abcde":
        put(cluster.urls[0], key, "", 1)
    browser.visit(f"{cluster.urls[0]}/ui/#!leases")
    press(browser, "and 2 others")
    shows(browser, "td a", *"abcde")
    press(browser, "Show fewer")
    shows(browser, "td a, td button", *"abc", "and 2 others")
    # `:focus` would also depend on whether the browser's window is active.
    assert browser.run("return document.activeElement.textContent") == "and 2 others"


@with_v3
@pytest.mark.slow
def test_the_filter_of_the_leases_matches_keys_that_a_row_left_out(browser, cluster):
    (url,) = cluster.urls
    for lease in range(1, 502):
        call(url, "v3/lease/grant", TTL=600, ID=lease)
    for key in [*"abcdef", "seventh"]:
        put(url, key, "", 501)
    browser.visit(f"{url}/ui/#!leases")
    fill(browser, "#table input", "Seventh")
    shows(browser, "td code, td a", f"{501:016x}", "seventh")


def test_a_failed_count_does_not_remove_a_view_from_the_navigation(browser, cluster):
    cluster.client().set(f"{FLEET}/machines/a/object", "{}")
    browser.visit(cluster.urls[0])
    shows(browser, "#layers button", "Machines 1")
    cluster.kill("m1")
    show(browser, "!machines")
    shows(browser, "#table .empty strong", "Cannot read this view")
    # The count follows the read at once, so it has failed before the next read does.
    browser.run("document.querySelector('#table .empty strong').textContent = ''")
    shows(browser, "#table .empty strong", "Cannot read this view")
    shows(browser, "#layers button", "Machines 1")
