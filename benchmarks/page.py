"""Speed of the web UI, its cost for other clients, and the memory of a tab that stays open.

One member holds 100,000 keys in one directory, in v2 and in v3. Chromium runs on the same machine.
While other clients change 1000 keys per second, one client measures the latency of its writes.
"""

from __future__ import annotations

import argparse
import http.client
import shutil
import statistics
import sys
import tempfile
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from benchmarks.load import load_keys
from benchmarks.runner import (
    Option,
    Report,
    Servers,
    percentile,
    require,
    run_as_command,
    table,
)
from jepsen_like.cluster.members import FORM, LOCALHOST, call

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

KEYS: Final = 100_000
STARTS: Final = 5
PROBE_S: Final = 10.0
CHANGES_PER_S: Final = 1000
WRITERS: Final = 4
HOUR_WRITERS: Final = 16
HOUR: Final = 180_000  # one hour at 50 changes per second
TXN_PUTS: Final = 100
ROW: Final = "#tree [role=treeitem]"
# Timed in the page, since Playwright looks for a selector only every half second.
OPEN_SCRIPT: Final = """async (row, texts) => {
    const [begun, times] = [performance.now(), []];
    row.click();
    for (const text of texts) {
        const view = document.getElementById("chosen");
        while (!view.textContent.includes(text)) await new Promise(requestAnimationFrame);
        await new Promise(requestAnimationFrame);
        times.push(performance.now() - begun);
    }
    return times;
}"""


OPTIONS: Final = {
    "dir": Option(tempfile.gettempdir(), "directory for the member's data"),
    "changes": Option(HOUR, "changes after which the memory of the tab is measured"),
}


class Writer:
    """A client that keeps its connection."""

    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection(LOCALHOST, port)

    def write(self, key: str, value: str) -> float:
        """Returns the milliseconds that it took."""
        begun = time.perf_counter()
        body = f"value={value}"
        self._connection.request("PUT", f"/v2/keys/{key}", body, {"Content-Type": FORM})
        self._connection.getresponse().read()
        return (time.perf_counter() - begun) * 1e3


def change(port: int, per_s: float, count: int, ended: threading.Event) -> None:
    """Change keys at a rate, so many times or until it is over."""
    writer = Writer(port)
    begun = time.monotonic()
    for number in range(count):
        if ended.is_set():
            return
        writer.write(f"live/key{number % 500}", str(number))
        time.sleep(max(0.0, begun + number / per_s - time.monotonic()))


def write_latency_ms(port: int) -> tuple[float, float]:
    """Median and 99th percentile of a write, while others change keys."""
    ended = threading.Event()
    share = CHANGES_PER_S / WRITERS
    words = (port, share, sys.maxsize, ended)
    others = [threading.Thread(target=change, args=words) for _ in range(WRITERS)]
    for other in others:
        other.start()
    writer = Writer(port)
    deadline = time.monotonic() + PROBE_S
    took = []
    while time.monotonic() < deadline:
        took.append(writer.write("probe", "x"))
        time.sleep(0.01)
    ended.set()
    for other in others:
        other.join()
    return statistics.median(took), percentile(took, 0.99)


def load_v3_keys(url: str) -> None:
    for first in range(0, KEYS, TXN_PUTS):
        keys = (b64encode(b"v3dir/key%06d" % n).decode() for n in range(first, first + TXN_PUTS))
        puts = [{"request_put": {"key": key, "value": "eHh4" * 33}} for key in keys]
        assert call(url, "POST", "/v3/kv/txn", document={"success": puts}).status == 200


def open_ms(page: Page, name: str, *texts: str) -> tuple[float, ...]:
    """Milliseconds from a click in the tree until each of these texts has been drawn."""
    row = page.get_by_role("treeitem", name=name, exact=True)
    return tuple(row.evaluate(OPEN_SCRIPT, list(texts)))


def first_paint_ms(browser: Browser, url: str) -> float:
    """Time from opening the URL to the first keys, with an empty browser cache."""
    context = browser.new_context()
    page = context.new_page()
    begun = time.perf_counter()
    page.goto(url)
    page.wait_for_selector(ROW)
    took_ms = (time.perf_counter() - begun) * 1e3
    context.close()
    return took_ms


def heap_mb(page: Page) -> float:
    """The page's JavaScript heap size after garbage collection."""
    session = page.context.new_cdp_session(page)
    session.send("HeapProfiler.collectGarbage")
    used: float = session.send("Runtime.getHeapUsage")["usedSize"]
    return used / 1e6


def measure(
    url: str, port: int, browser: Browser, changes: int
) -> Iterator[tuple[str, str, tuple[float, ...]]]:
    """Yield what was measured, its unit and the figures."""
    first = statistics.median(first_paint_ms(browser, url) for _ in range(STARTS))
    yield "page load until the first keys appear", "ms", (first,)
    alone = write_latency_ms(port)
    page = browser.new_page()
    page.goto(url)
    page.wait_for_selector(ROW)
    yield "a value of 1 MiB", "ms", open_ms(page, "large", "Show the rest")
    yield f"a directory of {KEYS} keys", "ms", open_ms(page, "many/", "key000001")
    load = f"during {CHANGES_PER_S} changes per second"
    yield f"a write {load}: median, p99", "ms", alone
    yield "the same with the web UI open", "ms", write_latency_ms(port)
    before = heap_mb(page)
    never = threading.Event()
    with ThreadPoolExecutor(HOUR_WRITERS) as pool:
        words = (port, float("inf"), changes // HOUR_WRITERS, never)
        for written in [pool.submit(change, *words) for _ in range(HOUR_WRITERS)]:
            written.result()
    Writer(port).write("last", "x")
    page.wait_for_selector("#tree >> text=last")
    yield f"memory of the tab, before and after {changes} changes", "MB", (before, heap_mb(page))
    load_v3_keys(url)
    page.get_by_role("link", name="v3", exact=True).click()
    page.wait_for_selector("#changes >> text=v3dir/key099999")
    took_ms = open_ms(page, "v3dir/", "key000001", f"with {KEYS:,} keys")
    yield f"a v3 directory of {KEYS} keys: first rows, all", "ms", took_ms


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require(servers, "chromium")
    from playwright.sync_api import sync_playwright

    with_v3 = servers._replace(flags=(*servers.flags, "--enable-v3"))
    with with_v3.cluster("kvraft", 1) as cluster, sync_playwright() as driver:
        url, port = cluster.members[0].client_url, cluster.members[0].ports[0]
        load_keys(url, KEYS, lambda number: f"/v2/keys/many/key{number:06}")
        Writer(port).write("large", "x" * (1 << 20))
        browser = driver.chromium.launch(executable_path=shutil.which("chromium"))
        found = list(measure(url, port, browser, options.changes))
        browser.close()
    rows = [(what, unit, ", ".join(f"{x:.1f}" for x in values)) for what, unit, values in found]
    figures = {what: values for what, _, values in found}
    return Report(table(("measured", "unit", "result"), rows), figures)


if __name__ == "__main__":
    run_as_command(__file__)
