"""Fixtures and helpers that open the web UI of a real cluster in a real browser."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from kvraft.client.loopthread import Portal
from kvraft.testing import Cluster
from kvraft_cli.mirror.export_file import ExportHeader, KeyRecord, encode
from tests.server.webui.busy import steady_writer
from tests.server.webui.webdriver import firefox
from tests.support.relay import Relay

ROOT = {"Authorization": "Basic cm9vdDpwdw=="}  # root:pw
LOAD_ATTEMPTS = 9  # each network change can abort a page load
NETWORK_CHANGED = "net::ERR_NETWORK_CHANGED"
ERROR_PAGE = "chrome-error://chromewebdata/"
# These errors abort a retry if the page, which has lost a script, reloads itself at that moment.
OWN_RELOAD = "net::ERR_ABORTED", "Not attached to an active page"
TIMEOUT_MS = 60_000  # generous, for a busy machine


@pytest.fixture(scope="package")
def context() -> Iterator[object]:
    """One browser context for all tests, because creating one takes as long as a test. Their
    members have different ports, so they share no origin."""
    playwright = pytest.importorskip("playwright.sync_api")
    playwright.expect.set_options(timeout=TIMEOUT_MS)
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=shutil.which("chromium"))
        context = browser.new_context()
        context.set_default_timeout(TIMEOUT_MS)
        yield context
        browser.close()


@pytest.fixture
def cluster(request) -> Iterator[Cluster]:
    """One member with `--ui=edit`, unless a test has one of the marks below."""
    with Cluster(**{"size": 1, "ui": "edit", **getattr(request, "param", {})}) as cluster:
        yield cluster


def _cluster_with(name: str, **settings):
    return pytest.mark.parametrize("cluster", [settings], indirect=True, ids=[name])


three_members = _cluster_with("3", size=3, tick_ms=100)  # m1 stays the leader on a busy machine
with_v3 = _cluster_with("v3", enable_v3=True)
three_with_v3 = _cluster_with("three-v3", size=3, enable_v3=True)
read_only_v3 = _cluster_with("read-only", enable_v3=True, ui="read")


@pytest.fixture
def page(context, cluster) -> Iterator[object]:
    """The web UI of the first member, which is the leader."""
    page = context.new_page()
    errors = []
    page.on("pageerror", errors.append)
    visit(page, cluster.urls[0])
    yield page
    for tab in context.pages:
        tab.close()
    assert not errors


class Chromium:
    """A Playwright page with the methods of `webdriver.Browser`."""

    def __init__(self, page) -> None:
        self._page = page

    def visit(self, url):
        visit(self._page, url)

    def run(self, script, *args):
        return self._page.evaluate(f"(args) => (function () {{ {script} }})(...args)", list(args))

    def wait_for(self, xpath):
        self._page.locator(f"xpath={xpath}").first.wait_for(state="attached")

    def click(self, xpath):
        self._page.locator(f"xpath={xpath}").first.click()

    def type(self, xpath, text):
        self._page.locator(f"xpath={xpath}").first.press_sequentially(text)


@pytest.fixture(
    params=["chromium", pytest.param("firefox", marks=[pytest.mark.slow, pytest.mark.linux])]
)
def browser(request, context, tmp_path):
    """A tab in Chromium or Firefox, for the functions of scripts.py."""
    if request.param == "firefox":
        if not shutil.which("firefox-esr"):
            pytest.skip("needs Debian's firefox-esr")
        with firefox(tmp_path) as tab:
            yield tab
        return
    with context.new_page() as page:
        errors = []
        page.on("pageerror", errors.append)
        yield Chromium(page)
    assert not errors


@pytest.fixture
def busy(cluster, request) -> Iterator[None]:
    """Another client keeps writing a key in each API that the cluster serves."""
    parameters = getattr(request.node, "callspec", None)
    settings = parameters.params.get("cluster", {}) if parameters else {}
    with steady_writer(cluster, has_v3=settings.get("enable_v3", False)):
        yield


@pytest.fixture
def outage(page, cluster):
    """Load the page through a relay. `with outage():` drops its connections for that block."""
    relay = Relay(cluster.urls[0])

    async def cut(silent):
        (relay.cut_with_silent_watches if silent else relay.cut)()

    @contextmanager
    def outage(*, silent=False):
        portal.call(lambda: cut(silent))
        page.get_by_text("unreachable (this member)").wait_for()
        page.get_by_text("Connection lost.").wait_for()
        yield
        portal.call(relay.listen)
        page.wait_for_selector("body:not(.stale)")

    with closing(Portal()) as portal:
        portal.call(relay.__aenter__)
        visit(page, relay.url)
        yield outage
        page.close()
        portal.call(relay.__aexit__)


def visit(page, url: str) -> None:
    """Load a page, with retries: Chromium aborts its requests when another test adds or removes
    a network interface."""
    _load(page, lambda: page.goto(url))


def reload(page) -> None:
    _load(page, page.reload)


def _load(page, navigate) -> None:
    failures = []  # a lost style sheet, or the script that retries, would go unnoticed
    commits = []

    def on_failure(request):
        failures.append(request.failure)

    def on_commit(frame):
        commits.append(frame.url)

    page.on("requestfailed", on_failure)
    page.on("framenavigated", on_commit)
    for attempt in range(1, LOAD_ATTEMPTS + 1):
        failures.clear()
        commits.clear()
        try:
            navigate()
        except Exception as error:
            is_aborted = NETWORK_CHANGED in str(error)
            is_overtaken = attempt > 1 and any(text in str(error) for text in OWN_RELOAD)
            if attempt == LOAD_ATTEMPTS or not (is_aborted or is_overtaken):
                raise
            # The error page would interrupt the next attempt, and that attempt the one after it.
            if is_aborted and ERROR_PAGE not in commits:
                page.wait_for_event("framenavigated")
            continue
        if NETWORK_CHANGED not in failures:
            break
        navigate = page.reload
    page.remove_listener("requestfailed", on_failure)
    page.remove_listener("framenavigated", on_commit)
    # A page that has lost a script reloads itself, and ignores the keyboard until then.
    page.wait_for_selector("body[data-begun]", state="attached")


def go_to(page, fragment: str) -> None:
    page.evaluate("(fragment) => { location.hash = fragment }", fragment)


def row(page, name):
    if name.endswith("/"):  # a directory's label may end with its size
        escaped = re.escape(name).replace("/", r"\/")  # Playwright puts it between slashes
        name = re.compile(rf"^{escaped}( [\d,]+)?$")
    return page.get_by_role("treeitem", name=name, exact=True)


def open_key(page, *names):
    for name in names:
        row(page, name).click()


def click(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def choose_action(page, name):
    """Click an item of the selection's menu."""
    click(page, "More actions")
    click(page, name)


def choose_file(page, path):
    with page.expect_file_chooser() as chooser:
        choose_action(page, "Import")
    chooser.value.set_files(path)


def preview(page, to=None):
    if to is not None:
        page.get_by_label("New path").fill(to)
    click(page, "Preview")


def write_export(path, keys, root="/", hidden=()):
    header = ExportHeader(root, hidden, 1, 1.0, "2.3.8", "kvraftctl")
    path.write_bytes(b"".join(encode(header, [KeyRecord(*item) for item in keys.items()])))
    return path


def values(client):
    """The values of all v2 keys that are not hidden."""
    nodes = client.get("/", recursive=True).node.walk()
    return {node.key: node.value for node in nodes if not node.dir}


@contextmanager
def hold(page, method, button):
    """Click a button, and delay its v2 requests with this method until the block ends."""
    page.evaluate(
        """(method) => {
          const [send, gate] = [fetch, Promise.withResolvers()];
          window.release = () => { window.fetch = send; gate.resolve() };
          delete document.body.dataset.held;
          window.fetch = async (url, options) => {
            if (options.method === method && url.startsWith("/v2/keys")) {
              document.body.dataset.held = url;
              await gate.promise;
            }
            return send(url, options);
          };
        }""",
        method,
    )
    click(page, button)
    page.wait_for_selector("body[data-held]")
    yield
    page.evaluate("release()")


def lose_response(page):
    """Send the next write twice, as a browser does if a reused connection ends too early."""
    page.evaluate(
        """() => {
          const send = fetch;
          window.fetch = async (url, options) => {
            if (["PUT", "DELETE"].includes(options.method) || url === "/v3/kv/txn") {
              window.fetch = send;
              await send(url, options);
            }
            return send(url, options);
          };
        }"""
    )


def protect(page, cluster, *, guest_reads=False) -> None:
    """Enable auth with root and alice, who may read /app. Guests may read if `guest_reads`."""

    def change(path, **fields):
        response = page.request.put(
            f"{cluster.urls[0]}/v2/auth/{path}",
            data=json.dumps(fields),
            headers=ROOT,
        )
        assert response.ok

    change("users/root", user="root", password="pw")
    change("roles/app", role="app", permissions={"kv": {"read": ["/app/*"], "write": []}})
    change("users/alice", user="alice", password="pw", roles=["app"])
    change("enable")
    if guest_reads:
        change("roles/guest", role="guest", grant={"kv": {"read": ["/*"]}})


def log_in(page, user, password):
    dialog = page.get_by_role("dialog")
    pytest.importorskip("playwright.sync_api").expect(dialog).to_contain_text(
        "Authentication required"
    )
    dialog.get_by_label("User").fill(user)
    dialog.get_by_label("Password").fill(password)
    dialog.get_by_role("button", name="Log in").click()
