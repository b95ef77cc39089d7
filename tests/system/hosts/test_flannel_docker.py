"""The drop-in of flannel.md: Docker starts on flannel's subnet, and its containers keep running."""

import pytest

from tests.system.hosts import overlay, systems
from tests.system.hosts.manual import paste
from tests.system.hosts.overlay import SETTINGS, drop_in

CONTAINER = "docker inspect -f '{{.State.Running}} {{.State.StartedAt}}' web"
DAEMON = "systemctl show -P InvocationID kvraft-flanneld"
RULES = "iptables-save | grep ^-A"


def test_debians_docker_starts_on_the_subnet(network, release):
    [host] = overlay.install(network, release)
    overlay.start_flannel([host])
    overlay.restart_docker(host, drop_in(release))
    interface = host.do("docker run --rm busybox ip address show eth0")
    assert "inet 10.5." in interface
    assert "mtu 1450" in interface


def test_docker_starts_flanneld_under_its_coreos_name(network, release):
    [host] = overlay.install(network, release)
    overlay.move_dockerd(host)
    host.do("systemctl start etcd2")
    overlay.set_backend(host, "vxlan")
    assert "`flanneld.service`" in release.page("flannel")
    text = drop_in(release).replace("kvraft-flanneld.service", "flanneld.service")
    overlay.restart_docker(host, text)
    overlay.wait_for_docker(host)
    assert host.run("systemctl is-active flanneld kvraft-flanneld")[1] == "active\ninactive\n"


def test_docker_starts_with_hosts_in_daemon_json(network, release):
    [host] = overlay.install(network, release)
    overlay.move_dockerd(host)
    overlay.start_flannel([host])
    sockets = '{"hosts": ["unix:///run/docker.sock", "unix:///run/other.sock"]}'
    host.write("/etc/docker/daemon.json", sockets)
    overlay.restart_docker(host, drop_in(release).replace(" -H fd://", ""))
    assert "inet 10.5." in host.do("docker -H unix:///run/other.sock run --rm busybox ip address")


def test_an_early_docker_run_waits_for_the_subnet(network, release):
    [host] = overlay.overlay(network, release, 1)
    host.do("systemctl disable kvraft kvraft-flanneld")
    host.reboot()
    host.wait_for("systemctl show -P SubState kvraft-flanneld | grep -x start")
    host.do("systemd-run sh -c 'docker run --rm busybox ip address >/root/output'")
    # The client gives up its first connection after two seconds, and then waits on a second one.
    host.wait_for("ss -Hxl src /run/docker.sock | grep -E 'LISTEN +[2-9]'")
    host.do("systemctl start kvraft")
    host.wait_for("grep 'inet 10.5.' output", overlay.REPAIR_TIMEOUT_S)


def test_docker_starts_after_flanneld_has_failed_at_boot(network, release):
    [host] = overlay.overlay(network, release, 1)
    host.do(f"echo FLANNELD_IFACE=missing0 >>{SETTINGS}")
    host.reboot()
    # Docker's own unit gives up after three starts.
    host.wait_for("test $(systemctl show -P NRestarts kvraft-flanneld) -gt 3")
    host.do(f"sed -i /missing0/d {SETTINGS}")
    overlay.wait_for_docker(host)
    overlay.wait_for_response(host, overlay.web(host))
    host.do("systemctl is-active docker.socket")


def test_a_restart_or_crash_of_flanneld_stops_no_container(network, release):
    [host] = overlay.overlay(network, release, 1)
    before = host.do(CONTAINER)
    for command in ("restart", "kill --signal KILL"):
        daemon = host.do(DAEMON).strip()
        host.do(f"systemctl {command} kvraft-flanneld")
        host.wait_for(f"{DAEMON} | grep -v {daemon}; systemctl is-active kvraft-flanneld")
        host.wait_until_idle()
        assert host.do(CONTAINER) == before


@pytest.mark.parametrize("backend", ["vxlan", "host-gw"])
def test_an_upgrade_keeps_containers_and_rules_and_the_lan_stays_out(
    network, release, previous, backend
):
    def upgrade(host):
        # This rule of the operator has the form of Docker 28's.
        host.do("iptables -t raw -A PREROUTING -d 10.5.0.9 ! -i docker0 -j DROP")
        # The wait reorders the daemon's rules, so it precedes both listings.
        overlay.wait_for_repair(host)
        before, daemon = host.do(f"{CONTAINER}; {RULES}"), host.do(DAEMON)
        release.copy_packages(host)
        paste(host, "apt-get install --reinstall ./kvraft*.deb")
        host.wait_until_idle()
        assert host.do(DAEMON) != daemon
        overlay.wait_for_repair(host)
        assert host.do(f"{CONTAINER}; {RULES}") == before

    hosts = overlay.overlay(network, previous, backend=backend)
    overlay.assert_connected(hosts)
    for host in hosts:
        upgrade(host)
        overlay.assert_connected(hosts)
    overlay.reboot(hosts)
    overlay.assert_connected(hosts)
    [machine] = network.boot(systems.docker())
    overlay.assert_closed(machine, hosts[1], hosts, ports=(80,))
