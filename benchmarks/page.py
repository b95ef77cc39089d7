"""How quick the web page is, what it costs other clients, and what a long day does to its tab.

    python -m benchmarks.page

A member with 100 000 keys in one folder, and Chromium on the same machine. While others change a
thousand keys a second, one client writes one key after the other: its times are what people notice.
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
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Final

from benchmarks.load import load_keys
from benchmarks.recovery import percentile
from jepsen_like.cluster.members import FORM, KVRAFT, LOCALHOST, Cluster, Member

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

KEYS: Final = 100_000
STARTS: Final = 5
PROBE_S: Final = 10.0
CHANGES_PER_S: Final = 1000
WRITERS: Final = 4
HOUR_WRITERS: Final = 16
HOUR: Final = 180_000  # changes of an hour in which fifty come each second
ROW: Final = "#tree [role=treeitem]"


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


def until_ms(page: Page, act: str, selector: str) -> float:
    """From a click to what it shows."""
    begun = time.perf_counter()
    page.click(act)
    page.wait_for_selector(selector)
    return (time.perf_counter() - begun) * 1e3


def first_paint_ms(browser: Browser, url: str) -> float:
    """From the address to the first keys, in a browser that has never been there."""
    context = browser.new_context()
    page = context.new_page()
    begun = time.perf_counter()
    page.goto(url)
    page.wait_for_selector(ROW)
    took_ms = (time.perf_counter() - begun) * 1e3
    context.close()
    return took_ms


def heap_mb(page: Page) -> float:
    """The memory of the page's own objects once garbage is gone."""
    session = page.context.new_cdp_session(page)
    session.send("HeapProfiler.collectGarbage")
    used: float = session.send("Runtime.getHeapUsage")["usedSize"]
    return used / 1e6


def tell(what: str, *figures: float, unit: str) -> None:
    print(f"{what:<52}{', '.join(f'{figure:.1f}' for figure in figures)} {unit}", flush=True)


def measure(url: str, port: int, browser: Browser) -> None:
    first = statistics.median(first_paint_ms(browser, url) for _ in range(STARTS))
    tell("from the address to the first keys", first, unit="ms")
    alone = write_latency_ms(port)
    page = browser.new_page()
    page.goto(url)
    page.wait_for_selector(ROW)
    tell("a value of 1 MiB", until_ms(page, "text=large", "#value"), unit="ms")
    tell(f"a folder of {KEYS} keys", until_ms(page, "text=many/", "text=key000001"), unit="ms")
    load = f"beside {CHANGES_PER_S} changes a second"
    tell(f"a write {load}: median, p99", *alone, unit="ms")
    tell("the same while this page is open", *write_latency_ms(port), unit="ms")
    before = heap_mb(page)
    never = threading.Event()
    with ThreadPoolExecutor(HOUR_WRITERS) as pool:
        words = (port, float("inf"), HOUR // HOUR_WRITERS, never)
        for written in [pool.submit(change, *words) for _ in range(HOUR_WRITERS)]:
            written.result()
    Writer(port).write("last", "x")
    page.wait_for_selector("text=last")
    tell(f"memory of the tab, before and after {HOUR} changes", before, heap_mb(page), unit="MB")


def run(member: Member, program: str) -> None:
    """Fill a member, and look at it with this browser."""
    from playwright.sync_api import sync_playwright

    port = member.ports[0]
    load_keys(member.client_url, KEYS, lambda number: f"/v2/keys/many/key{number:06}")
    Writer(port).write("large", "x" * (1 << 20))
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program)
        measure(member.client_url, port, browser)
        browser.close()


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.parse_args()
    program = shutil.which("chromium")
    if program is None:
        print("there is no chromium here (Debian: apt-get install chromium)", file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory() as name, Cluster(KVRAFT, 1, Path(name)).start() as cluster:
        run(cluster.members[0], program)
    return 0


if __name__ == "__main__":
    sys.exit(main())
