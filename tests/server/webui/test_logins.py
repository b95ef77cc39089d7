"""What the web UI has read for a user ends with that user's login."""

from types import SimpleNamespace

import pytest

from kvraft import SyncNode
from tests.server.webui.conftest import click, go_to, log_in, protect, reload, row, visit, with_v3
from tests.server.webui.demo import call, put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect

SECRETS = {"v2": "/vault", "v3": "!v3:vault"}
both_ways = pytest.mark.parametrize(("api", "other"), [("v2", "v3"), ("v3", "v2")])


def prompt_for_login(page, api="v2"):
    """Open the dialog as a denied request does."""
    page.evaluate(f"import('/ui/dialog.js').then(({{ login }}) => void login('{api}'))")


def open_as(page, cluster, user, path):
    visit(page, f"{cluster.urls[0]}/ui/#{path}")
    reload(page)
    log_in(page, user, "pw")
    expect(page.locator("#user")).to_have_text(user)


def test_the_next_user_sees_nothing_that_was_read_before(page, cluster):
    client = cluster.client()
    client.set("/vault/token", "secret-1")
    client.set("/vault/token", "secret-2")
    client.set("/vault/secret-name", "")
    protect(page, cluster)
    open_as(page, cluster, "root", "/vault/token")
    expect(page.locator("#changes")).to_contain_text("secret-2")
    expect(page.locator("#chosen")).to_contain_text("secret-1")
    page.get_by_label("Search all names").fill("name")
    expect(row(page, "/vault/secret-name")).to_be_visible()
    # The old data must not wait for the responses that replace it.
    page.route("**/ui/names/**", lambda route: None)

    prompt_for_login(page)
    log_in(page, "alice", "pw")

    expect(page.locator("#user")).to_have_text("alice")
    assert "secret" not in page.content()
    assert "1 found" not in page.content()
    page.unroute_all(behavior="ignoreErrors")
    expect(page.locator("#notice")).to_contain_text("Permission denied for alice")
    assert "secret" not in page.content()


def test_log_out_ends_the_login_in_all_tabs_of_that_user(page, cluster):
    cluster.client().set("/app/a", "secret")
    protect(page, cluster)
    expect(page.get_by_role("button", name="Log out")).to_be_hidden()
    second, of_alice = page.context.new_page(), page.context.new_page()
    for tab, user in ((of_alice, "alice"), (second, "root"), (page, "root")):
        tab.bring_to_front()
        open_as(tab, cluster, user, "/app/a")
        expect(tab.locator("#value")).to_have_text("secret")

    click(page, "Log out")

    for tab in (page, second):
        expect(tab.get_by_role("dialog")).to_contain_text("requires a user name")
        assert "secret" not in tab.content()
    expect(of_alice.locator("#value")).to_have_text("secret")


def test_a_login_keeps_the_text_of_a_denied_edit(page, cluster):
    cluster.client().set("/app/a", "1")
    protect(page, cluster, guest_reads=True)
    go_to(page, "/app/a")
    click(page, "Edit")
    page.get_by_label("Value of /app/a").fill("typed")
    click(page, "Save")
    log_in(page, "alice", "pw")
    expect(page.locator(".editor")).to_contain_text("Permission denied.")
    click(page, "Save")
    log_in(page, "root", "pw")
    expect(page.locator("#value")).to_have_text("typed")


def protect_both(page, cluster):
    """Enable auth in both APIs, each with a secret that root may read and alice may not."""
    url = cluster.urls[0]
    cluster.client().set("/vault", "secret")
    put(url, "vault", "secret")
    protect(page, cluster)
    for name in ("root", "alice"):
        call(url, "v3/auth/user/add", name=name, password="pw")
    call(url, "v3/auth/user/grant", user="root", role="root")
    call(url, "v3/auth/enable")


def open_secret(tab, cluster, api):
    tab.bring_to_front()
    open_as(tab, cluster, "root", SECRETS[api])
    expect(tab.locator("#value")).to_have_text("secret")


@both_ways
@with_v3
def test_log_out_ends_the_login_to_the_other_api_in_another_tab(page, cluster, api, other):
    protect_both(page, cluster)
    second = page.context.new_page()
    open_secret(second, cluster, other)
    open_secret(page, cluster, api)

    click(page, "Log out")

    expect(second.get_by_role("dialog")).to_contain_text("requires a user name")
    assert "secret" not in second.content()


@both_ways
@with_v3
def test_another_name_ends_the_login_to_the_other_api(page, cluster, api, other):
    protect_both(page, cluster)
    second = page.context.new_page()
    open_secret(second, cluster, api)
    open_secret(page, cluster, api)

    prompt_for_login(page, other)
    log_in(page, "alice", "pw")

    expect(page.locator("#notice")).to_contain_text("Reading this requires a login")
    expect(second.get_by_role("dialog")).to_contain_text("requires a user name")
    assert "secret" not in page.content() + second.content()


def test_a_v2_administrator_can_log_in_to_the_closed_v3_api(page):
    with SyncNode(name="n", client_url="http://127.0.0.1:0", enable_v3=True, ui="read") as node:
        put(node.client_url, "vault", "secret")
        protect(page, SimpleNamespace(urls=[node.client_url]))
        visit(page, f"{node.client_url}/ui/#{SECRETS['v3']}")
        log_in(page, "alice", "pw")
        expect(page.get_by_role("dialog")).to_contain_text("Wrong user name or password.")
        assert "secret" not in page.content()
        log_in(page, "root", "pw")
        expect(page.locator("#value")).to_have_text("secret")
        page.goto("about:blank")


def test_an_unsaved_edit_does_not_keep_a_login(page, cluster):
    cluster.client().set("/vault", "secret")
    protect(page, cluster)
    second = page.context.new_page()
    open_secret(second, cluster, "v2")
    click(second, "Edit")
    second.get_by_label("Value of /vault").fill("typed")
    open_secret(page, cluster, "v2")

    with second.expect_event("dialog") as leaving:
        click(page, "Log out")
    leaving.value.dismiss()

    expect(second.locator("#notice")).to_contain_text("Reading this requires a login")
    expect(second.get_by_label("Value of /vault")).to_have_value("typed")
    assert "secret" not in second.content()
