"""v3 keys in a real browser."""

import re

import pytest

from jepsen_like.cluster.members import KVRAFT
from jepsen_like.cluster.members import Cluster as Processes
from tests.server.webui.conftest import (
    choose_action,
    click,
    go_to,
    log_in,
    open_key,
    read_only_v3,
    reload,
    row,
    visit,
    with_v3,
)
from tests.server.webui.demo import add_v3_users, b64, call, put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect
LEASE = 2**63 - 3  # a double cannot hold it


def stored(url, key, token=""):
    return call(url, "v3/kv/range", token, key=b64(key)).get("kvs", [None])[0]


@with_v3
def test_a_key_is_browsed_compared_and_edited_and_keeps_its_lease(page, cluster):
    (url,) = cluster.urls
    call(url, "v3/lease/grant", TTL=1000, ID=LEASE)
    for replicas in (1, 2):
        put(url, "/apps/shop", f'{{"name":"shop","replicas":{replicas}}}', LEASE)
    page.get_by_role("link", name="v3", exact=True).click()
    open_key(page, "/", "apps/", "shop")
    expect(page.locator("#chosen")).to_contain_text(f"lease {LEASE:x}")
    expect(page.locator("#ttl")).to_contain_text("expires in 9")
    page.get_by_text("Earlier values (1)").click()
    click(page, "Diff")
    expect(page.locator("del, ins")).to_have_text(['  "replicas": 1', '  "replicas": 2'])
    click(page, "Edit")
    page.get_by_label("Value of /apps/shop").fill('"ü"')
    click(page, "Save")
    expect(page.locator("#value")).to_have_text('"ü"')
    record = stored(url, "/apps/shop")
    assert (record["value"], record["lease"]) == (b64('"ü"'), str(LEASE))


@pytest.mark.slow
@with_v3
def test_an_edit_does_not_overwrite_a_write_that_it_has_not_seen(context, cluster):
    (url,) = cluster.urls
    put(url, "a", "1")
    page = context.new_page()
    page.add_init_script("delete window.SharedWorker")  # its requests cannot be intercepted
    page.route("**/watch", lambda _: None)
    visit(page, f"{url}/ui/#!v3:a")
    click(page, "Edit")
    page.get_by_label("Value of a").fill("mine")
    put(url, "a", "theirs")
    click(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text(re.compile("Another client .*changed"))
    assert stored(url, "a")["value"] == b64("theirs")
    page.unroute_all()
    click(page, "Keep mine")
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("mine")
    page.close()


@pytest.mark.slow
@with_v3
def test_keys_and_values_may_contain_any_bytes(page, cluster):
    (url,) = cluster.urls
    keys = {
        b"d/": "\\",
        b"d/\xff\0": r"\xff\x00",
        rb"d/\xff": r"\x5cxff",
        "d/ключ%41#".encode(): "ключ%41#",
        b"d/<img src=x>": "<img src=x>",
        b"d/..": "..",
    }
    for key in keys:
        put(url, key, key.hex())
    go_to(page, "!v3:d/")
    for key, name in keys.items():
        row(page, name).click()
        reload(page)
        expect(page.locator("#value")).to_have_text(key.hex())
    put(url, "d/..", b"k8s\0\xff")
    expect(page.locator("#value")).to_have_text("00000000 6b 38 73 00 ff k8s..")
    click(page, "Edit")
    expect(page.locator("#notice")).to_contain_text("Edit it with etcdctl")
    put(url, "d/..", "text")
    expect(page.locator("#value")).to_have_text("text")
    page.get_by_text("Earlier values (2)").click()
    page.get_by_role("listitem").filter(has_text="binary").get_by_text("Restore").click()
    expect(page.locator("#value")).to_contain_text("6b 38 73")
    assert stored(url, "d/..")["value"] == b64(b"k8s\0\xff")
    assert page.locator("img").count() == 0


@pytest.mark.slow
@with_v3
def test_directories_appear_and_disappear_with_their_keys(page, cluster):
    (url,) = cluster.urls
    for key in ("test", "test2/a", "test/a"):
        put(url, key, "1")
    go_to(page, "!v3:")
    click(page, "New key")
    page.get_by_label("Name in").fill("test/a")
    page.get_by_label("TTL in seconds").fill("500")
    click(page, "Create")
    expect(page.get_by_role("dialog")).to_contain_text("Key already exists")
    page.get_by_label("Name in").fill("test/b/c")
    click(page, "Create")
    expect(page.locator("#ttl")).to_be_visible()
    click(page, "test/")
    choose_action(page, "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("Delete test/ with 2 keys in it?")
    click(page, "Delete")
    expect(page.locator("#tree .name")).to_have_text(["test", "test2/"])
    put(url, "new/x/y", "needle")
    expect(row(page, "new/")).to_be_visible()
    page.get_by_label("in values").check()
    page.get_by_label("Search all names").fill("needle")
    expect(page.get_by_role("treeitem")).to_have_text(["new/x/y"])


@pytest.mark.slow
@with_v3
def test_a_large_directory_is_loaded_beyond_its_first_page(page, cluster):
    for first in range(0, 1500, 100):
        puts = [{"request_put": {"key": b64(f"d/{n:04}")}} for n in range(first, first + 100)]
        call(cluster.urls[0], "v3/kv/txn", success=puts)
    go_to(page, "!v3:d/")
    expect(page.locator("#chosen")).to_contain_text("directory with 1,500 keys")
    page.get_by_role("grid").press("End")
    expect(page.get_by_role("gridcell", name="1499")).to_be_in_viewport()
    assert page.get_by_role("row").count() < 100


@pytest.mark.slow
@with_v3
def test_earlier_values_end_at_the_compacted_revision(page, cluster):
    (url,) = cluster.urls
    for value in "1234":
        put(url, "a", value)
    call(url, "v3/kv/compaction", revision=4)
    go_to(page, "!v3:a")
    expect(page.locator("summary")).to_have_text("Earlier values (1)")
    put(url, "a", "5")
    expect(page.locator("#value")).to_have_text("5")
    expect(page.locator("#notice")).to_be_hidden()
    call(url, "v3/kv/compaction", revision=6)
    reload(page)
    expect(page.locator("details")).to_contain_text("A compaction has discarded older values.")
    call(url, "v3/kv/deleterange", key=b64("a"))
    put(url, "a", "recreated")
    expect(page.locator("#value")).to_have_text("recreated")
    expect(page.locator("details li code, details li .hint")).to_have_text(["deleted", "5"])


@pytest.mark.slow
@with_v3
def test_a_missing_key_links_to_the_directory_of_its_name(page, cluster):
    put(cluster.urls[0], "val/a", "1")
    go_to(page, "!v3:val")
    page.get_by_role("link", name="Open the directory val/").click()
    expect(page.locator("#chosen")).to_contain_text("directory with 1 key")


@with_v3
def test_deleting_a_directory_asks_again_after_a_write(page, cluster):
    (url,) = cluster.urls
    put(url, "d/a", "1")
    go_to(page, "!v3:d/")
    choose_action(page, "Delete")
    expect(page.get_by_role("dialog", name="Delete d/ with 1 key in it?")).to_be_visible()
    put(url, "d/late", "2")
    click(page, "Delete")
    again = page.get_by_role("dialog", name="Delete d/ with 2 keys in it?")
    expect(again).to_contain_text("Nothing was deleted")
    assert stored(url, "d/a")
    put(url, "outside", "3")
    click(page, "Delete")
    expect(page.locator("#tree .name")).to_have_text(["outside"])


@pytest.mark.parametrize("link", ["/a", pytest.param("!v3:a", marks=pytest.mark.slow)])
@with_v3
def test_an_edit_of_an_expired_key_warns_that_it_becomes_permanent(page, cluster, link):
    cluster.client().set("/a", "1", ttl=1000)
    call(cluster.urls[0], "v3/lease/grant", TTL=1000, ID=LEASE)
    put(cluster.urls[0], "a", "1", LEASE)
    go_to(page, link)
    click(page, "Edit")
    page.get_by_label("Value of").fill("mine")
    expect(page.locator("#ttl")).to_be_visible()
    cluster.advance(1001)
    warning = page.locator(".editor").get_by_role("alert")
    expect(warning).to_contain_text("This key has expired or was deleted.")
    expect(page.locator("#ttl")).to_have_count(0)
    click(page, "Keep mine")
    expect(warning).to_contain_text("without a TTL or lease")
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("mine")


@pytest.mark.slow
@with_v3
def test_user_can_edit_permitted_keys_after_the_token_expires(page, cluster):
    (url,) = cluster.urls
    put(url, "apps/shop/a", "1")
    put(url, "secret", "1")
    add_v3_users(url)
    call(url, "v3/auth/enable")
    go_to(page, "!v3:apps/shop/a")
    expect(page.locator("#chosen")).to_contain_text("Log in as a user with access.")
    log_in(page, "alice", "wrong")
    expect(page.get_by_role("dialog")).to_contain_text("Wrong user name or password.")
    log_in(page, "alice", "pw")
    expect(page.get_by_role("treeitem")).to_have_text(["a"])
    expect(page.locator("#user")).to_have_text("alice")
    click(page, "Edit")
    page.get_by_label("Value of apps/shop/a").fill("2")
    cluster.advance(1000)
    click(page, "Save")
    expect(page.locator("#value")).to_have_text("2")
    go_to(page, "!v3:secret")
    expect(page.locator("#notice")).to_contain_text("Permission denied for alice")
    expect(page.locator("#value")).to_have_count(0)
    page.get_by_label("Search all names").fill("a")
    expect(page.get_by_role("treeitem")).to_have_text(["apps/shop/a"])


@pytest.mark.slow
@with_v3
def test_an_open_value_disappears_with_the_permission_to_read_it(page, cluster):
    (url,) = cluster.urls
    put(url, "apps/shop/a", "1")
    add_v3_users(url)
    call(url, "v3/auth/enable")
    token = call(url, "v3/auth/authenticate", name="root", password="pw")["token"]

    def as_root(path, **message):
        headers = {"Authorization": token}
        assert page.request.post(f"{url}/v3/auth/{path}", data=message, headers=headers).ok

    go_to(page, "!v3:apps/shop/a")
    log_in(page, "alice", "pw")
    expect(page.locator("#value")).to_have_text("1")
    as_root("user/revoke", name="alice", role="shop")
    expect(page.locator("#chosen")).to_contain_text("Permission denied.")
    expect(page.locator("#value")).to_have_count(0)
    as_root("user/grant", user="alice", role="shop")
    expect(page.locator("#value")).to_have_text("1")


@pytest.mark.slow
@read_only_v3
def test_read_only_ui_opens_v3_if_only_v3_has_keys(page, cluster):
    put(cluster.urls[0], "a", "1")
    reload(page)
    open_key(page, "a")
    put(cluster.urls[0], "a", "2")
    expect(page.locator("#value")).to_have_text("2")
    click(page, "More actions")
    expect(page.locator("#chosen").get_by_role("button")).to_have_text(
        ["v3", "", "Copy as etcdctl"]
    )


@pytest.mark.slow
def test_v3_link_suggests_enable_v3_if_v3_is_off(page):
    go_to(page, "!v3:a")
    expect(page.locator("#chosen")).to_contain_text("--enable-v3")
    page.get_by_role("link", name="v2", exact=True).click()
    expect(page.locator("#chosen")).to_contain_text("No keys here yet")


@with_v3
def test_keys_below_the_slash_are_shown_and_counted_with_their_remaining_time(page, cluster):
    (url,) = cluster.urls
    call(url, "v3/lease/grant", TTL=36_000, ID=LEASE)
    put(url, "/pods/a", "1")
    put(url, "/pods/b", "1")
    put(url, "session", "1", LEASE)
    go_to(page, "!v3:")
    expect(page.locator("#tree .name")).to_have_text(["/", "pods/", "session"])
    expect(page.locator("#chosen")).to_contain_text("directory with 3 keys")
    remaining = page.get_by_title(f"lease {LEASE:x}")
    expect(remaining).to_contain_text("9 h 5")
    cluster.advance(7200)
    expect(remaining).to_contain_text("7 h 5")
    page.get_by_role("link", name="Leases").click()
    expect(page.get_by_role("cell")).to_contain_text([f"{LEASE:x}", "7 h 5", "10 h", "session"])


def test_only_v3_is_offered_if_v2_is_disabled(page, tmp_path):
    with Processes(KVRAFT, 1, tmp_path) as processes:
        (member,) = processes.members
        member.extra_flags = ("--enable-v3", "--enable-v2=false")
        processes.start()
        visit(page, f"{member.client_url}/ui/#/")
        expect(page).to_have_url(re.compile("#!v3:$"))
        put(member.client_url, "live", "1")
        expect(row(page, "live")).to_be_visible()
        expect(page.locator("#apis")).to_be_hidden()
        expect(page.locator("#notice")).to_be_hidden()
