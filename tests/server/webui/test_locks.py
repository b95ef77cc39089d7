"""The Locks view, compared with what etcdctl, python-etcd and our client themselves see."""

import asyncio
import select
import shutil
import signal
from base64 import b64decode
from contextlib import ExitStack, closing
from functools import partial
from random import Random
from urllib.parse import urlsplit

import etcd
import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.client.errors import KeyNotFound
from kvraft.client.loopthread import Portal
from tests.server.webui.conftest import go_to, with_v3
from tests.server.webui.demo import b64, call, enqueue, put
from tests.server.webui.webdriver import firefox
from tests.support import etcdctl

expect = pytest.importorskip("playwright.sync_api").expect

TIMEOUT_S = 60
MAX_QUEUE = 5  # clients, so that the view names all
V2_NAMES = ("job", "job/nightly", "_x")
V3_NAMES = ("db", "db/users", "db/users/é")
# By the lock's name: the keys of its holder, if any, and of its waiters.
READ_VIEW = """
  const keys = (row, selector) =>
    [...row.querySelectorAll(selector)].map(({ hash }) => decodeURI(hash).replace(/^#(!v3:)?/, ""));
  return Object.fromEntries([...document.querySelectorAll("#table tbody tr")].map((row) => [
    row.cells[0].textContent,
    [keys(row, "[data-label=Holder] > div > a"), keys(row, "[data-label=Waiting] li a")],
  ]));
"""


class Etcdctl:
    def __init__(self, url, name, stack):
        def keys():
            found = call(url, "v3/kv/range", key=b64("\0"), range_end=b64("\0")).get("kvs", [])
            return {b64decode(record["key"]).decode() for record in found}

        before, self._url = keys(), url
        self._process = stack.enter_context(etcdctl.start(url, f"lock --ttl=600 {name}"))
        stack.callback(self._process.kill)
        (self.key,) = wait_until("etcdctl has a key", lambda: keys() - before, TIMEOUT_S)

    def holds(self):
        """It prints its key once it has the lock."""
        return bool(select.select([self._process.stdout], [], [], 0)[0])

    def leave(self):
        self._process.send_signal(signal.SIGINT)
        self._process.wait(TIMEOUT_S)
        # etcdctl leaves its key behind if the signal precedes the response to its transaction.
        call(self._url, "v3/kv/deleterange", key=b64(self.key))


class PythonEtcd:
    def __init__(self, url, name, stack):
        client = etcd.Client(port=urlsplit(url).port)
        stack.callback(client.http.clear)
        self._lock = etcd.Lock(client, name)
        self.renew()
        self.key = self._lock.lock_key

    def renew(self):
        self._lock.acquire(blocking=False, lock_ttl=600)

    def holds(self):
        return self._lock.acquire(blocking=False, lock_ttl=None)

    def leave(self):
        self._lock.release()


class OurClient:
    def __init__(self, cluster, portal, name, stack):
        def keys():
            try:
                return {
                    node.key for node in cluster.shared_client.get(f"/_locks/{name}").node.nodes
                }
            except KeyNotFound:
                return set()

        async def start():
            self._task = asyncio.create_task(self._hold(cluster, name))

        before, self._portal, self._holds = keys(), portal, False
        portal.call(start)
        stack.callback(self.leave)
        (self.key,) = wait_until("our client has a key", lambda: keys() - before, TIMEOUT_S)

    async def _hold(self, cluster, name):
        async with cluster.async_client() as client, client.lock(name, ttl=600):
            self._holds = True
            await asyncio.Event().wait()

    def holds(self):
        return self._holds

    def leave(self):
        async def stop():
            self._task.cancel()
            await asyncio.wait([self._task])

        self._portal.call(stop)


def compare_after_random_steps(cluster, seed, read_view):
    (url,), rng = cluster.urls, Random(seed)
    queues = {name: [] for name in (*V2_NAMES, *V3_NAMES)}

    def step():
        name = rng.choice(list(queues))
        queue = queues[name]
        if len(queue) == MAX_QUEUE or (queue and rng.random() < 0.4):
            queue.pop(rng.choice([0, rng.randrange(len(queue))])).leave()
        else:
            v2_clients = [partial(PythonEtcd, url), partial(OurClient, cluster, portal)]
            start = partial(Etcdctl, url) if name in V3_NAMES else rng.choice(v2_clients)
            queue.append(start(name, stack))
        for client in queue:
            if isinstance(client, PythonEtcd) and rng.random() < 0.5:
                client.renew()

    def is_view_true():
        expected = {
            name: [[one.key for one in queue if one.holds() == holds] for holds in (True, False)]
            for name, queue in queues.items()
            if queue
        }
        if (shown := read_view()) != expected:
            raise LookupError(f"the view has {shown}, but the clients see {expected}")
        return True

    with closing(Portal()) as portal, ExitStack() as stack:
        for _ in range(10):
            for _ in range(8):
                step()
            wait_until("the view agrees with the clients", is_view_true, TIMEOUT_S, 0.1)


@pytest.mark.slow
@pytest.mark.etcdctl
@pytest.mark.chromium
@with_v3
def test_chromium_shows_the_holders_and_waiters_that_the_clients_see(page, cluster, seed):
    go_to(page, "!locks")
    compare_after_random_steps(cluster, seed, lambda: page.evaluate(f"() => {{{READ_VIEW}}}"))


@pytest.mark.slow
@pytest.mark.etcdctl
@pytest.mark.linux
@pytest.mark.skipif(not shutil.which("firefox-esr"), reason="needs Debian's firefox-esr")
@with_v3
def test_firefox_shows_the_holders_and_waiters_that_the_clients_see(cluster, seed, tmp_path):
    with firefox(tmp_path) as browser:
        browser.visit(f"{cluster.urls[0]}/ui/#!locks")
        compare_after_random_steps(cluster, seed, lambda: browser.run(READ_VIEW))


def cells(page, name):
    return (
        page.get_by_role("row").filter(has=page.get_by_text(name, exact=True)).get_by_role("cell")
    )


@pytest.mark.chromium
@with_v3
def test_blocked_renewed_and_hidden_locks_and_registrations(page, cluster):
    (url,) = cluster.urls
    enqueue(url, "db/users", 1)
    for lease in range(2, 10):
        enqueue(url, "db", lease)
    enqueue(url, "services/web", 10, "10.0.0.1:80" + "0" * 100)
    with ExitStack() as stack:
        holder, _waiter = (PythonEtcd(url, "_x", stack) for _ in range(2))
        holder.renew()
    mark = f"host={'h' * 64} pid=4194304 started=2026-01-12T09:30:00Z id={1:032x}"
    cluster.shared_client.set(f"/_locks/long/{1:020}", mark)
    go_to(page, "!locks")
    expect(cells(page, "db").nth(1)).to_have_text("nobodyblocked by db/users/1")
    expect(cells(page, "db").get_by_text("and 2 others")).to_have_attribute("href", "#!v3:db/")
    expect(cells(page, "db/users").nth(1)).to_contain_text("lease 0000000000000001")
    expect(cells(page, "_x").nth(1).locator("a")).to_have_attribute("href", f"#{holder.key}")
    expect(cells(page, "long").nth(2)).to_contain_text("or later")
    registrations = page.locator(".card", has_text="v3 elections or service registrations")
    expect(registrations).to_contain_text("000…")
    expect(registrations).not_to_contain_text("Waiting")


@with_v3
def test_any_older_key_below_its_name_blocks_a_lock(cluster):
    (url,) = cluster.urls
    put(url, "blocked/config", "")
    enqueue(url, "blocked", 1)
    enqueue(url, "held", 2)
    put(url, "held/config", "")
    rows = call(url, "v3readonly/ui/locks")["names"]
    assert [(row[0], row[4]) for row in rows] == [("blocked/", "blocked/config"), ("held/", None)]


@pytest.mark.slow
@pytest.mark.chromium
@with_v3
def test_the_view_says_that_it_leaves_locks_out(page, cluster):
    (url,) = cluster.urls
    call(url, "v3/lease/grant", TTL=3600, ID=1)
    for number in reversed(range(2001)):
        put(url, f"lock-{number:04}/1", "", 1)
        cluster.shared_client.set(f"/_locks/job-{number:04}/{1:020}", "holder")
    go_to(page, "!locks")
    for api, place, name in (("v2", "/_locks/", "job-1999"), ("v3", "v3", "lock-1999")):
        expect(page.get_by_text(f"Only 2,000 are listed for {place}.")).to_be_visible()
        page.get_by_label(f"Filter {api} locks").fill(name)
        expect(cells(page, name).first).to_be_visible()
        page.get_by_label(f"Filter {api} locks").fill("")
        assert page.get_by_text(name, exact=True).count() == 0
