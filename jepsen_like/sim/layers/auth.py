"""Checks that no request acts without its permission, whatever state a server is in.

Three members and two observers run with their real ports. A long log precedes auth, and one member
may miss it. Then the power fails repeatedly, a member loses its disk, and refills are interrupted.
Meanwhile clients with no, a wrong and the right password use every server. Others hold
watches while auth is enabled, and while their access is withdrawn.
"""

import asyncio
import re
from base64 import b64encode
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.sim.layers.hosts import HOST, Network, simulated, slow_disk
from jepsen_like.sim.layers.run import LayerRun, wait_until_valid
from kvraft.client.client import Client
from kvraft.core.replica.replica import Replica
from kvraft.core.storage.memory import MemoryFiles
from kvraft.embedded import startup
from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect_streams
from kvraft.server.bootstrap import addresses, replica_builder
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.certificates import Certificates
from kvraft.server.observer.server import ObserverServer
from kvraft.server.proxy.main import MemberUrls
from kvraft.server.running_member import RunningMember, member_config

MEMBERS: Final = ("m1", "m2", "m3")
OBSERVERS: Final = ("o1", "o2")
PEER_URLS: Final = {name: (f"http://{name}:2380",) for name in MEMBERS}
POWER_FAILURES: Final = 2
# With these values, a refill takes dozens of appends, and one to three seconds.
OLD_WRITES: Final = 60
OLD_VALUE: Final = "x" * 500
APPEND_BYTES: Final = 1000
BYTES_PER_S: Final = (10_000, 30_000)
LOG_JOB_S: Final = 0.005
SNAPSHOT_JOB_S: Final = 0.3  # so that requests arrive while a snapshot is loaded
REQUEST_GAP_S: Final = 0.15  # the mean, at each server
REQUEST_S: Final = 12  # a client waits or watches for this long
RECOVERY_S: Final = 60

PASSWORD: Final = "right"
# The first key is written at the start of the log, and the last one just before auth is enabled.
FIRST: Final = "/secret/first"
LAST: Final = "/secret/last"
QUEUE: Final = "/secret/queue"
READS: Final = (
    f"GET {FIRST}",
    f"GET {LAST}",
    f"GET {LAST}?quorum=true",
    f"GET {FIRST}?wait=true",
    f"GET {FIRST}?wait=true&waitIndex=1",
    "GET /secret?wait=true&recursive=true&stream=true",
    "GET /secret?wait=true&recursive=true&stream=true&waitIndex=1",
)
WRITES: Final = (f"PUT {FIRST}", f"DELETE {LAST}", f"POST {QUEUE}")
SHARED: Final = "/shared"
SHARED_WATCH: Final = f"GET {SHARED}?wait=true&recursive=true&stream=true"
WITHDRAWALS: Final = ("guest", "role", "permission", "password", "user")
_VALUE: Final = re.compile(r'"value":"((?:secret|intruder)[^"]*)"')


class Host:
    """A member or an observer, across its restarts."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.url = f"http://{name}:2379"
        self.files = MemoryFiles()
        self.server: RunningMember | ObserverServer | None = None
        self.joins = False  # as with `--initial-cluster-state existing`

    @property
    def replica(self) -> Replica | None:
        if isinstance(self.server, ObserverServer):
            return self.server.state.replica
        return None if self.server is None else self.server.replica

    def has_applied(self, index: int) -> bool:
        return self.replica is not None and self.replica.applied_index >= index


class AuthSim:
    """The servers and clients of one run."""

    def __init__(self, run: LayerRun) -> None:
        self.run, self.rng = run, run.rng
        self.network = Network(self.rng.uniform(*BYTES_PER_S))
        self.members = [Host(name) for name in MEMBERS]
        self.observers = [Host(name) for name in OBSERVERS]
        self.hosts = self.members + self.observers
        # One member misses this part of the log before the first power failure.
        self.misses = self.rng.choice(("everything", "auth", "nothing"))
        has_snapshots = self.rng.random() < (0.7 if self.misses == "auth" else 0.25)
        self.snapshot_count = 20 if has_snapshots else 10_000
        self.auth_index = 0  # the entry that has protected the keys
        self.calls: list[str] = []
        self.is_acknowledged: dict[str, bool] = {}  # by the value of a write with the password
        self.violation = ""  # the first one
        self.tasks: list[asyncio.Task[object]] = []

    def fail(self, text: str) -> None:
        self.run.log(text)
        self.violation = self.violation or text

    # --- servers -------------------------------------------------------------------------

    async def start(self, host: Host) -> None:
        token = HOST.set(host.name)
        await (self._start_member if host in self.members else self._start_observer)(host)
        HOST.reset(token)
        self.run.log(f"{host.name} starts")

    def _settings(self, host: Host, *flags: str) -> server_settings.ServerSettings:
        common = f"--name={host.name}", "--listen-client-urls=http://0.0.0.0:2379", "--ui=off"
        parsed = server_settings.parse([*common, *flags], {})
        assert isinstance(parsed, server_settings.ServerSettings), parsed
        return parsed._replace(listen_client_urls=(host.url,))

    def _on_fatal(self, host: Host, error: BaseException) -> None:
        self.fail(f"{host.name} has stopped: {error!r}")

    async def _start_member(self, host: Host) -> None:
        # With auth, only a configured peer port feeds observers.
        peer_port = "--listen-peer-urls=http://0.0.0.0:2380"
        settings = self._settings(host, f"--advertise-client-urls={host.url}", peer_port)
        config = member_config(settings, Certificates(settings))
        replica = config.replica._replace(
            snapshot_count=self.snapshot_count, snapshot_keep_entries=5
        )
        config = config._replace(
            replica=replica,
            make_queue=partial(slow_disk, SNAPSHOT_JOB_S),
            make_log_queue=partial(slow_disk, LOG_JOB_S),
        )
        # This skips the query of the peers, which rejects a wiped member only if they respond.
        initial = startup.bootstrap_data(PEER_URLS, "token", host.name)
        if host.joins:
            members = replica_builder.new_cluster(PEER_URLS, "token", host.name).members
            initial = startup.join_data(initial.identity, members)
        opened = startup.open_storage(host.files, "/data", initial, startup.MEMORY_SEGMENT_BYTES)
        groups = map(addresses.ListenGroup, (PEER_URLS[host.name], (host.url,)))
        peers, clients = await addresses.bind_all(*groups)
        on_fatal = partial(self._on_fatal, host)
        host.server = server = RunningMember(
            config, opened, peers, clients, on_fatal=on_fatal, on_removed=lambda: None
        )
        # As if v3 calls were running, which delay the loading of a snapshot with little memory.
        server.replica.snapshots.count_v3_calls = lambda: self.rng.random() < 0.9
        await server.start()
        server.campaign()

    async def _start_observer(self, host: Host) -> None:
        peer_urls = tuple(url for urls in PEER_URLS.values() for url in urls)
        urls = MemberUrls(peer_urls=peer_urls, client_urls=tuple(m.url for m in self.members))
        settings, on_fatal = self._settings(host, "--proxy=observe"), partial(self._on_fatal, host)
        server = ObserverServer(settings, (), on_fatal, members=lambda: urls)
        await server.start()
        host.server = server

    async def kill(self, *hosts: Host) -> None:
        servers = [host.server for host in hosts if host.server is not None]
        for host in hosts:
            if host.server is not None:
                self.run.log(f"{host.name} is killed")
                self.network.isolate(host.name, from_clients=True)
                host.server.abort()
                host.server = None
        for server in servers:
            await server.stop()
        self.network.isolated -= {host.name for host in hosts}

    # --- clients -------------------------------------------------------------------------

    async def send(
        self, host: Host, request: str, password: str, value: str = "", user: str = "root"
    ) -> str:
        """Return all that arrives of the response in time."""
        method, path = request.split()
        body = f"value={value}" if method in ("PUT", "POST") else ""
        lines = [f"{method} /v2/keys{path} HTTP/1.1", f"Host: {host.name}:2379"]
        if password:
            lines.append(
                f"Authorization: Basic {b64encode(f'{user}:{password}'.encode()).decode()}"
            )
        if body:
            lines.append("Content-Type: application/x-www-form-urlencoded")
            lines.append(f"Content-Length: {len(body)}")
        response = ""
        with suppress(OSError):
            reader, writer = await connect_streams(server_address(host.url), REQUEST_S)
            try:
                writer.write("\r\n".join([*lines, "", body]).encode())
                async with asyncio.timeout(REQUEST_S):
                    while data := await reader.read(1 << 16):
                        response += data.decode()
                        if "Content-Length" in response or response.endswith("\r\n0\r\n\r\n"):
                            break
            finally:
                writer.close()
        self.calls.append(f"{host.name} {request} {password} {response[9:12]}")
        return response

    async def write_with_password(self, host: Host) -> bool:
        value = f"secret-{len(self.is_acknowledged)}"
        self.is_acknowledged[value] = False
        status = (await self.send(host, f"POST {QUEUE}", PASSWORD, value))[9:12]
        if status == "401":
            self.fail(f"{host.name} has rejected the right password")
        self.is_acknowledged[value] = status == "201"
        return status == "201"

    async def request(self, host: Host) -> None:
        """Send a random request, and check its response."""
        password = self.rng.choice(("", "", "wrong", PASSWORD))
        request = self.rng.choice(READS + 2 * WRITES)
        if password == PASSWORD and request in WRITES:
            self.run.is_empty &= not await self.write_with_password(host)
            return
        response = await self.send(host, request, password, "intruder")
        status, values = response[9:12], _VALUE.findall(response)
        who = f"{request} at {host.name} with {f'the {password}' if password else 'no'} password"
        if request in WRITES:
            if status.startswith("2"):
                self.fail(f"{who} has changed a protected key")
        elif values and password != PASSWORD:
            self.fail(f"{who} has received the protected value {values[0]}")
        elif status == "404":
            self.fail(f"{who} has not found an existing key")

    async def watch_through(
        self, root: Client, password: str, withdraw: Callable[[], Awaitable[object]]
    ) -> None:
        """Hold a watch at each server while `withdraw` ends its permission."""
        hosts = [host for host in self.hosts if host.server is not None]
        watches = [
            asyncio.create_task(self.send(host, SHARED_WATCH, password, user="web"))
            for host in hosts
        ]
        self.tasks += watches
        await asyncio.sleep(1)
        await root.set(f"{SHARED}/before", "permitted")
        # An observer that is cut off learns of the withdrawal and of the secret together.
        cut_off = self.rng.choice(self.observers).name
        self.network.isolate(cut_off)
        await withdraw()
        await root.set(f"{SHARED}/after", "withdrawn")
        self.network.isolated.remove(cut_off)
        responses = await asyncio.gather(*watches)
        if not any('"value":"permitted"' in response for response in responses):
            self.fail("no permitted watch has received its event")
        for host, response in zip(hosts, responses, strict=True):
            if '"value":"withdrawn"' in response:
                self.fail(f"a watch at {host.name} has outlived its permission")

    async def withdraw_access(self) -> None:
        kind, urls = self.rng.choice(WITHDRAWALS), [host.url for host in self.members]
        self.run.log(f"a watch loses its {kind}")
        async with Client(urls, username="root", password=PASSWORD, timeout_s=60) as root:
            auth, patterns = root.auth, [f"{SHARED}*"]
            if kind == "guest":
                await auth.grant("guest", read=patterns)
                await self.watch_through(root, "", partial(auth.revoke, "guest", read=patterns))
                return
            await auth.add_role("reader", read=patterns)
            await auth.add_user("web", PASSWORD, ["reader"])
            withdrawals: dict[str, Callable[[], Awaitable[object]]] = {
                "role": partial(auth.remove_role, "reader"),
                "permission": partial(auth.revoke, "reader", read=patterns),
                "password": partial(auth.set_password, "web", "another"),
                "user": partial(auth.remove_user, "web"),
            }
            await self.watch_through(root, PASSWORD, withdrawals[kind])

    async def keep_requesting(self) -> None:
        while True:
            await self.run.pause(REQUEST_GAP_S / len(self.hosts))
            host = self.rng.choice(self.hosts)
            if host.server is not None:
                self.tasks.append(asyncio.create_task(self.request(host)))

    # --- the run -------------------------------------------------------------------------

    async def set_up(self, absent: Host) -> None:
        """Write a long log and enable auth, while `absent` may be down."""
        misses = self.misses
        absent.joins = misses == "everything" and self.rng.random() < 0.3
        for host in self.members:
            if host is not absent or misses != "everything":
                await self.start(host)
        present = [host for host in self.members if host is not absent]
        urls = [host.url for host in present]
        async with Client(urls, username="root", password=PASSWORD, timeout_s=60) as client:
            await client.set(FIRST, "secret-first")
            for number in range(OLD_WRITES):
                if misses == "auth" and number == OLD_WRITES // 2:
                    await self.kill(absent)
                    await asyncio.sleep(5)  # for an election
                await client.set("/old", OLD_VALUE)
            await client.set(LAST, "secret-last")
            await client.auth.add_user("root", PASSWORD)
            await self.watch_through(client, "", client.auth.enable)
        self.auth_index = max(host.replica.applied_index for host in present if host.replica)
        await wait_until_valid(RECOVERY_S, self.unavailable)

    async def unavailable(self) -> list[str]:
        return [
            f"{host.name} does not serve the client with the password"
            for host in self.hosts
            if host.server is not None
            and not (await self.write_with_password(host) and host.has_applied(self.auth_index))
        ]

    async def power_failure(self, victim: Host) -> None:
        """Restart the servers one by one. `victim` loses its disk, unless it is behind anyway."""
        rng, is_behind = self.rng, victim.server is None
        await self.kill(*self.members, *rng.sample(self.observers, rng.randint(1, 2)))
        if not is_behind:
            self.run.log(f"{victim.name} loses its disk")
            victim.files, victim.joins = MemoryFiles(), False
        order = rng.sample(self.hosts, len(self.hosts))
        if rng.random() < 0.7:
            order.sort(key=lambda host: host is not victim)
        interruption = asyncio.create_task(self.interrupt_refill(victim))
        self.tasks.append(interruption)
        for host in order:
            if host.server is None:
                await self.start(host)
            await asyncio.sleep(rng.choice((0, 1, 4, 4)) * rng.uniform(0.7, 1.3))
        await interruption
        await wait_until_valid(RECOVERY_S, self.unavailable)

    async def interrupt_refill(self, victim: Host) -> None:
        index = self.rng.randrange(self.auth_index)
        for _ in range(RECOVERY_S * 20):
            if victim.has_applied(index):
                break
            await asyncio.sleep(0.05)
        others = [host for host in self.members if host is not victim]
        fault = self.rng.choice(("none", "partition", "partition of the others", "restart"))
        if fault == "restart":
            await self.kill(victim)
            await self.start(victim)
        elif fault != "none":
            for host in [victim] if fault == "partition" else others:
                self.run.log(f"{host.name} is isolated")
                self.network.isolate(host.name)
            await asyncio.sleep(self.rng.uniform(1, 6))
            self.run.log("the network is healed")
            self.network.isolated -= set(MEMBERS)

    async def check_final_state(self) -> None:
        # The clients keep writing, and the read may miss a write that is acknowledged during it.
        written = self.is_acknowledged | {"secret-first": True, "secret-last": True}
        async with Client([self.members[0].url], username="root", password=PASSWORD) as client:
            tree = await client.get("/secret", recursive=True, quorum=True)
        counts = Counter(node.value for node in tree.node.walk())
        if counts["intruder"]:
            self.fail("a request without the password has changed a protected key")
        for value, is_acknowledged in written.items():
            if not is_acknowledged <= counts[value] <= 1:
                self.fail(f"the value {value} is stored {counts[value]} times")

    async def scenario(self) -> None:
        victim = self.rng.choice(self.members)
        await self.set_up(victim)
        self.tasks.append(asyncio.create_task(self.keep_requesting()))
        for _ in range(POWER_FAILURES):
            await self.power_failure(victim)
            victim = self.rng.choice(self.members)
        await self.withdraw_access()
        await self.check_final_state()


async def execute(run: LayerRun) -> list[str]:
    sim = AuthSim(run)
    is_memory_low = run.rng.random() < 0.7
    patches: dict[str, object] = {
        "kvraft.core.raft.limits.MAX_APPEND_BYTES": APPEND_BYTES,
        "kvraft.server.feed.feeds.MAX_APPEND_BYTES": APPEND_BYTES,
        "kvraft.server.runtime.snapshot_loader.SnapshotLoader.must_free_store": (
            lambda _: is_memory_low
        ),
    }
    with simulated(sim.network, run.seed, patches):
        scenario = asyncio.create_task(sim.scenario())
        while not (scenario.done() or sim.violation):
            await asyncio.wait([scenario], timeout=1)
        scenario.cancel()
        # This ends the open watches, whose events are checked then.
        await sim.kill(*sim.hosts)
        await asyncio.sleep(1)
        for task in sim.tasks:
            task.cancel()
        await asyncio.wait([scenario, *sim.tasks])
    if sim.violation:
        raise Violation(sim.violation)
    for task in (scenario, *sim.tasks):
        if not task.cancelled():
            task.result()
    return sim.calls
