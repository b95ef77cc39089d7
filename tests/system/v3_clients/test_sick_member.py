"""Real clients of both APIs leave a sick member, as docs/guarantees.md promises.

All clients start at the member that then gets the fault. They must see a change that is made at
another member. The times are recorded, not asserted, since the machine may be busy.
"""

import re
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from jepsen_like.cluster import etcd35, probes, strace
from jepsen_like.cluster.config import ClusterConfig, DiskMode, NetworkMode
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import Proxy, call, free_ports, wait_until
from jepsen_like.cluster.process_cluster import ProcessCluster
from tests.system.integration.patroni import TTL_S, until
from tests.system.v3_clients.support import gateway, installed, put, require_patroni

CONFIG = ClusterConfig(NetworkMode.NAMESPACES, DiskMode.SMALL)
MISSING = probes.missing(*CONFIG.needs(), "strace") or etcd35.missing()
pytestmark = [
    pytest.mark.v3clients,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(MISSING), reason=MISSING),
]

HAPROXY = Path("/usr/sbin/haproxy")
PAGE = Path(__file__).parents[3] / "docs/server.md"
# These environments have the newest Patroni and that of Debian 12.
PATRONIS = {"new": "python", "old": "old-patroni"}
ROLES = ("primary", "replica", "proxy", "observer", "haproxy")  # the last three are primaries too
KEY = "/service/new-replica/config"
HOLDER = f"/v2/keys/_locks/job/{1:020}"
RECEIVER_STATUS = "SELECT status FROM pg_stat_wal_receiver"
OLD, NEW = "old-value", "new-value"
LIBRARY = f"""
import contextlib, sys, time, kvraft
mode, *urls = sys.argv[1:]
with kvraft.SyncClient(urls) as client:
    first = client.get("{KEY}")
    print(first.value)
    if mode == "watch":
        for event in client.watch("{KEY}", after_index=first.etcd_index):
            print(event.node.value)
    if mode == "lock":
        with client.lock("job"):
            print(client.get("{KEY}", quorum=True).value)
    while True:
        with contextlib.suppress(kvraft.ClientError):
            if mode == "write":
                print(client.refresh("{KEY}", ttl=3600).value)
            else:
                print(client.get("{KEY}", quorum=mode == "quorum").value)
        time.sleep(1)
"""


class Stage:
    """Three members, of which `sick` gets the fault, and their clients."""

    def __init__(self, exits, directory, *flags, at_leader=False):
        self.exits = exits
        self.cluster = exits.enter_context(ProcessCluster(3, directory, flags, CONFIG))
        self.cluster.start(range(3))
        self.cluster.wait_ready()
        leader = wait_until("a leader", lambda: [m for m in self.cluster.members if m.is_leader()])
        self.number = (self.cluster.members.index(leader[0]) + (not at_leader)) % 3
        members = [self.cluster.member((self.number + n) % 3) for n in range(3)]
        self.sick, *self.healthy = members
        self.urls = [member.client_url for member in members]
        self.clients = {}
        for member in members:
            wait_until("the member list is complete", member.knows_addresses)
        exits.callback(lambda: [print(one.log_tail()) for one in (*members, *self.cluster.daemons)])

    @contextmanager
    def only_sick_member_is_reachable(self):
        def change_rules(action):
            for member in self.healthy:
                rule = f"INPUT -p tcp --dport {member.ports[0]} -j REJECT --reject-with tcp-reset"
                subprocess.run([*member.prefix, "iptables", action, *rule.split()], check=True)

        change_rules("-I")
        yield
        change_rules("-D")

    def start(self, name, *command):
        log = self.cluster.directory / f"{name}.out"
        self.cluster.daemons.append(Daemon("client", name, list(map(str, command)), log))
        self.cluster.daemons[-1].start()
        self.clients[name] = log

    def start_proxy(self, mode):
        cluster = self.cluster
        flags = "--enable-v3", f"--proxy={mode}"
        proxy = Proxy(cluster.directory, cluster.initial_cluster(), *flags, name=mode)
        proxy.start()
        self.exits.callback(proxy.kill)
        until("the proxy uses the sick member", lambda: proxy.endpoints()[0] == self.urls[0])
        return proxy.client_url

    def start_haproxy(self):
        """Use the manual's settings, which leave the open connections of a failed server alone."""
        if not HAPROXY.exists():
            pytest.skip("haproxy is not installed")
        address = f"127.0.0.1:{free_ports(1)[0]}"
        (settings,) = re.findall(r"```text\n(listen kvraft.*?)```", PAGE.read_text(), re.DOTALL)
        for number, url in enumerate(self.urls, 1):
            settings = settings.replace(f"10.0.0.{number}:2379", hosts(url))
        file = self.cluster.directory / "haproxy.cfg"
        # The first server that is up gets all connections, so clients begin at the sick member.
        file.write_text(settings.replace("bind :2379", f"bind {address}") + "  balance first\n")
        self.start("haproxy", HAPROXY, "-db", "-n", 200, "-f", file)
        log = self.clients.pop("haproxy")
        until("HAProxy has checked all members", lambda: log.read_text().count(" is DOWN") >= 2)
        url = f"http://{address}"
        until("HAProxy forwards", lambda: call(url, "GET", "/version").status == 200)
        return url

    def set_value(self, value):
        member, document = self.healthy[0], f'{{"value": "{value}"}}'
        for key in (f"/service/{age}-{role}/config" for age in PATRONIS for role in ROLES):
            put(member, key, document)
            write = partial(member.call, "PUT", f"/v2/keys{key}", {"value": document})
            wait_until("a v2 write", lambda write=write: write().status < 300)

    def wait_for_value(self, value):
        """Return the seconds until each client has printed the value."""
        began_s, seen = time.monotonic(), {}
        while waiting := self.clients.keys() - seen.keys():
            elapsed_s = round(time.monotonic() - began_s)
            assert elapsed_s < 75, f"{sorted(waiting)} never saw {value}"
            seen |= {name: elapsed_s for name in waiting if value in self.clients[name].read_text()}
            time.sleep(0.2)
        return seen

    @contextmanager
    def full_disk(self):
        self.cluster.disks.fill(self.number)
        # The writes use up the space that the log has preallocated.
        while "no space left" not in self.sick.log_file.read_text().lower():
            put(self.healthy[0], "ballast", "x" * 100_000)
        yield
        self.cluster.disks.heal()

    def hung_disk(self):
        return strace.delayed_syncs(self.sick.pid, strace.HUNG_S)

    @contextmanager
    def partition(self):
        links = [(self.number, other) for other in range(3) if other != self.number]
        self.cluster.network.cut_all([*links, *(link[::-1] for link in links)])
        yield
        self.cluster.network.heal()


@pytest.fixture
def new_stage(tmp_path):
    with ExitStack() as exits:
        yield partial(Stage, exits, tmp_path, "--enable-v3")


def hosts(*urls):
    return ",".join(url.removeprefix("http://") for url in urls)


def etcdctl(*urls):
    return etcd35.BIN / "etcdctl", f"--endpoints={hosts(*urls)}"


def start_clients(stage):
    fronts = {"proxy": [stage.start_proxy("on")], "observer": [stage.start_proxy("observe")]}
    fronts["haproxy"] = [haproxy := stage.start_haproxy()]
    script = Path(__file__).with_name("patroni_loop.py")
    for age, section, role in product(PATRONIS, ("etcd", "etcd3"), ROLES):
        python = installed(f"{PATRONIS[age]}/bin/python", "pip")
        arguments = section, f"{age}-{role}", hosts(*fronts.get(role, stage.urls))
        stage.start(f"Patroni {age} {section} {role}", python, "-u", script, *arguments)
        # Starting all at once would starve the members of CPU.
        if role == ROLES[-1]:
            stage.wait_for_value(OLD)
    stage.start("Client write haproxy", sys.executable, "-uc", LIBRARY, "write", haproxy)
    for mode in ("get", "quorum", "watch", "lock"):
        stage.start(f"Client {mode}", sys.executable, "-uc", LIBRARY, mode, *stage.urls)
    for name, urls in {"direct": stage.urls, **fronts}.items():
        # etcdctl exits if its member has no leader, so a script must run it again.
        again = "sh", "-c", 'while :; do setpriv --pdeathsig KILL "$@"; sleep 1; done', "-"
        stage.start(f"etcdctl watch {name}", *again, *etcdctl(*urls), "watch", "--rev=1", KEY)

    directory = stage.cluster.directory
    rendered = directory / "rendered"
    for name, text in {
        "templates/value": f'{{{{getv "{KEY}"}}}}',
        "conf.d/value.toml": f'[template]\nsrc="value"\ndest="{rendered}"\nkeys=["{KEY}"]',
        "rendered": "",
    }.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    confd = Path(sys.executable).with_name("kvraft-confd"), "-watch", f"-confdir={directory}"
    stage.start("confd", *confd, *(f"-node={url}" for url in stage.urls))
    stage.clients["confd"] = rendered


@pytest.mark.parametrize("at_leader", [False, True], ids=["follower", "leader"])
@pytest.mark.parametrize("fault", [Stage.full_disk, Stage.hung_disk, Stage.partition])
def test_all_clients_leave_a_sick_member_which_then_recovers(
    new_stage, fault, at_leader, record_property
):
    flags = [] if fault is Stage.full_disk else ["--member-max-behind=3"]
    stage = new_stage(*flags, at_leader=at_leader)
    stage.set_value(OLD)
    assert stage.sick.call("PUT", HOLDER, {"value": "held"}).status == 201
    with stage.only_sick_member_is_reachable():
        start_clients(stage)
        stage.wait_for_value(OLD)
    log = stage.cluster.directory / "haproxy.out"
    until("HAProxy has all members", lambda: log.read_text().count(" is UP") >= 2)

    with fault(stage):
        stage.set_value(NEW)
        assert stage.healthy[0].call("DELETE", HOLDER).status == 200
        seconds = stage.wait_for_value(NEW)
        record_property("seconds", seconds)
        print("seconds until the change was seen:", seconds)
        # etcd's client sends its writes to all endpoints in turn, also to the sick one.
        for _ in range(10):
            subprocess.run([*etcdctl(*stage.urls), "put", "k", "v"], check=True)
        assert stage.sick.call("GET", "/health").status == 503
    for name, log in stage.clients.items():
        assert "replica" in name or "CYCLE FAILED" not in log.read_text(), name

    until("the member has recovered", lambda: stage.sick.call("GET", "/health").status == 200)
    assert NEW in stage.sick.call("GET", f"/v2/keys{KEY}").body["node"]["value"]
    assert gateway(stage.sick, "kv/range", key=b"k", serializable=True)["kvs"]
    stage.cluster.check_alive()


@pytest.mark.postgresql
@pytest.mark.parametrize("section", ["etcd", "etcd3"])
@pytest.mark.parametrize("age", PATRONIS)
def test_full_disk_demotes_no_primary_and_prevents_no_failover(new_stage, database, age, section):
    require_patroni()
    patroni = installed(f"{PATRONIS[age]}/bin/patroni", "pip")
    stage = new_stage("--reported-version=3.6")
    one, two = (database(name, {section: {"hosts": hosts(*stage.urls)}}) for name in ("pg1", "pg2"))
    with stage.only_sick_member_is_reachable():
        one.start(patroni)
        until("pg1 is the primary", one.leads)
        two.start(patroni)
        until("pg2 replicates", lambda: two.sql(RECEIVER_STATUS) == "streaming")

    with stage.full_disk():
        stage.healthy[0].call("PUT", "/v2/keys/timer", {"ttl": str(TTL_S + 5)})
        timer = partial(stage.healthy[0].call, "GET", "/v2/keys/timer")
        until("an unrenewed leader key would have expired", lambda: timer().status == 404)
        assert one.leads()
        assert "demot" not in one.log.read_text().lower()
        one.kill()
        until("pg2 is promoted", two.leads)
