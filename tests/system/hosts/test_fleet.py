"""fleet's units beside the services of a host, and through a change of the daemon's settings."""

from tests.system.hosts import coreos
from tests.system.hosts.coreos import state

NATIVE = "[Unit]\nDescription=native\n[Service]\nExecStart=/bin/sleep inf\n"
SCHEDULED = NATIVE.replace("native", "scheduled")


def fleet_host(network, release):
    """A fleet of one host, with the unit file web.service in /root."""
    host = coreos.lone_host(network, release)
    host.do("systemctl enable --now kvraft kvraft-fleetd")
    host.write("web.service", SCHEDULED)
    return host


def wait_until_running(host, name):
    host.wait_for(f"kvraft-fleetctl list-units --fields unit,sub | grep '^{name}.*running'")


def run_of_web(host):
    return host.do("systemctl show -p Description,ActiveState,InvocationID web")


def test_a_unit_replaces_a_service_of_the_host_only_while_that_is_stopped(network, release):
    host = fleet_host(network, release)
    host.write("/usr/lib/systemd/system/web.service", NATIVE)
    host.do("systemctl daemon-reload && systemctl start web")
    native = run_of_web(host)
    host.do("kvraft-fleetctl start --no-block web")
    host.wait_for("journalctl -u kvraft-fleetd | grep 'runs another unit of that name'")
    assert "running" not in host.do("kvraft-fleetctl list-units")
    host.do("kvraft-fleetctl destroy web")
    # Once the daemon runs a later unit, it has also seen the removal.
    host.write("probe.service", SCHEDULED)
    host.do("kvraft-fleetctl start probe")
    wait_until_running(host, "probe")
    assert run_of_web(host) == native

    host.do("systemctl stop web && kvraft-fleetctl start web")
    wait_until_running(host, "web")
    assert "Description=scheduled" in run_of_web(host)
    host.do("kvraft-fleetctl destroy web")
    host.wait_for("systemctl show -P Description web | grep -x native")
    assert state(host, "web") == ["inactive"]


def test_a_restart_with_another_units_directory_keeps_the_units_under_control(network, release):
    host = fleet_host(network, release)
    host.write("probe.service", SCHEDULED)
    host.do("kvraft-fleetctl start web probe")
    for name in ("web", "probe"):
        wait_until_running(host, name)
    before = run_of_web(host)
    host.do("echo FLEET_UNITS_DIRECTORY=/run/fleet/other >>/etc/kvraft/fleetd.env")
    host.do("systemctl restart kvraft-fleetd && kvraft-fleetctl destroy probe")
    host.wait_for("! systemctl is-active probe")
    assert run_of_web(host) == before
    assert host.do("readlink /run/systemd/system/web.service") == "/run/fleet/other/web.service\n"
    host.do("kvraft-fleetctl destroy web")
    host.wait_for("! systemctl is-active web")
