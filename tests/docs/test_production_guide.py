"""The guide's pages on setting up and operating a cluster work as written, one after the other.

Each machine is a directory and a loopback address, to which the pages' paths and addresses are
mapped. `systemctl`, `rsync` and the commands that install software or change users are stand-ins.
"""

import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from jepsen_like.cluster.members import FORM, KVRAFT, Member, free_ports, wait_until
from tests.docs import markdown
from tests.docs.runner import ROOT
from tests.docs.shell import Shell

pytestmark = [pytest.mark.linux, pytest.mark.etcdctl, pytest.mark.timeout(600)]

PRODUCTION, OPERATING = (ROOT / "docs/guide" / name for name in ("production.md", "operating.md"))
BIN = Path(sys.executable).parent
TIMEOUT_S = 90
PASSWORD = "typed-at-the-prompt"
STAND_INS = f"""
apt() {{ :; }}; journalctl() {{ :; }}; systemctl() {{ :; }}
ssh() {{ touch "$SITE/$1/reload"; }}  # see `Site.reload`
runuser() {{ shift 3; "$@"; }}
install() {{ [[ $2 != -o ]] || set -- "$1" "${{@:6}}"; command install "$@"; }}  # without -o and -g
rsync() {{ to=${{!#}}; [[ $to = /* ]] || to=$SITE/${{to/:/}}; cp -a "${{@:3:$#-3}}" "$to"; }}
# Password hashing is slow on a busy machine.
kvraftctl() {{ {BIN}/kvraftctl --timeout 30s --total-timeout 30s "$@"; }}
etcdctl() {{ command etcdctl --dial-timeout 30s --command-timeout 30s "$@"; }}
"""
PACKAGED_DIRECTORIES = ("etc/prometheus", "etc/cron.daily", "var/lib/prometheus/node-exporter")


class Machine(Member):
    """A machine whose member is configured only by its settings file."""

    def __init__(self, site, number, ports, real):
        super().__init__(KVRAFT, f"infra{number - 1}", site, ports, f"127.0.10.{number}")
        self.real = real
        self.loaded = {}
        self.address = f"10.0.0.{number}"
        self.root = site / self.host
        self.settings = self.root / "etc/kvraft/kvraft.env"

    def arguments(self):
        return list(self.command)

    def apt(self):
        self.settings.parent.mkdir(parents=True, exist_ok=True)
        if self.running:  # an upgrade
            self.terminate()
            self.systemctl("start")

    def systemctl(self, action):
        if action == "reload":
            self.process.send_signal(signal.SIGHUP)
        elif action == "stop" and self.running:
            self.terminate()
        elif action in ("enable", "start"):
            text = self.real(self.settings.read_text(), self.root)
            self.settings.write_text(text)
            self.environment = dict(re.findall(r"^(ETCD_\w+)=(.*)", text, re.MULTILINE))
            self.environment["ETCD_DATA_DIR"] = str(self.root / "var/lib/kvraft")
            self.environment["ETCD_ELECTION_TIMEOUT"] = "3000"  # no elections on a busy machine
            self.loaded = self.tls_files()
            self.start()

    def tls_files(self):
        paths = sorted((self.settings.parent / "tls").iterdir())
        sides = {"peer": ("peer", "members"), "client": ("server", "clients")}
        return {
            side: [path.read_bytes() for path in paths if path.name.startswith(stems)]
            for side, stems in sides.items()
        }

    def reload_and_wait(self):
        offset, before, self.loaded = len(self.log_file.read_text()), self.loaded, self.tls_files()
        self.systemctl("reload")
        lines = [f"reloaded the {side} TLS" for side in before if before[side] != self.loaded[side]]
        wait_until("a reload", lambda: all(x in self.log_file.read_text()[offset:] for x in lines))

    def lose(self):
        self.kill()
        shutil.rmtree(self.root)


class Site:
    """Three members, and the admin machine with its shell."""

    def __init__(self, root):
        self.root = root
        self.ports = tuple(free_ports(2))
        self.machines = [Machine(root, number, self.ports, self.real) for number in (1, 2, 3)]
        self.home = root / "root"
        for directory in ("root", *PACKAGED_DIRECTORIES):
            (root / directory).mkdir(parents=True)
        path = os.pathsep.join([str(BIN), os.environ["PATH"]])
        self.environment = {"PATH": path, "SITE": str(root), "PYTHONPATH": str(ROOT)}
        self.shell = Shell(self.home, self.environment)
        self.shell.run(STAND_INS, TIMEOUT_S)
        self.commands = 0
        self.rounds = 0  # of the load's writes through all members
        self.application = None  # the TLS files that it has loaded; by default the current ones

    def real(self, text, root):
        """Map the page's addresses, and its paths to those below `root`."""
        text = text.replace("10.0.0.", "127.0.10.")
        text = re.sub(r":2379\b", f":{self.ports[0]}", text)
        text = re.sub(r":2380\b", f":{self.ports[1]}", text)
        return re.sub(r"(?<![^ =\n])/(?=etc/|var/(?:lib|backups)/|root/cluster/)", f"{root}/", text)

    def documented(self, line):
        line = line.replace(f":{self.ports[0]}", ":2379").replace(f":{self.ports[1]}", ":2380")
        return line.replace("127.0.10.", "10.0.0.")

    def follow(self, text):
        for block in markdown.parse(text).blocks:
            if block.mark == "file":
                script = self.real("\n".join([*block.text, ""]), self.root)
                (self.home / block.argument).write_text(script)
            elif block.language == "sh":
                for machine in self.machines:
                    if block.text[0] in ("# on each", f"# on {machine.address}"):
                        for line in block.text[1:]:
                            self.run_on(machine, line)
            else:
                for typed in markdown.typed(block):
                    self.type(typed.command, typed.expected)

    def run_on(self, machine, line):
        self.commands += 1
        program, action, *_ = line.split()
        if program == "apt":
            machine.apt()
        elif program == "systemctl":
            machine.systemctl(action)
        else:
            script = STAND_INS + self.real(line, machine.root)
            subprocess.run(
                ["bash", "-ec", script], env=self.environment, timeout=TIMEOUT_S, check=True
            )

    def type(self, command, expected):
        """Compare a command's output. A reader repeats the commands that wait for a member."""
        self.commands += 1
        printed = []
        keyboard = f" <<<{PASSWORD}" if "auth grant" in command else ""

        def matches():
            status, screen = self.shell.run(self.real(command, self.root) + keyboard, TIMEOUT_S)
            printed[:] = map(self.documented, screen.lines())
            print(f"$ {command}", *printed, sep="\n")
            return status == 0 and markdown.same(expected, printed)

        if command.startswith(("curl", "kvraftctl cluster-health", "kvraftctl member list")):
            wait_until(f"`{command}` prints what the page shows", matches, TIMEOUT_S)
        else:
            assert matches(), (command, printed)
        if command.startswith("kvraft init"):
            admin_env = self.home / "cluster/admin.env"
            admin_env.write_text(self.real(admin_env.read_text(), self.root))
        self.reload()

    def reload(self):
        """Do the reloads that `ssh` has requested."""
        for machine in self.machines:
            if (machine.root / "reload").exists():
                (machine.root / "reload").unlink()
                machine.reload_and_wait()

    def context(self, client, ca):
        context = ssl.create_default_context(cafile=self.home / "cluster" / ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_cert_chain(*(self.home / f"cluster/{client}.{end}" for end in ("pem", "key")))
        return context

    def serves_current_certificates(self, machine):
        for port, role, ca in zip(
            self.ports, ("server", "peer"), ("clients", "members"), strict=True
        ):
            stem = f"{machine.name}/tls/{role}"
            context = self.context(stem, f"ca/{ca}.pem")
            with (
                socket.create_connection((machine.host, port), TIMEOUT_S) as plain,
                context.wrap_socket(plain, server_hostname=machine.host) as connection,
            ):
                served = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True))
            if served != (self.home / f"cluster/{stem}.pem").read_text():
                return False
        return True

    def web_context(self):
        return self.context("clients/web/client", "clients/web/ca.pem")

    def write_as_web(self, machine, context=None):
        """Write with a new connection, without a retry."""
        context = context or self.application or self.web_context()
        login = b64encode(f"web:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": FORM}
        address = machine.host, self.ports[0]
        with closing(HTTPSConnection(*address, timeout=TIMEOUT_S, context=context)) as connection:
            connection.request("PUT", "/v2/keys/app/color", "value=blue", headers)
            with connection.getresponse() as response:
                assert response.status in (200, 201), response.read()

    @contextmanager
    def load(self):
        """Write through every member before, during and after the block; no write may fail."""
        stop = threading.Event()

        def write_to_all():
            for machine in self.machines:
                self.write_as_web(machine)
            self.rounds += 1

        def keep_writing():
            while not stop.is_set():
                write_to_all()

        write_to_all()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(keep_writing)
            try:
                yield
            finally:
                stop.set()
            writer.result()
        write_to_all()


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path)
    yield made
    made.shell.close()
    for machine in made.machines:
        if machine.process is not None:
            print(machine.log_tail())
            machine.kill()


def renew_under_load(site, section):
    paths = (path for path in site.root.rglob("*.pem") if path.stem in ("peer", "server", "client"))
    before = {path: path.read_bytes() for path in paths}
    with site.load():
        site.follow(section)
        for machine in site.machines:
            wait_until("a reload", lambda one=machine: site.serves_current_certificates(one))
    assert len(before) == 16  # in the directory, on the members and at Prometheus
    assert not [path for path, old in before.items() if path.read_bytes() == old]


def check_backup_job(site):
    """The job deletes old backups and reports a success only after it has saved a new one."""
    job = "/etc/cron.daily/kvraft-backup"
    backups = site.root / "var/backups/kvraft"
    report = site.root / "var/lib/prometheus/node-exporter/kvraft.prom"
    report.unlink()
    for age_days in (20, 2):
        (backups / f"{age_days}.backup").touch()
        os.utime(backups / f"{age_days}.backup", (time.time() - age_days * 86400,) * 2)
    site.type("mv cluster/admin away", [])
    site.type(f"{job} || echo failed", ["kvraft: ...", "failed"])
    assert (report.exists(), len(list(backups.iterdir()))) == (False, 3)
    site.type("mv away cluster/admin", [])
    site.type(f"(cd /; env -i PATH=$PATH PYTHONPATH=$PYTHONPATH {job})", [])
    assert not (backups / "20.backup").exists()
    assert (backups / "2.backup").exists()
    metric, _ = report.read_text().split()
    assert metric in (site.root / "etc/prometheus/alerts.yml").read_text()


def test_a_cluster_is_set_up_backed_up_repaired_renewed_and_upgraded(site):
    text = PRODUCTION.read_text()
    site.follow(text)
    assert site.commands <= 15
    assert "<!-- file:" not in text
    site.write_as_web(site.machines[0])
    site.type("etcdctl put /app/color green", ["OK"])

    for section in re.split(r"^## ", OPERATING.read_text(), flags=re.MULTILINE):
        if section.startswith("Replacing"):
            site.machines[2].lose()
        if section.startswith("Renewing"):
            renew_under_load(site, section)
        else:
            site.follow(section)

    site.type("kvraftctl cluster-health | grep -c 'is healthy'", ["4"])
    check_backup_job(site)
    # The replaced member has the keys of both APIs, which need a password.
    site.type("export ETCDCTL_ENDPOINTS=https://10.0.0.3:2379", [])
    site.type("kvraftctl --no-sync get /app/color", ["blue"])
    site.type("etcdctl get /app/color --consistency s", ["/app/color", "green"])
    site.type("unset ETCDCTL_USER ETCDCTL_PASSWORD", [])
    site.type("! kvraftctl get /app/color", ["...requires user authentication...", "..."])
    site.type("! etcdctl get /app/color", ["...", "Error: etcdserver: permission denied"])


def read_section(page, title):
    return (ROOT / "docs" / page).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]


def retire_under_load(site):
    leaked = site.application = site.web_context()
    *steps, _ = re.split(r"(?<=\n```\n)", read_section("tls.md", "Replacing a CA or a leaked key"))
    assert len(steps) == 3
    with site.load():
        for step in steps:
            if step is steps[0]:  # a member's keys too, so that both CAs are replaced
                site.type("kvraft init cluster --retire infra1 --retire admin", ["..."])
            site.follow(step)
            site.application = site.web_context()
            # Until no write with the older files is in progress.
            wait_until("two more rounds", lambda n=site.rounds: site.rounds >= n + 2, TIMEOUT_S)
    leaked.load_verify_locations(site.home / "cluster/ca/clients.pem")
    for machine in site.machines:
        assert site.serves_current_certificates(machine)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            site.write_as_web(machine, leaked)
        wait_until("a rejection", lambda one=machine: "client's certificate" in one.log_tail())


def lose_two_disks_and_regrow(site):
    survivor, *lost = site.machines
    for machine in site.machines:
        machine.kill()
    for machine in lost:
        shutil.rmtree(machine.root / "var/lib/kvraft")
        machine.systemctl("start")
    for machine in lost:
        wait_until("it waits", lambda one=machine: "force-new-cluster" in one.log_tail())
        assert not (machine.root / "var/lib/kvraft/member").exists()
        machine.kill()
    survivor.settings.write_text(site.real(survivor.settings.read_text(), survivor.root))
    site.follow(read_section("operations/backup.md", "Quorum loss"))
    site.type("curl -s $tls https://10.0.0.1:2379/health", ['{"health":"true"...}'])
    regrow = read_section("members.md", "Regrowing after a quorum loss")
    for voters, machine in enumerate(lost, 2):
        site.follow(regrow.replace("infra1", machine.name).replace("10.0.0.2", machine.address))
        metrics = f"curl -s $tls https://{machine.address}:2379/metrics"
        site.type(f"{metrics} | grep ^kvraft_voters", [f"kvraft_voters {voters}"])


@pytest.mark.slow
def test_a_cluster_gets_a_name_retires_keys_and_regrows(site):
    site.follow(PRODUCTION.read_text())
    site.type('tls="--cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY"', [])
    site.type("etcdctl put /app/color green", ["OK"])
    site.follow(read_section("commands/kvraft-init.md", "Later runs"))
    site.follow(read_section("commands/kvraft-init.md", "After the first start"))
    site.follow(read_section("tls.md", "Load balancers and NAT"))
    balancer = "--connect-to kv.example.com:443:10.0.0.2:2379 https://kv.example.com"
    site.type(f"curl -s --noproxy '*' $tls {balancer}/health", ['{"health":"true"...}'])
    retire_under_load(site)
    lose_two_disks_and_regrow(site)
    site.write_as_web(site.machines[2])
    site.type("etcdctl get /app/color", ["/app/color", "green"])
