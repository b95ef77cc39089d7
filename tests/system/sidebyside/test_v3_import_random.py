"""Random v3 histories, with many failing requests, move from etcd to kvraft and back."""

import contextlib
import itertools
import random
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, call, wait_until
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.snapshot import hash_keys
from kvraft.tools.admin import etcd_import
from tests.support.admin import contents, restore_cluster
from tests.system.conformance.replay_v3 import KVRAFT_V3
from tests.system.sidebyside.gateway import EVERYTHING, Gateway, b64, has_own_cluster_version
from tests.system.sidebyside.gateway import run as run_program
from tests.tools.admin.conftest import run  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.timeout(600)

KEYS = [b"a", b"a/1", b"a/2", b"b", b"b/\xff\0", b"c", b"d"]
USERS, ROLES = ["ann", "bob", "eve"], ["red", "green", "blue"]
PASSWORDS = ["one", "two"]
MISSING_LEASE = 999_999
MAX_THREADS = 4
# With more permissions in a role, the result of a repeated grant depends on Go's unstable sort.
# The log does not show it, so the import reports such a grant instead.
STABLY_SORTED = 12
ALARM = {"memberID": 7, "alarm": "NOSPACE"}
ETCD_34 = ETCD, "etcdctl", "etcdctl"
ETCD_35 = etcd35.COMMAND, etcd35.BIN / "etcdctl", etcd35.BIN / "etcdutl"
# The long interval keeps the database far behind the log.
FLAGS = "--backend-batch-interval", "1h", "--bcrypt-cost", "4"


class Clients:
    """Sends requests as any user, and logs in when that is needed."""

    def __init__(self, member):
        self.member = member
        self.gateways = {}

    def log_in(self, name):
        gateway = Gateway(self.member)
        for password in PASSWORDS:
            if response := attempt(gateway, "auth/authenticate", name=name, password=password):
                gateway.headers = {"Authorization": response["token"]}
                return gateway, password
        return gateway, None

    def __call__(self, caller, path, **request):
        if caller not in self.gateways:
            self.gateways[caller], _ = self.log_in(caller)
        return attempt(self.gateways[caller], path, **request)


def attempt(gateway, path, **request):
    """Return the response, or None if the request is rejected."""
    try:
        return gateway(path, **request)
    except HTTPError as error:
        error.close()
        return None


class History:
    def __init__(self, member, seed, first_lease):
        self.rng, self.send = random.Random(seed), Clients(member)
        self.lease = first_lease

    def interval(self):
        start, end = sorted(self.rng.sample(KEYS, 2))
        return {"key": b64(start), "range_end": b64(self.rng.choice([b"", b"", end, b"\0"]))}

    def put(self, key, is_plain=False):
        rng = self.rng
        put = {"key": b64(key), "value": b64(rng.randbytes(rng.choice([0, 5, 5, 5000])))}
        options = [{"lease": each} for each in (self.lease, self.lease - 1, MISSING_LEASE)]
        options += [{"prev_kv": True}, {"ignore_lease": True}, {"ignore_value": True, "value": ""}]
        return put if is_plain or rng.random() < 0.4 else put | rng.choice(options)

    def txn(self, keys, is_root):
        """Only root nests and uses leases: the patch releases of etcd authorize these unequally."""
        rng = self.rng

        def operation(key):
            choices = [
                {"request_put": self.put(key, not is_root)},
                {"request_put": self.put(key, not is_root)},
                {"request_delete_range": {"key": b64(key)}},
                {"request_range": {"key": b64(key), "revision": rng.choice([0, 0, 2, 10**6])}},
            ]
            is_nested = is_root and rng.random() < 0.3
            return {"request_txn": self.txn([key], True)} if is_nested else rng.choice(choices)

        compare = self.interval() | {"target": "VERSION", "result": "LESS", "version": 3}
        success, failure = ([operation(key) for key in keys] for _ in range(2))
        return {"compare": [compare], "success": success, "failure": failure}

    def change_auth(self, caller):
        rng = self.rng
        user, role, password = rng.choice(USERS), rng.choice(ROLES), rng.choice(PASSWORDS)
        options = {"no_password": rng.random() < 0.2}
        permission = self.interval() | {"permType": rng.choice(["READ", "WRITE", "READWRITE"])}
        changes = {
            "user/add": (4, {"name": user, "password": password, "options": options}),
            "user/delete": (1, {"name": user}),
            "user/changepw": (2, {"name": user, "password": password}),
            "user/get": (1, {"name": user}),
            "user/grant": (6, {"user": user, "role": role}),
            "user/revoke": (1, {"name": user, "role": role}),
            "role/add": (4, {"name": role}),
            "role/delete": (1, {"role": role}),
            "role/get": (1, {"role": role}),
            "role/grant": (10, {"name": role, "perm": permission}),
            "role/revoke": (4, {"role": role, **self.interval()}),
            "enable": (3, {}),
            "disable": (1, {}),
        }
        (path,) = rng.choices(list(changes), [weight for weight, _ in changes.values()])
        if path == "role/grant":
            found = self.send("root", "auth/role/get", role=role)
            if found is None or len(found.get("perm", [])) > STABLY_SORTED - MAX_THREADS:
                return
        if self.send(caller, f"auth/{path}", **changes[path][1]) is None or "able" in path:
            self.send.gateways.clear()
        self.send.gateways.pop(user, None)

    def step(self):
        rng, send = self.rng, self.send
        caller = rng.choice(["root", "root", "root", "", *USERS])
        kinds = {"put": 8, "txn": 6, "delete": 1, "grant": 2, "revoke": 1, "auth": 6}
        (kind,) = rng.choices(list(kinds), kinds.values())
        if kind == "put":
            send(caller, "kv/put", **self.put(rng.choice(KEYS)))
        elif kind == "txn":
            send(caller, "kv/txn", **self.txn(rng.sample(KEYS, 2), caller == "root"))
        elif kind == "delete":
            send(caller, "kv/deleterange", **self.interval(), prev_kv=rng.random() < 0.5)
        elif kind == "grant":
            self.lease += 1
            send(caller, "lease/grant", ID=self.lease, TTL=rng.randrange(5000, 9000))
        elif kind == "revoke":
            send(caller, "lease/revoke", ID=self.lease - rng.randrange(3))
        else:
            self.change_auth(rng.choice(["root", "root", caller]))

    def run(self, steps):
        for _ in range(steps):
            self.step()


def write_history(member, seed, steps, threads):
    """Return the compacted revision. Concurrent requests may have an outdated auth revision."""
    v3 = Gateway(member)
    v3("auth/user/add", name="root", password="one")
    v3("auth/role/add", name="root")
    v3("auth/user/grant", user="root", role="root")
    histories = [History(member, seed + number, 10_000 * number + 10) for number in range(threads)]
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda history: history.run(steps), histories))
    v3, _ = Clients(member).log_in("root")
    v3("kv/put", key=b64(b"deleted"))
    v3("kv/deleterange", key=b64(b"deleted"))
    v3("kv/put", key=b64(b"compacted"))  # older releases lose a deletion at the compacted revision
    compacted = v3.revision
    v3("kv/compaction", revision=compacted, physical=True)
    histories[0].send.gateways.clear()
    histories[0].run(steps)
    Clients(member)("root", "auth/enable")
    v3, _ = Clients(member).log_in("root")
    v3("maintenance/alarm", action="ACTIVATE", **ALARM)
    assert attempt(v3, "kv/put", key=b64(b"no space")) is None
    v3("kv/txn", success=[{"request_txn": {"success": [{"request_put": {"key": b64(b"in")}}]}}])
    v3("maintenance/alarm", action="DEACTIVATE", **ALARM)
    v3("auth/user/changepw", name="root", password="two")
    assert Clients(member)("root", "kv/put", key=b64(b"last")) is not None
    return compacted


def state_of(member, compacted):
    clients = Clients(member)
    v3, _ = clients.log_in("root")
    revision = v3.current_revision()
    assert attempt(v3, "kv/range", **EVERYTHING, revision=compacted - 1) is None
    past = range(compacted, revision, 1 + (revision - compacted) // 20)
    leases = [v3("lease/timetolive", **each, keys=True) for each in v3("lease/leases")["leases"]]
    users = v3("auth/user/list")["users"]
    roles = set(v3("auth/role/list")["roles"]) - {"root"}  # some releases invent its permissions
    logins = {user: clients.log_in(user) for user in users}
    return {
        "revision": revision,
        "reads": [v3("kv/range", **EVERYTHING, revision=at) for at in (*past, 0)],
        "events": v3.events(compacted, revision),
        "leases": {it["ID"]: (it["grantedTTL"], sorted(it.get("keys", []))) for it in leases},
        "users": {user: v3("auth/user/get", name=user) for user in users},
        "roles": {
            role: sorted(
                sorted(it.items()) for it in v3("auth/role/get", role=role).get("perm", [])
            )
            for role in roles
        },
        "passwords": {user: password for user, (_, password) in logins.items()},
        "readable": {
            user: [attempt(gateway, "kv/range", key=b64(key)) for key in KEYS]
            for user, (gateway, _) in logins.items()
        },
        "v2": member.call("GET", "/v2/keys/k").body.get("node"),
    }


def comparable(imported):
    v3 = imported.store.v3
    roles = {name: sorted(role.permissions) for name, role in v3.auth.roles.items()}
    users = {name: (user.roles, bool(user.password_hash)) for name, user in v3.auth.users.items()}
    keys = v3.keyspace.revision, finish(hash_keys(v3.keyspace, v3.keyspace.revision))
    return keys, v3.leases.by_id, v3.alarms, v3.auth.is_enabled, v3.auth.revision, users, roles


def read(directory):
    return etcd_import.read(str(directory), None, lambda text: None, False, "left")


@pytest.mark.parametrize(
    ("programs", "steps", "threads"),
    [
        pytest.param(
            *(ETCD_34, 60, 1),
            id="small",
            marks=[
                pytest.mark.etcdctl,
                pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed"),
            ],
        ),
        pytest.param(ETCD_34, 400, MAX_THREADS, id="3.4", marks=pytest.mark.realetcd),
        pytest.param(ETCD_35, 400, MAX_THREADS, id="3.5", marks=pytest.mark.etcd35),
    ],
)
def test_random_history_survives_the_move_to_kvraft_and_back(
    run, seed, tmp_path_factory, programs, steps, threads
):
    command, etcdctl, etcdutl = programs
    files = tmp_path_factory.mktemp("files")

    def save(member, name):
        login = "--endpoints", member.client_url, "--user", "root:two"
        run_program(etcdctl, *login, "--command-timeout=90s", "snapshot", "save", files / name)
        return files / name

    with Cluster((*command, *FLAGS), 1, tmp_path_factory.mktemp("etcd")) as old:
        (member,) = old.start().members
        wait_until("the cluster version is set", lambda: has_own_cluster_version(member))
        member.call("PUT", "/v2/keys/k", {"value": "v2"})
        compacted = write_history(member, seed, steps, threads)
        expected = state_of(member, compacted)
        crashed = shutil.copytree(member.data_dir, files / "crashed")
        snapshot = etcd_import.read_file(str(save(member, "etcd.db")), lambda text: None)

    with Cluster((*KVRAFT_V3, "--enable-v2"), 1, tmp_path_factory.mktemp("kvraft")) as new:
        before = contents(crashed)
        restore_cluster(run, crashed, new)
        assert contents(crashed) == before
        (member,) = new.start().members
        assert state_of(member, compacted) == expected
        way_back = save(member, "kvraft.db")

    # Without the database, each request of the history is replayed.
    assert comparable(read(crashed)) == comparable(snapshot)
    (crashed / "member/snap/db").unlink()
    assert comparable(read(crashed)) == comparable(snapshot)

    with Cluster(command, 1, tmp_path_factory.mktemp("back")) as back:
        (member,) = back.members
        run_program(
            *(etcdutl, "snapshot", "restore", way_back, "--data-dir", member.data_dir),
            *("--name", member.name, "--initial-cluster", member.initial_cluster),
            *("--initial-advertise-peer-urls", member.peer_url),
        )
        back.start()
        assert state_of(member, compacted) == expected | {"v2": None}


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(ETCD, id="3.4", marks=pytest.mark.realetcd),
        pytest.param(etcd35.COMMAND, id="3.5", marks=pytest.mark.etcd35),
    ],
)
def test_no_acknowledged_v3_write_is_lost_when_etcd_is_killed_under_load(
    run, tmp_path_factory, command
):
    acknowledged = {}

    def load(number, url):
        with contextlib.suppress(OSError):
            for count in itertools.count():
                put = {"key": b64(b"%d/%d" % (number, count)), "value": b64(bytes(500))}
                response = call(url, "POST", "/v3/kv/put", document=put)
                if response.status == 200:
                    acknowledged[put["key"]] = response.body["header"]["revision"]

    def last_entry(member):
        shown = run("verify", member.data_dir)
        assert shown.code == 0, shown.err
        return [*map(int, re.search(r"last entry +term (\d+), index (\d+)", shown.out).groups())]

    with (
        ThreadPoolExecutor(9) as pool,
        Cluster((*command, "--snapshot-count", "500"), 3, tmp_path_factory.mktemp("etcd")) as old,
    ):
        urls = [member.client_url for member in old.start().members] * 3
        loads = pool.map(load, itertools.count(), urls)
        wait_until("etcd has taken writes", lambda: len(acknowledged) > 1500, 300)
        # In another process, since the clients' threads would starve it.
        running = run_program(*KVRAFT, "verify", old.members[0].data_dir)
        keys, revision = map(int, re.search(r"v3 keys +(\d+), revision (\d+)", running).groups())
        assert keys == revision - 1
        for member in old.members:
            member.process.kill()
        list(loads)
    with Cluster(KVRAFT_V3, 3, tmp_path_factory.mktemp("kvraft")) as new:
        restore_cluster(run, max(old.members, key=last_entry).data_dir, new)
        for member in new.start().members:
            keys = Gateway(member)("kv/range", **EVERYTHING, keys_only=True)["kvs"]
            assert acknowledged.items() <= {it["key"]: it["mod_revision"] for it in keys}.items()
