"""`python tour.py URL`: a program written for the first release, which prints all that it sees.

Client library and kvraftctl, of whichever version Python finds, on a server without any keys. What
it uses is released: a change that it would need is a break for others, too.
"""

import io
import re
import sys

import kvraft
from kvraft_cli import main

MEMBER_ID = re.compile(r"\b[0-9a-f]{12,16}\b")
COMMANDS = """
set /ctl/key value
get /ctl/key
-o extended get /ctl/key
-o json get /ctl/key
mk /ctl/key again
update /ctl/key new
set --swap-with-value wrong /ctl/key x
mkdir /ctl/dir
setdir /ctl/dir
ls --sort --recursive /
ls -p /ctl
rm /ctl/dir
rmdir /ctl/dir
get /none
rm --recursive /ctl
role add reader
role grant reader --path /dir/* --read
role get reader
user list
cluster-health
frobnicate
"""


def show(result):
    """One answer of the library."""
    node = result.node
    print(result.action, node.key, node.value, node.dir, node.modified_index, node.created_index)


def refused(call, *words, **options):
    """An answer that is an error."""
    try:
        call(*words, **options)
    except kvraft.ClientError as error:
        print(type(error).__name__, error)


def keys(client):
    """All kinds of changes of keys."""
    first = client.set("/app/name", "web")
    show(first)
    show(client.create("/app/text", "ü"))
    refused(client.create, "/app/text", "again")
    show(client.update("/app/name", "api"))
    show(client.compare_and_swap("/app/name", "last", prev_value="api"))
    refused(client.compare_and_swap, "/app/name", "x", prev_value="api")
    refused(client.get, "/app/none")
    show(client.create_in_order("/queue", "job"))
    show(client.make_dir("/app/dir", ttl=1000))
    show(client.get("/app", recursive=True, sorted=True, quorum=True))
    refused(client.delete_dir, "/app")
    with client.watch("/app", recursive=True, after_index=first.node.modified_index) as events:
        for _, event in zip(range(4), events, strict=False):
            print(event.action, event.key, event.value, event.index)
    show(client.compare_and_delete("/app/name", prev_value="last"))
    show(client.delete_dir("/app", recursive=True))


def recipes(client):
    """Locks, elections and leases."""
    with client.lock("job", ttl=60) as lock:
        print(lock.held, lock.key.startswith("/"), client.lock("job").try_acquire())
    with client.election("boss", "me", ttl=60) as election:
        print(election.leader().value)
    with client.lease(60) as lease:
        lease.set("/leased", "mine")
        print(client.get("/leased").node.ttl is not None)
    refused(client.get, "/leased")


def commands(url):
    """The same through kvraftctl, with its exit codes."""
    for line in COMMANDS.strip().splitlines():
        out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", newline="") for _ in range(2))
        code = main.run(("--endpoints", url, *line.split()), sys.stdin, out, err)
        texts = []
        for stream in (out, err):
            stream.flush()
            text = stream.buffer.getvalue().decode().replace(url, "URL")
            texts.append(MEMBER_ID.sub("ID", text))
        print("$", line, code, *texts, sep="\n")


def tour(url):
    """All of it."""
    with kvraft.SyncClient(url) as client:
        print(kvraft.__file__, file=sys.stderr)
        keys(client)
        client.auth.add_user("root", "secret")
        print([user.name for user in client.auth.users()])
        commands(url)
        print("recipes")  # last, because their number of writes differs between releases
        recipes(client)


if __name__ == "__main__":
    tour(sys.argv[1])
