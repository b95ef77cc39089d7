"""Every recipe of the manual, in both clients, on the cluster of the production guide.

Each run must finish, lose no lock, and leave no keys, tasks, threads, connections or memory behind.
This prints the table of recipes and conditions, for 10,000 repeats and 1,000 runs at once:

    SERVICE_SIZE=10000,1000 pytest -s --slow -m slow tests/system/integration/test_service.py

That takes an hour, on an idle machine: only with SERVICE_SIZE do the clients have their default
timeouts.
"""

import asyncio
import gc
import os
import re
import signal
import sys
import threading
import time
import uuid
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

import kvraft
from jepsen_like.cluster import strace
from jepsen_like.cluster.members import raise_file_limit, wait_until
from kvraft.tools.init.main import main as init
from tests.client.conftest import InOrder
from tests.support.kvraftctl import finished
from tests.support.sockets import descriptors
from tests.system.integration import recipes
from tests.system.integration.init_site import running_site

SIZE = os.environ.get("SERVICE_SIZE")
REPEATS, AT_ONCE = map(int, (SIZE or "100,100").split(","))
HOSTS = {"a": "127.0.0.1", "b": "127.0.0.2", "c": "127.0.0.3"}
PREFIXES = ("/app", "/_locks", "/_elections")  # the user can write nowhere else
WORKERS = 16 if SIZE else 4  # that share the repeats
MAX_IDLE_DESCRIPTORS = 8 * WORKERS  # a client's loop, and its idle connections to each member
MAX_NEW_BLOCKS = 5000  # of memory; caches and cancelled timers take up to a few hundred
# While a member hangs. On a busy machine, the healthy ones can also miss a timeout.
RETRIED = (kvraft.OutcomeUnknown, *(() if SIZE else (kvraft.DidNotHappen, kvraft.ReadFailed)))
CELLS = [(recipe.__name__, kind) for recipe in recipes.RECIPES for kind in ("asyncio", "sync")]

pytestmark = [pytest.mark.linux, pytest.mark.timeout(7200 if SIZE else 600)]
slow = partial(pytest.param, marks=pytest.mark.slow)

BLOCKING = {}
_text = re.sub(r"\b(async|await) |\ba(?=next\(|close\()", "", Path(recipes.__file__).read_text())
exec(compile(_text, recipes.__file__, "exec"), BLOCKING)


class Gate:
    """The work of several runs: each waits here until the gate is opened."""

    def __init__(self, runs, *, opens_when_full=False):
        self.full, self.opened = threading.Event(), Future()
        self.opened.set_running_or_notify_cancel()  # a lost lock must not cancel it for all
        self._runs, self._arrived = runs, set()
        self._opens_when_full, self._mutex = opens_when_full, threading.Lock()

    def arrive(self, name):
        with self._mutex:
            self._arrived.add(name)
            if len(self._arrived) >= self._runs and not self.full.is_set():
                self.full.set()
                if self._opens_when_full:
                    self.opened.set_result(None)
        return self.opened


class Service:
    """One client, which runs one recipe under new names."""

    def __init__(self, site, cell, *, ttl=30, retried=(), first=None):
        self.cell, self.problems, self.tag = cell, [], uuid.uuid4().hex[:8]
        self._ttl, self._retried, self._started = ttl, retried, 0
        kind = kvraft.SyncClient if cell[1] == "sync" else kvraft.Client
        self._client = site.client(kind, "web", first)
        self._loop = None if cell[1] == "sync" else asyncio.new_event_loop()

    def run(self, count, workers, gate=None):
        names = [f"{self.tag}-{self._started + number}" for number in range(count)]
        self._started += count
        shares = [names[worker::workers] for worker in range(workers)]
        gate = gate or Gate(1, opens_when_full=True)
        if self._loop is None:
            with ThreadPoolExecutor(workers) as pool:
                list(pool.map(partial(self._thread, gate), shares))
        else:
            tasks = [self._loop.create_task(self._task(gate, share)) for share in shares]
            self._loop.run_until_complete(asyncio.gather(*tasks))

    def _thread(self, gate, names):
        run = partial(BLOCKING["run"], BLOCKING[self.cell[0]], self._client)
        for name in names:
            with self._recording(gate, name):
                run(name, self._ttl, lambda n=name: gate.arrive(n).result(), self._retried)

    async def _task(self, gate, names):
        def work(name):
            return asyncio.wrap_future(gate.arrive(name))

        run = partial(recipes.run, getattr(recipes, self.cell[0]), self._client)
        for name in names:
            with self._recording(gate, name):
                await run(name, self._ttl, partial(work, name), self._retried)

    @contextmanager
    def _recording(self, gate, name):
        try:
            yield
        except Exception as error:
            self.problems.append((type(error).__name__, str(error)))
            gate.arrive(name)  # the others must not wait for this run

    def close(self):
        """Count the tasks first, because closing the client would end them."""
        loop = self._loop or self._client._portal.call(asyncio.get_running_loop)

        def is_idle():
            if self._loop is not None:
                loop.run_until_complete(asyncio.sleep(0))
            return len(asyncio.all_tasks(loop)) <= (self._loop is None)  # the thread's main task

        try:
            # A queue's watch ends once it has seen the last change, so it may first leave a member.
            wait_until("the tasks end", is_idle, 60)
        except TimeoutError:
            self.problems += [("tasks left", repr(task)) for task in asyncio.all_tasks(loop)]
        if self._loop is None:
            self._client.close()
        else:
            loop.run_until_complete(self._client.close())
            loop.run_until_complete(asyncio.sleep(0.01))  # transports close in a later iteration
            loop.close()


class Site:
    """The cluster, and the results of all conditions."""

    def __init__(self, directory, members):
        self.members, self.table = members, defaultdict(dict)
        self._files = directory / "clients/web"

    def client(self, kind, user, first=None, without=None):
        members = sorted(self.members, key=lambda member: member is not first)
        return kind(
            [member.client_url for member in members if member is not without],
            username=user,
            password="secret",
            ca_file=str(self._files / "ca.pem"),
            cert_file=str(self._files / "client.pem"),
            key_file=str(self._files / "client.key"),
            rng=first and InOrder(),
            **({} if SIZE else {"timeout_s": 10 if first else 60, "connect_timeout_s": 30}),
        )

    def set_up_auth(self):
        tls = {"ca": "ca.pem", "cert": "client.pem", "key": "client.key"}
        flags = [f"--{flag}-file={self._files / name}" for flag, name in tls.items()]
        flags += [f"--endpoints={self.members[0].client_url}", "--timeout=60s"]
        grants = [f"-u root:secret auth grant web {prefix}" for prefix in PREFIXES]
        for words in ("auth setup", *grants):
            done = finished(*flags, "--total-timeout=60s", *words.split(), stdin=b"secret\n")
            assert done[0] == 0, done
        for member in self.members:  # the first login at a member hashes the password
            with self.client(kvraft.SyncClient, "web", member) as client:
                wait_until("web logs in", partial(_can_write, client))

    def judge(self, condition, services, hung=None):
        """Add the keys that were left to the problems, fill in the table, and fail on any."""
        keys, problems = [], defaultdict(list)
        with self.client(kvraft.SyncClient, "web", without=hung) as client:
            for prefix in PREFIXES:
                with suppress(kvraft.KeyNotFound):
                    found = client.get(f"{prefix}/", recursive=True, quorum=True)
                    keys += [node.key for node in found.node.walk()]
        for service in services:
            left = [("keys left", key) for key in keys if service.tag in key]
            problems[service.cell] += service.problems + left
        for cell, found in problems.items():
            kinds = [kind for kind, _ in found]
            counts = (f"{kinds.count(kind)} {kind}" for kind in sorted(set(kinds)))
            self.table[cell][condition] = ", ".join(counts) or "ok"
        failed = [f"{cell}: {dict(found)}" for cell, found in problems.items() if found]
        assert not failed, "\n".join(failed)


def _can_write(client):
    with suppress(kvraft.ClientError):
        return client.set("/app/probe", "")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    raise_file_limit()
    place = tmp_path_factory.mktemp("service")
    assert init([str(place / "cluster"), *map("=".join, HOSTS.items()), "--client", "web"]) == 0
    with running_site(place / "cluster", HOSTS, place) as members:
        made = Site(place / "cluster", members)
        made.set_up_auth()
        yield made
    conditions = made.table[CELLS[0]]
    print("\n| recipe | client |", " | ".join(conditions), "|\n" + "|---" * (2 + len(conditions)))
    for cell in CELLS:
        print("|", " | ".join((*cell, *made.table[cell].values())), "|")


@pytest.fixture(autouse=True)
def _patient_release(monkeypatch):
    for module in () if SIZE else ("lock_queue", "claim"):
        monkeypatch.setattr(f"kvraft.client.{module}.RELEASE_TIMEOUT_S", 60)


@contextmanager
def leaving_nothing_open():
    threads, files = len(os.listdir("/proc/self/task")), descriptors()
    yield
    wait_until("threads end", lambda: len(os.listdir("/proc/self/task")) <= threads, 30)
    wait_until("connections are closed", lambda: descriptors() <= files, 30)


def allocated_blocks():
    gc.collect()
    return sys.getallocatedblocks()


# One slow test per cell, because all together outlast `faulthandler_timeout`.
@pytest.mark.parametrize(
    ("repeats", "cells"),
    [(4, CELLS), *(slow(REPEATS, [cell], id="-".join(cell)) for cell in CELLS)],
)
def test_repeated_with_new_names(site, repeats, cells):
    services = []
    for cell in cells:
        with leaving_nothing_open():
            files = descriptors()
            services.append(service := Service(site, cell))
            service.run(WORKERS, WORKERS)
            blocks = allocated_blocks()
            service.run(repeats, WORKERS)
            if (growth := allocated_blocks() - blocks) > MAX_NEW_BLOCKS:
                service.problems.append(("memory grows", f"by {growth} blocks"))
            if (growth := descriptors() - files) > MAX_IDLE_DESCRIPTORS:
                service.problems.append(("connections left", growth))
            service.close()
    site.judge(f"{repeats} repeats", services)


@pytest.mark.parametrize("count", [8, slow(AT_ONCE)])
def test_many_at_once(site, count):
    services = []
    for cell in CELLS:
        with leaving_nothing_open():
            services.append(service := Service(site, cell))
            service.run(count, count, Gate(count, opens_when_full=True))
            service.close()
    site.judge(f"{count} at once", services)


@contextmanager
def sigstop(member):
    member.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        member.process.send_signal(signal.SIGCONT)


def hung_disk(member):
    return strace.delayed_syncs(member.pid, strace.HUNG_S)


@pytest.mark.parametrize("fault", [hung_disk, sigstop])
@pytest.mark.parametrize(
    ("role", "ttl", "step"), [("follower", 20, 3), slow("follower", 30, 1), slow("leader", 30, 1)]
)
def test_one_member_hangs(site, role, ttl, step, fault):
    """All clients prefer that member. Their first request to meet the hang is an acquisition, a
    release or a refresh, depending on whether they start later, finish at once, or outlast a TTL.
    Each of these groups has every `step`-th recipe.
    """
    try:
        with fault(site.members[0]):
            pass
    except OSError as error:
        pytest.skip(f"strace cannot attach: {error}")
    hung = wait_until(
        f"a {role}",
        lambda: [m for m in site.members if _leads(m) == (role == "leader")],
    )[0]
    with leaving_nothing_open(), ThreadPoolExecutor(3 * len(CELLS)) as pool, ExitStack() as stack:
        make = partial(Service, site, ttl=ttl, retried=RETRIED, first=hung)
        brief, lasting, later = (list(map(make, CELLS[n % step :: step])) for n in range(3))
        runs, gates = [], [Gate(len(brief)), Gate(len(lasting))]
        for services, gate in zip((brief, lasting), gates, strict=True):
            stack.callback(lambda gate=gate: gate.opened.done() or gate.opened.set_result(None))
            runs += [pool.submit(service.run, 1, 1, gate) for service in services]
            gate.full.wait()
        stack.enter_context(fault(hung))
        with site.client(kvraft.SyncClient, "web", without=hung) as client:
            for _ in range(2):  # a leader with a hung disk resigns only after a write
                wait_until("the others accept writes", partial(_can_write, client))
        wait_until("another one leads", lambda: any(_leads(m) for m in site.members if m != hung))
        gates[0].opened.set_result(None)
        runs += [pool.submit(service.run, 1, 1) for service in later]
        time.sleep(ttl)  # only refreshes keep a key for this long
        gates[1].opened.set_result(None)
        for run in runs:
            run.result()
        for service in (services := brief + lasting + later):
            service.close()
        site.judge(f"{fault.__name__} of the {role}", services, hung)


def _leads(member):
    return b"\netcd_server_is_leader 1" in member.call("GET", "/metrics").body
