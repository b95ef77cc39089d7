"""A login leads to the keys that its user may read, and away from those of the previous user."""

import json
from urllib.request import Request, urlopen

import pytest

from tests.server.webui.conftest import ROOT, with_v3
from tests.server.webui.demo import add_v3_users, call, put
from tests.server.webui.scripts import fill, holds, press, show, shows

pytestmark = [pytest.mark.chromium, with_v3]

DIRECTORY = "apps/shop/"
LINKS = {"v2": "/", "v3": "!v3:"}
NOTICE = "document.querySelector('#notice').textContent"
SEARCH = "document.querySelector('#search input').value"


def change_v2_auth(url, path, **fields):
    body = json.dumps(fields).encode()
    urlopen(Request(f"{url}/v2/auth/{path}", body, ROOT, method="PUT")).close()


@pytest.fixture(params=LINKS)
def api(request, cluster):
    """An API with auth, where alice may read only DIRECTORY, and bob nothing."""
    (url,) = cluster.urls
    for key in (f"{DIRECTORY}a", "vault/token"):
        cluster.client().set(f"/{key}", "1")
        put(url, key, "1")
    if request.param == "v3":
        add_v3_users(url)
        call(url, "v3/auth/user/add", name="bob", password="pw")
        call(url, "v3/auth/enable")
        return "v3"
    change_v2_auth(url, "users/root", user="root", password="pw")
    permissions = {"kv": {"read": [f"/{DIRECTORY}*"], "write": []}}
    change_v2_auth(url, "roles/shop", role="shop", permissions=permissions)
    change_v2_auth(url, "users/alice", user="alice", password="pw", roles=["shop"])
    change_v2_auth(url, "users/bob", user="bob", password="pw")
    change_v2_auth(url, "enable")
    return "v2"


def log_in(browser, user, password="pw"):
    fill(browser, "dialog [name=name]", user)
    fill(browser, "dialog [name=password]", password)
    press(browser, "Log in", "dialog button")
    shows(browser, "#user, dialog", user)


def open_as(browser, cluster, api, user, path):
    browser.visit(f"{cluster.urls[0]}/ui/#{LINKS[api]}{path}")
    log_in(browser, user)


def test_a_user_who_may_not_list_the_root_can_type_a_path(browser, cluster, api):
    open_as(browser, cluster, api, "alice", "")
    fill(browser, "#notice input", DIRECTORY.removesuffix("/"))
    press(browser, "Open")
    shows(browser, "[role=gridcell]:first-child", "a")
    holds(browser, "document.activeElement.closest('#chosen')")


def test_another_user_inherits_no_search_text_and_no_forbidden_path(browser, cluster, api):
    open_as(browser, cluster, api, "alice", f"{DIRECTORY}a")
    shows(browser, "#value", "1")
    fill(browser, "#search input", "shop")
    press(browser, "Log in to see all keys")
    log_in(browser, "bob")
    holds(browser, f"location.hash === '#{LINKS[api]}' && {SEARCH} === ''")
    holds(browser, "!/shop/.test(document.documentElement.outerHTML)")


def test_a_login_after_a_denial_opens_the_denied_key_and_keeps_the_focus(browser, cluster, api):
    open_as(browser, cluster, api, "alice", "vault/token")
    holds(browser, f"{NOTICE}.startsWith('Permission denied for alice.')")
    press(browser, "Log in", "#notice button")
    log_in(browser, "root")
    shows(browser, "#value", "1")
    holds(browser, "document.activeElement.closest('#chosen')")


def test_log_out_leaves_the_path(browser, cluster, api):
    open_as(browser, cluster, api, "root", "vault/token")
    reloaded = browser.run("document.querySelector('#logout').click(); return location.hash")
    assert reloaded == f"#{LINKS[api]}"


def test_a_changed_password_is_named_as_the_cause(browser, cluster, api):
    (url,) = cluster.urls
    open_as(browser, cluster, api, "alice", DIRECTORY)
    shows(browser, "[role=gridcell]:first-child", "a")
    if api == "v2":
        change_v2_auth(url, "users/alice", user="alice", password="new")
    else:
        token = call(url, "v3/auth/authenticate", name="root", password="pw")["token"]
        call(url, "v3/auth/user/changepw", token, name="alice", password="new")
    show(browser, f"{LINKS[api]}{DIRECTORY}a")
    cause = "The password of alice is no longer valid."
    holds(browser, f"{NOTICE}.startsWith('{cause}')")
    press(browser, "Log in", "#notice button")
    shows(browser, "dialog h2 + p", cause)
    log_in(browser, "alice", "new")
    shows(browser, "#value", "1")
