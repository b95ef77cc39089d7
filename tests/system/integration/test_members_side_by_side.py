"""A real etcd and kvraft give the same responses to the same random requests about members.

Debian's etcd is newer than the reference, so known differences are not requested or not compared:
`unix` URLs, parameters of a Content-Type, the texts of JSON errors. Each cluster has three running
members and at most two unstarted ones, so that it keeps its quorum.
"""

import json
import random
import re
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from jepsen_like.cluster.members import Cluster
from tests.system.integration.support import (
    Connection,
    side_by_side,
)

pytestmark = [pytest.mark.realetcd, pytest.mark.timeout(180)]

# On a busy machine a slow leader would lose its leadership and respond with 500.
TIMEOUT_FLAGS: Final = ("--heartbeat-interval=500", "--election-timeout=5000")
STEPS: Final = 1000
MAX_UNSTARTED: Final = 2  # the three running members remain a majority
TYPE: Final = "application/json"
BAD_URLS: Final = (
    "ftp://127.0.0.1:1",
    "127.0.0.1:1",
    "http://127.0.0.1",
    "http://127.0.0.1:1/",
    "http://127.0.0.1:1/x",
    "http://[::1]",
    "http://\u00e9<&>",
    "",
    " ",
)
BAD_BODIES: Final = ("", "[]", "1", '{"peerURLs":"x"}', '{"peerURLs":[1]}', "{", '"', "\ufeff{}")
EMPTY_BODIES: Final = ("null", "{}", '{"peerURLs":[]}', '{"peerURLs":null}', ' {"name":"x"}\n')
ODD_IDS: Final = ("1", "0", "00ab", "ABC", "zzz", "0x1", "1/2", "f" * 16, "f" * 17, "%C3%A9", "-1")
JSON_ERRORS: Final = re.compile(r"json: |invalid character|unexpected end")


class Request(NamedTuple):
    """A request to both clusters; `{new0}` stands for the id of the first member that was added."""

    method: str
    path: str
    body: str | None = None
    content_type: str | None = None


class Draw:
    """Generates random requests, and tracks which of the added members still exist."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._urls = 0
        self.added = 0
        self.unstarted: dict[str, list[str]] = {}  # by their names in requests
        self.removed: list[str] = []

    def request(self) -> Request:
        kind = self._rng.random()
        if kind < 0.3:
            return self._reading()
        if kind < 0.6:
            return Request("POST", "/v2/members" + self._suffix(), *self._document())
        if kind < 0.85:
            path = f"/v2/members/{self._id([])}"  # etcd returns 500 for a removed member
            return Request("PUT", path, *self._document())
        return Request("DELETE", f"/v2/members/{self._id(self.removed)}")

    def _reading(self) -> Request:
        methods = ("GET", "GET", "GET", "HEAD", "OPTIONS", "PATCH", "PUT", "DELETE")
        paths = ("", "", "/", "/leader", "/leader/", "/x", "/1", "//", "/../members")
        method = self._rng.choice(methods)
        if method in ("PUT", "DELETE"):
            return Request(method, "/v2/members" + self._rng.choice(("", "/")))
        return Request(method, "/v2/members" + self._rng.choice(paths))

    def _suffix(self) -> str:
        return self._rng.choice(("", "", "/", "/x/y", "/leader"))

    def _id(self, removed: list[str]) -> str:
        known = [*self.unstarted, *removed]
        if not known or self._rng.random() < 0.3:
            return self._rng.choice(ODD_IDS)
        return self._rng.choice(("", "00")) + self._rng.choice(known)

    def _document(self) -> tuple[str, str | None]:
        rng = self._rng
        content_type = (
            rng.choice(("text/plain", None, "Application/JSON")) if rng.random() < 0.1 else TYPE
        )
        kind = rng.random()
        if kind < 0.15:
            return rng.choice(BAD_BODIES), content_type
        if kind < 0.3:
            return rng.choice(EMPTY_BODIES), content_type
        urls = self._new_urls()
        if kind < 0.5:
            urls.append(rng.choice(BAD_URLS))
        elif self.unstarted and kind < 0.65:
            urls.append(rng.choice(rng.choice(list(self.unstarted.values()))))
        elif len(self.unstarted) == MAX_UNSTARTED:
            urls.append("{peer0}")
        rng.shuffle(urls)
        field = rng.choice(("peerURLs", "peerURLs", "PEERURLS"))
        return json.dumps({field: urls}), content_type

    def _new_urls(self) -> list[str]:
        self._urls += 2
        first = 100 + self._urls
        urls = [f"http://127.0.0.1:{first}", f" https://host.invalid:{first + 1} "]
        return urls[: self._rng.choice((1, 1, 2))]

    def note(self, request: Request, status: int) -> None:
        """Record the outcome of a request."""
        if status not in (201, 204):
            return
        name = request.path.removeprefix("/v2/members/").removeprefix("00")
        if request.method == "DELETE":
            del self.unstarted[name]
            self.removed.append(name)
            return
        if status == 201:
            name = f"{{new{self.added}}}"
            self.added += 1
        assert request.body is not None
        (urls,) = json.loads(request.body).values()
        self.unstarted[name] = [url.strip() for url in urls]


class Server:
    """One of the two clusters, with placeholders for the IDs and URLs that differ."""

    def __init__(self, cluster: Cluster) -> None:
        self.connection = Connection(cluster.leader().client_url)
        self._names: dict[str, str] = {}  # of the cluster's own ids and URLs
        self._own: dict[str, str] = {}
        for number, member in enumerate(cluster.members):
            self._learn(f"{{peer{number}}}", member.peer_url)
            self._learn(f"{{client{number}}}", member.client_url)
        members = json.loads(self._raw(Request("GET", "/v2/members"))[2])["members"]
        for member in members:
            self._learn(f"{{{member['name']}}}", member["id"])
        self._added = 0

    def _learn(self, name: str, own: str) -> None:
        self._names[own] = name
        self._own[name] = own

    def _raw(self, request: Request) -> tuple[int, dict[str, str | None], bytes]:
        path, body = request.path, request.body
        for name, own in self._own.items():
            path = path.replace(name, own)
            body = body.replace(name, own) if body is not None else None
        status, headers, content = self.connection.exchange(
            request.method, path, body, request.content_type
        )
        compared = ("Content-Type", "Allow", "Location", "X-Content-Type-Options")
        fields = {name: headers[name] for name in compared}
        return status, fields | {"cluster": str("X-Etcd-Cluster-Id" in headers)}, content

    def send(self, request: Request) -> tuple[int, dict[str, str | None], object]:
        status, fields, body = self._raw(request)
        if request.method != "GET":
            # A real etcd drops the next membership change until it has applied another entry.
            self._raw(Request("PUT", "/v2/keys/between?value=x"))
        if status == 201:
            self._learn(f"{{new{self._added}}}", json.loads(body)["id"])
            self._added += 1
        return status, fields, self._comparable(body)

    def _comparable(self, body: bytes) -> object:
        text = body.decode()
        if JSON_ERRORS.search(text):
            return "bad JSON"
        for own, name in self._names.items():
            text = text.replace(own, name)
        text = text.replace("http, https, unix, or unixs", "http or https")
        text = text.replace("membership: ", "etcdserver: ")
        if text.startswith('{"members":['):
            # by ids, which the two do not have in common
            members: list[Any] = json.loads(text)["members"]
            return sorted(members, key=lambda member: str(member["id"]))
        if text.startswith('{"id":"{m'):
            return re.sub(r"\d", "n", text)  # any member may lead
        return text


def test_random_changes_get_the_same_responses(tmp_path: Path, seed: int) -> None:
    draw = Draw(random.Random(seed))
    with side_by_side(tmp_path, 3, "--strict-reconfig-check=false", *TIMEOUT_FLAGS) as clusters:
        servers = [Server(cluster) for cluster in clusters]
        with closing(servers[0].connection), closing(servers[1].connection):
            for step in range(STEPS):
                request = draw.request()
                responses = [server.send(request) for server in servers]
                assert responses[0] == responses[1], f"SEED={seed}, step {step}: {request}"
                draw.note(request, responses[0][0])
    assert draw.added
    assert draw.removed
