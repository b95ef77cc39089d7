"""The routes of auth, row by row (etcd-2.3.8.md, sections 22.1 to 22.5), on the wire."""

import json
from urllib.parse import quote

import pytest

from kvraft.core.replica.outcomes import Unavailable
from kvraft.server.api import password as passwords_module
from kvraft.server.api.auth import MAX_AUTH_BODY_BYTES
from tests.server.api.protected import INSUFFICIENT, ROOT, basic, protect, put_role, put_user
from tests.server.api.wire import Wire

JSON_TYPE = b"Content-Type: application/json"


@pytest.fixture
def wire(monkeypatch):
    monkeypatch.setattr(passwords_module, "BCRYPT_COST", 4)
    return Wire()


@pytest.fixture
def send(wire):
    client = wire.client()

    def send_request(method, path, body=None, *headers):
        data = None if body is None else body.encode()
        given = (JSON_TYPE, *headers) if body is not None else headers
        return wire.request(
            method.encode(), b"/v2/auth" + path.encode(), data, *given, client=client
        )

    return send_request


@pytest.mark.ci
def test_path_and_method_are_checked_before_credentials(wire, send):
    protect(wire.service)
    for method in ("GET", "PUT", "DELETE", "POST", "PATCH"):
        deep = send(method, "/users/a/b", "{")
        assert (deep.status, deep.body) == (400, b'{"message":"Invalid path"}')
        assert b"X-Etcd-Cluster-Id" not in deep.headers
        assert send(method, "/roles/a%2Fb", "{").body == deep.body
    for path in ("/users/a", "/roles/a", "/enable"):
        for method in ("POST", "PATCH", "HEAD"):
            rejected = send(method, path, None if method == "HEAD" else "{")
            assert (rejected.status, rejected.headers[b"Allow"]) == (405, b"GET,PUT,DELETE")
            assert b"X-Etcd-Cluster-Id" not in rejected.headers
    for path in ("/users", "/users/", "/roles", "/roles/"):
        for method in ("PUT", "DELETE", "POST"):
            rejected = send(method, path, "{")
            assert (rejected.status, rejected.headers[b"Allow"]) == (405, b"GET")
    for method, path in (
        ("GET", "/users"),
        ("GET", "/roles/"),
        ("GET", "/users/x"),
        ("PUT", "/users/x"),
        ("PUT", "/roles/root"),
        ("DELETE", "/roles/x"),
        ("PUT", "/enable"),
        ("DELETE", "/enable"),
    ):
        for header in (b"X: y", basic("root:x"), basic("u:p"), basic(":"), b"Authorization: x"):
            rejected = send(method, path, "{", header)
            assert (rejected.status, rejected.body) == (401, INSUFFICIENT)
            assert rejected.headers.keys() == {b"Content-Type", b"Date", b"Content-Length"}
        assert send(method, path, "{", ROOT).status not in (401, 405)


def test_auth_routes_fail_without_a_cluster_version(wire, send):
    wire.service.cluster_version = None
    protect(wire.service)
    for method in ("GET", "PUT", "DELETE", "PATCH"):
        for path in ("/enable", "/users", "/users/a/b", "/roles/x"):
            rejected = send(method, path)
            assert (rejected.status, rejected.body) == (
                500,
                b'{"message":"Not capable of accessing auth feature during rolling upgrades."}',
            )
    assert send("GET", "/nothing").status == 404


def test_unknown_users_and_roles_return_404(send):
    assert send("GET", "/users").body == b'{"users":null}\n'
    for method, path, text in (
        ("GET", "/users/bob", "User bob does not exist."),
        ("DELETE", "/users/bob", "User bob does not exist"),
        ("GET", "/roles/x", "Role x does not exist."),
        ("DELETE", "/roles/x", "Role x doesn't exist."),
    ):
        missing = send(method, path)
        assert (missing.status, missing.document) == (404, {"message": f"auth: {text}"})


def test_a_trailing_slash_is_ignored(wire, send):
    put_user(wire.service, "bob")
    for path in ("/users", "/users/bob", "/roles", "/roles/root"):
        assert send("GET", path + "/") == send("GET", path)
        assert send("GET", path).status == 200


def test_a_password_that_is_not_utf8_is_rejected(wire):
    rejected = wire.request(b"PUT", b"/v2/auth/users/bob", b'{"user":"bob","password":"caf\xe9"}')
    assert (rejected.status, rejected.body) == (400, b'{"message":"The request body is not UTF-8"}')
    assert wire.service.store.get_record(b"/2/users/bob") is None


@pytest.mark.parametrize("new", [b"If-None-Match: *", b"if-none-match: * "])
def test_if_none_match_creates_a_user_but_never_updates_one(wire, send, new):
    body = '{"user":"bob","password":"x"}'
    assert send("PUT", "/users/bob", body, new).status == 201
    record = wire.service.store.get_record(b"/2/users/bob")
    assert record is not None
    rejected = send("PUT", "/users/bob", '{"user":"bob","password":"y"}', new)
    assert (rejected.status, rejected.body) == (
        409,
        b'{"message":"auth: User bob already exists."}',
    )
    assert wire.service.store.get_record(b"/2/users/bob") == record


@pytest.mark.parametrize("name", ["a b", "\u00e9", "a<b", "'", "%", "a+b"])
def test_user_and_role_names_in_the_url_are_percent_decoded(send, name):
    escaped = "".join(f"%{byte:02x}" for byte in name.encode())
    document = json.dumps({"user": name, "password": "x"})
    assert send("PUT", f"/users/{escaped}", document).status == 201
    assert json.loads(send("GET", f"/users/{escaped}").body) == {"user": name}
    missing = send("GET", f"/roles/{escaped}")
    assert json.loads(missing.body) == {"message": f"auth: Role {name} does not exist."}


def test_non_utf8_user_name_is_not_found_and_cannot_be_created(send):
    assert send("GET", "/users/%ff").body == (b'{"message":"auth: User \\ufffd does not exist."}')
    rejected = send("PUT", "/users/%ff", '{"user":"\ufffd","password":"x"}')
    assert rejected.status == 400


@pytest.mark.parametrize("content_type", [b"Content-Type: text/plain", b"Content-Type: x; ="])
def test_content_type_is_ignored(wire, content_type):
    created = wire.request(b"PUT", b"/v2/auth/roles/r", b'{"role":"r"}', content_type)
    assert created.status == 201


def test_oversized_body_is_rejected(send):
    huge = '{"role":"r","permissions":{"kv":{"read":["%s"]}}}' % ("x" * MAX_AUTH_BODY_BYTES)
    rejected = send("PUT", "/roles/r", huge)
    assert rejected.status == 413
    assert b"bytes" in rejected.body
    assert send("PUT", "/roles/r", '{"role":"r"}').status == 201


def test_changes_return_500_when_the_cluster_is_unavailable(wire, send, caplog):
    wire.service.unavailable = Unavailable("etcdserver: request timed out")
    for path, document in (
        ("/users/u", '{"user":"u","password":"p"}'),
        ("/roles/r", '{"role":"r"}'),
    ):
        failed = send("PUT", path, document)
        assert (failed.status, failed.body) == (500, b'{"message":"Internal Server Error"}')
        assert send("DELETE", path).status == 500
    assert "etcdserver: request timed out" in caplog.text


def test_full_password_queue_returns_503(wire, monkeypatch):
    monkeypatch.setattr(passwords_module, "MAX_PASSWORD_JOBS", 0)
    document = b'{"user":"u","password":"p"}'
    busy = wire.request(b"PUT", b"/v2/auth/users/u", document, JSON_TYPE)
    assert busy.status == 503
    assert b"try again" in busy.body
    protect(wire.service)
    assert wire.request(b"GET", b"/v2/auth/users", None, ROOT).status == 503
    key = wire.request(b"GET", b"/v2/keys/a", None, ROOT)
    assert key.status == 503
    assert json.loads(key.body)["errorCode"] == 300
    assert wire.request(b"GET", b"/v2/auth/users").status == 401


def test_each_user_with_the_role_root_is_an_administrator(wire, send):
    protect(wire.service)
    put_user(wire.service, "adm", "r", "root")
    put_user(wire.service, "u", "r")
    put_user(wire.service, "root")  # its role has been revoked, which changes nothing
    assert send("GET", "/users/u", None, basic("adm:p")).status == 404
    assert send("GET", "/users", None, ROOT).status == 200
    assert send("GET", "/users/u", None, basic("u:p")).status == 401
    assert send("PUT", "/users/u", '{"user":"u","password":"q"}', basic("u:p")).status == 401
    assert send("PUT", "/users/u", '{"user":"u","password":"q"}', basic("adm:p")).status == 200
    assert send("GET", "/users", None, basic("u:q")).status == 401
    assert send("PUT", "/users/u", '{"user":"u","grant":["root"]}', ROOT).status == 200
    assert send("GET", "/roles", None, basic("u:p")).status == 401, "the old password"
    assert send("GET", "/roles", None, basic("u:q")).status == 200


def test_delete_disables_auth_and_put_enables_it(wire, send):
    protect(wire.service)
    for method, anonymous_status in (("DELETE", 200), ("PUT", 401)):
        assert send(method, "/enable", None, ROOT).status == 200
        assert send("GET", "/users").status == anonymous_status


@pytest.mark.parametrize("role", ["app", "r&d<é>"])
def test_a_new_role_does_not_inherit_the_users_of_a_deleted_one(wire, role):
    protect(wire.service)
    put_role(wire.service, role, ("/*",))
    for user, roles in {"ann": (role,), "bob": ("other", role), role: ("other",)}.items():
        put_user(wire.service, user, *roles)
    target = b"/v2/auth/roles/" + quote(role).encode()
    assert wire.request(b"DELETE", target, None, ROOT).status == 200
    roles = [wire.port.auth.user(name).roles or () for name in ("ann", "bob", role)]
    assert roles == [(), ("other",), ("other",)]
