"""`python -m jepsen_like migrate`: migrate from a real etcd to kvraft while clients write.

Several kinds of writers use one etcd (`--enable-v2`): values, compare-and-swap, TTLs that are
refreshed or left to expire, in-order queues, directories that are filled and removed. `kvraftctl
sync` mirrors them to a kvraft cluster. After the writers stop, the difference must reach 0. The
command then receives SIGINT, and independent code in this module compares both trees.

Only the command's arguments, output and exit status are used.
"""

import argparse
import asyncio
import random
import re
import signal
import statistics
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path
from typing import Any, Final

from jepsen_like.campaign import experiment
from jepsen_like.campaign.experiment import Result
from jepsen_like.check.history import Outcome
from jepsen_like.cluster.members import ETCD, Member
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.options import USAGE_ERROR, count, natural, positive
from jepsen_like.workloads.clients import Client, Recorder
from jepsen_like.workloads.workload import Context, work
from kvraft.core.store.request import Op, Request

DIFFERENCE: Final = re.compile(r"(copying|following|verifying): difference (\d+), .*events (\d+)")
FIGURES: Final = re.compile(r"([a-z ]+) (\d+)")
TTL_TOLERANCE_S: Final = 3  # both sides round up to seconds, and are read one after the other
ZERO_TIMEOUT_S: Final = 60.0
END_TIMEOUT_S: Final = 90.0
RESPONSE_TIMEOUT_S: Final = 30.0
MISSING: Final = "KEY_NOT_FOUND"


class MixedWriter(Client):
    """A client that repeats one of these write patterns."""

    def __init__(self, cluster: ProcessCluster, recorder: Recorder, rng: random.Random) -> None:
        super().__init__(cluster, recorder, rng, RESPONSE_TIMEOUT_S)
        self._kept: list[bytes] = []  # keys that are refreshed

    async def values(self) -> None:
        path = b"/values/%d/k%d" % (self.number, self._rng.randrange(200))
        if self._rng.random() < 0.15:
            await self.write(Request(Op.DELETE, path))
        else:
            await self.write(Request(Op.SET, path, self.value()))

    async def swaps(self) -> None:
        path = b"/swaps/%d" % self._rng.randrange(20)
        old, new = self._rng.sample((b"a", b"b", b"c"), 2)
        swap = await self.write(Request(Op.COMPARE_AND_SWAP, path, new, prev_value=old))
        if swap.error == MISSING:
            await self.write(Request(Op.CREATE, path, b"a"))

    async def leases(self) -> None:
        """Short TTLs are left to expire; others are refreshed, which causes no event."""
        rng = self._rng
        if self._kept and rng.random() < 0.6:
            path = rng.choice(self._kept)
            kept = await self.write(Request(Op.UPDATE, path, refresh=True, ttl_seconds=8))
            if kept.error == MISSING:
                self._kept.remove(path)
            return
        path = b"/leases/%b" % self.value()
        choice = rng.random()
        if choice < 0.6:
            await self.write(Request(Op.SET, path, b"short", ttl_seconds=rng.randint(1, 3)))
        elif choice < 0.7 and len(self._kept) < 10:
            await self.write(Request(Op.SET, path, b"kept", ttl_seconds=8))
            self._kept.append(path)
        elif choice < 0.8:
            ttl_s = rng.randint(1, 40)
            await self.write(Request(Op.SET, path, directory=True, ttl_seconds=ttl_s))
            await self.write(Request(Op.SET, path + b"/below", b"x", ttl_seconds=100))
        else:
            path = b"/leases/long%d" % rng.randrange(30)
            await self.write(Request(Op.SET, path, b"long", ttl_seconds=600))

    async def queue(self) -> None:
        await self.write(Request(Op.CREATE_IN_ORDER, b"/queue", self.value()))
        if self._rng.random() < 0.02:
            await self.write(Request(Op.DELETE, b"/queue", recursive=True))

    async def trees(self) -> None:
        top = b"/trees/%d" % self._rng.randrange(5)
        choice = self._rng.random()
        if choice < 0.05:
            await self.write(Request(Op.DELETE, top, recursive=True))
        elif choice < 0.1:
            await self.write(Request(Op.SET, top, b"a file in place of a directory"))
        elif choice < 0.15:
            await self.write(Request(Op.SET, top, directory=True))
        else:
            deep = "/".join(self._rng.choices("xyz", k=self._rng.randint(1, 4))).encode()
            await self.write(Request(Op.SET, b"%b/%b" % (top, deep), self.value()))


KINDS: Final = (
    *(MixedWriter.values, MixedWriter.swaps, MixedWriter.leases),
    *(MixedWriter.queue, MixedWriter.trees, MixedWriter.values),
)


class Sync:
    """The command as a process; its lines are read as they come."""

    def __init__(self, source: str, target: str) -> None:
        words = ("sync", "--interval", "0.5", "--check", "10", "--grace", "12", source, target)
        self.process = subprocess.Popen(
            [sys.executable, "-m", "kvraft_cli.main", *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.lines: list[str] = []
        self.differences: list[tuple[float, int]] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.lines.append(line.rstrip())
            found = DIFFERENCE.search(line)
            if found is not None and found[1] == "following":
                self.differences.append((time.monotonic(), int(found[2])))

    def wait_for_zero(self, since: float) -> float:
        """The time when the difference was 0 in three consecutive lines. Raises TimeoutError."""
        deadline = time.monotonic() + ZERO_TIMEOUT_S
        while time.monotonic() < deadline:
            last = [entry for entry in self.differences if entry[0] > since][-3:]
            if len(last) == 3 and not any(count for _, count in last):
                return last[0][0]
            if self.process.poll() is not None:
                break
            time.sleep(0.05)
        raise TimeoutError("source and target did not converge:\n" + "\n".join(self.lines[-10:]))

    def interrupt(self) -> int:
        self.process.send_signal(signal.SIGINT)
        try:
            return self.process.wait(END_TIMEOUT_S)
        finally:
            self.process.kill()
            self._reader.join()
            assert self.process.stdout is not None
            self.process.stdout.close()


def tree_of(member: Member) -> dict[str, tuple[str | None, int | None]]:
    """Value (None: a directory) and TTL of each key."""
    response = member.call("GET", "/v2/keys/?recursive=true&quorum=true", timeout_s=60)
    found: dict[str, tuple[str | None, int | None]] = {}
    waiting: list[dict[str, Any]] = [response.body["node"]]
    while waiting:
        node = waiting.pop()
        if "key" in node:
            # a TTL of 0 is left out of what a server shows
            ttl = node.get("ttl", 0 if "expiration" in node else None)
            found[node["key"]] = (node.get("value"), ttl)
        waiting += node.get("nodes", [])
    return found


def differences_between(source: Member, target: Member) -> list[str]:
    """Compare keys, kinds, values and TTLs; a key that is just expiring may be on one side only."""
    theirs, ours = tree_of(source), tree_of(target)
    due = {
        key
        for tree in (theirs, ours)
        for key, (_, ttl) in tree.items()
        if ttl is not None and ttl <= TTL_TOLERANCE_S
    }
    wrong = []
    for key in sorted(theirs.keys() | ours.keys()):
        one, other = theirs.get(key), ours.get(key)
        if one is None or other is None:
            if not any(key == each or key.startswith(f"{each}/") for each in due):
                wrong.append(f"{key}: {one} at the source, {other} at the target")
        elif one[0] != other[0] or not same_ttl(one[1], other[1]):
            wrong.append(f"{key}: {one} at the source, {other} at the target")
    return wrong


def same_ttl(one: int | None, other: int | None) -> bool:
    if one is None or other is None:
        return one is other
    return abs(one - other) <= TTL_TOLERANCE_S


def migrate(
    directory: Path, seconds: float, *, members: int, seed: int, rate: float, kills: int = 0
) -> Result:
    """Run one migration. `rate` is in writes per second and writer; `kills` hit target members."""
    for name in ("etcd", "kvraft"):
        (directory / name).mkdir(parents=True)
    with (
        ProcessCluster(1, directory / "etcd", kind=ETCD) as source,
        ProcessCluster(members, directory / "kvraft") as target,
    ):
        for cluster in (source, target):
            cluster.start(cluster.numbers())
            cluster.wait_ready()
        return asyncio.run(_migrate(source, target, seconds, seed, rate, kills))


async def _disturb(target: ProcessCluster, seconds: float, kills: int, rng: random.Random) -> None:
    """Wait for `seconds`, killing and restarting a member of the target `kills` times."""
    ends_s = time.monotonic() + seconds
    for _ in range(kills):
        await asyncio.sleep(seconds / (kills + 1))
        number = target.pick(rng)
        await target.kill([number])
        await asyncio.sleep(1.0)
        target.start([number])
        await asyncio.to_thread(target.wait_ready)
    await asyncio.sleep(max(0.0, ends_s - time.monotonic()))


async def _migrate(
    source: ProcessCluster,
    target: ProcessCluster,
    seconds: float,
    seed: int,
    rate: float,
    kills: int,
) -> Result:
    recorder, rng, stopped = Recorder(), random.Random(seed), asyncio.Event()
    context = Context(source, recorder, rng, b"", rate_per_s=rate * len(KINDS))
    writers = [
        MixedWriter(source, recorder, random.Random(f"{seed}.{n}")) for n in range(len(KINDS))
    ]
    for number in range(500):
        path = b"/before/%d/%d" % (number % 20, number)
        await writers[0].write(Request(Op.SET, path, b"x" * 100))
    steps = [partial(kind, writer) for kind, writer in zip(KINDS, writers, strict=True)]
    started_s = time.monotonic()
    load = asyncio.create_task(work(context, steps, stopped))
    old, new = source.member(0), target.member(0)
    sync = Sync(old.client_url, ",".join(member.client_url for member in target.members))
    problems: list[str] = []
    zero_after_s = float("inf")
    try:
        await _disturb(target, seconds, kills, rng)
        stopped.set()
        await load
        stopped_s = time.monotonic()
        try:
            zero_after_s = await asyncio.to_thread(sync.wait_for_zero, stopped_s) - stopped_s
        except TimeoutError as error:
            problems.append(str(error))
    finally:
        code = await asyncio.to_thread(sync.interrupt)
        recorder.close_clients()
    problems += [
        f"a writer failed: {operation.describe()}"
        for operation in recorder.history.operations
        if operation.outcome not in (Outcome.OK, Outcome.REFUSED)
    ][:20]
    problems += differences_between(old, new)[:20]
    if code != 0:
        problems.append(f"exit code {code}: " + "\n".join(sync.lines[-12:]))
    elif not any("it is safe to switch" in line for line in sync.lines):
        # A key that expires at that moment counts as a change, which the command may report.
        # The writers' queues are not drained, so it may report their order too.
        excuses = ("index has since advanced", "not copied: the order of the queue")
        if not any(excuse in line for excuse in excuses for line in sync.lines):
            problems.append("no verdict: " + "\n".join(sync.lines[-12:]))
    done = next((line for line in sync.lines if line.startswith("done: ")), "")
    tree = tree_of(new)
    under_load = [count for at, count in sync.differences if at < stopped_s] or [0]
    result = Result("kvraft", f"kills: {kills}")
    result.add_check("migration", problems)
    result.figures = {
        "source writes/s": round(recorder.acknowledged / (stopped_s - started_s)),
        "median difference": statistics.median(under_load),
        "largest difference": max(under_load),
        "no difference after": f"{zero_after_s:.1f} s",
        "final keys": len(tree),
        "final keys with a TTL": sum(ttl is not None for _, ttl in tree.values()),
        **{f"sync {name.strip()}": int(count) for name, count in FIGURES.findall(done)},
    }
    return result


def add_arguments(parser: argparse.ArgumentParser) -> None:
    examples = {"migrate --seconds 10 --kills 0": "a short run that kills no member"}
    experiment.add_arguments(parser, __doc__ or "", examples)
    add = parser.add_argument
    add(
        "--seconds",
        type=positive,
        default=60.0,
        help="duration of the writes to the source in seconds (default: 60)",
    )
    add("--members", type=natural, default=3, help="number of kvraft members (default: 3)")
    add(
        "--kills",
        type=count,
        default=2,
        help="number of times to kill a kvraft member (default: 2)",
    )
    add(
        "--rate", type=positive, default=60.0, help="writes per second of each writer (default: 60)"
    )


def run(options: argparse.Namespace) -> int:
    if experiment.etcd_is_missing():
        return USAGE_ERROR
    names = ("seconds", "members", "seed", "rate", "kills")
    one = partial(migrate, **{name: getattr(options, name) for name in names})
    return experiment.status(experiment.run_all([one], options))
