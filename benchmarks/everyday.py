"""Requests at everyday rates, in kvraft and in etcd 3.5: their latency, CPU time and disk writes.

Far below saturation, requests rarely share a batch, so each costs more than it does at full load.
Three members have TLS, default timeouts and values of JSON. Requests arrive at all members as a
Poisson process, which does not wait for responses. The servers take turns, and receive the same
requests. The v2 rows run without `--enable-v3`, and the v3 rows on clusters of their own.
"""

import argparse
import asyncio
import contextlib
import math
import time
from collections.abc import Iterator, Mapping
from random import Random
from typing import Final

import uvloop

from benchmarks import sync_delay
from benchmarks.large_store import disk_bytes
from benchmarks.runner import (
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    medians,
    percentile,
    progress,
    table,
)
from benchmarks.v3 import SERVER_OPTIONS, sides
from benchmarks.workload_client import Caller, Client
from benchmarks.workload_rows import TTL_S, Keys, Request, Row, get, put, status, v2_list
from benchmarks.workloads import COMMIT_S, TIMEOUT_S, Deployment, Figures, select_rows, tls_cluster

V3: Final = Keys("services", 1000, 20, status)
V2: Final = V3._replace(is_v2=True)
OPTIONS: Final = {
    **SERVER_OPTIONS,
    "baseline": Option("", "directory of a second build of kvraft, which is also measured"),
    "rows": Option("", "run only rows that match this regular expression, such as 'idle|PUT'"),
    "seconds": Option(6.0, "duration of one run in seconds"),
    "rounds": Option(3, "number of runs of each row"),
    "keys": Option(V3.total, f"number of keys, in directories of {V3.size}"),
    "sync-delay-ms": Option(0.0, "delay each sync of all servers; 4 imitates a network volume"),
}
CALLERS: Final = 32  # Each member has this many; waiting for a free caller counts as latency.
TIMER_S: Final = 0.002  # The event loop's timers can be this late even on an idle machine.
TITLES: Final = {
    "median_ms": "Median, ms",
    "p99_ms": "p99, ms",
    "cpu_percent": "CPU, % of a core",
    "disk_gb_per_day": "GB per member and day",
}
TTL_KEY: Final = Request("PUT", "/v2/keys/lock", f"value=held&ttl={TTL_S}".encode())


def refresh(keys: Keys, number: int) -> Request:
    form = f"refresh=true&prevExist=true&ttl={TTL_S}".encode()
    return Request("PUT", get(keys, number).path, form, marker=b'"expiration"', markers=1)


def quorum_get(keys: Keys, number: int) -> Request:
    request = get(keys, number)
    return request._replace(path=f"{request.path}?quorum=true")


# The idle row comes first, because refreshes give more keys a TTL.
ROWS: Final = (
    Row("v2 idle, one TTL key", 0, V2, get),
    *(Row(f"v2 PUT, {rate}/s", CALLERS, V2, put, per_s=rate) for rate in (20, 200)),
    Row("v2 refresh, 400/s", CALLERS, V2, refresh, per_s=400),
    Row("v2 quorum GET, 200/s", CALLERS, V2, quorum_get, per_s=200),
    Row("v2 GET, 1,000/s", CALLERS, V2, get, per_s=1000),
    Row("v2 list of 20, 500/s", CALLERS, V2, v2_list("recursive=true"), per_s=500),
    *(Row(f"v3 Put, {rate}/s", CALLERS, V3, put, per_s=rate) for rate in (20, 200)),
    Row("v3 Range, 200/s", CALLERS, V3, get, per_s=200),
)


async def send(callers: asyncio.LifoQueue[Caller], request: Request, due_s: float) -> float:
    """Return the latency in ms. It includes any delay in sending, except for the timer's own."""
    began_s = min(time.monotonic(), due_s + TIMER_S)
    call = await callers.get()
    request.check(await call(request))
    callers.put_nowait(call)
    return 1000 * (time.monotonic() - began_s)


async def measure(target: Deployment, row: Row, seconds: float, random: Random) -> dict[str, float]:
    """Run a row once. Raises an ExceptionGroup if a request has failed."""
    members = target.cluster.members
    # Given their number, the arrivals of a Poisson process are uniformly distributed.
    times_s = sorted(random.uniform(0, seconds) for _ in range(math.ceil(row.per_s * seconds)))
    requests = [row.request(row.keys, random.getrandbits(32)) for _ in times_s]
    pools = [asyncio.LifoQueue[Caller]() for _ in members]
    async with contextlib.AsyncExitStack() as stack:
        for member, pool in zip(members, pools, strict=True):
            callers = Client(member.ports[0]).callers(row.callers, row.request(row.keys, 0))
            for call in await stack.enter_async_context(callers):
                pool.put_nowait(call)
        await asyncio.sleep(COMMIT_S)  # The handshakes and the previous run must not count.
        written, cpu_s = sum(map(disk_bytes, members)), target.cpu_seconds()
        began_s, tasks = time.monotonic(), []
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(seconds))
            for at_s, request in zip(times_s, requests, strict=True):
                await asyncio.sleep(began_s + at_s - time.monotonic())
                tasks.append(group.create_task(send(random.choice(pools), request, began_s + at_s)))
        took_s, cpu_s = time.monotonic() - began_s, target.cpu_seconds() - cpu_s
        written = sum(map(disk_bytes, members)) - written
    figures = {
        "cpu_percent": 100 * cpu_s / took_s,
        "disk_gb_per_day": written / len(members) / took_s * 86_400 / 1e9,
    }
    if took_ms := [task.result() for task in tasks]:
        figures |= {"median_ms": percentile(took_ms, 0.5), "p99_ms": percentile(took_ms, 0.99)}
    return figures


def compare(row: Row, targets: Mapping[str, Deployment], options: argparse.Namespace) -> Figures:
    progress(row.name)
    randoms = {server: Random(row.name) for server in targets}

    def sample(server: str) -> Iterator[tuple[str, dict[str, float]]]:
        work = measure(targets[server], row, options.seconds, randoms[server])
        yield row.name, uvloop.run(asyncio.wait_for(work, options.seconds + TIMEOUT_S))

    samples = in_rounds(targets, options.rounds, sample, quiet=True)[row.name]
    return {server: medians(each) for server, each in samples.items()}


@contextlib.contextmanager
def loaded(servers: Servers, server: str, keys: Keys) -> Iterator[Deployment]:
    progress(f"{server}: starting and loading")
    flags = () if keys.is_v2 or server == "etcd" else ("--enable-v3",)
    requests = [*keys.fill(), TTL_KEY] if keys.is_v2 else keys.fill()
    with tls_cluster(servers, server, *flags) as cluster:
        target = Deployment(cluster)
        uvloop.run(asyncio.wait_for(target.user.send_all(requests, CALLERS), TIMEOUT_S))
        time.sleep(SETTLE_S)
        yield target


def cells(own: Mapping[str, float], etcd: Mapping[str, float]) -> Iterator[str]:
    """Yield each figure of a server, and then its ratio to etcd's figure."""
    for name in TITLES:
        yield f"{own[name]:,.2f}" if name in own else ""
        yield f"{own[name] / etcd[name]:.2f}" if etcd.get(name) and own is not etcd else ""


def as_text(results: Mapping[str, Figures]) -> str:
    header = [cell for title in TITLES.values() for cell in (title, "Ratio")]
    lines = [
        (name, server, *cells(own, figures.get("etcd", {})))
        for name, figures in results.items()
        for server, own in figures.items()
    ]
    shown = table(("Request", "Server", *header), lines)
    return f"{shown}\n\nEach ratio is the figure divided by etcd's, so lower is better."


def run(options: argparse.Namespace, servers: Servers) -> Report:
    selected = select_rows(options.rows, ROWS)
    if min(options.keys, options.rounds, options.seconds) <= 0:
        raise argparse.ArgumentTypeError("--keys, --rounds and --seconds must be positive")
    if not 0 <= options.sync_delay_ms < math.inf:
        raise argparse.ArgumentTypeError("--sync-delay-ms must be 0 or a positive number")

    names = (*(("baseline",) if options.baseline else ()), *sides(options, servers))
    facts = machine(servers)
    if options.sync_delay_ms:
        prefix = sync_delay.prefix(options.sync_delay_ms)
        commands = {name: prefix + command for name, command in servers.commands.items()}
        servers = servers._replace(commands=commands)
        facts["fdatasync"] += f" plus a delay of {options.sync_delay_ms:g} ms"

    results = {}
    for api in dict.fromkeys(row.keys for row in selected):
        keys = api._replace(directories=math.ceil(options.keys / api.size))
        with contextlib.ExitStack() as stack:
            targets = {name: stack.enter_context(loaded(servers, name, keys)) for name in names}
            for row in selected:
                if row.keys == api:
                    results[row.name] = compare(row._replace(keys=keys), targets, options)

    how = f"{describe_machine(facts)}. Medians of {options.rounds} runs of {options.seconds:g} s."
    return Report(f"{how}\n\n{as_text(results)}", {"machine": facts, "rows": results})
