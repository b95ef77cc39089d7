"""The overview, the table of a directory, locks, users and the navigation, in a real browser."""

import re
import subprocess
from contextlib import ExitStack

import pytest

from jepsen_like.cluster import members as processes
from jepsen_like.cluster import strace
from kvraft import __version__
from tests.server.webui import demo
from tests.server.webui.conftest import (
    click,
    go_to,
    log_in,
    open_key,
    protect,
    reload,
    three_members,
    visit,
    with_v3,
)

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def node(page, name):
    return page.locator(".node").filter(has=page.get_by_text(name, exact=True))


def table_row(page, name):
    return page.get_by_role("row").filter(has=page.get_by_text(name, exact=True))


@three_members
def test_a_follower_shows_the_whole_cluster_and_a_failover(page, cluster):
    leader = cluster.wait_leader()
    served, other = (name for name in cluster.members if name != leader)
    visit(page, cluster.url(served))
    expect(page).to_have_title("Overview · kvraft")
    expect(node(page, other)).to_contain_text(f"v{__version__}")
    expect(page.locator("#overview")).to_contain_text("No alarms")
    cluster.kill(leader)
    expect(node(page, leader)).to_contain_text("unreachable")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Degraded")
    expect(page.locator(".alarms")).to_contain_text(f"{leader}unreachable")
    expect(page.locator("#overview tbody tr").first).to_contain_text(
        re.compile(f"{served}|{other}")
    )


@three_members
def test_a_page_whose_member_is_gone_links_to_the_others(page, cluster):
    go_to(page, "!locks")
    expect(page.locator("#cluster li")).to_have_count(3)
    cluster.kill("m1")
    links = page.locator("#notice").get_by_role("link")
    expect(links).to_have_text(["m2", "m3"])
    expect(links.first).to_have_attribute("href", f"{cluster.url('m2')}/ui/#!locks")


@with_v3
def test_overview_counts_the_keys_of_both_apis(page, cluster):
    index = cluster.client().set("/d/a", "1").node.modified_index
    for value in "12":
        demo.put(cluster.urls[0], "a", value)
    expect(page.locator("#overview")).to_contain_text(f"v2: 1 key, index {index}")
    expect(page.locator("#overview")).to_contain_text("v3: 1 key, revision 3")


@pytest.mark.slow
def test_long_names_keep_their_ends_on_a_phone(page, cluster):
    cluster.client().set("/pods/web-frontend-production-7d9f8b6c5d-x2k4p", "1")
    page.set_viewport_size({"width": 360, "height": 800})
    go_to(page, "/pods/")
    for box in ("#children", "#changes"):
        start, end = (page.locator(f"{box} .cut > span").nth(at) for at in (0, 1))
        expect(end).to_have_text("5d-x2k4p")
        expect(end).to_be_in_viewport(ratio=0.99)
        assert start.evaluate("(span) => span.scrollWidth > span.clientWidth")


@pytest.mark.slow
@with_v3
def test_locks_of_python_clients_are_listed(page, cluster):
    demo.take_python_locks(cluster.urls[0])
    go_to(page, "!locks")
    for name, lease in (("nightly-report", "a1"), ("/locks/billing", "a2")):
        expect(table_row(page, name)).to_contain_text(re.compile(f"lease {lease:0>16}TTL 5"))


@pytest.mark.slow
def test_observers_are_in_the_diagram_and_requests_in_the_charts(page, cluster):
    observer = cluster.add_observer()
    visit(page, cluster.url(observer))
    expect(node(page, observer)).to_contain_text(f"observerin syncv{__version__}")
    expect(page.locator("#overview")).to_contain_text("as seen by m1, through a proxy")
    expect(page.locator("#cluster")).not_to_contain_text("this member")
    expect(page.get_by_role("img", name="Requests: at most")).to_be_visible()
    cluster.client().set("/a", "x" * 100_000)
    expect(page.get_by_role("img", name=re.compile(r"Latency: at most [\d.]+ ms"))).to_be_visible()
    expect(page.get_by_role("img", name=re.compile("Memory: at most .* KiB"))).to_be_visible()
    visit(page, cluster.urls[0])
    expect(node(page, observer)).to_be_visible()
    cluster.kill(observer)
    expect(page.locator(".alarms")).to_contain_text("o1observer unreachable")
    expect(node(page, observer)).to_contain_text("unreachable")


@pytest.mark.slow
@three_members
def test_all_observers_are_counted_and_a_stalled_member_is_marked(page, cluster):
    observer = cluster.add_observer()
    other = next(name for name in cluster.members if name != cluster.source(observer))
    visit(page, cluster.url(other))
    expect(page.get_by_role("button", name="Observers 1")).to_be_visible()
    click(page, "Observers 1")
    expect(page.locator("#table")).to_contain_text(f"follows {cluster.source(observer)}")
    go_to(page, "")
    expect(node(page, observer)).to_contain_text("in sync")
    cluster.pause(other)
    expect(node(page, other)).to_contain_text("unresponsive")
    expect(node(page, observer)).to_contain_text("state unknown")
    cluster.resume(other)
    expect(node(page, observer)).to_contain_text("in sync")


@pytest.mark.slow
def test_a_followers_hung_disk_degrades_a_quiet_cluster_until_it_recovers(context, tmp_path):
    with processes.Cluster(processes.KVRAFT, 3, tmp_path) as cluster, context.new_page() as page:
        sick, other = cluster.start().followers()
        heading = page.get_by_role("heading", level=1)
        with ExitStack() as fault:
            try:
                fault.enter_context(strace.delayed_syncs(sick.pid, strace.HUNG_S))
            except OSError as error:
                pytest.skip(f"strace cannot attach: {error}")
            processes.wait_until(
                "a write succeeds",
                lambda: page.request.post(f"{other.client_url}/v2/keys/a").ok,
            )
            assert page.request.get(f"{sick.client_url}/health").status == 503
            for member in (sick, other):
                visit(page, member.client_url)
                expect(page.locator(".alarms")).to_contain_text(f"{sick.name}a sync has not")
                expect(heading).to_contain_text("Degraded")
        expect(heading).to_contain_text("Healthy")


@pytest.mark.slow
def test_a_learner_that_has_not_started_shows_its_peer_url(context, tmp_path):
    with processes.Cluster(processes.KVRAFT, 1, tmp_path) as cluster, context.new_page() as page:
        url = cluster.start().members[0].client_url
        peer_url = f"http://127.0.0.1:{processes.free_ports(1)[0]}"
        assert page.request.post(f"{url}/v2/members", data={"peerURLs": [peer_url]}).ok
        visit(page, url)
        expect(page.locator(".node.learner")).to_contain_text(f"learnernot startedpeer {peer_url}")
        expect(page.locator(".node.leader")).to_contain_text(url)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["on", "observe"])
@pytest.mark.parametrize("ui", ["off", "read", "edit"])
def test_proxy_serves_the_ui_according_to_its_own_flags(context, tmp_path, mode, ui):
    with processes.Cluster(processes.KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.members
        member.extra_flags = ("--ui=edit",)
        cluster.start()
        proxy = processes.Proxy(tmp_path, member.initial_cluster, f"--proxy={mode}", f"--ui={ui}")
        try:
            proxy.start()
            proxy.wait_ready()
            for path in ("/ui/cluster", "/ui/", "/"):
                found = context.request.get(
                    proxy.client_url + path, headers={"Accept": "text/html"}
                )
                assert found.status == (404 if ui == "off" else 200)
            assert ui == "off" or f'data-mode="{ui}"' in found.text()
        finally:
            proxy.kill()


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["on", "readonly", "observe"])
def test_default_ui_of_a_proxy_shows_members_and_keys(context, tmp_path, mode):
    with processes.Cluster(processes.KVRAFT, 3, tmp_path) as cluster, context.new_page() as page:
        for member in cluster.members:
            member.extra_flags = ("--enable-v3",)
        first = cluster.start().members[0]
        proxy = processes.Proxy(tmp_path, first.initial_cluster, f"--proxy={mode}", "--enable-v3")
        try:
            proxy.start()
            proxy.wait_ready()
            demo.put(first.client_url, "a", "1")
            visit(page, proxy.client_url)
            for member in cluster.members:
                expect(node(page, member.name)).to_contain_text(f"v{__version__}")
            open_key(page, "a")
            expect(page.locator("#value")).to_have_text("1")
            demo.put(first.client_url, "a", "2")
            expect(page.locator("#value")).to_have_text("2")
            victim = cluster.followers()[0]
            victim.kill()
            expect(page.locator("#cluster")).to_contain_text(f"{victim.name} unreachable")
        finally:
            proxy.kill()


@pytest.mark.slow
@with_v3
def test_an_alarm_is_shown_in_every_view(page, cluster):
    demo.call(cluster.urls[0], "v3/maintenance/alarm", action="ACTIVATE", alarm="NOSPACE")
    expect(page.locator(".alarms li")).to_have_text([re.compile("NOSPACE[^`]*$")])
    expect(page.get_by_role("heading", level=1)).to_contain_text("Degraded")
    expect(node(page, "m1")).to_contain_text("leader")
    go_to(page, "!users")
    expect(page.get_by_role("alert")).to_contain_text("NOSPACE")


def test_a_directory_is_a_live_table_that_sorts(page, cluster):
    client = cluster.client()
    client.set("/d/b", "first", ttl=9000)
    client.set("/d/a", "second")
    client.set("/d/c/x", "")
    open_key(page, "d/")
    names = page.locator("[role=gridcell]:first-child")
    expect(names).to_have_text(["a", "b", "c/"])
    index = str(client.get("/d/b").node.modified_index)
    cells = table_row(page, "b").get_by_role("gridcell")
    expect(cells).to_have_text(["b", "first", re.compile("^2 h"), index])
    click(page, "Sort by Index")
    expect(names).to_have_text(["b", "a", "c/"])
    click(page, "Sort by Index")
    client.set("/d/b", "third")
    client.set("/d/c/y", "")
    expect(names).to_have_text(["b", "c/", "a"])
    expect(table_row(page, "c/")).to_contain_text("2 entries")
    page.get_by_role("grid").press("ArrowDown")
    page.keyboard.press("Enter")
    expect(page.locator("#value")).to_have_text("third")
    page.go_back()
    expect(page).to_have_title("/d · kvraft")


@pytest.mark.slow
def test_a_change_during_a_listing_is_not_lost(page, cluster):
    client = cluster.client()
    client.set("/d/a", "1")
    held = []
    page.route("**/ui/names/d/*", lambda route: held.append((route, route.fetch())), times=1)
    open_key(page, "d/")
    while not held:
        page.wait_for_timeout(10)
    client.set("/d/b", "2")
    expect(page.locator("#changes")).to_contain_text("/d/b")
    held[0][0].fulfill(response=held[0][1])
    expect(page.locator("[role=gridcell]:first-child")).to_have_text(["a", "b"])


@pytest.mark.slow
@with_v3
def test_locks_view_lists_holders_and_waiters(page, cluster):
    client, (url,) = cluster.client(), cluster.urls
    demo.enqueue(url, "jobs/reindex", 0xB)
    demo.enqueue(url, "jobs/reindex", 0xA)
    with client.lock("migration"), client.election("scheduler", "<b>host-7"):
        page.get_by_role("link", name="Locks").click()
        expect(table_row(page, "migration")).to_contain_text(re.compile(r"PID \d+.*or later"))
        expect(table_row(page, "scheduler")).to_contain_text(re.compile("<b>host-7.*not recorded"))
    queue = table_row(page, "jobs/reindex").get_by_role("link")
    expect(queue).to_have_text([f"lease {0xB:016x}", f"lease {0xA:016x}"])
    demo.call(url, "v3/lease/revoke", ID=0xB)
    expect(queue).to_have_text([f"lease {0xA:016x}"])
    expect(table_row(page, "migration")).to_have_count(0)


@pytest.mark.slow
@pytest.mark.etcdctl
@with_v3
def test_the_elections_of_etcdctl_are_listed(page, cluster):
    command = ["etcdctl", "--endpoints", cluster.urls[0], "elect", "boss", "candidate-1"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            go_to(page, "!locks")
            expect(table_row(page, "boss")).to_contain_text("candidate-1")
        finally:
            process.kill()


@pytest.mark.slow
@with_v3
def test_users_and_roles_are_shown_to_root_of_each_api(page, cluster):
    demo.add_v3_users(cluster.urls[0])
    protect(page, cluster, guest_reads=True)
    demo.call(cluster.urls[0], "v3/auth/enable")
    page.get_by_role("link", name="Users").click()
    click(page, "Log in to v2")
    log_in(page, "alice", "pw")
    expect(page.locator("#table")).to_contain_text("Permission denied for alice")
    click(page, "Log in to v2")
    log_in(page, "root", "pw")
    expect(page.get_by_role("row", name="app read /app/*")).to_be_visible()
    click(page, "Log in to v3")
    log_in(page, "root", "pw")
    expect(page.locator(".card", has_text="v3 users").get_by_role("cell")).to_have_text(
        ["alice", "shop", "root", "root"]
    )
    expect(page.get_by_role("row", name="shop readwrite apps/shop/*")).to_be_visible()


@pytest.mark.slow
def test_views_have_urls_and_the_theme_is_kept(page, cluster):
    page.get_by_role("link", name="Locks").click()
    click(page, "Switch between light and dark")
    reload(page)
    expect(page).to_have_title("Locks and elections · kvraft")
    expect(page.locator("nav [aria-current=page]")).to_have_text("Locks")
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    click(page, "Switch between light and dark")
    expect(page.locator("html")).to_have_css("color-scheme", "light dark")


# A view, and a text that appears once it has loaded.
VIEWS = {
    "": "Recent elections",
    "/services/web/": "10.0.3.11",
    "/config/shop/limits": "Earlier values",
    "/missing": "does not exist",
    "!v3:apps/shop/": "team-checkout",
    "!v3:/registry/pods/shop-7d9f": "6b 38 73",
    "!locks": "jobs/reindex",
    "!leases": "jobs/reindex",
    "!users": "apps/shop/*",
    "!machines": "role=worker",
    "!units": "backup.service",
    "!subnets": "vxlan",
    "!observers": "in sync",
}


def assert_accessible(page):
    results = pytest.importorskip("axe_playwright_python.sync_playwright").Axe().run(page)
    assert not results.violations_count, f"{page.url}: {results.generate_report()}"
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), page.url


def test_the_first_screen_is_accessible(page):
    expect(page.locator("#overview")).to_contain_text("Recent elections")
    assert_accessible(page)


@pytest.mark.slow
@pytest.mark.timeout(300)  # each check takes a second of CPU time
@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 1280), ("light", 360)])
@with_v3
def test_all_views_are_accessible(page, cluster, scheme, width):
    demo.fill_v2(cluster)
    demo.fill_v3(cluster.urls[0])
    cluster.add_observer()
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    reload(page)
    for fragment, text in VIEWS.items():
        go_to(page, fragment)
        expect(page.locator("main > :visible").last).to_contain_text(text)
        assert_accessible(page)
    go_to(page, "!v3:apps/shop/spec")
    page.get_by_text("Earlier values").click()
    page.get_by_role("button", name="Diff").first.click()
    assert_accessible(page)
    for name in ("Edit", "Cancel", "More actions", "Delete"):
        click(page, name)
        assert_accessible(page)
