"""Finding out what has changed, and undoing it, in Chromium and in Firefox."""

import json
import random
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.testing import Cluster
from tests.server.webui.busy import BUSY_KEY, repeating
from tests.server.webui.conftest import with_v3
from tests.server.webui.demo import add_v3_users, b64, call, put
from tests.server.webui.webdriver import TIMEOUT_S

pytestmark = pytest.mark.chromium
both_apis = pytest.mark.parametrize("api", ["v2", "v3"])
# The path and the new value of each row of Changes, oldest first.
CHANGES = """
  return [...document.querySelectorAll("#changes li:has(.badge)")].reverse().map((row) => [
    row.querySelector(".link")?.ariaLabel ?? "gap",
    row.querySelector(".badge.bad") ? null : row.lastChild.textContent,
  ]);
"""


class Keys:
    """The keys of one API. In both, paths start with a slash."""

    def __init__(self, cluster, api="v2") -> None:
        self.url, self.client, self.is_v3 = cluster.urls[0], cluster.client(), api == "v3"

    def link(self, path):
        return f"{self.url}/ui/#{'!v3:' * self.is_v3}{path}"

    def set(self, path, value):
        if self.is_v3:
            put(self.url, path, value)
        else:
            self.client.set(path, value)

    def delete(self, path):
        if self.is_v3:
            call(self.url, "v3/kv/deleterange", key=b64(path))
        else:
            self.client.delete(path)

    def write_others(self, count):
        for number in range(count):
            self.set(f"/{BUSY_KEY}", str(number))


def version(value):
    return f"//details//li[code='{value}']"


def wait_for_changes(browser, expected):
    last = []

    def is_equal():
        last[:] = [tuple(row) for row in browser.run(CHANGES)]
        return last == expected

    try:
        wait_until("Changes equals the ledger", is_equal, TIMEOUT_S / 2)
    finally:
        assert last == expected


def text_of(browser, selector):
    return browser.run("return document.querySelector(arguments[0]).textContent", selector)


# --- a busy cluster ---


@pytest.mark.slow
def test_a_new_page_shows_an_earlier_value_at_200_writes_a_second(browser, cluster):
    keys = Keys(cluster)
    keys.write_others(1000)

    def write(number):
        # However slowly the page loads, the history has one overwrite.
        if number % 500 == 0:
            keys.set("/d/a", "first")
            keys.set("/d/a", "typo")
        keys.write_others(1)

    with repeating(write, 200):
        overwritten = keys.client.get("/d/a").node.modified_index
        wait_until("a second of writes", lambda: cluster.index("m1") > overwritten + 200, TIMEOUT_S)
        browser.visit(keys.link("/d/a"))
        browser.wait_for(version("first"))
        # The overwrite is from before the page was opened, and the history has reached it whole.
        browser.wait_for("//*[@id='changes']//li[span='earlier'][code='typo']")
        assert "gap" not in text_of(browser, "#changes")


def test_the_stream_catches_a_history_that_moves_before_each_request(browser, cluster):
    keys = Keys(cluster)
    keys.write_others(1000)
    browser.visit(keys.link("/"))
    script = """
      const send = fetch;
      let attempts = 0;
      return new Promise(async (done) => {
        window.fetch = async (url, options) => {
          if (!url.includes("stream=true")) return send(url, options);
          if (++attempts > 10) return new Promise(() => done(null));
          for (let n = 0; n < 10; n++) await send("/v2/keys/a?value=", { method: "PUT" });
          return send(url, options);
        };
        const listener = { events: ([first]) => done(first.node.modifiedIndex), connected() {} };
        (await import("/ui/stream.js")).follow("v2", null, listener, new AbortController().signal);
      });
    """
    assert browser.run(script) in range(100)


@pytest.mark.slow
@both_apis
@with_v3
def test_writes_of_other_keys_displace_neither_changes_nor_earlier_values(browser, cluster, api):
    keys = Keys(cluster, api)
    keys.set("/d/a", "earlier")
    keys.set("/d/a", "typo")
    browser.visit(keys.link("/d/a"))
    ledger = [("/d/a", "earlier"), ("/d/a", "typo")]
    wait_for_changes(browser, ledger)
    for number in range(5):  # the page must keep up, or it rightly marks a gap
        keys.write_others(450)
        keys.set("/d/b", str(number))
        ledger.append(("/d/b", str(number)))
        wait_for_changes(browser, ledger)
    browser.click("//summary")
    browser.click(version("earlier") + "//button[.='Restore']")
    browser.wait_for("//*[@id='value'][.='earlier']")


@both_apis
@with_v3
def test_the_panel_of_a_conflict_stays_while_the_key_changes(browser, cluster, api):
    keys = Keys(cluster, api)
    keys.set("/a", "first")
    browser.visit(keys.link("/a"))
    browser.click("//button[.='Edit']")
    browser.type("//textarea", "mine")
    keys.set("/a", "theirs 1")
    browser.wait_for("//pre[.='theirs 1']")
    browser.run("document.querySelector('.editor [role=alert] button').focus()")
    browser.run("window.theirs = document.querySelector('.sides pre')")
    keys.set("/a", "theirs 2")
    browser.wait_for("//pre[.='theirs 2']")
    assert browser.run("return document.activeElement.textContent") == "Keep mine"
    assert browser.run("return theirs.isConnected")
    browser.click("//button[.='Keep mine']")
    browser.click("//button[.='Save']")
    browser.wait_for("//*[@id='value'][contains(., 'mine')]")


# --- Changes ---


def write_randomly(keys, rng, ledger, label):
    """Write and delete in and around `/a/b/`, and note what concerns that directory."""
    for number in range(15):
        path = rng.choice(["/a/b/x", "/a/b/c/y", "/a/bc", "/z"])
        keys.set(path, f"{label}-{number}")
        is_inside = path.startswith("/a/b/")
        ledger += [(path, f"{label}-{number}")] * is_inside
        if number % 4 == 1:
            keys.delete(path)
            ledger += [(path, None)] * is_inside
    keys.set("/a/b/x", label)
    ledger.append(("/a/b/x", label))
    if not keys.is_v3:
        parent = rng.choice(["/a", "/a/b"])
        keys.client.delete(parent, recursive=True)
        ledger.append((f"{parent}/", None))
    keys.set("/z", "the same in each run")


@pytest.mark.slow
@both_apis
@with_v3
def test_changes_equal_a_ledger_through_restarts(browser, cluster, request, seed, api):
    keys, rng, ledger = Keys(cluster, api), random.Random(seed), []
    browser.visit(keys.link("/a/b/"))
    for run in ("started", "restarted"):
        write_randomly(keys, rng, ledger, run)
        wait_for_changes(browser, ledger)
        cluster.kill("m1")
        cluster.restart("m1")
        cluster.wait_leader()

    # These members have the first one's cluster ID, but not its keys. One writes more, one less.
    for rounds in (3, 1):
        cluster.close()
        cluster = Cluster(1, ports=[urlsplit(keys.url).port], ui="edit", enable_v3=True)
        request.addfinalizer(cluster.close)
        keys, ledger = Keys(cluster, api), []
        for number in range(rounds):
            write_randomly(keys, rng, ledger, f"emptied-{rounds}-{number}")
        wait_for_changes(browser, ledger)


def test_the_expiry_of_a_parent_is_a_change_and_can_be_undone(browser, cluster):
    keys = Keys(cluster)
    urlopen(Request(f"{keys.url}/v2/keys/a?dir=true&ttl=1000", method="PUT")).close()
    keys.set("/a/b/c", "lost")
    browser.visit(keys.link("/a/b/c"))
    wait_for_changes(browser, [("/a/b/c", "lost")])
    cluster.advance(1001)
    wait_for_changes(browser, [("/a/b/c", "lost"), ("/a/", None)])
    browser.click("//summary[.='Earlier values (2)']")
    browser.click(version("lost") + "//button[.='Restore']")
    browser.wait_for("//*[@id='value'][.='lost']")


def test_changes_says_why_a_hidden_directory_has_none(browser, cluster):
    keys = Keys(cluster)
    keys.set("/_hidden/a", "1")
    browser.visit(keys.link("/_hidden/"))
    browser.wait_for("//*[@id='changes']//li[.='v2 reports no changes in a hidden directory.']")
    assert browser.run(CHANGES) == []


# --- the open key ---


def test_the_page_follows_when_a_key_and_a_directory_replace_each_other(browser, cluster):
    keys = Keys(cluster)
    keys.set("/a", "old")
    browser.visit(keys.link("/a"))
    browser.wait_for("//*[@id='value'][.='old']")
    urlopen(Request(f"{keys.url}/v2/keys/a?dir=true", method="PUT")).close()
    browser.wait_for("//*[@id='details']//strong[.='No keys here yet']")
    browser.wait_for("//*[@id='changes']//li[span='directory'][code='old']")
    keys.client.delete("/a", recursive=True)
    keys.set("/a", "new")
    browser.wait_for("//*[@id='value'][.='new']")
    assert browser.run("return location.hash") == "#/a"


@with_v3
@pytest.mark.parametrize("is_editing", [False, True])
def test_a_value_disappears_when_its_watcher_loses_the_permission(browser, cluster, is_editing):
    keys = Keys(cluster, "v3")
    keys.set("/a", "secret 1")
    keys.set("/a", "secret 2")
    add_v3_users(keys.url)
    everything = {"key": b64("\0"), "range_end": b64("\0")}
    call(keys.url, "v3/auth/role/grant", name="shop", perm={"permType": "READ", **everything})
    call(keys.url, "v3/auth/enable")
    token = call(keys.url, "v3/auth/authenticate", name="root", password="pw")["token"]
    browser.visit(keys.link("/a"))
    browser.type("//dialog//input[@name='name']", "alice")
    browser.type("//dialog//input[@name='password']", "pw")
    browser.click("//dialog//button[.='Log in']")
    wait_for_changes(browser, [("/a", "secret 1"), ("/a", "secret 2")])
    if is_editing:
        browser.click("//button[.='Edit']")
    call(keys.url, "v3/auth/role/revoke", token, role="shop", **everything)
    browser.wait_for("//*[@id='details'][contains(., 'Permission denied.')]")
    assert "secret" not in text_of(browser, "main")


# --- undo ---


@both_apis
@with_v3
def test_a_deleted_key_is_found_and_its_values_are_read_before_a_restore(browser, cluster, api):
    keys = Keys(cluster, api)
    values = [f"{'the same start ' * 20}\nversion {number}" for number in (1, 2)]
    for value in values:
        keys.set("/d/Straße", value)
    keys.delete("/d/Straße")
    keys.set("/d/Hauptstraße", "exists")
    keys.write_others(101)
    browser.visit(keys.link("/"))
    browser.type("//input[@name='text']", "STRASSE")
    browser.wait_for("//*[@id='found'][.='1 found']")
    browser.click("//*[@id='deleted'][count(a)=1]/a[.='/d/Straße']")
    browser.click("//summary[.='Earlier values (3)']")
    browser.click("//details//li[3]//button[.='View']")
    browser.wait_for("//details//pre")
    assert text_of(browser, "details pre") == values[0]
    browser.click("//details//li[3]//button[.='Diff']")
    browser.wait_for("//details//pre[del='version 1'][ins='version 2']")
    browser.click("//details//li[3]//button[.='Restore']")
    browser.wait_for("//*[@id='found'][.='2 found']")
    assert (text_of(browser, "#value"), text_of(browser, "#deleted")) == (values[0], "")


@both_apis
@with_v3
def test_the_delete_dialog_says_how_to_undo_it(browser, cluster, api):
    keys = Keys(cluster, api)
    keys.set("/a", "1")
    browser.visit(keys.link("/a"))
    browser.wait_for("//*[@id='value']")
    browser.click("//button[@aria-label='More actions']")
    browser.click("//button[.='Delete']")
    browser.wait_for("//dialog")
    assert "restore" in text_of(browser, "dialog")


# --- new keys ---


@with_v3
@pytest.mark.parametrize(
    ("api", "typed", "created"),
    [("v3", r"C:\x64\bin", r"/C:d\bin"), ("v3", r"C:\x5cx64", r"/C:\x64"), ("v2", "a/../b", "/b")],
)
def test_the_dialog_shows_the_name_that_it_creates(browser, cluster, api, typed, created):
    keys = Keys(cluster, api)
    browser.visit(keys.link("/"))
    browser.click("//*[@id='details']//button[.='New key']")
    browser.type("//dialog//input[@name='name']", typed)
    browser.wait_for(f"//dialog//code[.='{created}']")
    browser.click("//button[.='Create']")
    browser.wait_for("//*[@id='value']")
    if keys.is_v3:
        assert call(keys.url, "v3/kv/range", key=b64(created))["count"] == "1"
    else:
        assert keys.client.get(created).node.value == ""


def test_a_ttl_that_the_server_would_ignore_is_rejected(browser, cluster):
    keys = Keys(cluster)
    browser.visit(keys.link("/"))
    browser.click("//*[@id='details']//button[.='New key']")
    browser.type("//dialog//input[@name='name']", "a")
    browser.type("//dialog//input[@name='ttl']", "9999999999")
    browser.click("//button[.='Create']")
    browser.wait_for("//dialog//*[@role='alert'][contains(., 'The TTL is too long')]")
    assert not keys.client.get("/").node.nodes


def test_an_import_keeps_the_order_of_a_queue(browser, cluster, seed):
    keys = Keys(cluster)
    names = [f"/q/{number:02}" for number in range(20)]
    order = random.Random(seed).sample(names, len(names))
    documents = [
        {"kvraft_export": 1, "key": "/q", "time": 1},
        {"key": "/q", "dir": True},
        *({"key": name, "value": "", "created_index": 5 + order.index(name)} for name in names),
        {"end": True},
    ]
    browser.visit(keys.link("/"))
    script = """import("/ui/transfer.js").then(({ importFile }) =>
      importFile(new File([arguments[0]], "q.json")))"""
    browser.run(script, "\n".join(map(json.dumps, documents)))
    browser.click("//button[.='Preview']")
    browser.click("//button[.='Write']")
    browser.wait_for("//body[not(dialog)]")
    nodes = sorted(keys.client.get("/q").node.nodes, key=lambda node: node.created_index)
    assert [node.key for node in nodes] == order
