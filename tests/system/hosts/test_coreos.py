"""Discovery, flannel, fleet and confd on three hosts with Docker, through failures and upgrades."""

import shlex

import pytest

from jepsen_like.cluster.members import wait_until
from tests.docs.shell import Terminal
from tests.system.hosts import coreos
from tests.system.hosts.coreos import COREOS, KVRAFT, PAGE, state
from tests.system.hosts.manual import on_each, paste
from tests.system.packaging.debian import ROOT, TIMEOUT_S

both_names = pytest.mark.parametrize("names", [KVRAFT, COREOS], ids=["kvraft", "coreos"])
ON_SUBNET = """
. /run/flannel/subnet.env
test $FLANNEL_IPMASQ = true
ip address show docker0 | grep -F " $FLANNEL_SUBNET "
"""


def wait_until_whole(hosts, release, names):
    """All daemons run, under one name each, and both servers respond across the overlay."""
    for host in hosts:
        host.wait_for(
            f"for unit in {' '.join(names[:3])} docker; do systemctl is-active $unit; done"
        )
        host.do(ON_SUBNET)
        assert "active" not in state(host, *(COREOS if names == KVRAFT else KVRAFT))
    paste(hosts[0], release.block(PAGE, "list-machines"), repeat=True)
    coreos.wait_until_balanced(hosts[0], release)
    on_each(hosts, lambda host: paste(host, release.block(PAGE, "wget"), repeat=True))


def subnets(hosts):
    return [host.do("cat /run/flannel/subnet.env") for host in hosts]


def runs(hosts):
    """A description that changes when Docker, a container or a sidekick starts again."""
    script = """
    docker ps -q | xargs -r docker inspect -f '{{.Name}} {{.State.StartedAt}}'
    systemctl show -p Id,InvocationID docker.service 'web@*' 'announce@*' | sort
    """
    return [host.do(script) for host in hosts]


def web_host(hosts):
    """A host that runs a web server, but not nginx."""
    return next(host for host in hosts[1:] if "web" in host.do("docker ps --format {{.Names}}"))


def wait_until_fleet_acts(hosts):
    """Each daemon starts a new unit, so it has also decided what to do with its old units."""
    unit = "[Service]\nExecStart=/bin/sleep inf\n[X-Fleet]\nGlobal=true\n"
    hosts[0].write("probe.service", unit)
    hosts[0].wait_for("kvraft-fleetctl start probe")
    for host in hosts:
        host.wait_for("systemctl is-active probe")
        host.wait_until_idle()
    hosts[0].do("kvraft-fleetctl destroy probe")
    for host in hosts:
        host.wait_for("! systemctl is-active probe")


@both_names
def test_the_guide_survives_a_reboot_a_crash_and_a_power_cycle(network, release, names):
    hosts, token = coreos.prepare(network, release, release)
    first, second, third = hosts
    coreos.start_services(hosts, release, token, names)
    coreos.start_application(first, release, names)
    wait_until_whole(hosts, release, names)
    leased = subnets(hosts)

    for fail in ("shut_down", "kill"):
        host = web_host(hosts)
        getattr(host, fail)()
        coreos.wait_until_balanced(first, release)
        host.boot()
        wait_until_whole(hosts, release, names)

    for host in hosts:
        host.kill()
    third.boot()
    third.wait_for(f"journalctl -b -u {names.member} | grep -i 'election'")
    first.boot()
    second.boot()
    wait_until_whole(hosts, release, names)
    assert subnets(hosts) == leased


@both_names
def test_an_upgrade_and_restarts_of_the_daemons_restart_no_container(
    network, release, previous, names
):
    hosts, token = coreos.prepare(network, release, previous)
    coreos.start_services(hosts, previous, token, names)
    coreos.start_application(hosts[0], release, names)
    wait_until_whole(hosts, release, names)
    before = runs(hosts)

    for host in hosts:
        daemons = f"systemctl show --value -p InvocationID {' '.join(names[:3])}"
        old = set(host.do(daemons).split())
        coreos.install(host, release)
        host.wait_until_idle()
        assert not old & set(host.do(daemons).split())
    wait_until_fleet_acts(hosts)
    assert runs(hosts) == before

    host = web_host(hosts)
    for unit in names[:3]:
        host.do(f"systemctl restart {unit}")
    wait_until_fleet_acts(hosts)
    assert runs(hosts) == before

    host.reboot()
    wait_until_whole(hosts, release, names)


def test_fleetctl_reaches_another_host_through_sshd(network, release):
    hosts, token = coreos.prepare(network, release, release)
    coreos.start_services(hosts, release, token, KVRAFT)
    first, second, third = hosts
    paste(first, release.block(PAGE, "list-machines"), repeat=True)
    machine = second.do("cat /etc/machine-id").strip()
    unit = f"[Service]\nExecStart=sh -c 'echo serving; sleep inf'\n[X-Fleet]\nMachineID={machine}\n"
    first.write("hello.service", unit)
    first.do("kvraft-fleetctl start hello && kvraft-fleetctl wait hello")
    fleetctl = f"kvraft-fleetctl {release.span('fleet', '--ssh-username')}"

    assert "/dev/pts/" in accept_host_key(first, f"{fleetctl} ssh -t hello tty")
    assert first.run(f"{fleetctl} ssh hello 'hostname; tty'") == (1, "h2\nnot a tty\n")
    assert "active (running)" in first.do(f"{fleetctl} status hello")
    first.wait_for(f"{fleetctl} journal hello | grep serving")

    # Without its own daemon, this host can only use the tunnel.
    first.do("systemctl stop kvraft-fleetd")
    tunnel = f"{fleetctl} --tunnel {third.address}"
    assert "hello.service" in accept_host_key(first, f"{tunnel} list-units")
    assert first.do(f"{tunnel} ssh hello hostname") == "h2\n"
    assert "active (running)" in first.do(f"{tunnel} status hello")


def accept_host_key(host, command):
    """Run a command in a terminal, confirm the new host key, and return the screen."""
    words = host.command("script", "-qec", f"{command}; echo status $?", "/dev/null")
    terminal = Terminal(ROOT, {"PATH": "/usr/bin:/usr/sbin"}, shlex.join(words))

    def screen_with(text):
        screen = "\n".join(terminal.peek())
        if text not in screen:
            raise LookupError(screen)
        return screen

    try:
        wait_until("ssh shows the host key", lambda: screen_with("fingerprint"), TIMEOUT_S)
        terminal.type("yes")
        return wait_until("the command exits", lambda: screen_with("status"), TIMEOUT_S)
    finally:
        terminal.close()
