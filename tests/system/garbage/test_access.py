"""Every route rejects an anonymous caller and a user of another prefix, unless it is listed here.

A third caller may read all keys but write none. No request of these callers may change a key.

The routes come from the servers' own tables. If a new route validates a request before it
authorizes it, add a valid request to `workloads.py`.
"""

import contextlib
import json
from base64 import b64decode, b64encode
from collections import defaultdict

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.server.http.response import V3_PREFIXES, V3_READ_ONLY_PREFIX
from kvraft.server.v3 import messages, snapshot
from tests.system.garbage import workloads
from tests.system.garbage.client import GRPC, HTTP1, HTTP2, Request
from tests.system.garbage.servers import PATIENT, STEADY, Cluster, route_of
from tests.system.garbage.workloads import JSON, V3_ROUTES, WEB_UI_METHODS, Session

# A path alone stands for GET and HEAD, and `*` for all methods.
OPEN_TO_EVERYBODY = {
    "http": """
        *:/ /ui/ /ui/cluster /ui/login
        /version /health *:/metrics /livez /livez/serializable_read
        /readyz *:/readyz/ /readyz/data_corruption /readyz/linearizable_read /readyz/non_learner
        /readyz/serializable_read /readyz/writable
        /debug/vars *:/debug/pprof *:/debug/pprof/cmdline *:/debug/pprof/gc *:/debug/pprof/goroutine
        *:/debug/pprof/heap *:/debug/pprof/tasks *:/debug/pprof/threadcreate
        *:/v2/config/local/proxy
        /v2/auth/enable /v2/machines /v2/members /v2/members/
        /v2/stats/leader /v2/stats/observers /v2/stats/self /v2/stats/store
    """,
    "v3": "Authenticate AuthStatus Check Downgrade MemberList",
}
OPEN_TO_ANY_USER = {"http": "", "v3": "Alarm LeaseGrant Status ui/leases ui/locks"}
OPEN_TO_READERS = {
    "http": "/ui/names/ /v2/keys /v2/keys/",
    "v3": "Leader LeaseLeases LeaseTimeToLive Observe Range Txn Watch ui/names ui/revisions",
}

GATEWAYS = [prefix.decode() for prefix in (*V3_PREFIXES, V3_READ_ONLY_PREFIX)]
WEB_UI_GATEWAY = V3_READ_ONLY_PREFIX.decode()
# The server creates and deletes these keys of `use_v3_leases` in the background.
ABANDONED_WAITERS = b"lock/2", b"election/2"
V3_DENIALS = (
    errors.USER_EMPTY.message,
    errors.PERMISSION_DENIED.message,
    # These two apply to root as well.
    "this proxy is read-only",
    snapshot._OBSERVER,
)


@pytest.fixture
def cluster(tmp_path):
    with contextlib.closing(Cluster(tmp_path, has_tls=False)) as cluster:
        yield cluster


@pytest.fixture(params=["member", "observer"])
def client(request, cluster):
    (member,) = cluster.start_members(1, STEADY)
    observer = cluster.start_proxy("observe", PATIENT)
    return (member if request.param == "member" else observer).client


class Audit(Session):
    """Sends each of root's requests as the other callers first, while the request is valid."""

    def __init__(self, root, user_authorization, reader_authorization):
        super().__init__(root.client)
        self.credentials = root.credentials
        self.callers = {
            "anonymous": (),
            "user": (("authorization", user_authorization),),
            "reader": (("authorization", reader_authorization),),
        }
        # By caller and route: whether each request was denied.
        self.denials = {caller: defaultdict(list) for caller in self.callers}

    def fetch_as(self, caller, request):
        headers = tuple(each for each in request.headers if each not in self.credentials)
        return self.client.fetch(request._replace(headers=headers + self.callers[caller]))

    @contextlib.contextmanager
    def unchanged_keys(self, route):
        before = self.read_state()
        yield
        assert self.read_state() == before, f"{route} changed a key"

    def assert_only_listed_routes_are_open(self, api):
        anonymous, user, reader = (
            {route for route, denials in routes.items() if not (denials and all(denials))}
            for routes in self.denials.values()
        )
        assert anonymous == set(OPEN_TO_EVERYBODY[api].split())
        assert user - anonymous == set(OPEN_TO_ANY_USER[api].split())
        assert reader - user == set(OPEN_TO_READERS[api].split())


# --- v2 and the web UI -----------------------------------------------------------------------


def add_v2_user(root, name, patterns):
    """Create a user with a role of its own, and return its Authorization header."""
    role = {"role": name, "permissions": {"kv": patterns}}
    assert root.http("PUT", f"/v2/auth/roles/{name}", role).is_success
    user = {"user": name, "password": "p", "roles": [name]}
    assert root.http("PUT", f"/v2/auth/users/{name}", user).is_success
    return "Basic " + b64encode(f"{name}:p".encode()).decode()


class HttpAudit(Audit):
    def __init__(self, root, routes):
        # The permission for `/top` does not include its subtree.
        patterns = dict.fromkeys(("read", "write"), ("/app", "/app/*", "/top"))
        user = add_v2_user(root, "app", patterns)
        super().__init__(root, user, add_v2_user(root, "reader", {"read": ["*"]}))
        self.routes = routes

    def read_state(self):
        """Return the store's counters of writes. Unlike the index, they ignore expired keys."""
        # The quorum read makes an observer catch up.
        catch_up = Request("GET", "/v2/keys/top?quorum=true", b"", self.credentials)
        assert self.client.fetch(catch_up).is_success
        stats = json.loads(self.client.fetch(Request("GET", "/v2/stats/store")).body)
        writes = "sets create update delete compareAndSwap compareAndDelete".split()
        return {write: stats[f"{write}Success"] for write in writes}

    def send(self, request):
        with self.unchanged_keys(request.target):
            self.probe(request)
        return super().send(request)

    def probe(self, request):
        path = route_of(request, self.routes)
        if path in (*GATEWAYS, WEB_UI_GATEWAY + "ui/"):
            return
        route = path if request.method in ("GET", "HEAD") else f"{request.method}:{path}"
        if f"*:{path}" in OPEN_TO_EVERYBODY["http"].split():
            route = f"*:{path}"
        for caller, denials in self.denials.items():
            status = self.fetch_as(caller, request).status
            if status != 405:
                # An invalid request proves nothing, so its route needs another request.
                denials[route] += [] if status == 400 else [status == 401]


def test_http_routes_deny_by_default(cluster, client):
    root = Session(client)
    workloads.fill_v2(client)
    workloads.enable_v2_auth(root)
    assert root.http("PUT", "/v2/keys/top/below/key").is_success
    audit = HttpAudit(root, cluster.routes())
    for target in ("/v2/keys/top", "/v2/keys/top?quorum=true"):
        assert audit.fetch_as("user", Request("GET", target)).is_success
    for audit.protocol in (HTTP1, HTTP2):
        workloads.use_v2_keys(audit)
        workloads.use_v2_administration(audit)
        for query in ("", "&quorum=true", "&wait=true&waitIndex=1"):
            audit.http("GET", f"/v2/keys/top?recursive=true{query}")
        audit.http("GET", "/ui/names/top/")
        with audit.unchanged_keys("a recursive DELETE"):
            audit.probe(Request("DELETE", "/v2/keys/top?recursive=true", protocol=audit.protocol))
        for path in audit.routes:
            with audit.unchanged_keys(path):
                for method in ("GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"):
                    audit.probe(Request(method, path, b"", JSON, audit.protocol))
    audit.assert_only_listed_routes_are_open("http")


# --- v3 --------------------------------------------------------------------------------------


def add_v3_user(root, name, *permissions):
    """Create a user with a role of its own, and return its token."""
    root.query("RoleAdd", messages.RoleAddRequest(name))
    for each in permissions:
        root.query("RoleGrantPermission", messages.GrantRequest(name, mvcc.Permission(*each)))
    root.query("UserAdd", messages.UserAddRequest(name, "p"))
    root.query("UserGrantRole", messages.GrantRoleRequest(name, name))
    return root.query("Authenticate", messages.AuthenticateRequest(name, "p"))["token"]


class V3Audit(Audit):
    """The user may read and write `app/`, and only write the keys from there up to `b`."""

    def __init__(self, root):
        permissions = (mvcc.READWRITE, b"app/", b"app0"), (mvcc.WRITE, b"app0", b"b")
        user = add_v3_user(root, "app", *permissions)
        super().__init__(root, user, add_v3_user(root, "reader", (mvcc.READ, b"\0", b"\0")))

    def read_state(self):
        """Return all keys with their revisions and leases."""
        records = self.query("Range", mvcc.RangeRequest(b"\0", b"\0", keys_only=True))["kvs"]
        return [each for each in records if b64decode(each["key"]) not in ABANDONED_WAITERS]

    def call(self, name, message=workloads.EMPTY):
        self.probe(name, self.spellings(name, message))
        return super().call(name, message)

    def spellings(self, name, message):
        """Return a call over gRPC, and at each of its paths in the gateway."""
        gateway, paths = self.v3_request(name, message, HTTP1), V3_ROUTES[name].paths.split()
        aliases = [gateway._replace(target=prefix + path) for prefix in GATEWAYS for path in paths]
        return [self.v3_request(name, message, GRPC), *aliases]

    def probe(self, name, requests):
        with self.unchanged_keys(name):
            for caller, denials in self.denials.items():
                denials[name] += [self.is_denied(caller, request) for request in requests]

    def is_denied(self, caller, request):
        response = self.fetch_as(caller, request)
        text = response.grpc_message + response.body.decode("latin-1")
        return any(denial in text for denial in V3_DENIALS)


@pytest.fixture
def v3_audit(client):
    root = Session(client)
    root.query("Put", mvcc.PutRequest(b"data/key"))
    workloads.enable_v3_auth(root)
    return V3Audit(root)


def test_v3_methods_deny_by_default(v3_audit):
    audit = v3_audit
    audit.call("Range", mvcc.RangeRequest(b"data/key"))
    workloads.use_v3_keys(audit)
    for write in (
        mvcc.RequestOp(request_put=mvcc.PutRequest(b"data/other")),
        mvcc.RequestOp(request_delete_range=mvcc.DeleteRangeRequest(b"data/key")),
    ):
        audit.probe("Txn", audit.spellings("Txn", mvcc.TxnRequest([], [write])))
    workloads.use_v3_leases(audit)
    workloads.use_v3_administration(audit)
    for name, route in V3_ROUTES.items():
        if name not in audit.denials["user"]:
            audit.probe(name, audit.spellings(name, route.request()))
    for name in map(bytes.decode, WEB_UI_METHODS):
        audit.probe(name, [Request("POST", WEB_UI_GATEWAY + name, b"{}")])
    audit.assert_only_listed_routes_are_open("v3")

    # A user may only list the alarms.
    for action in (mvcc.ALARM_ACTIVATE, mvcc.ALARM_DEACTIVATE):
        for request in audit.spellings("Alarm", mvcc.AlarmRequest(action, 1, mvcc.NOSPACE)):
            assert audit.is_denied("user", request), request


def calls_with_ranges(read_end, write_end):
    read = mvcc.RangeRequest(b"app/", read_end)
    yield "Range", read
    yield "Range", read._replace(serializable=True, count_only=True)
    yield "Watch", mvcc.WatchRequest(mvcc.WatchCreateRequest(b"app/", read_end))
    # A Txn that writes is authorized when it is applied, and any other where it is received.
    for writes in ([], [mvcc.RequestOp(request_put=mvcc.PutRequest(b"app/key"))]):
        yield "Txn", mvcc.TxnRequest([mvcc.Compare(key=b"app/", range_end=read_end)], writes)
        yield "Txn", mvcc.TxnRequest([], writes, [mvcc.RequestOp(read)])
    for end, prev_kv in ((write_end, False), (read_end, True)):
        delete = mvcc.DeleteRangeRequest(b"app/", end, prev_kv)
        yield "DeleteRange", delete
        yield "Txn", mvcc.TxnRequest([], [mvcc.RequestOp(request_delete_range=delete)])


def test_a_range_that_only_begins_in_the_users_prefix_is_denied(v3_audit):
    audit, allowed = v3_audit, list(calls_with_ranges(b"app0", b"b"))
    have_range = {name for name, route in V3_ROUTES.items() if "range_end" in route.request._fields}
    assert have_range - dict(allowed).keys() == {"RoleRevokePermission"}  # it needs root
    for name, message in allowed:
        assert not audit.is_denied("user", audit.v3_request(name, message, GRPC)), message
    for ends in ((b"app0\0", b"b\0"), (b"\0", b"\0")):
        for name, message in calls_with_ranges(*ends):
            for request in audit.spellings(name, message):
                assert audit.is_denied("user", request), (request.target, message)

    # The web UI's ranges are prefixes, so here the user may read only the first key of one.
    audit.query("RoleGrantPermission", messages.GrantRequest("app", mvcc.Permission(key=b"data/")))
    for prefix, is_denied in ((b"app/", False), (b"data/", True)):
        body = b'{"prefix":"%b"}' % b64encode(prefix)
        request = Request("POST", WEB_UI_GATEWAY + "ui/names", body)
        assert audit.is_denied("user", request) == is_denied
