"""A client that keeps writing another key, as in any cluster that is in use."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from time import monotonic

from kvraft.testing import Cluster
from tests.server.webui.demo import put

BUSY_KEY = "~busy"
# At this rate, v2's history lasts 20 s, which is enough for a page load on a busy machine.
WRITES_PER_S = 50


@contextmanager
def repeating(write: Callable[[int], object], per_s: int) -> Iterator[None]:
    """Call `write` with 0 before the block, and with the next numbers during it."""
    ended = threading.Event()

    def run() -> None:
        began_s = monotonic()
        for number in count(1):
            if ended.wait(max(0, began_s + number / per_s - monotonic())):
                return
            write(number)

    write(0)
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(run)
        try:
            yield
        finally:
            ended.set()
        writer.result()


@contextmanager
def steady_writer(cluster: Cluster, *, has_v3: bool) -> Iterator[None]:
    client = cluster.client()

    def write(number: int) -> None:
        client.set(f"/{BUSY_KEY}", str(number))
        if has_v3:
            put(cluster.urls[0], BUSY_KEY, str(number))

    with repeating(write, WRITES_PER_S):
        yield
