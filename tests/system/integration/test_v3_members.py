"""`etcdctl member` on real processes, as playbooks and operators use it."""

import json
import os
import re
import subprocess

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Member, Proxy, free_ports, wait_until

pytestmark = pytest.mark.etcdctl

FLAGS = ("--enable-v3", "--snapshot-count=5")
TIMEOUT_S = 60


def etcdctl(member, *arguments):
    """Return the output of a command, or its last error line."""
    timeouts = (f"--command-timeout={TIMEOUT_S}s", f"--dial-timeout={TIMEOUT_S}s")
    done = subprocess.run(
        ["etcdctl", f"--endpoints={member.client_url}", *timeouts, *arguments],
        env={"PATH": os.environ["PATH"], "ETCDCTL_API": "3"},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stderr.splitlines()[-1] if done.returncode else done.stdout


def retry(member, expected, *arguments):
    """Repeat a command until its output matches, and return the output."""

    def attempt():
        output = etcdctl(member, *arguments)
        if expected not in output:
            raise LookupError(output)
        return output

    return wait_until(" ".join(arguments), attempt, TIMEOUT_S, 0.1)


class PrintedMember(Member):
    """A member that is configured only by environment variables."""

    def arguments(self):
        return [*self.command, *FLAGS]


def add(cluster, via, name, *flags):
    """Add a member, configure it with the printed variables, and return it and its ID."""
    member = PrintedMember(KVRAFT, name, via.data_dir.parent, tuple(free_ports(2)))
    output = retry(via, "added", "member", "add", name, f"--peer-urls={member.peer_url}", *flags)
    member.environment = dict(re.findall(r'^(ETCD_\w+)="(.*)"$', output, re.MULTILINE)) | {
        "ETCD_DATA_DIR": str(member.data_dir),
        "ETCD_LISTEN_PEER_URLS": member.peer_url,
        "ETCD_LISTEN_CLIENT_URLS": member.client_url,
        "ETCD_ADVERTISE_CLIENT_URLS": member.client_url,
    }
    cluster.members.append(member)
    return member, output.split()[1]


def is_learner(member):
    (endpoint,) = json.loads(etcdctl(member, "endpoint", "status", "--write-out=json"))
    return endpoint["Status"].get("isLearner", False)


def test_script_adds_starts_and_promotes_a_learner(tmp_path):
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (first,) = cluster.members
        first.extra_flags = FLAGS
        cluster.start()
        assert etcdctl(first, "put", "k", "v") == "OK\n"
        learner, learner_id = add(cluster, first, "m2", "--learner")
        assert "in sync with leader" in etcdctl(first, "member", "promote", learner_id)
        learner.start()
        retry(first, f"m2, {learner.peer_url}, {learner.client_url}, true", "member", "list")
        for member in cluster.members:
            member.terminate()
            member.start()
        cluster.wait_ready()
        retry(learner, "k\nv\n", "get", "k", "--consistency=s")
        assert is_learner(learner)
        for path in ("kv/put", "kv/range", "watch", "cluster/member/list"):
            assert "rpc not supported for learner" in str(learner.call("POST", f"/v3/{path}").body)

        proxy = Proxy(tmp_path, first.initial_cluster, "--enable-v3")
        proxy.start()
        try:
            assert wait_until("the proxy has endpoints", proxy.endpoints) == [first.client_url]
            retry(proxy, "promoted", "member", "promote", learner_id)
        finally:
            proxy.kill()
        retry(first, f"{learner.client_url}, false", "member", "list")
        wait_until("the member has applied its promotion", lambda: not is_learner(learner))
        assert etcdctl(learner, "put", "k", "w") == "OK\n"
