"""Makes the data that `test_released.py` reads, with the program of a released version.

    git worktree add --detach /tmp/released COMMIT
    PYTHONPATH=/tmp/released .venv/bin/python -P tests/released/make.py COMMIT

Written for commit eae3917, the first release: format 1 of data directories, backups and exports.
Data of a later release goes beside it, by a script that fits that version.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from jepsen_like.procs.members import Cluster, Member, free_ports, wait_until
from kvraft.start.replay import census_of
from kvraft.storage import PosixFiles
from kvraft.tools.backup import open_directory

import kvraft

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE))

from contents import HIDDEN, ROOT_PASSWORD, SHORT_TTL_KEY, contents, request  # noqa: E402
from counter import Counter  # noqa: E402

# Segments are cut after 16 KiB instead of 64 MiB.
SMALL_SEGMENTS = (
    "import kvraft.limits as limits; limits.WAL_SEGMENT_BYTES = 1 << 14;"
    "import sys; from kvraft.server.main import main; sys.exit(main())"
)
SERVER = (sys.executable, "-P", "-c", SMALL_SEGMENTS)
KVRAFT = (sys.executable, "-P", "-m", "kvraft")
CTL = (sys.executable, "-P", "-m", "kvraft_cli.main")
YEARS_S = 2_000_000_000
FLAGS = ("--snapshot-count=100",)


def fill(url):
    """Keys of all kinds, changed in all ways."""

    def put(key, value=b"", method="PUT", **more):
        return request(url, method, "/v2/keys" + key, {"value": value, **more})["node"]

    for number in range(250):
        put(f"/many/{number % 40}", f"value {number} ".encode() * 10)
    put("/dir/below/file", b"1")
    put("/dir/_hidden/file", b"not listed")
    put("/_secret", b"not listed either")
    request(url, "PUT", "/v2/keys/empty", {"dir": "true"})
    put("/text", 'ü "<&>" \n\u2028'.encode())
    put("/binary", bytes(range(256)))
    put("/no-value")
    put("/%C3%BC%20%E2%9C%93/%22%3C%25%3E%5C", b"an odd name")
    put("/%FF%FE", b"a name that is no text")
    for job in (b"first", b"second", b"third"):
        last = put("/queue", job, "POST")
    request(url, "DELETE", "/v2/keys" + last["key"])
    put("/years", b"a lease", ttl=YEARS_S)
    request(url, "PUT", "/v2/keys/years-dir", {"dir": "true", "ttl": YEARS_S})
    put("/years-dir/file", b"goes with it")
    put(SHORT_TTL_KEY, b"an hour", ttl=3600)
    put("/expired", b"a second", ttl=1)
    put("/swapped", b"old")
    put("/swapped", b"new", prevValue="old")
    put("/updated", b"kept", ttl=YEARS_S)
    put("/updated", b"kept", prevExist="true", ttl="")
    put("/deleted", b"x")
    request(url, "DELETE", "/v2/keys/deleted?prevValue=x")
    wait_until("a key expires", lambda: "/expired" not in names(url))


def names(url):
    return [node["key"] for node in request(url, "GET", "/v2/keys/")["node"]["nodes"]]


def add_users(url):
    """Two roles, three users, and the guest may only read; authentication is on in the end."""
    for role, read in (("reader", ["/dir/*"]), ("none", [])):
        document = {"role": role, "permissions": {"kv": {"read": read, "write": []}}}
        request(url, "PUT", f"/v2/auth/roles/{role}", document=document)
    for user, password, roles in (
        ("root", ROOT_PASSWORD, ["root"]),
        ("alice", "wonderland", ["reader", "none"]),
        ("bob", "builder", []),
    ):
        document = {"user": user, "password": password, "roles": roles}
        request(url, "PUT", f"/v2/auth/users/{user}", document=document)
    request(url, "PUT", "/v2/auth/enable")
    revoked = {"role": "guest", "revoke": {"kv": {"read": [], "write": ["/*"]}}}
    request(url, "PUT", "/v2/auth/roles/guest", document=revoked)


def replace_member(cluster, directory):
    """Remove the second member and add a fourth."""
    first, second, _ = cluster.members
    url = first.client_url
    listed = request(url, "GET", "/v2/members")["members"]
    gone = next(one["id"] for one in listed if one["name"] == second.name)
    request(url, "DELETE", f"/v2/members/{gone}")
    second.process.wait(30)
    second.process = None
    cluster.members.remove(second)
    new = Member(SERVER, "m4", directory, tuple(free_ports(2)))
    new.extra_flags = FLAGS
    request(url, "POST", "/v2/members", document={"peerURLs": [new.peer_url]})
    known = [*cluster.members, new]
    new.initial_cluster = ",".join(f"{one.name}={one.peer_url}" for one in known)
    new.initial_cluster_state = "existing"
    cluster.members.append(new)
    new.start()
    new.wait_ready()


def state(directory):
    """The contents of a data directory, as the program of that version reads it."""
    store = open_directory(PosixFiles(), str(directory), None).replica.store
    *counts, digest = census_of(store)
    return {"index": store.index, "counts": counts, "digest": digest.hex()}


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


async def count(directory):
    """A node with a state machine of its own."""
    async with kvraft.Node(str(directory), state_machine=Counter) as node:
        await node.set("/beside", "the machine")
        for number in range(1, 11):
            await node.submit(b"%d" % number)


def make_cluster(size, place, out):
    """Run and fill a cluster; return its contents and its members' data directories."""
    directory = place / f"of-{size}"
    directory.mkdir()
    with Cluster(SERVER, size, directory) as cluster:
        for member in cluster.members:
            member.extra_flags = FLAGS
        cluster.start()
        url = cluster.members[0].client_url
        fill(url)
        add_users(url)
        if size > 1:
            replace_member(cluster, directory)
            request(url, "PUT", "/v2/keys/after", {"value": "the exchange"})
        else:
            login = ("--user", f"root:{ROOT_PASSWORD}")
            run(*KVRAFT, "backup", "--endpoint", url, *login, "--out", str(out / "all.backup"))
            hidden = [word for key in HIDDEN for word in ("--hidden", key)]
            export = ("export", "-q", "-o", str(out / "all.json"), *hidden)
            run(*CTL, "--endpoint", url, "-u", login[1], *export)
        found = contents(url)
        for member in cluster.members:
            member.terminate()
        return found, [member.data_dir for member in cluster.members]


def main(commit):
    out = HERE / commit
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir()
    expected = {"contents": {}, "states": {}, "backup": ""}
    with tempfile.TemporaryDirectory() as name, tarfile.open(out / "data.tar.xz", "w:xz") as packed:
        place = Path(name)
        directories = []
        for size in (1, 3):
            found, made = make_cluster(size, place, out)
            expected["contents"][size] = found
            directories += [(f"{size}-{data_dir.stem}", data_dir) for data_dir in made]
        asyncio.run(count(place / "embedded"))
        directories.append(("embedded", place / "embedded"))
        for label, data_dir in directories:
            if label != "embedded":
                expected["states"][label] = state(data_dir)
            packed.add(data_dir, label)
    output = run(*KVRAFT, "verify", str(out / "all.backup"))
    expected["backup"] = next(line for line in output.splitlines() if "digest" in line)
    (out / "expected.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main(sys.argv[1])
