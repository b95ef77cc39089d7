"""What passes between hosts and what stays closed, with Docker 28's rules, ufw and firewalld."""

import pytest

from tests.docs import markdown
from tests.system.hosts import overlay, systems
from tests.system.hosts.manual import on_each, paste
from tests.system.hosts.overlay import (
    IN_CONTAINER,
    NETWORK,
    assert_closed,
    assert_connected,
    is_blocked,
    wait_for_response,
    web,
)

# With a direct rule, firewalld flushes all rules of iptables at each reload.
FIREWALLD = """apt-get install firewalld; systemctl start firewalld
firewall-cmd --permanent --direct --add-rule ipv4 filter INPUT 0 -s 10.0.0.99 -j DROP"""
UFW = "apt-get install ufw; ufw --force enable"
EXEMPTIONS = f"iptables-save | grep -e '-d {NETWORK} ! -i docker0 .*-j RETURN'"


def paste_commands(release, hosts, set_up, program):
    """Enable a firewall, and run the page's commands for it."""
    blocks = markdown.parse(release.page("flannel")).blocks

    def configure(host):
        host.do(set_up)
        for block in blocks:
            if program in "\n".join(block.text):
                paste(host, block)

    on_each(hosts, configure)


@pytest.mark.parametrize(("docker", "ports"), [(26, (80,)), (28, (80, 82))], ids=("26", "28"))
def test_containers_reach_each_other_but_the_lan_does_not(network, release, docker, ports):
    hosts = overlay.overlay(network, release, docker=docker)
    [machine] = network.boot(systems.docker())
    assert_connected(hosts)
    assert_closed(machine, hosts[1], hosts, ports)
    hosts[1].do("systemctl restart docker")
    assert_connected(hosts)
    overlay.set_backend(hosts[0], "host-gw")
    overlay.reboot(hosts)
    assert_connected(hosts)
    assert_closed(machine, hosts[1], hosts, ports)
    # The page's rule for a load balancer
    rule = release.span("flannel", "-s ADDRESS").replace("NETWORK", NETWORK)
    paste(hosts[0], rule.replace("ADDRESS", machine.address))
    overlay.wait_for_repair(hosts[0])
    overlay.route_through(machine, hosts[0])
    wait_for_response(machine, web(hosts[1]))


def test_docker_28_connects_networks_that_have_the_hosts_subnets(network, release):
    def start(host):
        subnet = host.do(". /run/flannel/subnet.env; echo ${FLANNEL_SUBNET%.*}.0/24").strip()
        paste(host, release.span("flannel", "docker network").replace("10.5.72.0/24", subnet))
        overlay.serve(host, "--network flannel -p 8080:81")

    hosts = overlay.install(network, release, 2, docker=28)
    [machine] = network.boot(systems.docker())
    overlay.start_flannel(hosts)
    on_each(hosts, start)
    assert_connected(hosts)
    assert_closed(machine, hosts[1], hosts)
    assert "no problems found" in hosts[0].do("kvraft-flanneld -check")


def test_the_first_container_of_docker_28_needs_no_repair(network, release):
    first, second = hosts = overlay.install(network, release, 2, docker=28)
    overlay.start_flannel(hosts)
    for host in hosts:
        overlay.move_dockerd(host)
        overlay.restart_docker(host, overlay.drop_in(release))
    overlay.wait_for_repair(first)
    first.do("systemctl stop kvraft-flanneld")
    on_each(hosts, overlay.serve)
    wait_for_response(first, web(second), IN_CONTAINER)


def test_icc_and_the_operators_rules_hold_and_cleanup_removes_the_exemptions(network, release):
    first, second = hosts = overlay.overlay(network, release, docker=28, backend="host-gw")
    second.write("/etc/docker/daemon.json", '{"icc": false}')
    second.do("systemctl restart docker")
    assert_connected(hosts)
    assert is_blocked(second, web(second), "docker run --rm --init busybox")
    rule = f"-s {web(first)} -p tcp --dport 80 -j DROP"
    # The rule in FORWARD follows Docker's and precedes the daemon's, like those of ufw.
    position = second.do(f"iptables -S FORWARD | grep ^-A | grep -nm1 {NETWORK}").split(":")[0]
    second.do(f"iptables -I FORWARD {position} {rule}")
    second.do(f"iptables -I DOCKER-USER {rule.replace('dport 80', 'dport 81')}")
    second.do(f"iptables -t raw -I PREROUTING -s {first.address} -p tcp --dport 80 -j DROP")
    overlay.wait_for_repair(second)
    wait_for_response(first, f"{web(second)}:82", IN_CONTAINER)
    assert is_blocked(first, web(second), IN_CONTAINER)
    assert is_blocked(first, f"{web(second)}:81", IN_CONTAINER)
    assert is_blocked(first, web(second))

    assert len(first.do(EXEMPTIONS).splitlines()) == 4
    others = first.do(f"iptables-save | grep ^-A | grep -v {NETWORK}")
    first.do("systemctl stop kvraft-flanneld; kvraft-flanneld -cleanup")
    assert first.do("iptables-save | grep ^-A") == others


def test_an_unprotected_network_of_docker_28_stays_reachable(network, release):
    first, second = hosts = overlay.install(network, release, 2, docker=28)
    # Only Docker's own ACCEPT rule admits the packets, so they must not return from its chain.
    second.do("iptables -A FORWARD -j REJECT")
    overlay.start_flannel(hosts)
    second.do(
        ". /run/flannel/subnet.env; docker network create --subnet ${FLANNEL_SUBNET%.*}.0/24"
        " -o com.docker.network.bridge.gateway_mode_ipv4=nat-unprotected own"
    )
    overlay.serve(second, "--network own")
    overlay.wait_for_repair(second)
    wait_for_response(first, web(second))


@pytest.mark.parametrize(("docker", "backend"), [(26, "vxlan"), (28, "host-gw")])
def test_ufw_admits_only_the_hosts(network, release, docker, backend):
    hosts = overlay.overlay(network, release, docker=docker, backend=backend)
    [machine] = network.boot(systems.docker())
    paste_commands(release, hosts, UFW, "ufw")
    overlay.reboot(hosts)
    assert_connected(hosts)
    # Docker 26 accepts packets to a port that is published on loopback, ahead of ufw's rules.
    assert_closed(machine, hosts[1], hosts, (80, 82) if docker == 28 else (80,))


@pytest.mark.parametrize(("docker", "backend"), [(26, "host-gw"), (28, "vxlan")])
def test_firewalld_admits_only_the_hosts_also_after_a_reload(network, release, docker, backend):
    hosts = overlay.overlay(network, release, docker=docker, backend=backend)
    [machine] = network.boot(systems.docker())
    paste_commands(release, hosts, FIREWALLD, "firewall-cmd")
    overlay.reboot(hosts)
    assert_connected(hosts)
    hosts[1].do("firewall-cmd --reload")
    assert_connected(hosts)
    assert_closed(machine, hosts[1], hosts)
