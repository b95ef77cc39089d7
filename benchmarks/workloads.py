"""The requests that real clients make, in kvraft and in etcd 3.5, set up as in production.

Each cluster has three members with TLS for clients, mutual TLS between peers, v3 auth with an
ordinary user, and live leases. v2 has no auth, because etcd hashes the password for each request.
All clusters run throughout, and each row alternates between their leaders. Requests vary their keys
and values, and a writer changes the directories that are being listed.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import re
import shlex
import statistics
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Any, Final

import uvloop

from benchmarks import workload_rows as rows
from benchmarks.connections import ConnectionGroup
from benchmarks.runner import (
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    medians,
    progress,
    table,
)
from benchmarks.v3 import SERVER_OPTIONS, sides
from benchmarks.workload_client import HTTP1_TLS, Caller, Client, drive
from benchmarks.workload_rows import ROWS, Keys, Request, Row, gateway
from jepsen_like.cluster.members import Cluster
from kvraft.testing.certificates import create_certificates

OPTIONS: Final = {
    **SERVER_OPTIONS,
    "plain": Option(False, "with --build, also measure the plain build"),
    "rows": Option("", "run only rows that match this regular expression, such as 'v2 list|lease'"),
    "seconds": Option(1.0, "duration of one run in seconds"),
    "rounds": Option(3, "number of runs of each row"),
}
WARM_UP_SHARE: Final = 0.1  # of a run's duration
WRITES_PER_S: Final = 50  # beside a listing; more would make it a measurement of writes
LOADERS: Final = 16  # so that writes share a disk sync
COMMIT_S: Final = 0.15  # etcd writes its database up to 100 ms after a response
FREEING_S: Final = 0.3  # kvraft starts to free a deleted v2 directory within a tick of 100 ms
CORE_ROWS: Final = 20  # the first ones; their mean stays comparable when rows are appended
TIMEOUT_S: Final = 120.0  # beyond a run's duration; a lost response would otherwise hang it
MAX_CLIENT_LOAD: Final = 0.85  # of one core; above it, the servers may be waiting for the client

type Figures = Mapping[str, Mapping[str, float]]  # of one row, by server


class Deployment:
    """A running cluster, with clients of its leader."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.user = self._root = Client(cluster.leader().ports[0])
        self._writes = itertools.count()

    async def admin(self, path: str, **message: object) -> Any:
        return json.loads(await self._root.call(gateway(path, message)))

    async def revision(self) -> int:
        return int((await self.admin("kv/range", key=b"/"))["header"]["revision"])

    async def prepare(self, fills: Sequence[Sequence[Request]]) -> None:
        """Create the keys, the leases and the users, and enable auth."""
        grants = [gateway("lease/grant", {"ID": n, "TTL": rows.TTL_S}) for n in rows.LEASES]
        puts = [gateway("kv/put", {"key": rows.LEASED.key(n), "lease": n}) for n in rows.LEASES]
        for requests in (*fills, grants, puts):
            await self.user.send_all(requests, LOADERS)
        for name in ("root", "app"):
            await self.admin("auth/user/add", name=name, password=name)
            await self.admin("auth/role/add", name=name)
            await self.admin("auth/user/grant", user=name, role=name)
        permission = {"permType": "READWRITE", **rows.prefix(rows.ROOT[:-1])}
        await self.admin("auth/role/grant", name="app", perm=permission)
        await self.admin("auth/enable")
        logins = [
            await self.admin("auth/authenticate", name=n, password=n) for n in ("root", "app")
        ]
        self._root, self.user = (self.user._replace(token=login["token"]) for login in logins)

    def cpu_seconds(self) -> float:
        """The members' CPU time. The 10 ms ticks of /proc are too coarse for the shortest runs."""
        # Python lacks clock_getcpuclockid(3); this is the id that it returns on Linux.
        return sum(time.clock_gettime(~member.pid << 3 | 2) for member in self.cluster.members)

    async def deferred_cpu_seconds(self) -> float:
        """The CPU time that the members still spend on answered requests, beyond idling."""
        used_s = []
        for _ in ("working", "idle"):
            before_s = self.cpu_seconds()
            await asyncio.sleep(FREEING_S)
            used_s.append(self.cpu_seconds() - before_s)
        return max(0.0, used_s[0] - used_s[1])

    @contextlib.asynccontextmanager
    async def writing(self, keys: Keys) -> AsyncIterator[None]:
        """Overwrite the keys at a fixed rate, even if the server responds more slowly."""
        stopped = asyncio.Event()
        began_s, slots = time.monotonic(), itertools.count()

        async def write(call: Caller) -> None:
            for slot in slots:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(began_s + slot / WRITES_PER_S - time.monotonic()):
                        await stopped.wait()
                    return
                request = rows.put(keys, keys.total + next(self._writes))
                request.check(await call(request))

        async with self.user.callers(LOADERS, rows.put(keys, 0)) as callers:
            writers = asyncio.gather(*map(write, callers))
            try:
                yield
            finally:
                stopped.set()
                await writers

    @contextlib.asynccontextmanager
    async def watching(self, keys: Keys, write: Caller) -> AsyncIterator[Caller]:
        """Yield a caller that writes, and waits until all watchers have the event."""
        user, watch = self.user, rows.watch(keys, await self.revision() + 1)
        group = ConnectionGroup(user.port, rows.WATCHERS, user.http(watch), HTTP1_TLS, watch.marker)

        async def deliver(request: Request) -> bytes:
            group.expect(1)
            response = await write(request)
            await group.arrived()
            return response

        async with group:
            yield deliver

    @contextlib.asynccontextmanager
    async def callers(self, row: Row, like: Request) -> AsyncIterator[Sequence[Caller]]:
        """Yield the row's callers, while its writer or its watchers are active."""
        if row.reconnects:
            yield [self.user.call] * row.callers
            return
        async with contextlib.AsyncExitStack() as stack:
            callers = await stack.enter_async_context(self.user.callers(row.callers, like))
            if row.has_writer:
                await stack.enter_async_context(self.writing(row.keys))
            if row.has_watchers:
                callers = [await stack.enter_async_context(self.watching(row.keys, *callers))]
            yield callers

    async def measure(
        self, row: Row, requests: Sequence[Request], seconds: float
    ) -> dict[str, float]:
        """Run a row once. Raises ConnectionError or RuntimeError if a request has failed."""
        pending = iter(requests) if row.deletes else itertools.cycle(requests)
        if row.deletes:
            await self.user.send_all(row.keys.fill(), LOADERS)
            await asyncio.sleep(COMMIT_S)
        before = await self.revision()
        async with self.callers(row, requests[0]) as callers:
            warm_up = await drive(callers, pending, 0 if row.deletes else WARM_UP_SHARE * seconds)
            began_s, cpu_s, client_s = time.monotonic(), self.cpu_seconds(), time.process_time()
            done = await drive(callers, pending, TIMEOUT_S if row.deletes else seconds)
            took_s, cpu_s = time.monotonic() - began_s, self.cpu_seconds() - cpu_s
            client_load = (time.process_time() - client_s) / took_s
            if row.deletes and row.keys.is_v2:  # the response may only have unlinked the keys
                deferred_s = await self.deferred_cpu_seconds()
                took_s, cpu_s = took_s + deferred_s, cpu_s + deferred_s
        if expected := (warm_up + done) * requests[0].revisions:
            after = await self.revision()
            if after - before != expected:
                raise RuntimeError(f"{row.name}: {expected} writes, {after - before} revisions")
            # Otherwise the faster server would carry a longer history into the next run.
            await self.admin("kv/compaction", revision=after, physical=True)
        return {"per_s": done / took_s, "cpu_us": 1e6 * cpu_s / done, "client_load": client_load}


def use_tls(cluster: Cluster, *flags: str) -> None:
    """Give members that have not started yet their certificates, and these further flags."""
    files = create_certificates(cluster.members[0].data_dir.parent)
    for member in cluster.members:
        member.context = HTTP1_TLS
        member.client_url, member.peer_url, member.initial_cluster = (
            urls.replace("http:", "https:")
            for urls in (member.client_url, member.peer_url, member.initial_cluster)
        )
        member.extra_flags = (
            *flags,
            *("--cert-file", files.server_cert, "--key-file", files.server_key),
            *("--peer-cert-file", files.server_cert, "--peer-key-file", files.server_key),
            *("--peer-trusted-ca-file", files.ca, "--peer-client-cert-auth"),
        )


@contextlib.contextmanager
def tls_cluster(servers: Servers, server: str, *flags: str) -> Iterator[Cluster]:
    """Three running members, with TLS for clients and mutual TLS between peers."""
    with servers.prepared(server, 3) as cluster:
        use_tls(cluster, *flags)
        yield cluster.start()


@contextlib.contextmanager
def deployed(servers: Servers, server: str) -> Iterator[Deployment]:
    flags = (
        *(() if server == "etcd" else ("--enable-v3", "--enable-v2")),
        *("--auth-token-ttl", str(rows.TTL_S)),
        *("--election-timeout", "5000"),  # the load must not move the leader
    )
    with tls_cluster(servers, server, *flags) as cluster:
        yield Deployment(cluster)


def compare(row: Row, targets: Mapping[str, Deployment], options: argparse.Namespace) -> Figures:
    requests = row.requests()

    def sample(server: str) -> Iterator[tuple[str, dict[str, float]]]:
        work = targets[server].measure(row, requests, options.seconds)
        yield row.name, uvloop.run(asyncio.wait_for(work, options.seconds + TIMEOUT_S))

    samples = in_rounds(targets, options.rounds, sample, quiet=True)[row.name]
    figures = {server: medians(each) for server, each in samples.items()}
    shown = (f"{name} {f['per_s']:,.0f}/s, {f['cpu_us']:,.0f} µs" for name, f in figures.items())
    progress(f"{row.name}: {'; '.join(shown)}")
    return figures


def ratio(figures: Figures, server: str) -> float:
    """How many times faster than etcd the server is."""
    return figures[server]["per_s"] / figures["etcd"]["per_s"]


def cells(row: Row, figures: Figures) -> dict[str, str]:
    """One line of the table, by the columns' titles."""
    rate, cpu_us, load = (
        {server: each[name] for server, each in figures.items()}
        for name in ("per_s", "cpu_us", "client_load")
    )
    line = {"Request": row.name, "Callers": str(row.callers)}
    line |= {f"{server}/s": f"{rate[server]:,.0f}" for server in rate if server != "plain"}
    for server, title in (("kvraft", "Ratio"), ("plain", "Plain ratio")):
        if server in figures and "etcd" in figures:
            line[title] = f"{ratio(figures, server):.2f}"
    line |= {f"CPU µs: {server}": f"{each:,.0f}" for server, each in cpu_us.items()}
    return line | {"Client load": f"{max(load.values()):.0%}"}


def summary(results: Mapping[str, Figures], server: str) -> str:
    """The geometric means of the rows' ratios, and the worst row."""
    ratios = {name: ratio(figures, server) for name, figures in results.items()}
    worst = min(ratios, key=ratios.__getitem__)
    means = f"{len(ratios)} rows {statistics.geometric_mean(ratios.values()):.2f}"
    core = [ratios[row.name] for row in ROWS[:CORE_ROWS] if row.name in ratios]
    if len(core) == CORE_ROWS:
        means += f", of the first {CORE_ROWS} {statistics.geometric_mean(core):.2f}"
    return f"* {server}: geometric mean of {means}; worst row {ratios[worst]:.2f} ({worst})."


def as_text(results: Mapping[str, Figures], names: Sequence[str]) -> str:
    lines = [cells(row, results[row.name]) for row in ROWS if row.name in results]
    notes = [summary(results, name) for name in names if name != "etcd" and "etcd" in names]
    notes += [
        f"* The client may have limited this row, so compare its CPU times: {name}."
        for name, figures in results.items()
        if any(each["client_load"] > MAX_CLIENT_LOAD for each in figures.values())
    ]
    shown = table(list(lines[0]), [list(line.values()) for line in lines], left=1)
    return "\n".join((shown, "", *notes))


def select_rows(pattern: str, choices: Sequence[Row]) -> list[Row]:
    try:
        selected = [row for row in choices if re.search(pattern, row.name)]
    except re.error as error:
        raise argparse.ArgumentTypeError(f"--rows is not a regular expression: {error}") from error
    if not selected:
        names = "".join(f"\n  {row.name}" for row in choices)
        raise argparse.ArgumentTypeError(f"no row matches {pattern!r}; the rows are:{names}")
    return selected


def run(options: argparse.Namespace, servers: Servers) -> Report:
    selected = select_rows(options.rows, ROWS)
    if options.rounds < 1:
        raise argparse.ArgumentTypeError("--rounds must be at least 1")
    if options.plain and not options.build:
        raise argparse.ArgumentTypeError("--plain needs --build")
    names = list(sides(options, servers))
    if options.plain:
        names.append("plain")
        servers.commands["plain"] = tuple(shlex.split(options.kvraft))
    fills = [keys.fill() for keys in dict.fromkeys(row.keys for row in selected if not row.deletes)]
    with contextlib.ExitStack() as stack:
        targets = {}
        for server in names:
            progress(f"{server}: starting and loading")
            targets[server] = stack.enter_context(deployed(servers, server))
            uvloop.run(asyncio.wait_for(targets[server].prepare(fills), TIMEOUT_S))
        results = {row.name: compare(row, targets, options) for row in selected}
    facts = machine(servers)
    how = f"{describe_machine(facts)}. Medians of {options.rounds} runs of {options.seconds:g} s."
    return Report(f"{how}\n\n{as_text(results, names)}", {"machine": facts, "rows": results})
