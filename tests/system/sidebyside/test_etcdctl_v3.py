"""Debian's etcdctl with the v3 API, against three members of kvraft and of a real etcd.

The exit status and the output of each command must be equal, apart from ids, addresses and times.
"""

import re
import shlex
import shutil
import signal
import subprocess

import pytest

from jepsen_like.cluster.members import ETCD, Cluster, wait_until
from tests.system.conformance.replay_v3 import KVRAFT_V3

pytestmark = [pytest.mark.etcdctl, pytest.mark.realetcd, pytest.mark.timeout(400)]

# After `<` comes the input, with `;` for a line break. After `^` comes the number of lines that a
# command prints before it is interrupted.
SCRIPT = """
put a 1
put a 2 --prev-kv
put a/b 'x y'
put b < typed
put c --ignore-value
get a
get a --prefix --order DESCEND --keys-only
get a c --limit 2 --sort-by MODIFY --hex
get '' --from-key --print-value-only
get a --rev 2 -w json
get a --rev 99
txn < value("a") = "2";;put c 3;get a;;del a;;
txn < mod("a") > "9";;put c 4;;get c;del none;;
txn < ;put c 4;put c 5;;;
del a --prefix --prev-kv
watch a --prefix --rev 1 --prev-kv ^ 21
compaction 4 --physical
compaction 4
get a --rev 2
watch a --rev 2
lease grant 900
put leased 1 --lease {lease}
lease timetolive {lease} --keys
lease keep-alive --once {lease}
lease list
lease revoke {lease}
lease revoke {lease}
lease timetolive {lease}
lease keep-alive {lease}
lock mutex -- /bin/echo held
lock mutex ^ 1
elect vote proposal ^ 2
get '' --prefix --keys-only
alarm list
alarm disarm
defrag
endpoint health
endpoint status
endpoint hashkv
member list
move-leader {leader}
--endpoints {leader_url} move-leader 1
--endpoints {leader_url} move-leader {follower}
"""
VARIABLE = (
    (r'(?m)^\{"level":"warn".*\n', ""),  # the client's own log
    (r"(?:http://)?127\.0\.0\.1:\d+", "ADDRESS"),
    (r"\b[0-9a-f]{12,20}\b", "ID"),
    (r'(?<=took = ).*|(?<=remaining\()\d+|(?<="raft_term":)\d+', "N"),
    (r"3\.\d\.\d+, [\d.]+ .?B(, false, false)(, \d+){3}", r"VERSION, SIZE\1"),
    (r"(?m)^ADDRESS, \d+$", "ADDRESS, HASH"),
)


def start(url, line):
    flags = f"--endpoints={url}" * ("--endpoints" not in line)
    return subprocess.Popen(
        [shutil.which("etcdctl"), *shlex.split(f"{flags} --command-timeout=60s {line}")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={"ETCDCTL_DIAL_TIMEOUT": "60s"},
        bufsize=0,
    )


def run(url, line):
    line, _, count = line.partition(" ^ ")
    line, _, typed = line.partition(" < ")
    with start(url, line) as process:
        try:
            output = b"".join(process.stdout.readline() for _ in range(int(count or 0)))
            if count:
                process.send_signal(signal.SIGINT)
            output += process.communicate(typed.replace(";", "\n").encode(), 90)[0]
        finally:
            process.kill()
    return process.returncode, output.decode()


def transcript(cluster):
    leader, follower = cluster.leader(), cluster.followers()[0]
    names = {"leader_url": leader.client_url}
    for name, member in (("leader", leader), ("follower", follower)):
        names[name] = member.call("GET", "/v2/stats/self").body["id"]
    for line in SCRIPT.strip().splitlines():
        status, output = run(follower.client_url, line.format(**names))
        if line.startswith("lease grant"):
            names["lease"] = output.split()[1]
        for pattern, placeholder in VARIABLE:
            output = re.sub(pattern, placeholder, output)
        yield line, status, sorted(output.splitlines()) if line == "member list" else output


def test_the_same_output(tmp_path_factory):
    transcripts = []
    for command in (KVRAFT_V3, ETCD):
        # A long election timeout, since the script depends on who leads.
        patient = (*command, "--election-timeout=5000")
        with Cluster(patient, 3, tmp_path_factory.mktemp("cluster")) as cluster:
            transcripts.append(list(transcript(cluster.start())))
    assert [pair for pair in zip(*transcripts, strict=True) if pair[0] != pair[1]] == []


@pytest.mark.parametrize("commands", [(ETCD, KVRAFT_V3), (KVRAFT_V3, ETCD)], ids=["in", "out"])
def test_make_mirror_copies_keys_and_then_their_changes(commands, tmp_path_factory):
    with (
        Cluster(commands[0], 1, tmp_path_factory.mktemp("source")) as first,
        Cluster(commands[1], 1, tmp_path_factory.mktemp("target")) as second,
    ):
        source, target = (cluster.start().members[0].client_url for cluster in (first, second))

        def wait_for(text):
            wait_until(repr(text), lambda: run(target, "get '' --prefix") == (0, text))

        run(source, "put a 1")
        with start(source, f"make-mirror {target}") as mirror:
            try:
                wait_for("a\n1\n")
                run(source, "txn < ;del a;put b 2;;;")
                wait_for("b\n2\n")
            finally:
                mirror.kill()
