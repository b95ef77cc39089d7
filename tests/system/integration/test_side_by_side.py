"""A real etcd and kvraft give the same responses to the same random writes and reads.

The recorded cases cover what their authors thought of; this test looks for the rest. Debian's etcd
is newer than the reference, so known differences (etcd-2.3.8.md, section 14) are not requested.
"""

import json
import random
import re
import urllib.parse
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from jepsen_like.cluster.members import FORM, Cluster
from tests.system.integration.support import (
    Connection,
    side_by_side,
)

pytestmark = [pytest.mark.realetcd, pytest.mark.timeout(180)]

STEPS: Final = 1500
NAMES: Final = ("a", "b", "c", "_hidden", "ä", "with space")
VALUES: Final = ("", "1", "2", "<&>", 'quo"te\\', "tab\there", "\u2028", "x" * 300, "y" * 3000)
FLAGS: Final = ("true", "false", "1", "T", "maybe", "")
PARAMETERS: Final = ("recursive", "sorted", "quorum", "dir", "stream", "refresh")

IN_ORDER: Final = re.compile(r"\d{20}$")

type Request = tuple[str, str, dict[str, str] | None]


def random_path(rng: random.Random) -> str:
    depth = rng.choice((0, 1, 1, 1, 2, 2, 3))
    return "/v2/keys/" + "/".join(urllib.parse.quote(rng.choice(NAMES)) for _ in range(depth))


def random_query(rng: random.Random) -> str:
    query = {
        name: rng.choice(FLAGS) if rng.random() < 0.15 else rng.choice(("true", "false"))
        for name in PARAMETERS
        if rng.random() < 0.2
    }
    return "?" + urllib.parse.urlencode(query) if query else ""


def random_form(rng: random.Random, index: int) -> dict[str, str]:
    form = {}
    if rng.random() < 0.8:
        form["value"] = rng.choice(VALUES)
    if rng.random() < 0.15:
        form["ttl"] = rng.choice(("500", "1000", "", "-1", "soon"))
    if rng.random() < 0.2:
        form["prevValue"] = rng.choice(VALUES)
    if rng.random() < 0.1:
        form["prevIndex"] = str(index - rng.randrange(4))
    if rng.random() < 0.2:
        form["prevExist"] = rng.choice(FLAGS)
    if rng.random() < 0.1:
        form["dir"] = rng.choice(FLAGS)
    return form


def random_request(rng: random.Random, index: int) -> Request:
    method = rng.choices(("PUT", "GET", "DELETE", "POST", "HEAD"), (10, 6, 4, 2, 1))[0]
    path = random_path(rng)
    if method in ("PUT", "POST"):
        query, form = random_query(rng), random_form(rng, index)
        has_condition = any(name.startswith("prev") for name in form)
        if has_condition and ("dir" in form or "dir=" in query) and not form.get("value"):
            form["value"] = "1"  # etcd would empty a file, and kvraft rejects that
        return method, path + query, form
    query = random_query(rng)
    if method == "DELETE" and rng.random() < 0.3:
        compare = {"prevValue": rng.choice(VALUES)}
        if rng.random() < 0.3:
            compare = {"prevIndex": str(index - rng.randrange(4))}
        query += ("&" if query else "?") + urllib.parse.urlencode(compare)
    return method, path + query, None


class Server:
    """kvraft or etcd, over a persistent connection, with indices relative to its first index."""

    def __init__(self, cluster: Cluster) -> None:
        self.connection = Connection(cluster.members[0].client_url)
        self.base = 0
        self.base = int(self.send(("GET", "/v2/keys/", None))["headers"]["X-Etcd-Index"])

    def send(self, request: Request) -> dict[str, Any]:
        method, path, form = request
        body = None if form is None else urllib.parse.urlencode(form)
        status, headers, content = self.connection.exchange(method, path, body, FORM)
        raw = content.decode()
        fields = {name: headers[name] for name in ("Content-Type", "Allow", "X-Etcd-Index")}
        if fields["X-Etcd-Index"] is not None and fields["X-Etcd-Index"] != "0":
            fields["X-Etcd-Index"] = str(int(fields["X-Etcd-Index"]) - self.base)
        try:
            document = self.comparable(json.loads(raw))
        except ValueError:
            document = raw
        return {"status": status, "headers": fields, "body": document}

    def comparable(self, part: Any) -> Any:
        """Without what depends on the clock, and with indices counted from the start."""
        if isinstance(part, list):
            return [self.comparable(item) for item in part]
        if not isinstance(part, dict):
            return part
        result = {}
        for name, value in part.items():
            if name in ("modifiedIndex", "createdIndex", "index") and value != 0:
                result[name] = value - self.base
            elif name == "key":
                result[name] = IN_ORDER.sub(self.comparable_key, value)
            elif name == "cause" and "!=" in value and value.endswith("]"):
                result[name] = self.comparable_cause(value)
            elif name == "expiration":
                result[name] = "some time"
            elif name == "ttl":
                result[name] = round(value / 100)  # the two requests were not simultaneous
            elif name == "nodes":
                # unsorted listings come in no particular order
                result[name] = sorted(self.comparable(value), key=lambda node: str(node["key"]))
            else:
                result[name] = self.comparable(value)
        return result

    def comparable_key(self, name: re.Match[str]) -> str:
        """The name of an in-order key is an index."""
        return f"{int(name[0]) - self.base:020}"

    def comparable_cause(self, cause: str) -> str:
        """Normalize the requested and the actual index: `[7 != 9]`."""
        requested, _, found = cause.strip("[]").partition(" != ")
        if requested.isdigit() and found.isdigit() and int(found) >= self.base:
            return f"[{int(requested) - self.base} != {int(found) - self.base}]"
        return cause


def test_random_requests_get_the_same_responses(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    with side_by_side(tmp_path, 1) as clusters:
        servers = [Server(cluster) for cluster in clusters]
        with closing(servers[0].connection), closing(servers[1].connection):
            index = 0
            for step in range(STEPS):
                state = rng.getstate()
                responses = []
                for server in servers:
                    # indices in requests are those of the server that receives them
                    rng.setstate(state)
                    responses.append(server.send(random_request(rng, index + server.base)))
                rng.setstate(state)
                request = random_request(rng, index)
                assert responses[0] == responses[1], f"SEED={seed}, step {step}: {request}"
                index = max(index, int(responses[0]["headers"]["X-Etcd-Index"] or 0))
