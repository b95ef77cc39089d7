"""The Debian packages, on a Debian 12: installed, used, upgraded, removed.

The tests use the packages that `make deb` builds in dist.
"""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import wait_until
from tests.docs.shell import Terminal
from tests.system.packaging import fleet_units
from tests.system.packaging.debian import ROOT, Debian, Network, apt, missing, package, unpacked

RESOURCE: Final = """\
[template]
src = "a.j2"
dest = "/root/a.conf"
keys = ["/port"]
reload_cmd = "sleep inf & echo $! >/run/daemon.pid"
"""
# For all services. With this TTL, a machine disappears from the fleet only if it leaves.
DROP_IN: Final = """\
[Service]
Environment=FLEET_AGENT_TTL=1h
ExecStopPost=+/bin/sh -c 'echo %N $SERVICE_RESULT >>/root/stops'
"""
NETWORK: Final = '{"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}'
CLOUD_CONFIG: Final = """\
#cloud-config
coreos:
  etcd2: {name: node01}
  fleet: {metadata: role=web}
  units:
    - {name: etcd2.service, command: start}
    - {name: fleet.service, command: start}
"""
DOCKER: Final = """\
[Unit]
Requires=kvraft-flanneld.service
After=kvraft-flanneld.service
[Service]
ExecStart=/bin/sleep inf
"""
SERVICES: Final = ("kvraft", "kvraft-confd", "kvraft-discovery", "kvraft-flanneld", "kvraft-fleetd")
COREOS_SERVICES: Final = ("etcd2", "confd", "kvraft-discovery", "flanneld", "fleet")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.release,
    pytest.mark.timeout(900),  # mostly for unpacking Debian on a busy machine
    pytest.mark.skipif(bool(missing()), reason=missing()),
    pytest.mark.skipif(package("kvraft") is None, reason="there is no package: `make deb` first"),
]


def newer(debian: Debian) -> str:
    """Build a later version of the package with changed templates; return its install command."""
    root = debian.root / "root"
    tree = root / "tree"
    subprocess.run(["dpkg-deb", "-R", root / "kvraft.deb", tree], check=True)
    control = tree / "DEBIAN" / "control"
    control.write_text(control.read_text().replace("\nVersion: ", "\nVersion: 9", 1))
    for template in (tree / "usr/share/kvraft").iterdir():
        with open(template, "a") as settings:
            settings.write("# of the next version\n")
    command = ["dpkg-deb", "--root-owner-group", "-Znone", "-b", tree, root / "newer.deb"]
    subprocess.run(command, check=True, capture_output=True)
    return apt("install ./newer.deb")


@pytest.fixture
def debian(tmp_path: Path) -> Iterator[Debian]:
    """A running Debian with the packages in /root."""
    with Network(tmp_path) as network:
        [machine] = network.boot(unpacked())
        for name in ("kvraft", "kvraft-coreos-names"):
            made = package(name)
            assert made is not None
            shutil.copy(made, machine.root / "root" / f"{name}.deb")
        yield machine


def state(debian: Debian, unit: str) -> str:
    return debian.systemctl("is-active", unit).strip()


def started(debian: Debian, *units: str) -> None:
    """Start these units, with a timeout."""
    debian.do(f"timeout 60 systemctl start {' '.join(units)}")


def members(debian: Debian, flags: str = "") -> str:
    """The output of `kvraftctl member list`, one member per line."""
    return debian.run(f"kvraftctl {flags} member list")[1]


def test_package_installs_upgrades_and_purges_without_unconfirmed_data_loss(debian: Debian) -> None:
    output = debian.do(apt("install ./kvraft.deb"))
    assert "systemctl enable --now kvraft" in output
    assert [state(debian, unit) for unit in SERVICES] == ["inactive"] * 5

    debian.do("systemctl start kvraft")
    assert debian.do("kvraftctl set /greeting hello") == "hello\n"
    debian.do("systemctl restart kvraft")
    assert debian.do("kvraftctl get /greeting") == "hello\n"
    assert "compiled build" in debian.do("kvraft --version")

    # an upgrade keeps the settings, the data and the set of running services
    debian.do("echo ETCD_SNAPSHOT_COUNT=5000 >>/etc/kvraft/kvraft.env")
    settings = debian.do("cat /etc/kvraft/*")
    before = debian.systemctl("show", "--property=MainPID", "kvraft")
    debian.do(newer(debian))
    assert debian.systemctl("show", "--property=MainPID", "kvraft") != before
    assert debian.do("kvraftctl get /greeting") == "hello\n"
    assert debian.do("cat /etc/kvraft/*") == settings
    assert "next version" in debian.do("cat /usr/share/kvraft/kvraft.env")
    assert [state(debian, unit) for unit in SERVICES[1:]] == ["inactive"] * 4

    # removed, and installed again
    debian.do(apt("remove kvraft"))
    assert state(debian, "kvraft") == "inactive"
    assert debian.do("find /usr -name 'kvraft*'") == ""
    debian.do(apt("install ./kvraft.deb"))
    assert debian.do("cat /etc/kvraft/*") == settings
    debian.do("systemctl start kvraft")
    assert debian.do("kvraftctl get /greeting") == "hello\n"

    # purged: first noninteractively, then with the deletion confirmed
    output = debian.do(apt("purge kvraft"))
    assert "kept in /var/lib/kvraft" in output
    assert debian.run("ls /etc/kvraft")[0] != 0
    debian.do("test -d /var/lib/kvraft/member")
    debian.do(apt("install ./kvraft.deb"))
    debian.do("touch /etc/kvraft/server.key")
    assert "Delete any private keys" in debian.do(apt("purge kvraft"))
    assert debian.do("ls /etc/kvraft") == "server.key\n"
    debian.do(apt("install ./kvraft.deb"))
    terminal = Terminal(
        ROOT, os.environ, shlex.join(debian.command("sh", "-c", apt("purge kvraft", "teletype")))
    )
    wait_until("the prompt appears", lambda: "The data is in" in "\n".join(terminal.peek()))
    terminal.type("yes")
    wait_until("the data is gone", lambda: debian.run("ls /var/lib/kvraft")[0] != 0)
    terminal.close()
    debian.do("getent passwd kvraft")


def test_all_services_work_and_survive_an_upgrade(debian: Debian) -> None:
    """An upgrade restarts the running services, and leaves fleet's units running."""
    debian.do(apt("install ./kvraft.deb iptables curl"))
    assert debian.do("systemd-analyze verify --man=no /lib/systemd/system/kvraft*.service") == ""
    (debian.root / "etc/confd/templates/a.j2").write_text('port={{ getv("/port") }}\n')
    (debian.root / "etc/confd/conf.d/a.toml").write_text(RESOURCE)
    started(debian, *SERVICES)
    debian.do("kvraftctl set /port 80")
    wait_until("confd writes", lambda: debian.run("cat /root/a.conf")[1] == "port=80\n")
    assert debian.do("curl -sf 127.0.0.1:8087/new?size=3").startswith("http://")
    assert "FLANNEL_SUBNET=10.5." in debian.do("cat /run/flannel/subnet.env")
    units = fleet_units.start(debian)

    debian.do("systemctl stop kvraft-discovery")
    (debian.root / "etc/systemd/system/docker.service").write_text(DOCKER)
    started(debian, "docker")
    debian.do(newer(debian))
    wait_until("systemd is idle", lambda: not debian.systemctl("list-jobs", "--no-legend"))
    assert state(debian, "docker") == "active"
    states = {unit: state(debian, unit) for unit in SERVICES}
    assert states == dict.fromkeys(SERVICES, "active") | {"kvraft-discovery": "inactive"}
    assert fleet_units.after_restart(debian) == units

    debian.do(apt("remove kvraft"))
    assert {state(debian, unit) for unit in (*SERVICES, *fleet_units.RUNNING)} == {"inactive"}


@pytest.mark.parametrize("services", [SERVICES, COREOS_SERVICES], ids=["kvraft", "coreos-names"])
def test_services_keep_what_they_manage_through_an_upgrade_and_a_reboot(
    debian: Debian, services: tuple[str, ...]
) -> None:
    member, *_, fleetd = services
    debian.do(apt("install ./kvraft.deb ./kvraft-coreos-names.deb iptables curl"))
    for unit in services:
        (directory := debian.root / f"etc/systemd/system/{unit}.service.d").mkdir()
        (directory / "test.conf").write_text(DROP_IN)
    (debian.root / "etc/confd/templates/a.j2").write_text('port={{ getv("/port") }}\n')
    (debian.root / "etc/confd/conf.d/a.toml").write_text(RESOURCE)
    debian.do(f"systemctl enable {' '.join(services)}")
    started(debian, member)
    debian.do(f"kvraftctl set /coreos.com/network/config '{NETWORK}' && kvraftctl set /port 80")
    started(debian, *services)
    new_token = "curl -sf 127.0.0.1:8087/new?size=5"
    token = wait_until("a token is created", lambda: debian.run(new_token)[1])
    subnet = debian.do("cat /run/flannel/subnet.env")
    (debian.root / "root/web.service").write_text("[Service]\nExecStart=/bin/sleep inf\n")
    debian.do("cd /root && kvraft-fleetctl start web")

    def check_services(port: int) -> None:
        """The state of each service is intact, and confd still follows its key."""
        wait_until("all are active", lambda: {state(debian, x) for x in services} == {"active"})
        wait_until("fleet's unit runs", lambda: state(debian, "web") == "active")
        size = f"curl -sf 127.0.0.1:8087/{token.strip().rpartition('/')[2]}/_config/size"
        wait_until("the token exists", lambda: '"value":"5"' in debian.run(size)[1])
        assert debian.do("cat /run/flannel/subnet.env") == subnet
        assert "inet 10.5." in debian.do("ip address show flannel.1")
        debian.do(
            f"rm -f /run/daemon.pid && kvraftctl set --swap-with-value {port - 1} /port {port}"
        )
        wait_until("confd reloads", lambda: debian.run("test -s /run/daemon.pid")[0] == 0)
        assert debian.do("cat /root/a.conf") == f"port={port}\n"

    def stops() -> list[str]:
        return sorted(debian.do("cat /root/stops && rm /root/stops").splitlines())

    all_stopped_cleanly = sorted(f"{unit} success" for unit in services)
    wait_until("confd reloads", lambda: debian.run("test -s /run/daemon.pid")[0] == 0)
    check_services(81)
    daemon, web = debian.do("cat /run/daemon.pid"), debian.systemctl("show", "-pMainPID", "web")
    debian.do(newer(debian))
    check_services(82)
    assert stops() == all_stopped_cleanly
    debian.do(f"kill -0 {daemon}")
    assert debian.systemctl("show", "-pMainPID", "web") == web

    debian.reboot()
    check_services(83)
    assert stops() == all_stopped_cleanly

    # Without fleetd, the next boot shows what the shutdown has left in the store.
    debian.do(f"systemctl disable {fleetd}")
    debian.reboot()
    debian.wait_until_idle()
    assert "/object" not in debian.do("kvraftctl ls --recursive /_coreos.com/fleet/machines")


def test_units_of_the_process_backend_survive_an_upgrade(debian: Debian) -> None:
    """They run in the control group of fleetd's service."""
    debian.do(apt("install ./kvraft.deb"))
    debian.do("echo FLEET_UNIT_BACKEND=process >>/etc/kvraft/fleetd.env")
    started(debian, "kvraft", "kvraft-fleetd")
    (debian.root / "root/sleeper.service").write_text("[Service]\nExecStart=/bin/sleep inf\n")
    debian.do("cd /root && kvraft-fleetctl start sleeper && kvraft-fleetctl wait sleeper")
    find = "grep -lx sleep /proc/[0-9]*/comm"
    sleeper = debian.do(find)
    debian.do(newer(debian))
    assert debian.do(find) == sleeper
    debian.do("systemctl stop kvraft-fleetd")
    assert debian.run(find)[0] != 0


def test_stopped_leader_transfers_leadership(debian: Debian) -> None:
    """Each upgrade stops the member. The three members run as services on one machine."""
    debian.do(apt("install ./kvraft.deb"))
    cluster = ",".join(f"m{n}=http://127.0.0.1:238{n}" for n in range(3))
    for n in range(3):
        flags = (
            f"--name m{n} --data-dir /var/lib/m{n} --initial-cluster {cluster}"
            f" --initial-advertise-peer-urls http://127.0.0.1:238{n}"
            f" --listen-peer-urls http://127.0.0.1:238{n} --election-timeout 10000"
            f" --listen-client-urls http://127.0.0.1:237{n}"
            f" --advertise-client-urls http://127.0.0.1:237{n}"
        )
        debian.do(f"systemd-run --unit m{n} /usr/bin/kvraft {flags}")

    def leader(number: int) -> str:
        """The leader, as that member reports it; empty if there is none."""
        endpoint = f"--no-sync --endpoints http://127.0.0.1:237{number}"
        found = re.search(r"name=(\w+) .*isLeader=true", members(debian, endpoint))
        return found[1] if found else ""

    first = wait_until("a leader is elected", lambda: leader(0), 60)
    debian.do(f"systemctl stop {first}")
    other = next(n for n in range(3) if first != f"m{n}")
    # an election would begin after ten seconds
    wait_until("another member leads", lambda: leader(other) not in ("", first), 5)


def test_coreos_names_package_coexists_with_debians_etcd(debian: Debian) -> None:
    debian.do(apt("install etcd-server etcd-client ./kvraft.deb"))
    assert state(debian, "etcd") == "active"
    assert debian.run("timeout 60 systemctl start kvraft")[0] != 0
    assert "address already in use" in debian.systemctl("status", "kvraft")
    debian.do("systemctl stop kvraft")

    output = debian.do(apt("install ./kvraft-coreos-names.deb"))
    assert "systemctl disable --now etcd" in output
    debian.do("systemctl disable --now etcd")
    (debian.root / "root/cloud-config.yml").write_text(CLOUD_CONFIG)
    debian.do("coreos-cloudinit --from-file /root/cloud-config.yml")
    assert "name=node01" in members(debian)
    wait_until(
        "fleet lists the machine", lambda: "role=web" in debian.run("fleetctl list-machines")[1]
    )
    debian.do("test -d /var/lib/etcd2/member")
    assert debian.do(f"etcdctl set /coreos.com/network/config '{NETWORK}'").strip() == NETWORK
    started(debian, "flanneld", "confd")
    debian.do("test -e /run/flannel/subnet.env")
    assert "etcdctl version 2.3.8" in debian.do("etcdctl --version")

    before = debian.systemctl("show", "--property=MainPID", "etcd2")
    debian.do(newer(debian))
    assert debian.systemctl("show", "--property=MainPID", "etcd2") != before
    assert state(debian, "etcd2") == "active"

    debian.do("systemctl enable etcd2 fleet")
    debian.do(apt("purge kvraft-coreos-names"))
    assert debian.do("find /etc/systemd/system -xtype l") == ""
    assert "3.4" in debian.do("etcdctl version")
    assert debian.run("ls /usr/bin/fleetctl /usr/bin/*.distrib")[0] != 0
    assert debian.do("systemctl is-active etcd2 fleet || true").split() == ["inactive"] * 2
