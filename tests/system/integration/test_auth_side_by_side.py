"""A real etcd and kvraft respond alike to the same random requests about users, roles and keys.

Debian's etcd is newer than the reference, but behaves the same for these requests. An empty
pattern and an empty user name crash etcd, so they are omitted. A failure reports the seed.
"""

import json
import random
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote

import pytest

from jepsen_like.cluster.members import FORM, wait_until
from tests.system.integration.support import (
    Connection,
    side_by_side,
)

pytestmark = [pytest.mark.realetcd, pytest.mark.timeout(180)]

OPEN_STEPS: Final = 600  # while auth is off
PROTECTED_STEPS: Final = 400  # etcd checks a password in 50 ms for each request
USERS: Final = ("root", "bob", "ana", "\u00e9<")
ROLES: Final = ("root", "guest", "r1", "r2", "gone")
PASSWORDS: Final = ("p", "q")
PATTERNS: Final = ("*", "/*", "/a", "/a/*", "/a*", "/b/", "/x*y", "/", "noslash")
PATHS: Final = ("", "/", "/a", "/a/", "/a/x", "/b", "/b/", "/x*y", "/ab", "/a%2Fx")


ODD_USERS: Final = (
    "",
    "null",
    "[]",
    ' {"USER":"bob","Password":"p"} and more',
    '{"user":"x","user":"bob","user":null,"password":"p","password":null}',
    '{"user":"bob","roles":["r1"],"roles":null,"password":"q"}',
    '{"user":"bob","grant":["r1"],"roles":["r2"]}',
    '{"user":"bob","grant":"r1"}',
    '{"user":"bob","more":NaN}',
    '\ufeff{"user":"bob","password":"p"}',
    '{"user":"bob","password":"\\ud800"}',
    '{"user":"b\\u006fb","grant":["<&>\u2028"]}',
)
ODD_ROLES: Final = (
    '{"role":"r1","permissions":{"kv":{"read":["/a"]}},"Permissions":{"kv":{"write":["/b"]}}}',
    '{"role":"r1","permissions":{"kv":{"read":["/a"]},"kv":null},"permissions":null}',
    '{"role":"r1","grant":{"kv":{"read":["/c"]}},"grant":{"kv":{"write":["/c"]}}}',
    '{"role":"r1","grant":{"kv":{"read":["/d"]}},"grant":null}',
    '{"role":"r1","permissions":[]}',
    '{"role":"r1","revoke":{"kv":{"read":[1]}}}',
    '{"role":"r1"',
    '{"user":"r1"}',
)
ODD_REQUESTS: Final = tuple(
    (method, f"/v2/auth/{path}")
    for method in ("GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS")
    for path in ("users/bob/", "users/a/b", "users/a%2Fb", "users//bob", "enable/", "roles", "")
)


class Request(NamedTuple):
    method: str
    path: str
    body: str | None = None
    content_type: str = "application/json"
    credentials: str | None = None


def some(rng: random.Random, values: tuple[str, ...]) -> list[str]:
    return [rng.choice(values) for _ in range(rng.choice((0, 1, 1, 2)))]


def random_access(rng: random.Random) -> object:
    if rng.random() < 0.1:
        return rng.choice(({}, {"kv": None}, {"kv": {}}, None))
    access: dict[str, object] = {}
    for kind in ("read", "write"):
        if rng.random() < 0.8:
            access[kind] = some(rng, PATTERNS) if rng.random() < 0.9 else None
    return {"kv": access}


def random_user(rng: random.Random) -> Request:
    name = rng.choice(USERS)
    path = "/v2/auth/users/" + "".join(f"%{byte:02x}" for byte in name.encode())
    if rng.random() < 0.35:
        return Request(rng.choice(("GET", "GET", "DELETE")), path)
    document: dict[str, object] = {"user": name}
    if rng.random() < 0.5:
        document["password"] = rng.choice(PASSWORDS)
    for field, share in (("roles", 0.2), ("grant", 0.4), ("revoke", 0.3)):
        if rng.random() < share:
            document[field] = some(rng, ROLES)
    return Request("PUT", path, json.dumps(document))


def random_role(rng: random.Random) -> Request:
    name = rng.choice(ROLES[:4])
    path = f"/v2/auth/roles/{name}"
    if rng.random() < 0.3:
        return Request(rng.choice(("GET", "GET", "DELETE")), path)
    document: dict[str, object] = {"role": name}
    for field, share in (("permissions", 0.4), ("grant", 0.4), ("revoke", 0.3)):
        if rng.random() < share:
            document[field] = random_access(rng)
    return Request("PUT", path, json.dumps(document))


def random_admin(rng: random.Random) -> Request:
    kind = rng.random()
    if kind < 0.45:
        return random_user(rng)
    if kind < 0.85:
        return random_role(rng)
    if kind < 0.9:
        return random_oddity(rng)
    return Request("GET", rng.choice(("/v2/auth/users", "/v2/auth/roles/", "/v2/auth/enable")))


def random_oddity(rng: random.Random) -> Request:
    """A request that no client library sends, but a person may type."""
    kind = rng.random()
    if kind < 0.4:
        return Request("PUT", "/v2/auth/users/bob", rng.choice(ODD_USERS))
    if kind < 0.8:
        return Request("PUT", "/v2/auth/roles/r1", rng.choice(ODD_ROLES))
    method, path = rng.choice(ODD_REQUESTS)
    return Request(method, path, "{}" if method in ("PUT", "POST") else None)


def random_key(rng: random.Random) -> Request:
    path = "/v2/keys" + rng.choice(PATHS)
    if rng.random() < 0.3:
        path += "?recursive=true"
    method = rng.choice(("GET", "GET", "GET", "HEAD", "PUT", "POST", "DELETE"))
    if method in ("PUT", "POST"):
        return Request(method, path, "value=1", FORM)
    return Request(method, path)


def differs_on_purpose(request: Request) -> bool:
    """kvraft ignores a trailing slash, and requires more permissions to delete a tree.

    It also accepts the patterns `/a` and `/a/*` together for a user's recursive request, and
    requires the whole tree for a guest's. A listing needs the permission for each of its files.
    """
    path, _, query = request.path.partition("?")
    if query and not request.credentials:
        return True
    if not path.startswith("/v2/keys/") or request.credentials == "root:p":
        return False
    if request.method == "GET" and not query and path in ("/v2/keys/", "/v2/keys/a"):
        return True
    if path == "/v2/keys/a" and query and request.credentials:
        return True
    return path != "/v2/keys/" and path.endswith("/") or bool(query) and request.method == "DELETE"


def closes_guest(request: Request) -> bool:
    """kvraft accepts the revocation of `/*` from the role guest even if it changes nothing."""
    if (request.method, request.path) != ("PUT", "/v2/auth/roles/guest"):
        return False
    revoked = (json.loads(request.body or "{}").get("revoke") or {}).get("kv") or {}
    return {pattern for patterns in revoked.values() for pattern in patterns or ()} == {"/*"}


def random_credentials(rng: random.Random) -> str | None:
    kind = rng.random()
    if kind < 0.4:
        return None
    if kind < 0.6:
        return "root:p"
    return f"{rng.choice((*USERS, 'who'))}:{rng.choice(PASSWORDS)}"


def comparable(connection: Connection, request: Request) -> tuple[int, str | None, bytes]:
    """Status, `Allow` and body; for keys without the body, which depends on indices, unless 401."""
    status, headers, body = connection.exchange(*request)
    if request.path.startswith("/v2/keys") and status != 401:
        body = b""
    return status, headers["Allow"], body


def test_random_auth_requests_get_the_same_responses(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    with (
        side_by_side(tmp_path, 1) as (kvraft, etcd),
        closing(Connection(kvraft.members[0].client_url)) as ours,
        closing(Connection(etcd.members[0].client_url)) as theirs,
    ):
        wait_until(
            "auth can be used",
            lambda: all(one.exchange("GET", "/v2/auth/enable")[0] == 200 for one in (ours, theirs)),
        )

        def send_to_both(request: Request) -> None:
            if closes_guest(request):
                return
            role = request.path.partition("/v2/auth/roles/")[2]
            if request.method == "DELETE" and role not in ("", "root"):
                # kvraft revokes a deleted role from its users, and etcd does not.
                for user in USERS:
                    body = json.dumps({"user": user, "revoke": [role]})
                    path = f"/v2/auth/users/{quote(user)}"
                    send_to_both(request._replace(method="PUT", path=path, body=body))
            expected = comparable(theirs, request)
            assert comparable(ours, request) == expected, f"SEED={seed}: {request}"

        for _ in range(OPEN_STEPS):
            send_to_both(random_admin(rng))
        send_to_both(Request("DELETE", "/v2/auth/enable"))
        for name in ("root", "bob"):
            # their passwords are known from here on
            send_to_both(Request("DELETE", f"/v2/auth/users/{name}"))
            document = json.dumps({"user": name, "password": "p", "roles": ["r1", "gone", "r2"]})
            send_to_both(Request("PUT", f"/v2/auth/users/{name}", document))
        # kvraft would create a missing guest role without permissions.
        guest = {"role": "guest", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}}
        send_to_both(Request("PUT", "/v2/auth/roles/guest", json.dumps(guest)))
        send_to_both(Request("PUT", "/v2/auth/enable"))
        for _ in range(PROTECTED_STEPS):
            draw = random_key if rng.random() < 0.7 else random_admin
            request = draw(rng)._replace(credentials=random_credentials(rng))
            if request.path.endswith("/users/%72%6f%6f%74"):
                continue  # root's password has to stay known
            if differs_on_purpose(request):
                continue
            send_to_both(request)
