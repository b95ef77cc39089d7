"""The web UI in a real browser, on a real cluster."""

import json
import re
import subprocess

import pytest

from kvraft.testing import Cluster
from tests.server.webui.conftest import (
    ROOT,
    choose_action,
    click,
    go_to,
    log_in,
    open_key,
    protect,
    reload,
    row,
    three_members,
    visit,
)

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect
HOSTILE = "<img src=x onerror=document.title='owned'>"


@three_members
def test_directories_are_opened_and_a_value_is_shown(page, cluster):
    cluster.client().set("/config/app/limits", '{"a":12345678901234567890,"b":[]}')
    expect(page.locator("#cluster")).to_contain_text("3 members, leader m1")
    expect(page.locator("#cluster")).to_contain_text(re.compile(r"elected .*\d\d:\d\d"))
    open_key(page, "config/", "app/", "limits")
    expect(page.locator("#value")).to_have_text('{\n  "a": 12345678901234567890,\n  "b": []\n}')
    page.get_by_label("Raw").check()
    expect(page.locator("#value")).to_have_text('{"a":12345678901234567890,"b":[]}')
    reload(page)
    expect(page.locator("#value")).to_contain_text("12345678901234567890")


@pytest.mark.slow
def test_script_that_fails_to_load_is_retried(page, cluster):
    cluster.client().set("/a", "1")
    page.route("**/ui/tree.js", lambda route: route.abort(), times=1)
    reload(page)
    expect(row(page, "a")).to_be_visible()


def test_accessible_name_of_a_row_is_its_whole_name_and_its_size(page, cluster):
    cluster.client().set("/app/payment-service-production", "x")
    row(page, "app/").click()
    for name in ("app/ 1", "payment-service-production"):
        expect(page.get_by_role("treeitem", name=name, exact=True)).to_be_visible()


def test_a_search_finds_names_and_values(page, cluster):
    client = cluster.client()
    for number in range(300):
        client.set(f"/many/key{number:03}", "x")
    client.set("/deep/er/Needle", "hay")
    client.set("/other", "a needle in it")
    page.keyboard.press("/")
    page.keyboard.type("needle")
    expect(page.get_by_role("treeitem")).to_have_text(["/deep/er/Needle"])
    page.get_by_label("in values").check()
    expect(page.get_by_role("treeitem")).to_have_text(["/deep/er/Needle", "/other"])
    row(page, "/other").click()
    expect(page.locator("#value")).to_have_text("a needle in it")
    page.get_by_label("Search all names").fill("key")
    expect(page.locator("#found")).to_have_text("first 200 matches")
    page.get_by_label("Search all names").fill("")
    expect(row(page, "deep/")).to_be_visible()


@pytest.mark.slow
def test_new_search_cancels_the_previous_one(page, cluster):
    cluster.client().set("/quick", "1")
    slow = re.compile("text=slow")
    page.route(slow, lambda route: None)  # never responds
    field = page.get_by_label("Search all names")
    with page.expect_request(slow):
        field.fill("slow")
    with page.expect_event("requestfailed", lambda request: slow.search(request.url)):
        field.fill("quick")
    expect(page.get_by_role("treeitem")).to_have_text(["/quick"])


@pytest.mark.slow
def test_search_results_can_be_opened_with_the_keyboard(page, cluster):
    client = cluster.client()
    for name in ("one", "two", "three"):
        client.set(f"/numbers/{name}", name)
    field = page.get_by_label("Search all names")
    for keys, value in (
        (["ArrowDown", "Enter"], "one"),
        (["Enter", "Enter"], "one"),
        (["ArrowDown", "ArrowDown", "Enter"], "three"),
        (["Enter", "ArrowDown", "ArrowDown", "ArrowDown", "ArrowUp", "Enter"], "three"),
    ):
        field.fill("")
        expect(row(page, "numbers/")).to_be_visible()
        field.fill("numbers/")
        for key in keys:
            page.keyboard.press(key)
        expect(page.locator("#value")).to_have_text(value)


@pytest.mark.slow
def test_long_directory_has_aria_position_and_size(page, cluster):
    client = cluster.client()
    for number in range(100):
        client.set(f"/many/{number:03}", "")
    open_key(page, "many/")
    expect(row(page, "003")).to_have_attribute("aria-posinset", "4")
    expect(row(page, "003")).to_have_attribute("aria-setsize", "100")


@pytest.mark.slow
def test_url_change_during_the_initial_load_takes_effect(page, cluster):
    cluster.client().set("/a", "1")
    waiting = []
    page.route("**/ui/names/**", waiting.append)
    page.reload(wait_until="commit")
    while not waiting:
        page.wait_for_timeout(10)
    page.evaluate(
        """() => {
          window.seen = [];
          addEventListener("hashchange", () => seen.push(location.hash));
          location.hash = "#/a";
        }"""
    )
    for route in waiting:  # includes requests that arrive during the loop
        route.continue_()
    page.unroute("**/ui/names/**")
    expect(page.locator("#value")).to_have_text("1")
    assert page.evaluate("seen") == ["#/a"], "a reload in between would show the initial URL"


@pytest.mark.slow
def test_url_fragment_selects_the_key_with_or_without_escapes(page, cluster):
    client = cluster.client()
    for name in ("100%", "a b", "%E0%A4%A", "live", "ü%"):
        client.set(f"/{name}", f"value of {name}")
    for address, name in (
        ("#/100%", "100%"),
        ("#/100%25", "100%"),
        ("#%E0%A4%A", "%E0%A4%A"),
        ("#live", "live"),
        ("#/a b", "a b"),
        ("#/ü%", "ü%"),
        ("#//x/../live", "live"),
    ):
        visit(page, f"{cluster.urls[0]}/ui/{address}")
        reload(page)
        expect(page.locator("#value")).to_have_text(f"value of {name}")
    visit(page, f"{cluster.urls[0]}/ui/#live")
    page.goto("about:blank")
    page.go_back()
    expect(page.locator("#value")).to_have_text("value of live")


def test_changes_appear_as_they_happen(page, cluster):
    client = cluster.client()
    client.set("/a/b", "1")
    open_key(page, "a/", "b")
    client.set("/a/b", "2")
    expect(page.locator("#value")).to_have_text("2")
    expect(page.locator("#changes li").first).to_contain_text("set/a/b1→2")
    client.set("/a/c", "new")
    expect(row(page, "c")).to_be_visible()
    client.delete("/a/b")
    expect(row(page, "b")).to_have_count(0)
    expect(page.locator("#chosen")).to_contain_text("This key does not exist.")
    client.set("/a/d/e", "deeper")
    expect(row(page, "d/")).to_be_visible()


def test_edit_does_not_overwrite_a_concurrent_change(page, cluster):
    client = cluster.client()
    client.set("/a", "one two three")
    client.set("/other", "")
    open_key(page, "a")
    page.get_by_role("button", name="Edit").click()
    area = page.get_by_label("Value of /a")
    area.fill("one 2 three")
    client.set("/a", "one zwei three")
    expect(page.get_by_role("alert")).to_contain_text("Another client changed this key.")
    expect(page.locator("mark")).to_have_text(["zwei", "2"])
    area.fill("one II three")
    expect(page.locator("mark")).to_have_text(["zwei", "II"])
    area.fill("one 2 three")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Another client changed this key.")
    assert client.get("/a").value == "one zwei three"
    page.get_by_role("button", name="Keep mine").click()
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#value")).to_have_text("one 2 three")
    assert client.get("/a").value == "one 2 three"
    page.get_by_role("button", name="Edit").click()
    area.fill("mine")
    client.set("/a", "a\r\nb\n")  # no text area keeps these line ends
    page.get_by_role("button", name="Take theirs").click()
    expect(page.locator("#value")).to_have_text(re.compile("a\\s*b"))
    client.set("/a", "one 2 three")
    expect(page.locator("#value")).to_have_text("one 2 three")
    page.get_by_role("button", name="Edit").click()
    area.fill("unsaved")
    row(page, "other").click()
    page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
    expect(area).to_have_value("unsaved")
    page.get_by_role("button", name="Cancel").click()
    page.get_by_role("button", name="Leave").click()
    page.get_by_text("Earlier values").click()
    page.get_by_role("listitem").filter(has_text="one zwei three").get_by_role(
        "button", name="Restore"
    ).click()
    expect(page.locator("#value")).to_have_text("one zwei three")


def test_key_created_with_a_ttl_counts_down_and_expires(page, cluster):
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Name in /").fill("lease")
    page.get_by_label("Value", exact=True).fill("mine\nalone")
    page.get_by_label("TTL in seconds").fill("100")
    page.get_by_role("button", name="Create").click()
    expect(page.locator("#value")).to_have_text("mine\nalone")
    assert cluster.client().get("/lease").value == "mine\nalone"
    expect(page.locator("#ttl")).to_have_text(re.compile(r"expires in \d+ seconds"))
    first = page.locator("#ttl").text_content()
    expect(page.locator("#ttl")).not_to_have_text(first)
    cluster.advance(101)
    expect(page.locator("#chosen")).to_contain_text("This key does not exist.")
    expect(page.locator("#changes li").first).to_contain_text("expired/lease")


def test_directory_is_deleted_recursively(page, cluster):
    client = cluster.client()
    client.set("/a/b/c", "1")
    client.set("/a/_hidden", "1")
    client.set("/ab", "stays")
    open_key(page, "a/")
    choose_action(page, "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("Delete /a with 2 keys in it?")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(row(page, "a/")).to_have_count(0)
    expect(row(page, "ab")).to_be_visible()


def test_names_and_values_are_never_rendered_as_html(page, cluster):
    client = cluster.client()
    odd = [
        "create",
        "a#b",
        "a,b",
        "a%2Fb",
        "a b",
        "test",
        "test2",
        "..a",
        "?x=1&y",
        "ключ",
        HOSTILE,
    ]
    for name in odd:
        client.set(f"/odd/{name}", f"{HOSTILE} {name}")
    open_key(page, "odd/")
    for name in odd:
        row(page, name).click()
        expect(page.locator("#value")).to_have_text(f"{HOSTILE} {name}")
        reload(page)
        expect(page.locator("#value")).to_have_text(f"{HOSTILE} {name}")
    assert page.title() == f"/odd/{HOSTILE} · kvraft"
    assert page.locator("img").count() == 0


@pytest.mark.slow
def test_editor_keeps_crlf_and_rejects_mixed_line_endings(page, cluster):
    client = cluster.client()
    client.set("/dos", "a\r\nb\r\n")
    client.set("/mixed", "a\r\nb\nc\r")
    open_key(page, "dos")
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value of /dos").press("End")
    page.get_by_label("Value of /dos").type("c")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("button", name="Edit")).to_be_visible()
    assert sorted(client.get("/dos").value) == sorted("a\r\nb\r\nc")
    open_key(page, "mixed")
    page.get_by_role("button", name="Edit").click()
    expect(page.locator("#notice")).to_contain_text("a browser would change")


@pytest.mark.slow
@three_members
def test_ui_reports_member_failures_and_reconnects(page, cluster):
    client = cluster.client()
    client.set("/a", "old")
    open_key(page, "a")
    expect(page.locator("#cluster li")).to_have_text(
        ["m1 leader (this member)", "m2 in sync", "m3 in sync"]
    )
    cluster.kill("m3")
    expect(page.locator("#cluster li").last).to_have_text("m3 unreachable")
    cluster.kill("m2")
    expect(page.get_by_role("alert")).to_contain_text("No quorum")
    cluster.restart("m2")
    expect(page.get_by_role("alert")).to_have_count(0)
    cluster.kill("m1")
    expect(page.locator("#notice")).to_contain_text("Connection lost.")
    expect(page.locator("#cluster li").first).to_have_text("m1 unreachable (this member)")
    expect(page.locator("#cluster")).not_to_contain_text("leader")
    cluster.restart("m3")
    cluster.wait_leader()
    client.set("/a", "new")
    expect(page.locator("#value")).to_have_text("old")
    cluster.restart("m1")
    expect(page.locator("#value")).to_have_text("new")
    expect(page.locator("#notice")).to_be_hidden()


def test_ui_prompts_for_a_password_if_auth_is_enabled(page, cluster):
    cluster.client().set("/secret/a", "1")
    protect(page, cluster)
    reload(page)
    expect(page.locator("#scope")).to_have_text("Log in to see all keys")
    expect(page.get_by_role("dialog")).to_have_count(0)  # the overview needs none
    page.get_by_role("link", name="Keys").click()
    log_in(page, "root", "wrong")
    expect(page.get_by_role("dialog")).to_contain_text("Wrong user name or password.")
    log_in(page, "root", "pw")
    open_key(page, "secret/", "a")
    expect(page.locator("#value")).to_have_text("1")


@pytest.mark.slow
def test_restricted_user_sees_only_the_permitted_directory(page, cluster):
    client = cluster.client()
    client.set("/app/colour", "blue")
    client.set("/secret", "1")
    protect(page, cluster)
    visit(page, f"{cluster.urls[0]}/ui/#/app/")
    reload(page)
    log_in(page, "alice", "pw")
    open_key(page, "colour")
    expect(page.locator("#value")).to_have_text("blue")
    expect(page.get_by_role("treeitem")).to_have_text(["colour"])
    expect(page.locator("#notice")).to_be_hidden()
    red = {"value": "red"}
    assert page.request.put(f"{cluster.urls[0]}/v2/keys/app/colour", form=red, headers=ROOT).ok
    expect(page.locator("#value")).to_have_text("red")
    expect(page.locator("#scope")).to_contain_text("Only /app/ is shown.")
    go_to(page, "/secret")
    expect(page.locator("#notice")).to_contain_text("Permission denied for alice")
    with page.expect_response(re.compile("/ui/names/app/")):  # the next poll
        page.get_by_role("link", name="Locks").click()
    page.get_by_label("Search all names").fill("col")
    expect(page.get_by_role("treeitem")).to_have_text(["/app/colour"])
    expect(page.locator("#notice")).to_be_hidden()
    page.get_by_role("link", name="Keys").click()
    expect(page).to_have_title("/app · kvraft")


@pytest.mark.slow
@three_members
def test_only_the_leader_shows_its_election_time(page, cluster):
    expect(page.locator("#cluster")).to_contain_text("elected")
    visit(page, cluster.urls[1])
    expect(page.locator("#cluster")).to_contain_text("m2 follower (this member)")
    expect(page.locator("#cluster")).not_to_contain_text("elected")


@three_members
def test_a_follower_shows_the_state_of_the_other_follower(page, cluster):
    visit(page, cluster.urls[1])
    other = page.locator("#cluster li").last
    expect(other).to_have_text("m3 follower")
    cluster.kill("m3")
    expect(other).to_have_text("m3 unreachable")


def test_a_link_shows_earlier_values_that_arrive_after_the_key(context, page, cluster):
    for value in ("one", "two", "three"):
        cluster.client().set("/a", value)
    tab = context.new_page()
    tab.add_init_script("delete window.SharedWorker")  # its requests cannot be intercepted
    tab.route(re.compile("wait=true"), lambda _: None)
    with tab.expect_request(re.compile("wait=true")):
        visit(tab, f"{cluster.urls[0]}/ui/#/a")
    expect(tab.locator("#value")).to_have_text("three")
    tab.unroute_all()  # which lets the held request continue
    expect(tab.locator("summary")).to_have_text("Earlier values (2)")


def test_invalid_json_replaces_valid_json_only_after_a_warning(page, cluster):
    client = cluster.client()
    client.set("/a", "plain")
    client.set("/a", '{"a": 1}')
    open_key(page, "a")
    page.get_by_text("Earlier values").click()
    click(page, "Restore")
    dialog = page.get_by_role("dialog", name="Save invalid JSON?")
    dialog.get_by_role("button", name="Cancel").click()
    click(page, "Edit")
    page.get_by_label("Value of /a").fill('{"a": 2,}')
    click(page, "Save")
    dialog.get_by_role("button", name="Cancel").click()
    assert client.get("/a").value == '{"a": 1}'
    click(page, "Save")
    click(page, "Save anyway")
    expect(page.locator("#value")).to_have_text('{"a": 2,}')


def test_key_reads_bypass_the_browser_cache(page, cluster):
    cluster.client().set("/a", "1")
    requests = []
    page.on("requestfinished", requests.append)
    open_key(page, "a")
    expect(page.locator("#value")).to_have_text("1")
    with page.expect_request_finished(lambda request: "/v2/keys/a?recursive" in request.url):
        choose_action(page, "Export")
    keys = [request for request in requests if "/v2/keys/a" in request.url]
    assert any("recursive" in request.url for request in keys)
    assert {request.all_headers().get("cache-control") for request in keys} == {"no-cache"}


def test_copied_shell_command_quotes_the_key(page, cluster):
    client = cluster.client()
    name = "it's $(echo ran) `echo ran` !! \\"
    client.set(f"/odd/{name}", "1")
    client.set("/odd/a\x03\necho ran\n", "1")
    page.evaluate("navigator.clipboard.writeText = async (text) => { window.copied = text }")
    open_key(page, "odd/", name)
    choose_action(page, "Copy as kvraftctl")
    script = 'kvraftctl() { shift 3; printf "%s" "$@"; }\n' + page.evaluate("copied")
    assert subprocess.check_output(["bash", "-c", script], text=True) == f"/odd/{name}"
    page.get_by_role("treeitem", name="echo ran").first.click()
    click(page, "More actions")
    expect(page.get_by_role("button", name="Copy as")).to_have_text(["Copy as curl"])
    click(page, "Copy as curl")
    assert page.evaluate("copied").endswith("/v2/keys/odd/a%03%0Aecho%20ran%0A")


def test_read_only_ui_cannot_change_keys(context):
    with Cluster(1, ui="read") as cluster:
        cluster.client().set("/a", "1")
        page = context.new_page()
        visit(page, cluster.urls[0])
        open_key(page, "a")
        expect(page.locator("#value")).to_have_text("1")
        expect(page.get_by_role("button", name="Edit")).to_have_count(0)
        expect(page.locator("#cluster")).to_contain_text("read-only: --ui=edit")
        body = page.evaluate(
            "fetch('/v2/keys/a', {method: 'DELETE'}).then((response) => response.text())"
        )
        assert "is read-only" in body
        assert cluster.client().get("/a").value == "1"
        page.close()


def test_observers_are_nested_under_their_sources(page):
    def observer(level, name, behind=0):
        about = {"clientURLs": [f"http://{name}:1"], "watchers": 1, "clients": 2}
        return {"level": level, "name": name, "behind": behind, **about}

    tree = [observer(1, "a"), observer(2, "b", 1200), observer(3, "c"), observer(2, "d")]
    document = {"observers": [*tree, observer(1, HOSTILE)], "moreObservers": 7}

    def add_observers(route):
        status = route.fetch().json()
        status["members"][0]["report"].update(document)
        route.fulfill(json=status)

    page.route("**/ui/cluster", add_observers)
    reload(page)
    page.set_viewport_size({"width": 390, "height": 700})
    page.get_by_role("button", name="Observers 12").press("Enter")
    region = page.get_by_role("region", name="Observers")
    expect(region.get_by_role("heading")).to_be_in_viewport()
    for path, text in {
        "ul > li": f"{HOSTILE} in sync 1 watcher, 2 clients, http://{HOSTILE}:1",
        "ul > li > ul > li": "b 1,200 changes behind 1 watcher, 2 clients, http://b:1",
        "ul > li > ul > li > ul > li": "c in sync 1 watcher, 2 clients, http://c:1",
    }.items():
        expect(region.locator(f":scope > {path}").filter(has_text=text)).to_have_count(1)
    expect(region.locator(":scope > ul > li")).to_have_count(3)
    expect(region.locator(":scope > ul > li > ul > li")).to_have_count(2)
    expect(region).to_contain_text("and 7 more")
    document["observers"][0]["behind"] = 5  # the UI polls this document
    expect(region).to_contain_text("a 5 changes behind")
    page.unroute_all(behavior="wait")


def test_machines_units_and_subnets_are_shown_as_tables(page, cluster):
    client = cluster.client()
    fleet = "/_coreos.com/fleet"
    machine = "0682a8f2b6f04ae5a1bbdc6ce4a49a65"
    about = {"ID": machine, "PublicIP": "192.168.0.10", "Metadata": {"role": "worker"}}
    client.set(f"{fleet}/machines/{machine}/object", json.dumps(about))
    client.set(f"{fleet}/job/web.service/target-state", "launched")
    client.set(f"{fleet}/job/{HOSTILE}.service/target-state", "inactive")
    for name in ("web", HOSTILE):
        client.set(f"{fleet}/job/{name}.service/object", "{}")
    state = {"activeState": "active", "subState": "running", "machineState": {"ID": machine}}
    client.set(f"{fleet}/states/web.service/{machine}", json.dumps(state))
    client.set("/coreos.com/network/subnets/10.1.2.0-24", '{"PublicIP": "192.168.0.10"}')
    reload(page)
    cells = page.get_by_role("cell")
    page.get_by_role("button", name="Machines 1").click()
    expect(cells).to_have_text([machine, "192.168.0.10", "role=worker"])
    expect(page.get_by_role("button", name="Observers")).to_have_count(0)  # there are none
    page.get_by_role("button", name="Subnets 1").click()
    expect(cells).to_have_text(["10.1.2.0/24", "192.168.0.10", "", "never"])
    page.get_by_role("button", name="Units 2").click()
    running = ["web.service", "launched", "active, running", "0682a8f2.../192.168.0.10"]
    expect(cells).to_have_text([f"{HOSTILE}.service", "inactive", "not reported", "", *running])
    state["subState"] = "exited"
    client.set(f"{fleet}/states/web.service/{machine}", json.dumps(state))
    expect(page.get_by_role("cell", name="active, exited")).to_be_visible()
    odd = {f"{fleet}/states/other.service": "a value", f"{fleet}/states/web.service/x": "null"}
    for key, value in odd.items():
        client.set(key, value)
    for key in odd:
        expect(page.locator("#table")).to_contain_text(key)
    expect(cells).to_have_count(8)
    expect(page.locator("#notice")).to_be_hidden()
    open_key(page, "coreos.com/")
    expect(page.get_by_role("table")).to_have_count(0)


def test_visit_retries_only_an_aborted_load(page, cluster, monkeypatch):
    page.route("**/*", lambda route: route.abort("connectionreset"), times=3)
    with page.expect_event("framenavigated"), pytest.raises(Exception, match="CONNECTION_RESET"):
        visit(page, cluster.urls[0])
    # Playwright cannot inject a network change, so a reset takes its place.
    monkeypatch.setattr(f"{visit.__module__}.NETWORK_CHANGED", "net::ERR_CONNECTION_RESET")
    visit(page, cluster.urls[0])
    assert page.url.startswith(cluster.urls[0])
