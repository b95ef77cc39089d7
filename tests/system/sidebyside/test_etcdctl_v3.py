"""Debian's etcdctl with the v3 API, against three members of kvraft and of a real etcd.

The exit status and the output of each command must be equal, apart from ids, addresses and times.
The control is etcd 3.5. The scripts also run with 3.4, whose etcdctl is the one of Debian 12.
"""

import re

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import ETCD, Cluster, wait_until
from tests.support.etcdctl import run, start
from tests.system.conformance.replay_v3 import KVRAFT_V3

pytestmark = pytest.mark.timeout(400)

ETCDCTL_35 = etcd35.BIN / "etcdctl"
WITH_34 = [pytest.mark.etcdctl, pytest.mark.realetcd]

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
AUTH_SCRIPT = """
auth enable
user add root:r
auth enable
user add root:again
user grant-role root root
user add app --interactive=false < a;
user add certified --no-password
user list
role add app
role add app
role add other
role list
role get app
role get missing
role grant-permission app readwrite app/ --prefix
role grant-permission app read shared
role grant-permission app write shared
role grant-permission app read x z
role grant-permission other read w --from-key
role grant-permission missing read k
role get app
role get other
role revoke-permission app x
role revoke-permission app x z
user grant-role app app
user grant-role app other
user grant-role app app
user grant-role app missing
user grant-role missing app
user get app
user get app --detail
user get missing
user revoke-role certified app
--user app:a put before 1
auth enable
put k v
get k
user list
--user app:wrong get app/k
--user missing:a get app/k
--user app:a put app/k 1
--user app:a get app/ --prefix
--user app:a get app --prefix
--user app:a get y
--user app:a put y 1
--user app:a put shared 1
--user app:a put shared 2 --prev-kv
--user app:a del shared --prev-kv
--user app:a del shared
--user app:a txn < value("app/k") = "1";;put app/k 2;;get y;;
--user app:a txn < value("before") = "1";;put app/k 3;;;
--user app:a watch app/k --rev 1 ^ 6
--user app:a watch before
--user app:a lock app/mutex -- /bin/echo held
--user app:a user get app
--user app:a role get app
--user app:a user list
--user app:a role add mine
--user app:a auth disable
--user app:a endpoint health
--user root:r lease grant 900
--user root:r put leased 1 --lease {lease}
--user app:a put app/k 1 --lease {lease}
--user app:a lease revoke {lease}
--user root:r user delete root
--user root:r user revoke-role root root
--user root:r role delete root
--user root:r role delete other
--user root:r user get app
--user app:a get y
--user root:r user passwd app --interactive=false < b;
--user app:a get app/k
--user app:b get app/k
--user root:r user revoke-role app app
--user app:b get app/k
--user root:r user delete app
--user root:r user delete app
--user root:r auth disable
user list
role list
"""
# Commands and flags that etcdctl 3.4 lacks.
SCRIPT_35 = """
put a 1
put b 2
get '' --prefix --count-only -w fields
auth status
user add root:r
user grant-role root root
role add app
role grant-permission app read '' --prefix
role get app
user add app:a
auth status
auth enable
--user app:a auth status
--user root:r auth status
"""
# The explained differences, with kvraft's output.
DIFFERENCES = {
    # AuthStatus needs no permission, so that a client can tell whether it has to log in.
    "--user app:a auth status": (0, "Authentication Status: true\nAuthRevision: 7\n"),
    # AuthEnable counts as a change of the auth store; etcd stays at revision 6.
    "--user root:r auth status": (0, "Authentication Status: true\nAuthRevision: 7\n"),
}
VARIABLE = (
    (r'(?m)^\{"level":"warn".*\n', ""),  # the client's own log
    (r"(?:http://)?127\.0\.0\.1:\d+", "ADDRESS"),
    (r"\b[0-9a-f]{12,20}\b", "ID"),
    (r'(?<=took = ).*|(?<=remaining\()\d+|(?<="raft_term":)\d+', "N"),
    (r'("(?:ClusterID|MemberID|RaftTerm)" : )\w+', r"\1N"),
    (r"3\.\d\.\d+, [\d.]+ .?B(, false, false)(, \d+){3}", r"VERSION, SIZE\1"),
    (r"(?m)^ADDRESS, \d+$", "ADDRESS, HASH"),
)


def transcript(cluster, script, etcdctl):
    leader, follower = cluster.leader(), cluster.followers()[0]
    names = {"leader_url": leader.client_url}
    for name, member in (("leader", leader), ("follower", follower)):
        names[name] = member.call("GET", "/v2/stats/self").body["id"]
    for line in script.strip().splitlines():
        status, output = run(follower.client_url, line.format(**names), etcdctl)
        if "lease grant" in line:
            names["lease"] = output.split()[1]
        for pattern, placeholder in VARIABLE:
            output = re.sub(pattern, placeholder, output)
        yield line, status, sorted(output.splitlines()) if line == "member list" else output


@pytest.mark.parametrize(
    ("script", "etcd", "etcdctl"),
    [
        pytest.param(SCRIPT, etcd35.COMMAND, ETCDCTL_35, id="keys", marks=pytest.mark.etcd35),
        pytest.param(AUTH_SCRIPT, etcd35.COMMAND, ETCDCTL_35, id="auth", marks=pytest.mark.etcd35),
        pytest.param(SCRIPT_35, etcd35.COMMAND, ETCDCTL_35, id="new", marks=pytest.mark.etcd35),
        pytest.param(SCRIPT, ETCD, "etcdctl", id="keys-3.4", marks=WITH_34),
        pytest.param(AUTH_SCRIPT, ETCD, "etcdctl", id="auth-3.4", marks=WITH_34),
    ],
)
def test_etcdctl_v3_output_matches_etcd(script, etcd, etcdctl, tmp_path_factory):
    transcripts = []
    for command in (KVRAFT_V3, etcd):
        # A long election timeout, since the script depends on who leads.
        with_timeout = (*command, "--election-timeout=5000")
        with Cluster(with_timeout, 3, tmp_path_factory.mktemp("cluster")) as cluster:
            transcripts.append(list(transcript(cluster.start(), script, etcdctl)))
    for ours, theirs in zip(*transcripts, strict=True):
        if ours[0] in DIFFERENCES:
            assert ours[1:] == DIFFERENCES[ours[0]] != theirs[1:], ours[0]
        else:
            assert ours == theirs


@pytest.mark.etcd35
@pytest.mark.parametrize(
    "commands", [(etcd35.COMMAND, KVRAFT_V3), (KVRAFT_V3, etcd35.COMMAND)], ids=["in", "out"]
)
def test_make_mirror_copies_keys_and_then_their_changes(commands, tmp_path_factory):
    with (
        Cluster(commands[0], 1, tmp_path_factory.mktemp("source")) as first,
        Cluster(commands[1], 1, tmp_path_factory.mktemp("target")) as second,
    ):
        source, target = (cluster.start().members[0].client_url for cluster in (first, second))

        def wait_for(text):
            wait_until(repr(text), lambda: run(target, "get '' --prefix", ETCDCTL_35) == (0, text))

        run(source, "put a 1", ETCDCTL_35)
        with start(source, f"make-mirror {target}", ETCDCTL_35) as mirror:
            try:
                wait_for("a\n1\n")
                run(source, "txn < ;del a;put b 2;;;", ETCDCTL_35)
                wait_for("b\n2\n")
            finally:
                mirror.kill()
