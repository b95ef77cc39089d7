"""Three machines on which the procedures of the manual run as written.

Each machine is a directory. A page's paths and addresses are mapped to it; `systemctl`, `scp`,
`systemd-run`, `pidof`, `chown` and `apt` are stand-ins.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from itertools import groupby
from pathlib import Path

import trustme

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import KVRAFT, LOCALHOST, Member, free_ports, wait_until

PATH = os.pathsep.join([str(etcd35.BIN), str(Path(sys.executable).parent), os.environ["PATH"]])
TIMEOUT_S = 90
# Password hashing is slow on a busy machine. etcdctl and kvraftctl both read these.
PATIENCE = {"ETCDCTL_DIAL_TIMEOUT": "30s", "ETCDCTL_COMMAND_TIMEOUT": "30s"}
STAND_INS = """
set -e
apt() { test "$1" = install; }
systemd-run() (set -a; . ".${3#*=}"; "${@:4}")
chown() { test -d "$3"; }
scp() { cp "$1" "$2" "$SITE/${3%%:*}${3#*:}"; }
"""
SERVICES = {  # command, settings, data directory
    "etcd": ((str(etcd35.BIN / "etcd"),), "etc/default/etcd", "var/lib/etcd/default"),
    "kvraft": (KVRAFT, "etc/kvraft/kvraft.env", "var/lib/kvraft"),
}
DIRECTORIES = ("etc/default", "etc/etcd/tls", "etc/kvraft", "var/backups", "var/lib/etcd")
TLS = "--cacert ca.pem --cert client.pem --key client-key.pem"
V2_TLS = "--ca-file ca.pem --cert-file client.pem --key-file client-key.pem"


class Machine(Member):
    """A machine that runs either service, configured only by that service's settings file."""

    def __init__(self, site, address):
        super().__init__((), address, site, tuple(free_ports(2)))
        self.root = site / address
        self.client_url, self.peer_url = (f"https://{LOCALHOST}:{port}" for port in self.ports)
        for directory in DIRECTORIES:
            (self.root / directory).mkdir(parents=True)

    def arguments(self):
        return list(self.command)

    def systemctl(self, action, service):
        if action in ("disable", "stop"):
            if self.process is not None:
                self.terminate()
            return
        self.command, settings, data = SERVICES[service]
        lines = (self.root / settings).read_text().split()
        self.environment = dict(line.split("=", 1) for line in lines)
        self.environment.setdefault("ETCD_DATA_DIR", str(self.root / data))  # as the unit does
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

    def close(self):
        for machine in self.machines:
            if machine.process is not None:
                print(machine.log_tail())
                machine.kill()

    def configure(self, service, has_wal_dir, data_dir=None):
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
            if data_dir:
                settings["DATA_DIR"] = machine.root / data_dir
            if has_wal_dir:
                settings["WAL_DIR"] = machine.root / "var/lib/wal"
            tls = machine.root / "etc/etcd/tls"
            for port in ("", "PEER_"):
                settings[f"{port}CERT_FILE"] = shutil.copy(self.root / "server.pem", tls)
                settings[f"{port}KEY_FILE"] = shutil.copy(self.root / "server-key.pem", tls)
                settings[f"{port}TRUSTED_CA_FILE"] = shutil.copy(self.root / "ca.pem", tls)
                settings[f"{port}CLIENT_CERT_AUTH"] = "true"
            text = "".join(f"ETCD_{name}={value}\n" for name, value in settings.items())
            (machine.root / SERVICES[service][1]).write_text(text)

    def shell(self, script, directory=None):
        for number, machine in enumerate(self.machines, 1):
            script = script.replace(f"https://10.0.0.{number}:2379", machine.client_url)
        return subprocess.run(
            ["bash", "-c", STAND_INS + script],
            cwd=directory or self.root,
            env={"PATH": PATH, "SITE": str(self.root), **PATIENCE},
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
                script = re.sub(r"(?<=[ -])/(?=etc/|var/)", f"{machine.root}/", script)
                if machine.process is not None:
                    script = script.replace("$(pidof etcd)", str(machine.process.pid))
            done = self.shell(script, machine and machine.root)
            assert done.returncode == 0, (script, done.stdout, done.stderr)
            output += done.stdout.replace(str(machine.root), "") if machine else done.stdout
        return output

    def on_each(self, lines):
        assert lines[0] == "# on each"
        return [self.run(lines, machine) for machine in self.machines]

    def move(self, blocks, rank):
        """Stop, restore and start; `rank` orders the members by the output of `verify`.

        Returns what the first machine has printed in the first two steps.
        """
        stop, copy, restore, start = blocks
        verified = self.on_each(stop)
        ranks = [rank(output) for output in verified]
        self.run(copy, self.machines[ranks.index(max(ranks))])
        restored = self.on_each(restore)
        self.on_each(start)
        self.wait_until_healthy()
        return verified[0], restored[0]

    def v3(self, command, user="root:v3secret", member=0):
        options = f"--endpoints {self.machines[member].client_url} {TLS} --user {user}"
        done = self.shell(f"etcdctl {options} {command}")
        return done.stdout if done.returncode == 0 else done.stderr

    def v2(self, command, user="root:secret", member=0):
        options = f"--endpoints {self.machines[member].client_url} {V2_TLS} --timeout 30s"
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
