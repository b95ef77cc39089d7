"""A program that takes a lock repeatedly, and prints when it certainly holds it.

    python -m jepsen_like.workloads.lock_holder async|sync NAME TTL URL...

Lines are `WORD NANOSECONDS FENCE`: `take` once it has acquired the lock, and `hold` each time that
`lock.held` is true, with the time from before that check. The clock is system-wide.
"""

import asyncio
import random
import signal
import sys
import time
from typing import Final

from kvraft.client.client import Client
from kvraft.client.errors import ClientError, LockLost
from kvraft.client.sync import SyncClient

TAKE: Final = "take"
HOLD: Final = "hold"
POLL_S: Final = 0.05
HOLDS: Final = 40
"""The longest time with a lock, in polls."""


def report(word: str, at_ns: int, fence: int) -> None:
    """One line, as soon as it is known."""
    print(word, at_ns, fence, flush=True)


async def hold(urls: list[str], name: str, ttl_s: int) -> None:
    async with Client(urls) as client:
        while True:
            try:
                async with client.lock(name, ttl=ttl_s) as lock:
                    fence = lock.fencing_index
                    report(TAKE, time.monotonic_ns(), fence)
                    for _ in range(random.randrange(HOLDS)):
                        checked_ns = time.monotonic_ns()
                        if lock.held:
                            report(HOLD, checked_ns, fence)
                        await asyncio.sleep(POLL_S)
            except (LockLost, ClientError) as error:
                print(f"{type(error).__name__}: {error}", flush=True)
            await asyncio.sleep(random.random() * POLL_S)


def hold_sync(urls: list[str], name: str, ttl_s: int) -> None:
    with SyncClient(urls) as client:
        while True:
            try:
                with client.lock(name, ttl=ttl_s) as lock:
                    fence = lock.fencing_index
                    report(TAKE, time.monotonic_ns(), fence)
                    for _ in range(random.randrange(HOLDS)):
                        checked_ns = time.monotonic_ns()
                        if not lock.held:
                            break
                        report(HOLD, checked_ns, fence)
                        time.sleep(POLL_S)
            except (LockLost, ClientError) as error:
                print(f"{type(error).__name__}: {error}", flush=True)
            time.sleep(random.random() * POLL_S)


def main() -> None:
    """Hold the lock until SIGTERM, which releases it."""
    kind, name, ttl, *urls = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        if kind == "sync":
            hold_sync(urls, name, int(ttl))
        else:
            asyncio.run(hold(urls, name, int(ttl)))
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
