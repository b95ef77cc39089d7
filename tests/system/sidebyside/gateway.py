"""A client of the v3 JSON gateway of kvraft or etcd, and helpers to compare the two servers."""

import base64
import json
import subprocess
from urllib.request import Request, urlopen

import pytest

EVERYTHING = {"key": "AA==", "range_end": "AA=="}
LEASES = (7, -7, 1 << 62)
USERS = {"root": "secret", "app": "pässword"}


def b64(data):
    return base64.b64encode(data).decode()


def run(*words):
    done = subprocess.run([*map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Gateway:
    def __init__(self, member):
        self.member = member
        self.headers = {}

    def open(self, path, request):
        url = f"{self.member.client_url}/v3/{path}"
        return urlopen(Request(url, json.dumps(request).encode(), self.headers), timeout=120)

    def __call__(self, path, **request):
        with self.open(path, request) as response:
            document = json.load(response)
        self.revision = int(document.pop("header", {}).get("revision", 0))
        return document

    def log_in(self, name):
        token = self("auth/authenticate", name=name, password=USERS[name])["token"]
        self.headers = {"Authorization": token}

    def current_revision(self):
        self("kv/range", key="AA==")
        return self.revision

    def events(self, first, last):
        events = []
        with self.open("watch", {"create_request": {**EVERYTHING, "start_revision": first}}) as it:
            while not events or int(events[-1]["kv"]["mod_revision"]) < last:
                events += json.loads(it.readline())["result"].get("events", [])
        return events

    def state(self, compacted):
        revision = self.current_revision()
        too_old = {**EVERYTHING, "revision": compacted - 1}
        with pytest.raises(OSError, match="400") as failure:
            self("kv/range", **too_old)
        failure.value.close()
        leases = [self("lease/timetolive", ID=each, keys=True) for each in LEASES]
        return {
            "revision": revision,
            "reads": [self("kv/range", **EVERYTHING, revision=at) for at in (compacted, 0)],
            "events": self.events(compacted, revision),
            "leases": [(each["grantedTTL"], sorted(each.get("keys", []))) for each in leases],
            "users": {u: self("auth/user/get", name=u) for u in self("auth/user/list")["users"]},
            "roles": {r: self("auth/role/get", role=r) for r in self("auth/role/list")["roles"]},
        }


def has_own_cluster_version(member):
    versions = member.call("GET", "/version").body
    return versions["etcdcluster"][:4] == versions["etcdserver"][:4]


def comparable(response):
    """Debian builds etcd 3.5 with version 2 of grpc-gateway, which does not repeat an error's
    message in `error`, and maps FailedPrecondition to 400 instead of 412."""
    status, *messages = response
    if status == 200:
        return response
    (error,) = messages
    text = error.get("both", error.get("message"))
    return [400 if status == 412 else status, {"code": error["code"], "message": text}]
