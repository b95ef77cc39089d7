"""`python -m jepsen_like idle-cost`: what idle daemons of large fleets and networks cost.

Machines with units and hosts of a container network use three members, each daemon a process as in
the fault matrix. Once everything runs, no more commands are sent. A daemon's memory and file
descriptors must not grow from then on.
"""

import argparse
import asyncio
import os
import random
import re
import time
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.campaign import experiment
from jepsen_like.campaign.experiment import Result
from jepsen_like.cluster import probes
from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.connection import get_once
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import Process
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.options import (
    NO_VERDICT,
    count,
    natural,
    positive,
    run_interruptibly,
)
from jepsen_like.workloads.clients import Recorder
from jepsen_like.workloads.flannel import FlannelPackets
from jepsen_like.workloads.fleet import FleetUnits
from jepsen_like.workloads.workload import Context

MEMBERS: Final = 3
AGENT_TTL_S: Final = 30  # the default
REQUEST_TIMEOUT_S: Final = 10.0
SETTLED_S: Final = 30.0  # for daemons to finish starting up
GROWN_MB: Final = 10.0  # per daemon; Python's memory use fluctuates by a few MB
GROWN_DESCRIPTORS: Final = 10
_REQUESTS: Final = re.compile(rb"^etcd_http_received_total\{[^}]*\} (\S+)$", re.MULTILINE)


class ProcessUsage(NamedTuple):
    megabytes: float
    descriptors: int
    cpu_s: float


def usage_of(process: Process) -> ProcessUsage:
    descriptors = len(os.listdir(f"/proc/{process.pid}/fd"))
    return ProcessUsage(process.resident_bytes() / (1 << 20), descriptors, process.cpu_seconds())


def growth(first: dict[str, ProcessUsage], last: dict[str, ProcessUsage]) -> list[str]:
    """The daemons that have grown by more than they may."""
    return [
        f"{name} has grown from {before.megabytes:.1f} MB and {before.descriptors} descriptors "
        f"to {last[name].megabytes:.1f} MB and {last[name].descriptors}"
        for name, before in first.items()
        if last[name].megabytes - before.megabytes > GROWN_MB
        or last[name].descriptors - before.descriptors > GROWN_DESCRIPTORS
    ]


async def requests(cluster: ProcessCluster) -> int:
    """How many requests the members have had so far."""
    found = 0
    for number in cluster.numbers():
        response = await get_once(cluster.address(number), "/metrics", REQUEST_TIMEOUT_S)
        found += sum(int(float(text)) for text in _REQUESTS.findall(response.body))
    return found


def usage_figures(
    daemons: list[Daemon], before: dict[str, ProcessUsage], seconds: float
) -> dict[str, str]:
    """The mean and maximum resource usage of each kind of daemon."""
    found = {}
    for kind in dict.fromkeys(daemon.kind for daemon in daemons):
        now = {daemon.name: usage_of(daemon) for daemon in daemons if daemon.kind == kind}
        sizes = [usage.megabytes for usage in now.values()]
        cpu_s = sum(now[name].cpu_s - before[name].cpu_s for name in now) / len(now)
        found[f"each of {len(now)} {kind}"] = (
            f"{sum(sizes) / len(sizes):.1f} MB (max {max(sizes):.1f}), "
            f"{max(usage.descriptors for usage in now.values())} descriptors, "
            f"{100 * cpu_s / seconds:.2f} % CPU"
        )
    return found


class IdleDaemons:
    """Starts all daemons, and then measures their resource usage."""

    def __init__(self, cluster: ProcessCluster, options: argparse.Namespace) -> None:
        self._cluster = cluster
        self._options = options
        self.result = Result("kvraft", "none")

    async def run(self) -> None:
        """Start everything, then measure. Raises Violation if the daemons fail to start."""
        cluster, options = self._cluster, self._options
        cluster.start(cluster.numbers())
        await asyncio.to_thread(cluster.wait_ready)
        rng = random.Random(options.seed)
        context = Context(cluster, Recorder(), rng, b"/c/rest")
        began_s = time.monotonic()
        if options.machines:
            await FleetUnits(context, options.machines, options.units, AGENT_TTL_S).begin()
        if options.hosts:
            await FlannelPackets(context, options.hosts, first=MEMBERS).begin()
        print(f"all daemons ready after {time.monotonic() - began_s:.0f} s", flush=True)
        await asyncio.sleep(SETTLED_S)
        await self._measure()

    async def _measure(self) -> None:
        daemons, options = self._cluster.daemons, self._options
        first = before = {daemon.name: usage_of(daemon) for daemon in daemons}
        began_s = time.monotonic()
        for _ in range(options.looks):
            requested, from_s = await requests(self._cluster), time.monotonic()
            await asyncio.sleep(options.minutes * 60 / options.looks)
            seconds = time.monotonic() - from_s
            self._cluster.check_alive()
            per_s = (await requests(self._cluster) - requested) / seconds
            figures = usage_figures(daemons, before, seconds) | {"requests/s": f"{per_s:.1f}"}
            self.result.figures |= figures
            text = "; ".join(f"{name}: {value}" for name, value in figures.items())
            print(f"after {time.monotonic() - began_s:.0f} s: {text}", flush=True)
            before = {daemon.name: usage_of(daemon) for daemon in daemons}
        self.result.add_check("growth", growth(first, before))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    examples = {
        "idle-cost --machines 50 --units 1000 --hosts 0": "a large fleet",
        "idle-cost --machines 0 --hosts 250": "a large network",
    }
    experiment.add_arguments(parser, (__doc__ or "").partition("\n\n")[2], examples)
    add = parser.add_argument
    add(
        "--machines",
        type=count,
        default=4,
        help="number of machines that run kvraft-fleetd (default: 4)",
    )
    add("--units", type=count, default=40, help="total number of fleet units (default: 40)")
    add(
        "--hosts",
        type=count,
        default=8,
        help="number of hosts that run kvraft-flanneld (default: 8)",
    )
    add(
        "--minutes",
        type=positive,
        default=10.0,
        help="duration of the measurement in minutes (default: 10)",
    )
    add("--looks", type=natural, default=5, help="number of samples (default: 5)")


def run(options: argparse.Namespace) -> int:
    reason = probes.missing("namespaces", "iptables", "pyroute2") if options.hosts else ""
    if reason:
        print(f"cannot create flannel hosts: {reason}; use --hosts 0")
        return NO_VERDICT
    return experiment.status(experiment.run_all([partial(_run_idle, options)], options))


def _run_idle(options: argparse.Namespace, directory: Path) -> Result:
    config = ClusterConfig(network=NetworkMode.NAMESPACES) if options.hosts else ClusterConfig()
    directory.mkdir()
    with ProcessCluster(MEMBERS, directory, config=config) as cluster:
        idle = IdleDaemons(cluster, options)
        run_interruptibly(idle.run())
    return idle.result
