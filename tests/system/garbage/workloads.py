"""Valid requests for the routes on which an empty request fails, or does little."""

import json
from base64 import b64encode

from jepsen_like.cluster.members import free_ports
from kvraft.core.mvcc import messages as mvcc
from kvraft.lib import protobuf, protobuf_json
from kvraft.server.http.response import V3_PREFIXES, V3_READ_ONLY_PREFIX
from kvraft.server.v3 import messages
from kvraft.server.v3.routes import ROUTES
from kvraft.server.webui.v3 import METHODS as WEB_UI_METHODS
from tests.system.garbage.client import GRPC, HTTP1, Request

LARGE = b"x" * 150_000  # is parsed and sent in several slices
FORM = (("content-type", "application/x-www-form-urlencoded"),)
JSON = (("content-type", "application/json"),)
V3_ROUTES = {route.name.partition("/")[2]: route for route in ROUTES}
assert len(V3_ROUTES) == len(ROUTES)
EMPTY = mvcc.EmptyRequest()
ALL_DATA = b"data/", b"data0"


class Session:
    """Sends requests, and records them so that they can be repeated."""

    def __init__(self, client):
        self.client = client
        self.protocol = HTTP1
        self.credentials = ()
        self.sent = {}  # whether each request has ever succeeded
        self.long = set()  # the requests that are large, or whose response is

    def send(self, request):
        response = self.client.fetch(request)
        self.sent[request] = self.sent.get(request) or response.is_success
        if request.is_endless or len(request.body) + len(response.body) >= len(LARGE):
            self.long.add(request)
        return response

    def http(self, method, target, body=b"", headers=FORM, *, is_endless=False):
        if isinstance(body, dict):
            body, headers = json.dumps(body).encode(), JSON
        headers += self.credentials
        return self.send(Request(method, target, body, headers, self.protocol, is_endless))

    def v3_request(self, name, message, protocol):
        """`message` may be encoded already. A method that the gateway lacks uses gRPC."""
        route, is_endless = V3_ROUTES[name], name in ("Watch", "Observe")
        if protocol == GRPC or not route.paths:
            body = message if isinstance(message, bytes) else protobuf.encode(message)
            headers = (("content-type", "application/grpc"), *self.credentials)
            body = len(body).to_bytes(5) + body
            return Request("POST", f"/{route.name}", body, headers, GRPC, is_endless)
        body = message if isinstance(message, bytes) else _to_json(message)
        target = f"/v3/{route.paths.split()[0]}"
        return Request("POST", target, body, JSON + self.credentials, protocol, is_endless)

    def call(self, name, message=EMPTY):
        return self.send(self.v3_request(name, message, self.protocol))

    def query(self, name, message=EMPTY):
        """Return the document of a call that must succeed, and is not recorded."""
        response = self.client.fetch(self.v3_request(name, message, HTTP1))
        assert response.is_success, response
        return json.loads(response.body)


def _to_json(message):
    steps = protobuf_json.encode_in_slices(message)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return b"".join(end.value)


def _unused_url():
    return f"http://127.0.0.1:{free_ports(1)[0]}"


# --- v2 and the web UI -----------------------------------------------------------------------


def fill_v2(client):
    for number in range(8):
        request = Request("PUT", f"/v2/keys/data/{number}/key", b"value=" + LARGE)
        assert client.fetch(request).is_success


def enable_v2_auth(session):
    session.http("PUT", "/v2/auth/users/root", {"user": "root", "password": "secret"})
    assert session.http("PUT", "/v2/auth/enable").is_success
    session.credentials = (("authorization", "Basic " + b64encode(b"root:secret").decode()),)
    session.sent.clear()


def use_v2_keys(session):
    http = session.http
    for query in ("", "/0", "/0/key", "?recursive=true", "?recursive=true&sorted=true&quorum=true"):
        assert http("GET", f"/v2/keys/data{query}").is_success
    http("HEAD", "/v2/keys/data?recursive=true")
    for query in ("", "?recursive=1&values=1&text=y", "?details=1", "?limit=0", "missing/"):
        http("GET", f"/ui/names/data/{query}")
    for query in ("", "?ttl=1", "?prevExist=false", "?prevValue=other", "?ttl=bad", "/below"):
        http("PUT", f"/v2/keys/work/key{query}", b"value=" + LARGE)
    http("PUT", "/v2/keys/work/key", b"value=" + LARGE + b"%zz")
    http("POST", "/v2/keys/work", b"value=small")
    for query in ("", "?recursive=true"):
        http("DELETE", f"/v2/keys/work{query}")
    for query in ("", "?quorum=true", "?wait=bad"):
        http("GET", f"/v2/keys/missing{query}")
    watch = "/v2/keys/data?wait=true&recursive=true"
    http("GET", f"{watch}&waitIndex=1")
    http("GET", f"{watch}&waitIndex=1&stream=true", is_endless=True)
    session.client.abandon(Request("GET", watch, b"", session.credentials, session.protocol))


def use_v2_administration(session):
    http = session.http
    http("GET", "/", headers=(("accept", "text/html"),))
    http("PUT", "/config/local/log", {"Level": "INFO"})
    http("PUT", "/v2/auth/roles/r", {"role": "r", "permissions": {"kv": {"read": ["/a"]}}})
    http("PUT", "/v2/auth/users/u", {"user": "u", "password": "secret", "roles": ["r"]})
    http("PUT", "/v2/auth/users/u", {"user": "u", "grant": ["missing"]})
    for method in ("GET", "DELETE"):
        http(method, "/v2/auth/users/u")
        http(method, "/v2/auth/roles/r")
    added = json.loads(http("POST", "/v2/members", {"peerURLs": [_unused_url()]}).body)
    http("PUT", f"/v2/members/{added['id']}", {"peerURLs": [_unused_url()]})
    http("DELETE", f"/v2/members/{added['id']}")
    for prefix in (*V3_PREFIXES, V3_READ_ONLY_PREFIX):
        for path in (b"kv/range", b"kv/put"):
            session.send(Request("POST", (prefix + path).decode(), b'{"key":"YQ=="}'))
    session.send(Request("POST", f"{V3_READ_ONLY_PREFIX.decode()}ui/names", b"{}"))


# --- v3 --------------------------------------------------------------------------------------


def fill_v3(session):
    for batch in range(10):
        puts = [mvcc.PutRequest(b"data/%d/%d" % (batch, n), b"x" * 500) for n in range(120)]
        session.query("Txn", mvcc.TxnRequest(success=[mvcc.RequestOp(None, put) for put in puts]))


def enable_v3_auth(session):
    session.query("UserAdd", messages.UserAddRequest("root", "secret"))
    session.query("UserGrantRole", messages.GrantRoleRequest("root", "root"))
    session.call("AuthEnable")
    login = messages.AuthenticateRequest("root", "secret")
    session.call("Authenticate", login)
    session.credentials = (("authorization", session.query("Authenticate", login)["token"]),)


def use_v3_keys(session):
    call, everything = session.call, mvcc.RangeRequest(*ALL_DATA)
    call("Range", everything)
    call("Range", everything._replace(sort_target=mvcc.BY_MOD, keys_only=True, serializable=True))
    call("Range", everything._replace(revision=1 << 40))
    put = mvcc.PutRequest(b"work", LARGE, prev_kv=True)
    for each in (put, put._replace(lease=404)):
        call("Put", each)
        call("Txn", mvcc.TxnRequest((), [mvcc.RequestOp(everything), mvcc.RequestOp(None, each)]))
    call("Txn", mvcc.TxnRequest((), [mvcc.RequestOp(everything)]))
    call("DeleteRange", mvcc.DeleteRangeRequest(b"work", prev_kv=True))
    call("Compact", mvcc.CompactionRequest(2, physical=True))
    for revision in (0, 1, 2):  # current, compacted, and catching up
        call("Watch", mvcc.WatchRequest(mvcc.WatchCreateRequest(*ALL_DATA, revision)))
    for path in WEB_UI_METHODS:
        target = (V3_READ_ONLY_PREFIX + path).decode()
        assert session.send(Request("POST", target, b"{}", session.credentials)).is_success


def use_v3_leases(session):
    call = session.call
    for lease in (1, 2):
        call("LeaseGrant", mvcc.LeaseGrantRequest(600, lease))
        call("Put", mvcc.PutRequest(b"leased/%d" % lease, lease=lease))
    call("LeaseLeases")
    call("LeaseKeepAlive", mvcc.LeaseRef(1))
    call("Lock", messages.CampaignRequest(b"lock", 1))
    call("Campaign", messages.CampaignRequest(b"election", 1, LARGE))
    call("LeaseTimeToLive", mvcc.LeaseTimeToLiveRequest(1, keys=True))
    for name, key in (("Lock", b"lock"), ("Campaign", b"election")):
        waiter = session.v3_request(name, messages.CampaignRequest(key, 2), session.protocol)
        session.client.abandon(waiter, gets_response=False)
    session.client.fetch(waiter._replace(headers=(*waiter.headers, ("grpc-timeout", "20m"))))
    (record,) = session.query("Range", mvcc.RangeRequest(b"election/1"))["kvs"]
    leader = messages.LeaderKey(b"election", b"election/1", int(record["create_revision"]), 1)
    call("Proclaim", messages.ProclaimRequest(leader, LARGE))
    call("Leader", messages.LeaderRequest(b"election"))
    call("Observe", messages.LeaderRequest(b"data"))  # responds even after the resignation
    call("Resign", messages.ProclaimRequest(leader))
    call("Unlock", messages.UnlockRequest(b"lock/1"))
    for lease in (1, 2):
        call("LeaseRevoke", mvcc.LeaseRef(lease))


def use_v3_administration(session):
    call = session.call
    call("MoveLeader", messages.MoveLeaderRequest(int(session.query("Status")["leader"])))
    call("MemberAdd", messages.MemberAddRequest([_unused_url()], is_learner=True))
    members = session.query("MemberList", messages.MemberListRequest(linearizable=True))["members"]
    (learner,) = (int(each["ID"]) for each in members if each.get("isLearner"))
    call("MemberUpdate", messages.MemberUpdateRequest(learner, [_unused_url()]))
    call("MemberPromote", messages.MemberRef(learner))
    call("MemberRemove", messages.MemberRef(learner))
    call("RoleAdd", messages.RoleAddRequest("r"))
    call("RoleGrantPermission", messages.GrantRequest("r", mvcc.Permission(key=b"a")))
    call("RoleGet", messages.RoleRequest("r"))
    call("RoleRevokePermission", messages.RevokeRequest("r", b"a"))
    call("UserAdd", messages.UserAddRequest("u", "secret"))
    call("UserChangePassword", messages.PasswordRequest("u", "other"))
    call("UserGrantRole", messages.GrantRoleRequest("u", "r"))
    call("UserGet", messages.UserRequest("u"))
    call("UserRevokeRole", messages.RevokeRoleRequest("u", "r"))
    call("UserDelete", messages.UserRequest("u"))
    call("RoleDelete", messages.RoleRequest("r"))
