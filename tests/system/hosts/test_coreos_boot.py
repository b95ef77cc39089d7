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
PRIVATE_DOCUMENT = """\
#cloud-config
write_files: [{path: /etc/environment, content: STAGE=live}]
coreos:
  etcd2:
    listen-client-urls: http://$private_ipv4:2379
    advertise-client-urls: http://$public_ipv4:2379
  units: [{name: etcd2.service, command: start}]
"""
STORE_LAST_DOCUMENT = r"""#cloud-config
coreos:
  etcd2: {name: last}
  fleet: {etcd_username: fleet, etcd_password: 'se$ame 5%% \\ \"'}
  update: {reboot-strategy: etcd-lock}
  units:
    - {name: docker.service, command: restart}
    - {name: fleet.service, command: start}
    - name: flanneld.service
      command: start
      drop-ins:
        - name: network.conf
          content: |
            [Service]
            ExecStartPre=etcdctl set /coreos.com/network/config '{"Network": "10.5.0.0/16"}'
    - {name: etcd2.service, command: start}
    - name: machines.service
      command: start
      content: |
        [Service]
        Type=oneshot
        RemainAfterExit=yes
        ExecStart=/usr/bin/fleetctl list-machines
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


def test_etcd2_serves_no_empty_store_while_the_first_document_is_invalid(network, release):
    host = coreos.lone_host(network, release)
    document = EARLY_DOCUMENT.replace("early}", "early, data-dir: /var/lib/etcd2/volume}")
    host.write("cloud-config.yml", document)
    coreos.apply_at_every_boot(host, release)
    host.do("systemctl enable --now etcd2 && etcdctl set /greeting hello")
    wait_until_applied(host)
    apply_again = release.span("cloud-config", "restart kvraft-cloudinit")
    host.do("echo '  bad: [' >>/usr/share/oem/cloud-config.yml")
    assert host.run(apply_again)[0] == 1
    # The settings of the valid document last until the reboot.
    assert host.do("systemctl restart etcd2 && etcdctl get /greeting") == "hello\n"

    host.reboot()
    host.wait_for("journalctl -b -u etcd2 | grep 'not starting etcd2 without its cloud-config'")
    host.wait_for("test $(systemctl show -P NRestarts etcd2) -ge 2")
    assert not host.do("ss -Hltn sport = :2379")
    assert host.do("ls /var/lib/etcd2") == "volume\n"

    host.write("/usr/share/oem/cloud-config.yml", document)
    paste(host, apply_again)
    assert host.wait_for("etcdctl get /greeting") == "hello\n"


def assert_only_private_address_serves(host):
    wait_until_applied(host)
    assert host.do("ss -Hltn sport = :2379").split()[3::5] == ["10.0.0.1:2379"]
    members = host.do("etcdctl --endpoints http://10.0.0.1:2379 member list")
    assert "clientURLs=http://10.0.0.1:2379" in members


def test_a_document_that_writes_etc_environment_gives_the_same_host_at_each_boot(network, release):
    host = coreos.lone_host(network, release)
    host.write("cloud-config.yml", f"{PRIVATE_DOCUMENT}manage_etc_hosts: localhost\n")
    host.do("echo 10.0.0.2 peer >>/etc/hosts")
    hosts = host.do("cat /etc/hosts")
    coreos.apply_at_every_boot(host, release)
    assert_only_private_address_serves(host)
    host.reboot()
    assert_only_private_address_serves(host)
    assert host.do("cat /etc/environment") == "STAGE=live\nCOREOS_PRIVATE_IPV4=10.0.0.1\n"
    assert host.do("cat /etc/hosts") == f"{hosts}127.0.0.1 {host.name}\n"


def test_a_host_that_has_lost_its_address_opens_no_port(network, release):
    host = coreos.lone_host(network, release)
    host.write("cloud-config.yml", PRIVATE_DOCUMENT.replace("$public", "$private"))
    coreos.apply_at_every_boot(host, release)
    assert_only_private_address_serves(host)
    host.do("etcdctl --endpoints http://10.0.0.1:2379 set /greeting hello")
    host.write("/etc/environment", "STAGE=live")
    host.reboot()
    host.wait_for("systemctl is-failed kvraft-cloudinit")
    assert "set COREOS_PRIVATE_IPV4" in host.journal("kvraft-cloudinit")
    assert not host.do("ss -Hltn sport = :2379")

    host.do(r"printf '\nCOREOS_PRIVATE_IPV4=10.0.0.1\n' >>/etc/environment")
    paste(host, release.span("cloud-config", "restart kvraft-cloudinit"))
    assert_only_private_address_serves(host)
    assert host.do("etcdctl --endpoints http://10.0.0.1:2379 get /greeting") == "hello\n"


def test_a_document_that_lists_the_store_last_starts_all_units(network, release):
    host = coreos.lone_host(network, release)
    host.write("cloud-config.yml", STORE_LAST_DOCUMENT)
    host.write(overlay.DROP_IN, overlay.drop_in(release).replace("kvraft-flanneld", "flanneld"))
    coreos.apply_at_every_boot(host, release)
    host.wait_for("systemctl is-active machines")
    host.reboot()
    host.wait_for("systemctl is-active machines")
    wait_until_applied(host)
    overlay.wait_for_docker(host)
    assert state(host, "etcd2", "fleet", "kvraft-cloudinit") == ["active", "active", "inactive"]

    environ = host.do(r"tr '\0' '\n' </proc/$(systemctl show -P MainPID fleet)/environ")
    assert r'FLEET_ETCD_PASSWORD=se$ame 5% \ "' in environ.splitlines()
    assert "PASSWORD" not in host.systemctl("show", "fleet")

    missing = "    - {name: missing.service, command: start}\n"
    host.write("/usr/share/oem/cloud-config.yml", STORE_LAST_DOCUMENT + missing)
    paste(host, release.span("cloud-config", "restart kvraft-cloudinit"))
    host.wait_for("systemctl is-failed kvraft-cloudinit")
    assert host.do("systemctl show -P ExecMainStatus kvraft-cloudinit") == "3\n"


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
