"""The guide's pages on setting up and operating a cluster work as written, one after the other.

Each machine is a directory and a loopback address, to which the pages' paths and addresses are
mapped. `systemctl`, `scp` and the commands that install software or change users are stand-ins.
"""

import os
import re
import subprocess
import sys
from itertools import groupby
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, Member, free_ports, wait_until
from tests.docs import markdown
from tests.docs.runner import ROOT
from tests.docs.shell import Shell

pytestmark = [pytest.mark.linux, pytest.mark.etcdctl, pytest.mark.timeout(600)]

PAGES = [ROOT / "docs" / "guide" / name for name in ("production.md", "operating.md")]
BIN = Path(sys.executable).parent
TIMEOUT_S = 90
SETTINGS = "etc/kvraft/kvraft.env"
STAND_INS = f"""
apt() {{ :; }}; python3() {{ :; }}; pip() {{ :; }}; ln() {{ :; }}
systemd-sysusers() {{ :; }}; journalctl() {{ :; }}
chown() {{ test -d "$3"; }}
runuser() {{ shift 3; "$@"; }}
install() {{ command install $(echo " $*" | sed -E 's/ -[og] [a-z]+//g'); }}
scp() {{ to=${{!#}}; cp "${{@:2:$#-2}}" "$SITE/${{to/:/}}"; }}
# Password hashing is slow on a busy machine.
kvraftctl() {{ {BIN}/kvraftctl --timeout 30s --total-timeout 30s "$@"; }}
etcdctl() {{ command etcdctl --dial-timeout 30s --command-timeout 30s "$@"; }}
"""
MEMBER_ID = re.compile(r"\b[0-9a-f]{12,16}\b")


class Machine(Member):
    """A machine whose member is configured only by its settings file."""

    def __init__(self, site, number, ports):
        super().__init__(KVRAFT, f"infra{number - 1}", site, ports)
        self.address = f"10.0.0.{number}"
        self.root = site / f"127.0.10.{number}"
        self.root.mkdir()
        (self.root / "packaging").symlink_to(ROOT / "packaging")

    def arguments(self):
        return list(self.command)

    def systemctl(self, action):
        if action in ("stop", "restart") and self.process is not None:
            self.terminate()
        if action in ("enable", "start", "restart"):
            text = (self.root / SETTINGS).read_text()
            self.environment = dict(re.findall(r"^(ETCD_\w+)=(.*)", text, re.MULTILINE))
            self.environment["ETCD_DATA_DIR"] = str(self.root / "var/lib/kvraft")
            self.environment["ETCD_ELECTION_TIMEOUT"] = "3000"  # no elections on a busy machine
            self.start()


class Site:
    """Three members, and the admin machine with its shell."""

    def __init__(self, root):
        self.root = root
        self.ports = tuple(free_ports(2))
        self.machines = [Machine(root, number, self.ports) for number in (1, 2, 3)]
        self.admin = root / "admin"
        self.admin.mkdir()
        path = os.pathsep.join([str(BIN), os.environ["PATH"]])
        self.environment = {"PATH": path, "SITE": str(root), "PYTHONPATH": str(ROOT)}
        self.shell = Shell(self.admin, self.environment)
        self.shell.run(STAND_INS, TIMEOUT_S)
        self.ids = {}  # the member IDs that the page shows, and the real ones
        self.checks = []  # the output of `kvraft --check`

    def real(self, text, root):
        """Map the page's addresses and IDs, and its paths to those below `root`."""
        text = text.replace("10.0.0.", "127.0.10.").replace("/opt/kvraft/bin/pip", "pip")
        text = text.replace(":2379", f":{self.ports[0]}").replace(":2380", f":{self.ports[1]}")
        text = re.sub(r"(?<=[ =])/(?=etc/|var/|backup\b)", f"{root}/", text)
        text = MEMBER_ID.sub(lambda found: self.ids.get(found[0], found[0]), text)
        return text.replace("/opt/kvraft/bin", str(BIN))

    def documented(self, line):
        line = line.replace(f":{self.ports[0]}", ":2379").replace(f":{self.ports[1]}", ":2380")
        return line.replace("127.0.10.", "10.0.0.")

    def run(self, block):
        if block.mark == "file":
            (self.admin / block.argument).write_text(
                self.real("\n".join([*block.text, ""]), self.root)
            )
        elif block.language == "ini":
            for machine in self.machines:
                self.configure(machine, "\n".join([*block.text, ""]))
        elif block.language == "sh":
            for machine in self.machines:
                if block.text[0] in ("# on each", f"# on {machine.address}"):
                    self.run_on(machine, block.text)
        elif block.language == "console":
            for typed in markdown.typed(block):
                if typed.command.endswith("grep infra2"):  # the member that has lost its disk
                    self.machines[2].kill()
                self.type(typed)

    def configure(self, machine, text):
        own, heading, shared = text.partition("# The same on all members")
        own = own.replace("infra0", machine.name).replace("10.0.0.1", machine.address)
        with (machine.root / SETTINGS).open("a") as file:
            file.write(self.real(own + heading + shared, machine.root))

    def run_on(self, machine, lines):
        for is_systemctl, group in groupby(lines, lambda line: line.startswith("systemctl")):
            if is_systemctl:
                for line in group:
                    machine.systemctl(line.split()[1])
                continue
            script = self.real("\n".join(group), machine.root)
            done = subprocess.run(
                ["bash", "-ec", STAND_INS + script],
                cwd=machine.root,
                env=self.environment,
                capture_output=True,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
            assert done.returncode == 0, (script, done.stdout, done.stderr)
            if "--check" in script:
                self.checks.append(done.stdout)

    def type(self, typed):
        """Compare a command's output. A reader repeats the commands that wait for a member."""
        printed = []

        def matches():
            _, screen = self.shell.run(self.real(typed.command, self.root), TIMEOUT_S)
            printed[:] = map(self.documented, screen.lines())
            print(*typed.shown, *printed, sep="\n")
            return markdown.same(typed.expected, printed)

        if typed.command.startswith(("curl", "kvraftctl cluster-health", "kvraftctl member list")):
            wait_until(f"`{typed.command}` prints what the page shows", matches, TIMEOUT_S)
        else:
            assert matches(), (typed.command, printed)
        if "member list" in typed.command:
            self.ids[typed.expected[0].partition(":")[0]] = printed[0].partition(":")[0]


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path)
    yield made
    made.shell.close()
    for machine in made.machines:
        if machine.process is not None:
            print(machine.log_tail())
            machine.kill()


def test_a_cluster_is_set_up_backed_up_repaired_and_restarted(site):
    for page in PAGES:
        for block in markdown.parse(page.read_text()).blocks:
            site.run(block)

    assert ["Ready to start" in output for output in site.checks] == [True] * 3
    # The replaced member has the keys of both APIs, and the scheduled backup prints no errors.
    for command, expected in (
        ("kvraftctl --no-sync get /app/color", ["blue"]),
        ("etcdctl get /app/color --consistency s", ["/app/color", "green"]),
        ("sh /backup/backup.sh >/dev/null", []),
    ):
        site.type(
            markdown.Typed(f"ETCDCTL_ENDPOINTS=https://10.0.0.3:2379 {command}", [], expected)
        )
