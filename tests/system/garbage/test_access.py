"""Every route rejects an anonymous caller and a user of another prefix, unless it is listed here.

The routes come from the servers' own tables. If a new route validates a request before it
authorizes it, add a valid request to `workloads.py`.
"""

import contextlib
from base64 import b64encode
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
        PUT:/config/local/log *:/v2/config/local/proxy
        /v2/auth/enable /v2/machines /v2/members /v2/members/
        /v2/stats/leader /v2/stats/observers /v2/stats/self /v2/stats/store
    """,
    "v3": "Authenticate AuthStatus Check Downgrade",
}
OPEN_TO_ANY_USER = {"http": "", "v3": "Alarm LeaseGrant MemberList Status ui/leases ui/locks"}

GATEWAYS = [prefix.decode() for prefix in (*V3_PREFIXES, V3_READ_ONLY_PREFIX)]
WEB_UI_GATEWAY = V3_READ_ONLY_PREFIX.decode()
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

    def __init__(self, root, user_authorization):
        super().__init__(root.client)
        self.credentials = root.credentials
        self.callers = {"anonymous": (), "user": (("authorization", user_authorization),)}
        # By caller and route: whether each request was denied.
        self.denials = {caller: defaultdict(list) for caller in self.callers}

    def fetch_as(self, caller, request):
        headers = tuple(each for each in request.headers if each not in self.credentials)
        return self.client.fetch(request._replace(headers=headers + self.callers[caller]))

    def assert_only_listed_routes_are_open(self, api):
        anonymous, user = (
            {route for route, denials in routes.items() if not (denials and all(denials))}
            for routes in self.denials.values()
        )
        assert anonymous == set(OPEN_TO_EVERYBODY[api].split())
        assert user - anonymous == set(OPEN_TO_ANY_USER[api].split())


# --- v2 and the web UI -----------------------------------------------------------------------


class HttpAudit(Audit):
    def __init__(self, root, routes):
        # The permission for `/top` does not include its subtree.
        patterns = dict.fromkeys(("read", "write"), ("/app", "/app/*", "/top"))
        root.http("PUT", "/v2/auth/roles/app", {"role": "app", "permissions": {"kv": patterns}})
        root.http("PUT", "/v2/auth/users/app", {"user": "app", "password": "p", "roles": ["app"]})
        super().__init__(root, "Basic " + b64encode(b"app:p").decode())
        self.routes = routes

    def send(self, request):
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
        audit.probe(Request("DELETE", "/v2/keys/top?recursive=true", protocol=audit.protocol))
        for path in audit.routes:
            for method in ("GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"):
                audit.probe(Request(method, path, b"", JSON, audit.protocol))
    audit.assert_only_listed_routes_are_open("http")


# --- v3 --------------------------------------------------------------------------------------


class V3Audit(Audit):
    """The user may read and write `app/`, and only write the keys from there up to `b`."""

    def __init__(self, root):
        root.query("RoleAdd", messages.RoleAddRequest("app"))
        for each in ((mvcc.READWRITE, b"app/", b"app0"), (mvcc.WRITE, b"app0", b"b")):
            root.query("RoleGrantPermission", messages.GrantRequest("app", mvcc.Permission(*each)))
        root.query("UserAdd", messages.UserAddRequest("app", "p"))
        root.query("UserGrantRole", messages.GrantRoleRequest("app", "app"))
        login = root.query("Authenticate", messages.AuthenticateRequest("app", "p"))
        super().__init__(root, login["token"])

    def call(self, name, message=workloads.EMPTY):
        self.probe(name, self.spellings(name, message))
        return super().call(name, message)

    def spellings(self, name, message):
        """Return a call over gRPC, and at each of its paths in the gateway."""
        gateway, paths = self.v3_request(name, message, HTTP1), V3_ROUTES[name].paths.split()
        aliases = [gateway._replace(target=prefix + path) for prefix in GATEWAYS for path in paths]
        return [self.v3_request(name, message, GRPC), *aliases]

    def probe(self, name, requests):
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
