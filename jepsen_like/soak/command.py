"""`python -m jepsen_like soak`: rounds of untidy clients, with a check of the servers after each.

Clients that cancel, time out, reset, half-close, read slowly or stop reading use three members, a
proxy and an observer. No response may be truncated or lost, and no server may hang, leak or grow.
"""

import argparse
import itertools
import random
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.campaign import experiment
from jepsen_like.campaign.checks import check_logs
from jepsen_like.campaign.experiment import Result
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.cluster import builds
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.options import PROGRAM, USAGE_ERROR, natural, not_negative
from jepsen_like.soak import operations, usage
from jepsen_like.soak.clients import (
    HTTP1,
    OK,
    OUTCOMES,
    PROTOCOLS,
    Case,
    UntidyClient,
    combinations,
)
from jepsen_like.soak.operations import Rpc
from jepsen_like.soak.servers import CONFIG, MEMBERS, Servers
from jepsen_like.soak.usage import MB
from jepsen_like.soak.well_behaved import WellBehavedClient
from jepsen_like.soak.wire import Http1, Request
from kvraft.core.mvcc.messages import CompactionRequest

ROLES: Final = ("leader", "follower", "proxy", "observer")
CLIENTS: Final = 48  # at a time: enough to exhaust the budget of a loop iteration
SHARES: Final = 3  # of the combinations; each gets one round without auth, and one with it
ALL_COMBINATIONS: Final = 2 * SHARES  # rounds
KILL_EVERY: Final = 3  # rounds; a kill excuses broken connections, so most have none
POLLS: Final = 500  # their responses are about twice the memory of a new server
SERVICE_REPEATS: Final = 5  # of the few cases of discovery and fleet, so that they overlap


def plan(rng: random.Random) -> Iterator[tuple[list[Case], bool]]:
    """The cases of each round, and whether it has auth."""
    cases = combinations(operations.STORE, ROLES, PROTOCOLS, (False, True))
    while True:
        rng.shuffle(cases)
        for share, auth in itertools.product(range(SHARES), (False, True)):
            yield cases[share::SHARES], auth


class Soak:
    def __init__(self, servers: Servers, options: argparse.Namespace) -> None:
        self._servers, self._options = servers, options
        self._rng = random.Random(options.seed)
        self._memory: dict[int, list[int]] = defaultdict(list)  # by PID, after each round
        self._successes: Counter[str] = Counter()  # by operation
        self.outcomes: Counter[str] = Counter()
        self.rounds = 0
        """The number of rounds that have started."""

    def run(self) -> None:
        """Raises Violation after the first round that fails."""
        servers, end_s = self._servers, time.monotonic() + 60 * self._options.minutes
        servers.start()
        start = usage.settle(servers)
        for name in ("m1", "observer", "proxy"):
            self._poll_alone(name)
        servers.fill_log()
        for number, (cases, auth) in enumerate(plan(self._rng), 1):
            self.rounds = number
            servers.set_auth(auth)
            kill = self._options.kill and number % KILL_EVERY == 0
            title = f"round {number}{', auth' if auth else ''}{', kill' if kill else ''}"
            self._round(title, cases, start, kill=kill)
            if number >= self._options.rounds and time.monotonic() > end_s:
                break
        servers.set_auth(False)
        discovery = operations.discovery(servers.start_discovery())
        servers.start_fleet()
        cases = combinations(discovery, ["discovery"], [HTTP1], [False])
        cases += combinations(operations.FLEET, ["fleet"], [HTTP1], [False])
        self._round("services", cases * SERVICE_REPEATS, usage.settle(servers), kill=False)
        if never := [name for name, count in self._successes.items() if not count]:
            raise Violation(f"these operations never succeeded: {', '.join(never)}")

    def _poll_alone(self, name: str) -> None:
        """Other clients would trigger garbage collections, which hide a reference cycle."""
        server, request = self._servers.all[name], operations.POLL.request
        assert isinstance(request, Request)
        before = server.process.peak_resident_bytes()
        with Http1(server.ports[0]) as connection:
            for _ in range(POLLS):
                connection.call(request)
        after = server.process.peak_resident_bytes()
        if after > before * usage.GROWTH_FACTOR:
            raise Violation(
                f"one polling client took {name} from {before // MB} to {after // MB} MB"
            )

    def _round(self, title: str, cases: Sequence[Case], start: usage.Gauges, *, kill: bool) -> None:
        servers, began_s = self._servers, time.monotonic()
        names = servers.roles()[self._rng.choice(ROLES)]
        well_behaved = WellBehavedClient(servers, names[0])
        with ThreadPoolExecutor() as pool:
            running = pool.submit(well_behaved.run)
            try:
                outcomes, problems = self._run_clients(cases, kill=kill)
            finally:
                well_behaved.stop.set()
        try:
            running.result()
        except Violation as violation:
            problems.append(str(violation))
        servers.cluster.check_alive()
        if problems:
            raise Violation("\n        ".join([f"{title}:", *problems]))
        self.outcomes += outcomes
        servers.rpc(Rpc("Compact", CompactionRequest(servers.catch_up(), physical=True)))
        usage.settle(servers, start)
        sizes = {name: server.process.resident_bytes() for name, server in servers.all.items()}
        print(
            f"{title}: {time.monotonic() - began_s:.0f} s",
            ", ".join(f"{outcomes[name]} {name}" for name in OUTCOMES if outcomes[name]),
            f"longest gap {well_behaved.longest_gap_s:.1f} s",
            "MB: " + ", ".join(f"{name} {size // MB}" for name, size in sizes.items()),
            sep="; ",
            flush=True,
        )
        for name, server in servers.all.items():
            rounds = self._memory[server.process.pid]
            rounds.append(sizes[name])
            usage.check_memory(
                name, rounds, server.process.peak_resident_bytes(), server.data_bytes
            )

    def _run_clients(self, cases: Sequence[Case], *, kill: bool) -> tuple[Counter[str], list[str]]:
        """Return the outcomes and the violations. No client starts after a violation."""
        servers, rng, roles = self._servers, self._rng, self._servers.roles()
        problems: list[str] = []

        def run_client(case: Case, rng: random.Random) -> str:
            try:
                if not problems:
                    return UntidyClient(servers, rng.choice(roles[case.role]), case, rng).run()
            except Violation as violation:
                problems.append(str(violation))
            return ""

        pool, kill_at = ThreadPoolExecutor(CLIENTS), rng.randrange(len(cases) // 2)
        try:
            runs = {pool.submit(run_client, one, random.Random(rng.random())): one for one in cases}
            for finished, future in enumerate(as_completed(runs)):
                self._successes[runs[future].operation.name] += future.result() == OK
                if kill and finished == kill_at:
                    servers.kill_and_restart(rng.randrange(1, MEMBERS))
        finally:
            pool.shutdown(cancel_futures=True)
        return Counter(future.result() for future in runs), problems


def add_arguments(parser: argparse.ArgumentParser) -> None:
    examples = {
        "soak --seed 1": "as in `make ci`",
        "soak --seed 2 --rounds 24 --kill": "as in `make nightly`",
        "soak --minutes 10 --kill": "run a new seed for ten minutes",
    }
    experiment.add_arguments(parser, (__doc__ or "").partition("\n\n")[2], examples)
    add = parser.add_argument
    add("--rounds", type=natural, default=ALL_COMBINATIONS,
        help=f"number of rounds (default: {ALL_COMBINATIONS}, for all combinations)")  # fmt: skip
    add("--minutes", type=not_negative, default=0.0,
        help="add rounds until this many minutes have passed (default: 0)")  # fmt: skip
    add("--build", choices=builds.CHOICES,
        help="build of the servers (default: compiled, if it is current)")  # fmt: skip
    add("--kill", action="store_true", help=f"kill a member once in {KILL_EVERY} rounds")


def run(options: argparse.Namespace) -> int:
    build = builds.choose(options.build)
    if build is None:
        return USAGE_ERROR
    return experiment.status(experiment.run_all([partial(_run_soak, options, build)], options))


def _run_soak(options: argparse.Namespace, build: str, directory: Path) -> Result:
    directory.mkdir()
    result = Result(f"{build} build", "untidy clients")
    with ProcessCluster(MEMBERS, directory, config=CONFIG, build=build) as cluster:
        soak = Soak(Servers(cluster, build), options)
        try:
            soak.run()
        except (Violation, TimeoutError, ConnectionError) as error:
            result.add_check("rounds", [str(error)])
        logs = CheckResult.of(partial(check_logs, sorted(directory.glob("*.log"))))
        result.findings["logs"] = logs.verdict, logs.text
        result.figures |= soak.outcomes
    if result.verdict is not Verdict.PASSED:
        rounds, kill = max(options.rounds, soak.rounds), " --kill" if options.kill else ""
        flags = f"--build {build} --seed {options.seed} --rounds {rounds}{kill}"
        print(f"again: {PROGRAM} soak {flags}", flush=True)
    return result
