"""Patroni keeps its leader in kvraft: docs/patroni.md, with real databases.

PostgreSQL refuses to run as root: then all of this runs as the user that its package has made.
"""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import re
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from jepsen_like.cluster.members import (
    ETCD,
    LOCALHOST,
    Cluster,
    free_ports,
    release_ports,
    wait_until,
)
from tests.system.integration.conftest import StartCluster

pytestmark = [
    pytest.mark.patroni,
    pytest.mark.postgresql,
    pytest.mark.slow,
    pytest.mark.timeout(600),
]

TTL_S: Final = 20  # the least that Patroni takes
TIMEOUT_S: Final = 120.0  # for databases that are copied on a busy machine
STORES: Final = ("etcd", "etcd3", "raft")
PAGE: Final = Path(__file__).parents[3] / "docs/patroni.md"
Store = dict[str, dict[str, Any]]
"""The section of the settings that leads to a store."""


class Database:
    """A PostgreSQL with the Patroni that looks after it, set up as the manual says."""

    def __init__(self, name: str, directory: Path, ports: list[int], store: Store) -> None:
        self.name = name
        self.api, self.address = (f"{LOCALHOST}:{port}" for port in ports)
        self.programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self.file = directory / f"{name}.yml"
        self.log = directory / f"{name}.log"
        self.log.touch()
        self.process: subprocess.Popen[bytes] | None = None
        (shown,) = re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
        self.settings = yaml.safe_load(shown.replace("10.0.0.0/24", "127.0.0.1/32"))
        self.password = self.settings["postgresql"]["authentication"]["superuser"]["password"]
        self.settings |= {
            "name": name,
            "restapi": dict.fromkeys(("listen", "connect_address"), self.api),
            "bootstrap": {"dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 5}},
        }
        self.settings["postgresql"] |= {
            **dict.fromkeys(("listen", "connect_address"), self.address),
            "data_dir": str(directory / name),
            "bin_dir": str(self.programs),
            "pgpass": str(directory / f"{name}.pass"),
            "parameters": {"unix_socket_directories": str(directory)},
        }
        self.use(store)

    def use(self, store: Store) -> None:
        """Have another store at the next start."""
        kept = {name: self.settings[name] for name in self.settings if name not in STORES}
        self.settings = kept | store
        self.file.write_text(json.dumps(self.settings))  # which is YAML

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                ["patroni", str(self.file)],
                stdout=log,
                stderr=log,
                start_new_session=True,
                cwd=self.file.parent,
                **as_owner(),
            )

    def move(self, store: Store) -> None:
        """Restart Patroni with another store; while it is paused, PostgreSQL goes on."""
        assert self.process is not None
        self.process.terminate()
        self.process.wait(TIMEOUT_S)
        self.use(store)
        self.start()

    def kill(self) -> None:
        """Both, from one moment to the next; PostgreSQL has a session of its own."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None
        pid_file = self.file.parent / self.name / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(pid_file.read_text().split()[0]), signal.SIGKILL)

    def state(self) -> dict[str, Any]:
        """Its state in the words of Patroni; empty while it does not answer."""
        try:
            with urllib.request.urlopen(f"http://{self.api}/patroni", timeout=5) as response:
                found: dict[str, Any] = json.load(response)
        except urllib.error.HTTPError as error:  # 503: it is not running yet
            found = json.load(error)
        except OSError:
            return {}
        return found

    def leads(self) -> bool:
        """It also holds the leader's key."""
        try:
            with urllib.request.urlopen(f"http://{self.api}/leader", timeout=5):
                return True
        except OSError:
            return False

    def follows(self) -> bool:
        return self.state().get("replication_state") == "streaming"

    def sql(self, statement: str) -> str:
        where = f"postgresql://postgres:{self.password}@{self.address}/postgres"
        done = subprocess.run(
            [self.programs / "psql", "-Atqc", statement, where],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return done.stdout.strip() or done.stderr


def as_owner() -> dict[str, Any]:
    if os.geteuid():
        return {}
    owner = pwd.getpwnam("postgres")
    return {"user": owner.pw_uid, "group": owner.pw_gid, "extra_groups": []}


MakeDatabase = Callable[[str, Store], Database]


@pytest.fixture
def database() -> Iterator[MakeDatabase]:
    """Makes databases, given a name and a store."""
    directory = Path(tempfile.mkdtemp(prefix="kvraft-patroni-"))  # not below those of root
    if not os.geteuid():
        shutil.chown(directory, "postgres")
    made: list[Database] = []
    ports = free_ports(4)

    def make(name: str, store: Store) -> Database:
        made.append(Database(name, directory, [ports.pop(), ports.pop()], store))
        return made[-1]

    taken = [*ports]
    yield make
    for one in made:
        if one.process is not None:
            one.kill()
        print(f"--- {one.name}", *one.log.read_text().splitlines()[-25:], sep="\n")
    shutil.rmtree(directory)
    release_ports(taken)


def until(what: str, holds: Callable[[], object]) -> float:
    """Wait for it; how long that took."""
    began = time.monotonic()
    wait_until(what, holds, TIMEOUT_S, poll_s=0.2)  # Patroni has few threads to answer with
    return time.monotonic() - began


def store_of(cluster: Cluster) -> Store:
    hosts = ",".join(f"{LOCALHOST}:{member.ports[0]}" for member in cluster.members)
    return {"etcd": {"hosts": hosts}}


def test_databases_change_their_leader_only_when_they_lose_it(
    start_cluster: StartCluster,
    database: MakeDatabase,
    record_property: Callable[[str, object], None],
) -> None:
    cluster = start_cluster(3)
    one, two = (database(name, store_of(cluster)) for name in ("pg1", "pg2"))
    one.start()
    record_property("bootstrap, s", round(until("the first one leads", one.leads), 1))
    one.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
    two.start()
    record_property("replica, s", round(until("the second one follows", two.follows), 1))
    until("it has the row", lambda: two.sql("SELECT n FROM t") == "1")

    patronictl(one, "switchover", "demo", "--candidate", "pg2", "--force")
    until("they have changed places", lambda: two.leads() and one.follows())
    two.sql("INSERT INTO t VALUES (2)")
    until("it has both rows", lambda: one.sql("SELECT sum(n) FROM t") == "3")

    two.kill()
    record_property("failover, s", round(until("the other one leads", one.leads), 1))
    assert one.sql("SELECT sum(n) FROM t") == "3"
    two.start()
    until("the one that was killed follows", two.follows)

    before = one.state()
    lost = cluster.leader()
    lost.kill()
    via = cluster.leader()
    key = "/v2/keys/service/demo/leader"
    index = via.call("GET", key).body["node"]["modifiedIndex"]

    def renewed_since() -> bool:
        return bool(via.call("GET", key).body["node"]["modifiedIndex"] > index)

    record_property("lock renewed after, s", round(until("it renews its lock", renewed_since), 1))
    after = one.state()
    assert after["role"] == "primary"
    for same in ("timeline", "postmaster_start_time"):
        assert after[same] == before[same]
    assert "demot" not in one.log.read_text().rpartition("promoted self to leader")[2]

    via.kill()
    insert = partial(one.sql, "INSERT INTO t VALUES (3)")
    until("without a majority it refuses writes", lambda: "read-only" in insert())
    lost.start()
    until("with one again there is a leader", lambda: one.leads() or two.leads())


def patronictl(database: Database, *words: str) -> bool:
    """Returns whether it was done."""
    command = ["patronictl", "-c", str(database.file), *words]
    return subprocess.run(command, check=False, timeout=TIMEOUT_S).returncode == 0


@pytest.mark.parametrize("old", ["raft", pytest.param("etcd", marks=pytest.mark.realetcd)])
def test_patroni_moves_here_while_the_databases_run(
    old: str, start_cluster: StartCluster, database: MakeDatabase, tmp_path: Path
) -> None:
    new = store_of(start_cluster(1))
    with Cluster(ETCD, 1, tmp_path) as etcd:
        if old == "etcd":
            stores = [store_of(etcd.start())] * 2
        else:
            places = [f"{LOCALHOST}:{port}" for port in free_ports(2)]
            stores = [
                {"raft": {"data_dir": ".", "self_addr": own, "partner_addrs": [other]}}
                for own, other in (places, places[::-1])
            ]
        one, two = (database(f"pg{n}", store) for n, store in enumerate(stores, 1))
        one.start()
        two.start()
        until("one of them leads", lambda: one.leads() or two.leads())
        leader, follower = (one, two) if one.leads() else (two, one)
        until("the other one follows", follower.follows)
        leader.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        before = leader.state()
        assert patronictl(leader, "pause", "demo", "--wait")
        leader.move(new)
        until("it leads there", leader.leads)
        follower.move(new)
        until("the other one follows", follower.follows)
        # The leader writes the settings, the pause among them, some time after it leads.
        until("the pause ends", lambda: patronictl(leader, "resume", "demo", "--wait"))
    until("it has the row", lambda: follower.sql("SELECT n FROM t") == "1")
    after = leader.state()
    for same in ("role", "timeline", "postmaster_start_time"):
        assert after[same] == before[same]


def test_the_section_for_etcd_3_cannot_work(
    start_cluster: StartCluster, database: MakeDatabase
) -> None:
    wrong = database("pg1", {"etcd3": store_of(start_cluster(1))["etcd"]})
    wrong.start()
    message = "Detected Etcd version 2.3.8 is lower than 3.0.4"
    until("it says why", lambda: message in wrong.log.read_text())
