"""A host that a cloud-config sets up, and the unit that applies the document at boot."""

from tests.system.hosts import coreos, overlay
from tests.system.hosts.coreos import state
from tests.system.hosts.manual import paste

# This cloud-init reads only a local seed, so it queries no metadata service.
CLOUD_INIT = {
    "/etc/cloud/cloud.cfg.d/99_local.cfg": """\
datasource_list: [NoCloud, None]
network: {config: disabled}
growpart: {mode: "off"}
resize_rootfs: false
""",
    "/var/lib/cloud/seed/nocloud/meta-data": "instance-id: one\n",
    "/var/lib/cloud/seed/nocloud/user-data": "#cloud-config\nruncmd: [touch /run/finished]\n",
}
EARLY_DOCUMENT = """\
#cloud-config
coreos:
  etcd2: {name: early}
  flannel: {ip_masq: true}
  units: [{name: etcd2.service, command: start}]
"""


def host_with_document(network, release):
    host = coreos.lone_host(network, release)
    host.write("cloud-config.yml", release.file("guide/coreos", "hostname: node01"))
    return host


def wait_until_applied(host):
    host.wait_until_idle()
    host.wait_for("! systemctl is-active kvraft-cloudinit")


def test_a_host_returns_after_a_reboot(network, release):
    host = host_with_document(network, release)
    host.do("COREOS_PRIVATE_IPV4=10.0.0.1 kvraft-cloudinit --from-file cloud-config.yml")
    host.do("etcdctl set /greeting hello")
    coreos.apply_at_every_boot(host, release)
    host.reboot()
    wait_until_applied(host)
    assert state(host, "etcd2") == ["active"]
    assert host.do("etcdctl get /greeting") == "hello\n"
    assert "ETCD_ADVERTISE_CLIENT_URLS=http://10.0.0.1:2379" in host.systemctl("show", "etcd2")


def test_services_that_start_early_wait_for_their_settings(network, release):
    host = coreos.lone_host(network, release)
    host.write("cloud-config.yml", EARLY_DOCUMENT)
    coreos.apply_at_every_boot(host, release)
    host.do("systemctl enable --now etcd2")
    overlay.set_backend(host, "vxlan")
    # Docker is enabled, and this drop-in makes it start flanneld.
    host.write(overlay.DROP_IN, overlay.drop_in(release).replace("kvraft-flanneld", "flanneld"))
    # Without the ordering, this delay would let both services win the race.
    slow = "[Service]\nExecStartPre=sleep 3\n"
    host.write("/etc/systemd/system/kvraft-cloudinit.service.d/slow.conf", slow)
    host.reboot()
    overlay.wait_for_docker(host)
    host.do("grep FLANNEL_IPMASQ=true /run/flannel/subnet.env")
    host.do("grep -z ETCD_NAME=early /proc/$(systemctl show -P MainPID etcd2)/environ")
    assert "notification message" not in host.journal("kvraft-cloudinit")

    host.do("echo '  bad: [' >>/usr/share/oem/cloud-config.yml")
    assert host.run(release.span("cloud-config", "restart kvraft-cloudinit"))[0] == 1


def test_the_address_reaches_the_member_through_sudo(network, release):
    host = host_with_document(network, release)
    host.do("apt install sudo")
    paste(host, release.block("guide/coreos", "export COREOS_PRIVATE_IPV4").text[0][2:])
    paste(host, release.block("cloud-config", "sudo "))
    assert "clientURLs=http://10.0.0.1:2379" in host.do("etcdctl member list")


def test_the_package_neither_enables_nor_repeats_the_boot_unit(network, release):
    host = host_with_document(network, release)
    assert host.systemctl("is-enabled", "kvraft-cloudinit") == "disabled\n"
    coreos.apply_at_every_boot(host, release)
    wait_until_applied(host)
    # The document writes this file.
    host.do("grep Hello /etc/motd && rm /etc/motd")
    coreos.install(host, release)
    wait_until_applied(host)
    host.do("test ! -e /etc/motd")
    assert host.systemctl("is-enabled", "kvraft-cloudinit") == "enabled\n"
    assert state(host, "etcd2") == ["active"]


def test_cloud_init_finishes_beside_the_boot_unit(network, release):
    host = host_with_document(network, release)
    for path, text in CLOUD_INIT.items():
        host.write(path, text)
    host.do("apt install cloud-init")
    coreos.apply_at_every_boot(host, release)
    host.reboot()
    host.wait_for("test -e /run/finished")
    wait_until_applied(host)
    assert state(host, "etcd2") == ["active"]
