"""The main views over TLS, with auth in both APIs."""

import shutil
import ssl
from contextlib import closing

import pytest

from jepsen_like.cluster.members import call
from kvraft.testing import Cluster
from tests.server.webui.conftest import TIMEOUT_MS, visit
from tests.server.webui.demo import b64
from tests.server.webui.webdriver import firefox

pytestmark = [pytest.mark.chromium, pytest.mark.slow, pytest.mark.linux, pytest.mark.timeout(600)]


class Chromium:
    """A page of Playwright, with the methods of `webdriver.Browser`."""

    def __init__(self, page):
        self._page = page

    def visit(self, url):
        visit(self._page, url)

    def run(self, script):
        return self._page.evaluate(f"() => {{ {script} }}")

    def wait_for(self, xpath):
        self._page.wait_for_selector(xpath, state="attached")

    def click(self, xpath):
        self._page.click(xpath)

    def type(self, xpath, text):
        self._page.locator(xpath).press_sequentially(text)


@pytest.fixture(params=["chromium", "firefox"])
def browser(request, context, tmp_path):
    """A browser that accepts the certificate, as after a click on its warning."""
    if request.param == "chromium":
        with closing(context.browser.new_context(ignore_https_errors=True)) as trusting:
            trusting.set_default_timeout(TIMEOUT_MS)
            yield Chromium(trusting.new_page())
    elif shutil.which("firefox-esr"):
        with firefox(tmp_path) as started:
            yield started
    else:
        pytest.skip("needs Debian's firefox-esr")


@pytest.fixture
def cluster():
    """Three members, which only root may use. Each API has one key."""
    with Cluster(3, ui="edit", enable_v3=True, tls=True, tick_ms=100) as cluster:
        client = cluster.client()
        client.set("/a", "secret of v2")
        client.auth.add_user("root", "pw")
        client.auth.enable()
        trust = ssl.create_default_context(cafile=cluster.ca_file)
        for method, message in (
            ("lease/grant", {"TTL": 3600, "ID": 0xABC}),
            ("kv/put", {"key": b64("b"), "value": b64("secret of v3"), "lease": 0xABC}),
            ("auth/user/add", {"name": "root", "password": "pw"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/enable", {}),
        ):
            path = f"/v3/{method}"
            assert (
                call(cluster.urls[0], "POST", path, context=trust, document=message).status == 200
            )
        yield cluster


def showing(element_id, text):
    return f"//*[@id='{element_id}'][contains(., '{text}')]"


def test_root_uses_the_main_views_through_a_restart_and_logs_out(browser, cluster):
    def go_to(fragment):
        browser.run(f"location.hash = '{fragment}'")

    client = cluster.client(username="root", password="pw")
    browser.visit(f"{cluster.urls[0]}/ui/")
    browser.wait_for(showing("cluster", "3 members, leader"))
    browser.wait_for("//*[@id='overview']//a[starts-with(@href, 'https://')]")

    for link, api in (("!v3:b", "v3"), ("/a", "v2")):
        go_to(link)
        browser.type("//dialog//input[@name='name']", "root")
        browser.type("//dialog//input[@name='password']", "pw")
        browser.click("//dialog//button[.='Log in']")
        browser.wait_for(showing("changes", f"secret of {api}"))
        browser.click("//button[.='Edit']")
        browser.type("//textarea", "edited")
        browser.click("//button[.='Save']")
        browser.wait_for(showing("value", "edited"))
        browser.wait_for(showing("changes", "edited"))

    with client.lock("deploy"):
        for view, text in (("locks", "deploy"), ("leases", "abc"), ("users", "auth enabled")):
            go_to(f"!{view}")
            browser.wait_for(showing("table", text))
            assert browser.run("return document.querySelector('#table .empty button')") is None

    go_to("/a")
    browser.wait_for(showing("value", "edited"))
    cluster.kill("m1")
    browser.wait_for(showing("notice", "Connection lost."))
    cluster.restart("m1")
    cluster.wait_leader()
    client.set("/a", "secret after the restart")
    browser.wait_for(showing("changes", "after the restart"))
    browser.wait_for("//*[@id='notice'][@hidden]")

    browser.click("//button[.='Log out']")
    browser.wait_for("//dialog[contains(., 'requires a user name')]")
    assert "secret" not in browser.run("return document.body.textContent")
