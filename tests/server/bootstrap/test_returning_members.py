"""A member that has run, and returns without its data, never starts under its old ID."""

import asyncio
import shutil
from contextlib import AsyncExitStack, suppress

import pytest
import pytest_asyncio

import kvraft
from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap import admission, limits, rendezvous
from kvraft.server.bootstrap.process_kind import RECEIPT_FILE, SEED_FILE
from kvraft.server.lifecycle import start_member
from tests.server.bootstrap.helpers import parsed, shown
from tests.server.discovery.world import World
from tests.support.loops import TIMEOUT_S, until

pytestmark = [pytest.mark.asyncio, pytest.mark.ci, pytest.mark.unix]

KNOWN = "has already been bootstrapped"
REGISTERED = "has previously registered"
WAITS = "not bootstrapping: a is a member of cluster"
KINDS = ("server", "node", "node without client_url")
TIMING = {"heartbeat_interval": 20, "election_timeout": 500}


class Pair:
    """The member `b`, and its peer `a`, which has no quorum without it."""

    def __init__(self, directory, token, running):
        self.directory, self.token, self.running = directory, token, running
        self.ports = free_ports(4)
        self.a_peer, self.a_client, self.b_peer, self.b_client = (
            f"http://127.0.0.1:{port}" for port in self.ports
        )
        self.data = directory / "b"
        self.mount("root disk")

    def mount(self, disk):
        """Make the data directory's path lead elsewhere, as a mount does, but without root."""
        (self.directory / disk).mkdir(exist_ok=True)
        self.data.unlink(missing_ok=True)
        self.data.symlink_to(disk)

    def options(self, method):
        static = {"initial_cluster": f"a={self.a_peer},b={self.b_peer}"}
        by_method = {
            "static": static,
            "token": {"discovery": self.token},
            "existing": static | {"initial_cluster_state": "existing"},
            "join": static | {"join": self.a_client},
        }
        return by_method[method] | TIMING

    async def start_node(self, data, **options):
        node = kvraft.Node(data, **options)
        self.running.push_async_callback(node.kill)
        await node.start()
        return node

    async def start_a(self, method):
        options = TIMING if method == "existing" else self.options(method)
        urls = {"peer_url": self.a_peer, "client_url": self.a_client}
        return await self.start_node(self.directory / "a", name="a", **urls, **options)

    async def start_b(self, method, kind):
        options = self.options(method) | {"name": "b"}
        options |= {"listen_peer_urls": self.b_peer, "initial_advertise_peer_urls": self.b_peer}
        if kind in ("server", "node"):
            options |= {"listen_client_urls": self.b_client, "advertise_client_urls": self.b_client}
        if kind != "server":
            await self.start_node(None if kind == "in memory" else self.data, **options)
            return
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        settings = parsed(f"--data-dir={self.data}", *flags)
        server = await start_member(
            settings, pytest.fail, on_removed=pytest.fail, owns_process=False
        )
        self.running.push_async_callback(server.stop)

    async def run_once(self, method, kind, while_waiting=lambda: None):
        """Form the cluster, and stop it once the disk of `a` shows that `b` has run."""
        if method == "existing":
            a = await self.start_a(method)
            await a.wait_ready(TIMEOUT_S)
            await until(lambda: a.running_member.member.cluster_version)
            async with a.client() as client:
                await client.add_member([self.b_peer])
        starting = asyncio.create_task(self.start_b(method, kind))
        if name := {"token": RECEIPT_FILE, "join": SEED_FILE}.get(method):
            await until((self.data / name).exists)
        while_waiting()
        if method != "existing":
            a = await self.start_a(method)
        await starting
        await until(lambda: has_records_of_both(a))
        # A write saves the commit index of the entries before it.
        while True:
            with suppress(kvraft.DidNotHappen, kvraft.OutcomeUnknown):
                await a.set("/key", "value")
                break
        await self.running.aclose()

    async def restart_a(self, method):
        """Start `a` again, so that only its log can know `b`."""
        a = await self.start_a(method)
        await until(lambda: has_records_of_both(a))


def has_records_of_both(node):
    records = node.running_member.replica.store.records()
    return sum(name.endswith(b"/attributes") for name in records) == 2


@pytest_asyncio.fixture
async def pair(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "BOOTSTRAP_PROBE_S", TIMEOUT_S)
    monkeypatch.setattr(admission, "WITHDRAWAL_TIMEOUT_S", 0)
    monkeypatch.setattr(rendezvous, "QUIET_S", 0)
    monkeypatch.setattr(rendezvous, "POLL_PAUSE_S", 0.02)
    async with World() as world, AsyncExitStack() as running:
        made = Pair(tmp_path, world.url + await world.new(2), running)
        yield made
    release_ports(made.ports)


async def outcome_of(start, caplog):
    """Return the error of a start, or the log if it waits; "started" otherwise."""
    caplog.clear()
    starting = asyncio.create_task(start)
    await until(lambda: starting.done() or WAITS in caplog.text)
    starting.cancel()
    try:
        await starting
    except asyncio.CancelledError:
        return caplog.text
    except StartRefused as error:
        return shown(error)[0]
    except kvraft.StartFailed as error:
        return str(error)
    return "started"


@pytest.mark.parametrize("loss", ["wiped", "late mount"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("method", "expected"),
    [("static", KNOWN), ("token", REGISTERED), ("existing", KNOWN), ("join", WAITS)],
)
async def test_member_without_its_data_stays_out(pair, caplog, method, expected, kind, loss):
    if loss == "wiped":
        await pair.run_once(method, kind)
        shutil.rmtree(pair.data / "member")
    else:
        await pair.run_once(method, kind, lambda: pair.mount("data disk"))
        pair.mount("root disk")
    # A receipt or seed would admit the member while its peers are down.
    assert list(pair.data.iterdir()) == []
    await pair.restart_a(method)
    assert expected in await outcome_of(pair.start_b(method, kind), caplog)
    assert not (pair.data / "member").exists()
    if loss == "late mount":
        pair.mount("data disk")
        assert await outcome_of(pair.start_b(method, kind), caplog) == "started"


@pytest.mark.parametrize(("method", "expected"), [("token", KNOWN), ("join", WAITS)])
async def test_copy_of_a_receipt_or_seed_admits_no_known_member(pair, caplog, method, expected):
    kind = "node without client_url"
    await pair.run_once(method, kind, lambda: shutil.copytree(pair.data, pair.directory / "image"))
    pair.mount("image")
    await pair.restart_a(method)
    assert expected in await outcome_of(pair.start_b(method, kind), caplog)


@pytest.mark.parametrize("kind", KINDS)
async def test_initial_log_beneath_a_mount_admits_no_known_member(pair, caplog, kind):
    await pair.start_b("static", kind)
    await pair.running.aclose()
    pair.mount("data disk")
    await pair.run_once("static", kind)
    await pair.restart_a("static")
    pair.mount("root disk")
    assert KNOWN in await outcome_of(pair.start_b("static", kind), caplog)
    pair.mount("data disk")
    assert await outcome_of(pair.start_b("static", kind), caplog) == "started"


@pytest.mark.parametrize("kind", KINDS)
async def test_member_that_has_only_waited_for_its_peer_restarts(pair, caplog, kind):
    await pair.start_b("static", kind)
    await pair.running.aclose()
    a = await pair.start_a("static")
    assert await outcome_of(pair.start_b("static", kind), caplog) == "started"
    await until(lambda: has_records_of_both(a))


@pytest.mark.parametrize("method", ["static", "existing"])
async def test_node_in_memory_without_a_client_url_may_return(pair, caplog, method):
    await pair.run_once(method, "in memory")
    await pair.restart_a(method)
    assert await outcome_of(pair.start_b(method, "in memory"), caplog) == "started"
