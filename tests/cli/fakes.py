"""Scripted servers for kvraftctl, and the nodes of a snapshot of etcd 0.4."""

import json
from datetime import UTC, datetime
from typing import NamedTuple

from tests.cli.conftest import kvraftctl
from tests.support.scripted import Seen, Stub, http_response

FIRST = {"id": "1a", "name": "n1", "peerURLs": ["http://a:1", "http://a:2"], "clientURLs": ["u"]}

NOW = datetime(2026, 11, 21, 12, 0, 0, tzinfo=UTC)
NEVER = "0001-01-01T00:00:00Z"


class Exchange(NamedTuple):
    """The result of a command, and the requests that it sent."""

    code: int
    out: str
    err: str
    requests: list[Seen]

    @property
    def sent(self):
        """The one request, as text."""
        (request,) = self.requests
        return f"{request.method} {request.target} {request.body.decode()}".strip()


def ran_against(replies, words, typed=b""):
    """Run one command on a server that sends these responses, repeating the last one."""
    waiting = list(replies)

    def respond(_):
        return waiting.pop(0) if len(waiting) > 1 else waiting[0]

    with Stub(respond) as stub:
        code, out, err = kvraftctl("--no-sync", "--endpoints", stub.url, *words, typed=typed)
    return Exchange(code, out, err.replace(stub.url, "URL"), stub.seen)


class Cluster:
    """A fake cluster that responds by method and path. By default it has one member."""

    def __init__(self):
        self.responses = {}
        self.members(FIRST)
        self.put("GET", "/v2/members/leader", 200, FIRST)
        self.stub = Stub(self._respond)

    def put(self, method, path, status, body=""):
        text = body if isinstance(body, str) else json.dumps(body)
        self.responses[method, path] = http_response(status, text)

    def members(self, *members):
        self.put("GET", "/v2/members", 200, {"members": members})

    def ctl(self, *words, typed=b""):
        return kvraftctl("--no-sync", "--endpoints", self.stub.url, *words, typed=typed)

    def _respond(self, request):
        return self.responses.get(
            (request.method, request.target), http_response(404, "404 page not found\n")
        )


def file(path, value, expires=NEVER):
    return {"Path": path, "Value": value, "ExpireTime": expires, "ACL": "", "Children": None}


def directory(path, *nodes):
    children = {node["Path"].rpartition("/")[2]: node for node in nodes}
    return {"Path": path, "Value": "", "ExpireTime": NEVER, "Children": children}
