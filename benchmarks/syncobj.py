"""One process of a PySyncObj cluster, started by `replicated.py`; the leader writes and is timed.

Runs in a separate environment, so it imports nothing from kvraft or the other benchmarks. The
writers run in the leader's process and start each write in the callback of the previous one, which
is the fastest way to use the library.
"""

from __future__ import annotations

import argparse
import json
import time
from pathlib import Path
from typing import Final

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict

KEYS: Final = 1_000  # as in load.py
WARM_UP_S: Final = 0.5
TICK_S: Final = 0.01  # the longest wait for the network
BATCH_PERIOD_S: Final = 0.01  # entries leave so often where they are batched; 0.1 s by default


class Writers:
    """Each writes again as soon as its last write has been applied."""

    def __init__(self, replicated: ReplDict, value: str) -> None:
        self.replicated = replicated
        self.value = value
        self.begun = 0
        self.written = 0
        self.failed = 0

    def write(self) -> None:
        self.begun += 1
        key = f"key-{self.begun % KEYS:09}"
        self.replicated.set(key, self.value, callback=self.on_outcome)

    def on_outcome(self, _result: object, reason: int) -> None:
        if reason == FAIL_REASON.SUCCESS:
            self.written += 1
        else:
            self.failed += 1
        self.write()


def tick(node: SyncObj, seconds: float) -> float:
    """Let the node work for so long; the seconds that it took."""
    began_s = time.monotonic()
    while (took_s := time.monotonic() - began_s) < seconds:
        node.doTick(TICK_S)
    return took_s


def main() -> None:
    """Serve until killed; write once it is clear who leads."""
    parser = argparse.ArgumentParser(prog="syncobj", description="One node of PySyncObj.")
    parser.add_argument(
        "addresses", nargs="+", help="host:port of this node, followed by those of its peers"
    )
    parser.add_argument("--data", type=Path, required=True, help="directory for the journal")
    parser.add_argument("--result", type=Path, required=True, help="file for the leader's result")
    parser.add_argument("--writers", type=int, required=True)
    parser.add_argument("--value-bytes", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("--batch", action="store_true", help="send entries in batches")
    options = parser.parse_args()
    settings = SyncObjConf(
        autoTick=False,
        journalFile=str(options.data / "journal"),
        fullDumpFile=str(options.data / "dump"),
        appendEntriesUseBatch=options.batch,
        appendEntriesPeriod=BATCH_PERIOD_S if options.batch else 0.1,
    )
    replicated = ReplDict()
    own, *others = options.addresses
    node = SyncObj(own, others, settings, consumers=[replicated])
    while not (node.isReady() and node._isLeader()):
        node.doTick(TICK_S)
    writers = Writers(replicated, "v" * options.value_bytes)
    for _ in range(options.writers):
        writers.write()
    tick(node, WARM_UP_S)
    before = writers.written
    took_s = tick(node, options.seconds)
    seen = {"writes_per_s": (writers.written - before) / took_s, "failed": writers.failed}
    unfinished = options.result.with_suffix(".part")
    unfinished.write_text(json.dumps(seen))
    unfinished.rename(options.result)
    while True:
        node.doTick(TICK_S)


if __name__ == "__main__":
    main()
