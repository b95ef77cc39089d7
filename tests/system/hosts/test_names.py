"""The services with CoreOS names, alone and beside those with kvraft's names."""

from tests.system.hosts import coreos
from tests.system.hosts.coreos import state

REASON = "not starting an empty etcd2 beside kvraft.service"
WANTED = "[Install]\nWantedBy=multi-user.target\n"


def add_unit(host, name, dependency, service):
    """Enable a unit like those of CoreOS guides."""
    text = f"[Unit]\n{dependency}={service}.service\nAfter={service}.service\n"
    text += "[Service]\nExecStart=sleep inf\n" + WANTED
    host.write(f"/etc/systemd/system/{name}.service", text)
    host.do(f"systemctl enable {name}")


def test_an_empty_etcd2_never_takes_the_ports_of_an_enabled_member(network, release):
    host = coreos.lone_host(network, release)
    host.do("systemctl enable --now kvraft && etcdctl set /greeting hello")
    add_unit(host, "guide", "Requires", "etcd2")
    host.do("systemctl stop kvraft && systemctl start guide")
    assert state(host, "etcd2", "guide") == ["inactive", "active"]
    host.wait_for(f"journalctl -u etcd2 | grep '{REASON}'")
    assert release.span("operations/installing", "not starting") in REASON
    host.reboot()
    host.wait_until_idle()
    assert state(host, "kvraft", "etcd2", "guide") == ["active", "inactive", "active"]
    assert host.do("etcdctl get /greeting") == "hello\n"


def test_an_empty_etcd2_does_not_retry_beside_a_member_that_is_only_running(network, release):
    host = coreos.lone_host(network, release)
    add_unit(host, "guide", "Requires", "etcd2")
    host.do("systemctl start kvraft && systemctl start guide")
    assert state(host, "etcd2", "guide") == ["inactive", "active"]

    # A member that waits for its quorum is not active yet.
    host.do("systemctl stop kvraft && rm -r /var/lib/kvraft/*")
    members = "a=http://localhost:2380,b=http://localhost:12380"
    settings = "ETCD_NAME=a\nETCD_INITIAL_ADVERTISE_PEER_URLS=http://localhost:2380\n"
    host.write("/etc/kvraft/kvraft.env", f"{settings}ETCD_INITIAL_CLUSTER={members}\n")
    host.do("systemctl start --no-block kvraft")
    host.wait_for("systemctl is-active kvraft | grep activating")
    host.do("systemctl start etcd2")
    assert state(host, "kvraft", "etcd2") == ["activating", "inactive"]


def test_etcd2_starts_alone_and_where_it_is_set_up_on_purpose(network, release):
    host = coreos.lone_host(network, release)

    def check_start():
        host.do("systemctl daemon-reload && systemctl start etcd2")
        assert state(host, "etcd2") == ["active"]
        host.do("systemctl stop etcd2")

    check_start()
    host.do("sed -i 's/:23/:123/' /etc/kvraft/kvraft.env && systemctl enable --now kvraft")
    # It now has data.
    check_start()
    for directory in ("/etc/systemd/system/etcd2.service.d", "/run/systemd/system/etcd2.service.d"):
        host.do("rm -r /var/lib/etcd2")
        host.write(f"{directory}/name.conf", "[Service]\nEnvironment=ETCD_NAME=second\n")
        check_start()
        host.do(f"rm -r {directory}")
    host.do("rm -r /var/lib/etcd2 && systemctl enable etcd2")
    check_start()


def test_an_upgrade_stops_no_daemon_under_a_coreos_name(network, release, previous):
    """They have no settings of their own, and run beside kvraft.service."""
    host = coreos.lone_host(network, previous)
    resource = '[template]\nsrc = "port"\ndest = "/root/port"\nkeys = ["/port"]\n'
    host.write("/etc/confd/conf.d/port.toml", resource)
    host.write("/etc/confd/templates/port", '{{getv "/port"}}')
    # Our flanneld writes the network's configuration.
    host.do("systemctl enable --now kvraft kvraft-{flanneld,fleetd} && etcdctl set /port 80")
    host.do("systemctl mask --now kvraft-{flanneld,fleetd}")
    units = []
    for service in ("fleet", "flanneld", "confd"):
        add_unit(host, f"needs-{service}", "Requires", service)
        units += [service, f"needs-{service}"]
    host.do("systemctl start needs-{fleet,flanneld,confd}")
    coreos.install(host, release)
    host.wait_until_idle()
    assert state(host, *units) == ["active"] * 6
    host.do("etcdctl set /port 81")
    host.wait_for("grep 81 port")


def test_the_first_boot_of_an_image_starts_only_what_its_builder_enabled(network, release):
    host = coreos.lone_host(network, release)
    units = host.do("dpkg -L kvraft kvraft-coreos-names | grep -o '[^/]*[.]service$'").split()
    # systemd enables this unit of no package, which proves that it has applied the presets.
    host.write("/etc/systemd/system/witness.service", "[Service]\nExecStart=true\n" + WANTED)
    host.do("systemctl enable kvraft-discovery && echo uninitialized >/etc/machine-id")
    host.reboot()
    host.wait_until_idle()
    assert host.do("systemctl is-enabled witness") == "enabled\n"
    found = zip(host.systemctl("is-enabled", *units).split(), state(host, *units), strict=True)
    expected = dict.fromkeys(units, ("disabled", "inactive"))
    expected["kvraft-discovery.service"] = ("enabled", "active")
    assert dict(zip(units, found, strict=True)) == expected
