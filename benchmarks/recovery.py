"""How long writes stall when the leader is killed, in kvraft and in etcd 3.5.

Two clusters run side by side with the same heartbeat and election settings, and their
leaders get SIGKILL in turn. A client writes through the other members, starting a new attempt
every few milliseconds without waiting for earlier ones. The time runs from the signal to the first
acknowledgement of a write sent after it. The member is then restarted, and the next kill waits
until it follows. Needs a quiet machine. Fails if kvraft's median or p99 exceeds a tenth of etcd's.
"""

import argparse
import asyncio
import itertools
import platform
import random
import statistics
import time
from collections.abc import Sequence
from typing import Final

from benchmarks.runner import (
    Option,
    Report,
    Servers,
    percentile,
    progress,
    require_etcd,
    table,
)
from jepsen_like.cluster.members import Cluster, Member, wait_until

FLAGS: Final = ("--heartbeat-interval=100", "--election-timeout=1000")
ATTEMPT_EVERY_S: Final = 0.005
ATTEMPT_TIMEOUT_S: Final = 3.0
GIVE_UP_S: Final = 30.0
QUIET_S: Final = (0.3, 1.3)  # between a recovery and the next kill: any phase of the heartbeat
GOAL: Final = 0.1  # of etcd's time, for the median and for the p99


OPTIONS: Final = {
    "kills": Option(50, "number of times to kill each cluster's leader"),
    "seed": Option(
        random.SystemRandom().randrange(1 << 32), "random seed for the pauses between kills"
    ),
}


async def put(member: Member, number: int) -> bool:
    """One write on a connection of its own; whether it was acknowledged."""
    host, _, port = member.client_url.removeprefix("http://").rpartition(":")
    body = b"value=%d" % number
    try:
        async with asyncio.timeout(ATTEMPT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, int(port))
            try:
                writer.write(
                    b"PUT /v2/keys/recovery HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
                    b"Content-Type: application/x-www-form-urlencoded\r\n"
                    b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
                )
                status = (await reader.readline()).split()
            finally:
                writer.transport.abort()
    except OSError, TimeoutError:
        return False
    return len(status) > 1 and status[1] in (b"200", b"201")


async def until_written(members: Sequence[Member], begun_s: float) -> float:
    """Seconds from `begun_s` to the first acknowledged write. Raises TimeoutError."""
    attempts: set[asyncio.Task[bool]] = set()
    turns = itertools.cycle(members)
    try:
        for number in itertools.count():
            attempts.add(asyncio.create_task(put(next(turns), number)))
            done, attempts = await asyncio.wait(
                attempts, timeout=ATTEMPT_EVERY_S, return_when=asyncio.FIRST_COMPLETED
            )
            took_s = time.monotonic() - begun_s
            if any(task.result() for task in done):
                return took_s
            if took_s > GIVE_UP_S:
                raise TimeoutError(f"no write was acknowledged within {GIVE_UP_S} s")
            if done:  # an immediate error is no reason to send more often
                await asyncio.sleep(ATTEMPT_EVERY_S)
    finally:
        for task in attempts:
            task.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)
    raise AssertionError("unreachable")


def kill_leader(cluster: Cluster) -> float:
    """One kill and recovery; the seconds without a write."""
    leader = cluster.leader()
    others = [member for member in cluster.members if member is not leader]
    for member in others:  # a first request may have more to do than others
        assert asyncio.run(put(member, 0)), f"{member.name} does not accept writes"
    assert leader.process is not None
    begun_s = time.monotonic()
    leader.process.kill()
    took_s = asyncio.run(until_written(others, begun_s))
    leader.kill()
    leader.start()
    leader.wait_ready()
    wait_until(f"{leader.name} takes writes", lambda: asyncio.run(put(leader, 0)))
    return took_s


def measure(servers: Servers, kills: int, rng: random.Random) -> dict[str, list[float]]:
    """Seconds without a write after each kill, by server."""
    times: dict[str, list[float]] = {"kvraft": [], "etcd": []}
    with servers.cluster("kvraft", 3) as ours, servers.cluster("etcd", 3) as theirs:
        for number in range(kills):
            for name, cluster in (("kvraft", ours), ("etcd", theirs)):
                time.sleep(rng.uniform(*QUIET_S))
                times[name].append(kill_leader(cluster))
            shown = ", ".join(f"{name} {taken[-1] * 1000:.0f} ms" for name, taken in times.items())
            progress(f"kill {number + 1}: {shown}")
    return times


def summary(times: dict[str, list[float]]) -> dict[str, dict[str, float]]:
    found = {
        name: {
            "median": statistics.median(taken),
            "p99": percentile(taken, 0.99),
            "maximum": max(taken),
        }
        for name, taken in times.items()
    }
    found["ratio"] = {
        figure: found["kvraft"][figure] / found["etcd"][figure] for figure in found["etcd"]
    }
    return found


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require_etcd(servers)
    progress(f"seed {options.seed}")
    rng = random.Random(options.seed)
    times = measure(servers._replace(flags=FLAGS), options.kills, rng)
    found = summary(times)
    rows = [
        (
            name,
            *(
                f"{value:.3f}" if name == "ratio" else f"{value * 1000:.0f} ms"
                for value in row.values()
            ),
        )
        for name, row in found.items()
    ]
    facts = {"python": platform.python_version(), "kernel": platform.release()}
    missed = [name for name in ("median", "p99") if found["ratio"][name] > GOAL]
    return Report(
        table(("from SIGKILL to the next write", *found["etcd"]), rows),
        {"seed": options.seed, "seconds": times, "summary": found, "machine": facts},
        [f"the {name} exceeds {GOAL} of etcd's" for name in missed],
    )
