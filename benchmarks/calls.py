"""CPU time and peak memory of what users call, at a usual size and at ten times that.

A size is a number of things, such as keys or events, and the bytes of each. Each grows in turn.
The figures are those of the program that does the job, beside the CPU time of its member. A command
counts with its start; Python code and running programs count without, except fleetd and observers.
A peer does the same job with the same input. Fails only if a job's result is wrong.
"""

import argparse
import compileall
import math
import re
import shutil
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks import calls_jobs as jobs
from benchmarks.calls_bench import OURS, Bench, Failed, Size
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    MissingProgram,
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
from jepsen_like.cluster import etcd35
from jepsen_like.cluster.released import ROOT

OPTIONS: Final = {
    "rows": Option("", "run only the rows whose names match this regular expression"),
    "rounds": Option(1, "number of runs of each job; the table shows medians"),
    "scale": Option(1.0, "factor for the usual numbers"),
}
GROWTH: Final = 10
USUAL, NUMBER, BYTES = "usual", "number", "bytes"
KEYS: Final = Size(2000, 500)
CALLS: Final = Size(90, 500)  # ten times as many events still fit a member's history
VALUE: Final = Size(1, 50_000)
USERS: Final = Size(10, 20_000)
UNITS: Final = Size(300, 300)

type Usages = dict[str, dict[str, dict[str, float]]]  # by size and side


class Row(NamedTuple):
    name: str
    job: Callable[[Bench], object]
    usual: Size
    peer: str = ""
    grows: tuple[str, ...] = (NUMBER, BYTES)

    def sizes(self, scale: float) -> dict[str, Size]:
        number, length = max(1, round(self.usual.number * scale)), self.usual.bytes
        larger = {NUMBER: Size(GROWTH * number, length), BYTES: Size(number, GROWTH * length)}
        return {USUAL: Size(number, length), **{name: larger[name] for name in self.grows}}


ROWS: Final = (
    Row("kvraftctl, start", jobs.get, Size(1, 60), "etcdctl", ()),
    Row("kvraftctl get", jobs.get, VALUE, "etcdctl", (BYTES,)),
    Row("kvraftctl -o json get", jobs.get_json, VALUE, "etcdctl", (BYTES,)),
    Row("kvraftctl set", jobs.set_, VALUE, "etcdctl", (BYTES,)),
    Row("kvraftctl ls", jobs.ls, KEYS, "etcdctl"),
    Row("kvraftctl rm", jobs.rm, KEYS, "etcdctl", (NUMBER,)),
    Row("kvraftctl watch", jobs.watch, CALLS, "etcdctl"),
    Row("kvraftctl exec-watch", jobs.exec_watch, Size(20, 500), "etcdctl"),
    Row("kvraftctl user list", partial(jobs.list_names, kind="user"), USERS, "etcdctl"),
    Row("kvraftctl role list", partial(jobs.list_names, kind="role"), USERS, "etcdctl", (BYTES,)),
    Row("kvraftctl export", jobs.export, KEYS),
    Row("kvraftctl import-json", jobs.import_json, KEYS),
    Row("kvraftctl import", jobs.import_snapshot, KEYS),
    Row("kvraftctl load", jobs.load, KEYS),
    Row("kvraftctl load --delete", jobs.load_delete, KEYS),
    Row("kvraftctl diff", jobs.diff, KEYS),
    Row("kvraftctl sync", jobs.sync, KEYS),
    Row("kvraftctl backup", jobs.backup_directory, KEYS, "etcd"),
    Row("kvraftctl lock", jobs.lock, Size(200, 0), "etcd", (NUMBER,)),
    Row("kvraftctl lock --once-per", jobs.once_per, Size(200, 0), "", (NUMBER,)),
    Row("kvraftctl top", jobs.top, KEYS, "", (NUMBER,)),
    Row("kvraftctl queue stats", jobs.queue_stats, KEYS),
    Row("kvraftctl queue failed", jobs.queue_failed, KEYS),
    Row("kvraftctl queue requeue", jobs.queue_requeue, KEYS),
    Row("client get", partial(jobs.client_reads, job="get"), CALLS, "python-etcd"),
    Row("client set", partial(jobs.client_writes, job="set"), CALLS, "python-etcd"),
    Row("client recursive get", partial(jobs.client_reads, job="list"), KEYS, "python-etcd"),
    Row("client watch", partial(jobs.client_follows, job="watch"), CALLS, "python-etcd"),
    Row("client watch, past events", jobs.client_backlog, CALLS, "python-etcd"),
    Row("client mapping", partial(jobs.client_mapping, job="mapping"), KEYS),
    Row("client mapping, cache file", partial(jobs.client_mapping, job="cached_mapping"), KEYS),
    Row("client mapping, changes", partial(jobs.client_follows, job="mapping_changes"), CALLS),
    Row(
        "client mapping, cached changes", partial(jobs.client_follows, job="cached_changes"), CALLS
    ),
    Row("client queue", partial(jobs.client_writes, job="queue"), CALLS),
    Row("client queue, delayed puts", partial(jobs.client_writes, job="delayed_puts"), CALLS),
    Row("confd -onetime", jobs.confd, KEYS),
    Row("confd -diff", jobs.confd_diff, KEYS),
    Row("confd -watch", jobs.confd_watch, CALLS),
    Row("fleetctl submit", jobs.fleet_submit, CALLS),
    Row("fleetctl list-units", partial(jobs.fleet_list, command="list-units"), UNITS),
    Row("fleetd, new units", jobs.fleetd, UNITS),
    Row("fleet's scheduler", partial(jobs.python, job="plan"), Size(500, 0), "", (NUMBER,)),
    Row("discovery, new clusters", jobs.discovery, Size(20, 0), "", (NUMBER,)),
    Row("proxy GET", partial(jobs.proxy, method="GET"), UNITS, "etcd's proxy"),
    Row("proxy PUT", partial(jobs.proxy, method="PUT"), UNITS, "etcd's proxy"),
    Row("observer, start and GET", jobs.observer_reads, KEYS),
    Row("recursive GET, 10 times", partial(jobs.listings, count=10), KEYS, "etcd"),
    Row("GET with a password", jobs.password, Size(5, 0), "etcd", (NUMBER,)),
    Row("kvraft backup", jobs.backup, KEYS, "etcd"),
    Row("kvraft restore", jobs.restore, KEYS, "etcd"),
    Row("kvraft restore-keys", jobs.restore_keys, KEYS),
)


def measure(bench: Bench, row: Row, rounds: int) -> dict[str, dict[str, float]]:
    """The median usage of each side."""

    def sample(side: str) -> Iterator[tuple[str, dict[str, float]]]:
        bench.side = side
        row.job(bench)
        yield row.name, dict(bench.usage)

    samples = in_rounds(filter(None, (OURS, row.peer)), rounds, sample, quiet=True)
    return {side: medians(values) for side, values in samples[row.name].items()}


def listed(ratios: Mapping[str, float], *sizes: str) -> str:
    return "; ".join(f"{ratios[size]:.1f}" if size in ratios else "-" for size in sizes)


def cells(row: Row, size: Size, usages: Usages) -> list[str]:
    usual = usages[USUAL][OURS]

    def with_growth(figure: str) -> tuple[str, str]:
        if not usual[figure]:
            return "", ""  # the job needs no member
        growth = {name: sides[OURS][figure] / usual[figure] for name, sides in usages.items()}
        return f"{usual[figure]:.0f}", listed(growth, NUMBER, BYTES)

    def to_peer(figure: str) -> str:
        if not row.peer:
            return ""
        # A virtual machine can report no CPU time at all for a very short job.
        ratios = {
            name: sides[OURS][figure] / (sides[row.peer][figure] or math.nan)
            for name, sides in usages.items()
        }
        return listed(ratios, USUAL, NUMBER, BYTES)

    shown = f"{size.number:,} of {size.bytes:,} B" if size.bytes else f"{size.number:,}"
    figures = *with_growth("cpu_ms"), *with_growth("peak_mib"), *with_growth("member_ms")
    return [row.name, shown, row.peer, *figures, to_peer("cpu_ms"), to_peer("peak_mib")]


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if reason := etcd35.missing():
        raise MissingProgram(reason)
    if not shutil.which("time"):
        raise MissingProgram("time is missing; on Debian: apt-get install time")
    rows = [row for row in ROWS if re.search(options.rows, row.name)]
    if not rows:
        raise argparse.ArgumentTypeError(f"no row matches {options.rows!r}")
    servers = Servers(servers.commands | {"etcd": etcd35.COMMAND}, options.dir, FLAGS_MANY_KEYS)
    build = Path(options.build or ROOT).resolve()
    for package in ("kvraft", "kvraft_cli"):
        compileall.compile_dir(build / package, quiet=1)  # as an installation does
    # Rows of the same size share their inputs and members.
    cases: dict[Size, list[tuple[Row, str]]] = {}
    for row in rows:
        for name, size in row.sizes(options.scale).items():
            cases.setdefault(size, []).append((row, name))
    found: dict[str, Usages] = {row.name: {} for row in rows}
    failures = {}
    for size, waiting in cases.items():
        with Bench(servers, size, build) as bench:
            for row, name in waiting:
                progress(f"{row.name}: {name}")
                try:
                    found[row.name][name] = measure(bench, row, options.rounds)
                except (Failed, TimeoutError) as error:
                    failures[row.name] = f"{row.name}, {size}, {bench.side}: {error}"
    header = ["job", "usual size", "peer", "CPU ms", "growth", "MiB", "growth"]
    header += ["member's ms", "growth", "CPU / peer's", "MiB / peer's"]
    lines = [
        cells(row, row.sizes(options.scale)[USUAL], found[row.name])
        for row in rows
        if row.name not in failures
    ]
    facts = machine(servers)
    legend = (
        f"Growth is with {GROWTH} times the number; the bytes. "
        "Ratios to the peer are at the usual size and at those two; lower is better."
    )
    text = f"{describe_machine(facts)}\n\n{table(header, lines, 3)}\n\n{legend}"
    return Report(text, {"machine": facts, "rows": found}, list(failures.values()))
