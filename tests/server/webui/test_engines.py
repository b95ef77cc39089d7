"""The web UI in Firefox, and in WebKit, the engine of Safari. All other tests use Chromium."""

import shutil

import pytest

from tests.server.webui.webdriver import firefox, webkit

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.timeout(600)]

# This outlasts the timer of retry.js. A reload that has begun by then changes the result.
IS_FIRST_LOAD = "return new Promise((done) => setTimeout(() => done(window.isFirstLoad), 2000))"
WATCH_FOR_RELOAD = """
  window.isFirstLoad = performance.getEntriesByType("navigation")[0].type === "navigate";
  window.addEventListener("beforeunload", () => { window.isFirstLoad = false });
"""
# A reconnection aborts the pending reads. This one has its headers, but its body never ends.
IS_ABORTED_READ_IGNORED = """
  return import("/ui/api.js").then(async ({ abortReads, receive, request }) => {
    const response = await request("GET", "/v2/keys/a?waitIndex=1&wait=true&stream=true");
    const body = receive(response.json());
    abortReads();
    return body.catch((error) => error.isOutdated ?? error.message);
  });
"""


def engine(start, programs, packages):
    is_missing = not all(map(shutil.which, programs))
    return pytest.param(start, marks=pytest.mark.skipif(is_missing, reason=f"needs {packages}"))


@pytest.mark.parametrize(
    "start",
    [
        engine(firefox, ["firefox-esr"], "Debian's firefox-esr"),
        engine(webkit, ["WebKitWebDriver", "Xvfb"], "Debian's webkit2gtk-driver and xvfb"),
    ],
)
def test_the_page_loads_once_follows_a_change_and_saves_an_edit(start, cluster, tmp_path):
    client = cluster.client()
    client.set("/a", "first")
    with start(tmp_path) as browser:
        browser.visit(f"{cluster.urls[0]}/ui/#/a")
        browser.run(WATCH_FOR_RELOAD)
        browser.wait_for("//*[@id='value'][.='first']")

        client.set("/a", "live")
        browser.wait_for("//*[@id='value'][.='live']")

        browser.click("//button[.='Edit']")
        browser.type("//textarea", " and edited")
        browser.click("//button[.='Save']")
        browser.wait_for("//*[@id='value'][.='live and edited']")
        assert client.get("/a").node.value == "live and edited"

        assert browser.run(IS_ABORTED_READ_IGNORED) is True
        assert browser.run(IS_FIRST_LOAD) is True
