"""The migration page works as written, there and back, with TLS and both kinds of auth.

Each machine is a directory. The page's paths and addresses are mapped to it; `systemctl`, `scp`
and `chown` are stand-ins.
"""

import json
import os
import re
import subprocess
import sys
from itertools import groupby
from pathlib import Path

import pytest
import trustme

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import KVRAFT, LOCALHOST, Member, free_ports, wait_until
from tests.docs import markdown
from tests.docs.runner import ROOT

pytestmark = [pytest.mark.etcd35, pytest.mark.timeout(600)]

PAGE = ROOT / "docs" / "operations" / "moving-from-etcd.md"
PATH = os.pathsep.join([str(etcd35.BIN), str(Path(sys.executable).parent), os.environ["PATH"]])
TIMEOUT_S = 90
STAND_INS = """
set -e
chown() { test -d "$3"; }
scp() { cp "$1" "$2" "$SITE/${3%%:*}${3#*:}"; }
"""
SERVICES = {  # command, settings, data directory
    "etcd": ((str(etcd35.BIN / "etcd"),), "etc/default/etcd", "var/lib/etcd/default"),
    "kvraft": (KVRAFT, "etc/kvraft/kvraft.env", "var/lib/kvraft"),
}
TLS = "--cacert ca.pem --cert client.pem --key client-key.pem"
V2_TLS = "--ca-file ca.pem --cert-file client.pem --key-file client-key.pem"


class Machine(Member):
    """A machine that runs either service, configured only by that service's settings file."""

    def __init__(self, site, address):
        super().__init__((), address, site, tuple(free_ports(2)))
        self.root = site / address
        self.client_url, self.peer_url = (f"https://{LOCALHOST}:{port}" for port in self.ports)
        for directory in ("etc/default", "etc/kvraft", "var/backups", "var/lib/etcd"):
            (self.root / directory).mkdir(parents=True)

    def arguments(self):
        return list(self.command)

    def systemctl(self, action, service):
        if action == "disable":
            self.terminate()
            return
        self.command, settings, data = SERVICES[service]
        lines = (self.root / settings).read_text().split()
        self.environment = dict(line.split("=", 1) for line in lines)
        self.environment["ETCD_DATA_DIR"] = str(self.root / data)
        self.start()


class Site:
    """Three machines, and a workstation with the client's certificate."""

    def __init__(self, root):
        self.root = root
        self.machines = [Machine(root, f"10.0.0.{number}") for number in (1, 2, 3)]
        authority = trustme.CA()
        authority.cert_pem.write_to_path(root / "ca.pem")
        for name in ("client", "server"):
            issued = authority.issue_cert(LOCALHOST)
            issued.cert_chain_pems[0].write_to_path(root / f"{name}.pem")
            issued.private_key_pem.write_to_path(root / f"{name}-key.pem")

    def configure(self, added_for_kvraft):
        members = ",".join(f"m{n}={each.peer_url}" for n, each in enumerate(self.machines))
        for number, machine in enumerate(self.machines):
            settings = {
                "NAME": f"m{number}",
                "INITIAL_CLUSTER": members,
                "LISTEN_CLIENT_URLS": machine.client_url,
                "ADVERTISE_CLIENT_URLS": machine.client_url,
                "LISTEN_PEER_URLS": machine.peer_url,
                "INITIAL_ADVERTISE_PEER_URLS": machine.peer_url,
                "ENABLE_V2": "true",
                "ELECTION_TIMEOUT": "3000",  # no elections on a busy machine
            }
            for port in ("", "PEER_"):
                settings[f"{port}CERT_FILE"] = self.root / "server.pem"
                settings[f"{port}KEY_FILE"] = self.root / "server-key.pem"
                settings[f"{port}TRUSTED_CA_FILE"] = self.root / "ca.pem"
                settings[f"{port}CLIENT_CERT_AUTH"] = "true"
            text = "".join(f"ETCD_{name}={value}\n" for name, value in settings.items())
            (machine.root / SERVICES["etcd"][1]).write_text(text)
            (machine.root / SERVICES["kvraft"][1]).write_text(text + added_for_kvraft)

    def shell(self, script, directory=None):
        script = script.replace("https://10.0.0.1:2379", self.machines[0].client_url)
        return subprocess.run(
            ["bash", "-c", STAND_INS + script],
            cwd=directory or self.root,
            env={"PATH": PATH, "SITE": str(self.root)},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def run(self, lines, machine=None):
        """Run lines of the page on a machine or the workstation, and return their output."""
        output = ""
        for is_systemctl, group in groupby(lines, lambda line: line.startswith("systemctl")):
            script = "\n".join(group)
            if is_systemctl:
                machine.systemctl(script.split()[1], script.split()[-1])
                continue
            if machine:
                script = re.sub(r"(?<= )/(?=etc/|var/)", f"{machine.root}/", script)
            done = self.shell(script, machine and machine.root)
            assert done.returncode == 0, (script, done.stdout, done.stderr)
            output += done.stdout
        return output

    def on_each(self, lines):
        assert lines[0] == "# on each"
        return [self.run(lines, machine) for machine in self.machines]

    def move(self, blocks, rank):
        """Stop, restore and start; `rank` orders the members by the output of `verify`."""
        stop, copy, restore, start = blocks
        ranks = [rank(output) for output in self.on_each(stop)]
        self.run(copy, self.machines[ranks.index(max(ranks))])
        self.on_each(restore)
        self.on_each(start)
        self.wait_until_healthy()

    def v3(self, command, user="root:v3secret", member=0):
        options = f"--endpoints {self.machines[member].client_url} {TLS} --user {user}"
        done = self.shell(f"etcdctl {options} --dial-timeout 30s --command-timeout 30s {command}")
        return done.stdout if done.returncode == 0 else done.stderr

    def v2(self, command, user="root:secret"):
        options = f"--endpoints {self.machines[0].client_url} {V2_TLS} --timeout 30s"
        done = self.shell(f"kvraftctl {options} --total-timeout 30s -u {user} {command}")
        return done.stdout + done.stderr

    def wait_until_healthy(self):
        for member in range(len(self.machines)):
            wait_until(
                "the member serves reads",
                lambda member=member: self.v3("get nothing", member=member) == "",
                TIMEOUT_S,
            )

    def v3_state(self):
        """Return the revision, keys and first version of a key, which all members agree on."""
        states = []
        for member in range(len(self.machines)):
            found = json.loads(self.v3("get '' --prefix -w json", member=member))
            past = self.v3("get app/k --rev 2", member=member)
            states.append((found["header"]["revision"], found["kvs"], past))
        assert states[1:] == states[:-1]
        return states[0]


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path)
    yield made
    for machine in made.machines:
        print(machine.log_tail())
        if machine.process is not None:
            machine.kill()


def fill(site):
    """Write keys and enable both kinds of auth. Returns the ID of a lease."""
    lease = site.v3("lease grant 3600").split()[1]
    for command in (
        "put app/k first",
        "put app/k second",
        f"put app/leased v --lease {lease}",
        "user add root:v3secret",
        "user grant-role root root",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user add app:password",
        "user grant-role app app",
        "auth enable",
    ):
        assert "Error" not in site.v3(command), command
    for command in ("set /old one", "user add root:secret", "auth enable"):
        assert "Error" not in site.v2(command), command
    return lease


def check_v3(site, expected, lease):
    assert site.v3_state() == expected
    assert "app/leased" in site.v3(f"lease timetolive {lease} --keys")
    assert "permission denied" in site.v3("put other v", "app:password")
    assert "authentication failed" in site.v3("get app/k", "app:wrong")
    assert site.v3("put app/k newer", "app:password") == "OK\n"


def last_entry(output):
    term, index = re.search(r"last entry +term (\d+), index (\d+)", output).groups()
    return int(term), int(index)


def committed(output):
    return int(re.search(r"committed +up to (\d+)", output)[1])


def test_three_members_move_to_kvraft_and_back(site):
    setting, *blocks, export, import_ = (
        block.text for block in markdown.parse(PAGE.read_text()).blocks
    )
    there, back = blocks[:4], blocks[4:]
    site.configure("\n".join(setting))
    site.on_each(back[-1])
    site.wait_until_healthy()
    lease = fill(site)

    expected = site.v3_state()
    site.move(there, last_entry)
    check_v3(site, expected, lease)
    assert site.v2("get /old") == "one\n"
    assert "Insufficient credentials" in site.v2("get /old", "root:wrong")
    assert site.v2("set /new two") == "two\n"

    site.run(export)
    assert site.v3("put app/last write") == "OK\n"
    expected = site.v3_state()
    site.move(back, committed)
    check_v3(site, expected, lease)
    assert "Key not found" in site.v2("get /old")
    site.run([line for line in export if line.startswith("export ")] + import_)
    assert [site.v2(f"get {key}") for key in ("/old", "/new")] == ["one\n", "two\n"]
