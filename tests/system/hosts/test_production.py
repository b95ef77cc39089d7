"""The recipes for operating and recovering the production guide's cluster."""

import itertools
import re
from contextlib import contextmanager
from dataclasses import replace

from tests.docs import markdown
from tests.support.admin import row
from tests.system.hosts import systems
from tests.system.hosts.manual import PREVIOUS, paste, paste_on_each
from tests.system.hosts.production import WEB_PASSWORD, log_in, set_up, wait_until_healthy

OPERATING, BACKUP, UNDO = "guide/operating", "operations/backup", "guide/undo"
# An application that fails over, and records each acknowledged write of either API.
WRITER = f"""
cd /root/cluster/clients/web
while sleep 0.3; do
    key=/app/written/$((++count))
    for host in 10.0.0.1 10.0.0.2 10.0.0.3; do
        curl -sf -m 10 --connect-timeout 1 --cacert ca.pem --cert client.pem --key client.key \\
            -u web:{WEB_PASSWORD} -X PUT https://$host:2379/v2/keys$key -o /dev/null || continue
        echo $key >>/root/written-v2
        break
    done
    for host in 10.0.0.1 10.0.0.2 10.0.0.3; do
        etcdctl --dial-timeout 3s --cacert ca.pem --cert client.pem --key client.key \\
            --user web:{WEB_PASSWORD} --endpoints https://$host:2379 put $key v3 || continue
        echo $key >>/root/written-v3
        break
    done
done
"""
LIST_WRITTEN = {
    "written-v2": "kvraftctl ls --quorum /app/written",
    "written-v3": "etcdctl get --prefix --keys-only /app/written/",
}
EDIT_SETTINGS = """
cd /etc/kvraft
echo ETCD_WAL_RETENTION=24h >>kvraft.env
echo FLEET_METADATA=role=web >>fleetd.env
chmod 600 fleetd.env
rm confd.env
"""
# The data is on /disk, which cannot be mounted while /unplugged exists.
OWN_MOUNT = """
systemctl stop kvraft
mkdir -p /disk/lost+found
mv /var/lib/kvraft/member /disk
echo /disk /var/lib/kvraft none bind,nofail,x-systemd.requires=disk.service >/etc/fstab
cat >/etc/systemd/system/disk.service <<END
[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=test ! -e /unplugged
END
"""


def section(release, page, title):
    """The blocks below a heading."""
    return markdown.parse(release.page(page).split(f"\n## {title}\n")[1].split("\n## ")[0]).blocks


def name_of(member):
    return f"infra{int(member.address[-1]) - 1}"


def adapted(block, member):
    """A block that the page shows for infra1, for this member."""
    text = "\n".join(block.text).replace("infra1", name_of(member))
    return replace(block, text=text.replace("10.0.0.2", member.address).splitlines())


def leader_of(members, admin):
    line = paste(admin, "kvraftctl member list | grep isLeader=true", repeat=True)
    [leader] = [member for member in members if f"name={name_of(member)} " in line]
    return leader


def write_keys(admin, value):
    paste(admin, f"kvraftctl set /app/color {value} && etcdctl put /app/color {value}")


def read_keys(admin):
    script = "kvraftctl get --quorum /app/color && etcdctl get /app/color --print-value-only"
    return paste(admin, script, repeat=True).split()


def wait_for_write(admin):
    # The first of these writes may have begun earlier.
    counts = {file: int(admin.do(f"wc -l <{file}")) for file in LIST_WRITTEN}
    for file, count in counts.items():
        admin.wait_for(f"test $(wc -l <{file}) -ge {count + 2}")


@contextmanager
def losing_no_write(admin):
    admin.write("/root/writer", WRITER)
    admin.do(f"touch {' '.join(LIST_WRITTEN)}; systemd-run --unit writer bash /root/writer")
    wait_for_write(admin)
    yield
    wait_for_write(admin)
    admin.do("systemctl stop writer")
    for file, command in LIST_WRITTEN.items():
        assert set(admin.do(f"cat {file}").split()) <= set(paste(admin, command).split())


def set_up_monitoring_and_backups(release, admin):
    paste(admin, release.block(OPERATING, "2379/health"), repeat=True)
    paste(admin, release.block(OPERATING, "apt install prometheus"))
    admin.write("/root/backup.sh", release.file(OPERATING, "kvraft.prom"))
    paste(admin, release.block(OPERATING, "install backup.sh"))


def make_daily_jobs_due(admin):
    """Forget the backup that was taken by hand, and run the daily jobs every minute."""
    admin.do("rm /var/backups/kvraft/* /var/lib/prometheus/node-exporter/kvraft.prom")
    admin.do(r"test ! -e /etc/crontab || sed -Ei '/cron.daily/s/^\S+\s+\S+/* */' /etc/crontab")


def wait_for_scheduled_backup(admin):
    admin.wait_for("ls /var/lib/prometheus/node-exporter/kvraft.prom")
    admin.do("kvraft verify $(ls /var/backups/kvraft/*.backup | head -1)")


def wait_for_metric(admin, query):
    admin.wait_for(f"curl -s localhost:9090/api/v1/query -d 'query={query}' | grep '\"value\"'")


def replace_machine(release, admin, member):
    """The member's disk dies, and a new machine takes its address."""
    member.replace()
    release.copy_packages(member)
    paste(member, release.block(OPERATING, "replaced-"))
    assert "HOST IDENTIFICATION HAS CHANGED" in admin.run(f"ssh {member.address} true")[1]
    paste(admin, release.span(OPERATING, "ssh-keygen").replace("10.0.0.3", member.address))
    log_in(admin, member)


def check_data(release, admin, content):
    wait_until_healthy(admin)
    output = paste(admin, release.block(BACKUP, "check.backup"))
    rows = re.findall(r"cluster id +(\w+)\n +content +(\w+)", output)
    assert rows == [(rows[0][0], content)] * 3


def test_the_scheduler_takes_backups(network, release):
    _, admin = set_up(network, release)
    write_keys(admin, "blue")
    set_up_monitoring_and_backups(release, admin)
    make_daily_jobs_due(admin)
    wait_for_scheduled_backup(admin)


def test_a_removed_member_stays_stopped_after_a_reboot(network, release):
    (*_, removed), admin = set_up(network, release)
    paste(admin, "kvraftctl member remove --name infra2")
    removed.wait_for("systemctl is-active kvraft | grep -x inactive")
    removed.reboot()
    removed.wait_for("journalctl -u kvraft -b | grep 'permanently removed'")
    state = "systemctl show --value -p SubState kvraft | grep -Ex 'dead|failed|auto-restart'"
    assert removed.wait_for(state) == "failed\n"
    assert removed.do("systemctl show --value -p NRestarts kvraft") == "0\n"


def renew_certificates(release, members, admin):
    old = admin.do("cat cluster/infra0/tls/server.pem")
    paste(admin, release.block(OPERATING, "--renew"))
    assert admin.do("cat cluster/infra0/tls/server.pem") != old
    admin.do("cmp {cluster,/etc}/prometheus/client.pem")
    for member in members:
        served = f"openssl s_client -connect {member.address}:2379 | openssl x509"
        admin.wait_for(f"{served} | diff - cluster/{name_of(member)}/tls/server.pem")


def check_retention(host):
    host.do("grep -z RETENTION=24h /proc/$(systemctl show --value -p MainPID kvraft)/environ")


def change_setting(release, members, admin):
    paste(admin, release.block(OPERATING, "WAL_RETENTION"))
    for member in members:
        check_retention(member)


def withdraw_access(release, admin):
    paste(admin, "kvraftctl auth grant ann /app", "secret\n")
    for block in section(release, OPERATING, "Withdrawing access"):
        paste(admin, block)
    as_web = "unset ETCDCTL_USER ETCDCTL_PASSWORD; kvraftctl -u web:{} get /app/color"
    paste(admin, f"({as_web.format('$(cat web.password)')})")
    assert "Insufficient credentials" in paste(admin, f"! ({as_web.format(WEB_PASSWORD)})")


def undo_deletion_with_sudo(release, member, admin):
    paste(admin, "etcdctl del /app/color")
    log = release.span(UNDO, "kvraft log /var/lib/kvraft")
    # The log lists the deletion only once the member has recorded its commit.
    paste(member, paste(member, f"{log} 2>&1 | grep '^ *kvraft backup'", repeat=True))
    paste(admin, release.block(UNDO, "sudo cat"))
    assert admin.do("stat -c %a before.backup") == "600\n"
    _, _scp, *rest = release.block(UNDO, "scp 10").text
    paste(admin, "\n".join(rest))


def test_an_operator_with_sudo_maintains_the_cluster_and_gets_an_alert(network, release):
    members, admin = set_up(network, release, sudo=True)
    write_keys(admin, "blue")
    paste(admin, release.block(OPERATING, "out first.backup"))
    paste(admin, release.block(OPERATING, "data-dir rehearsal"))
    set_up_monitoring_and_backups(release, admin)
    paste(admin, release.span(OPERATING, "reload prometheus-alertmanager"))
    with losing_no_write(admin):
        renew_certificates(release, members, admin)
        change_setting(release, members, admin)
    withdraw_access(release, admin)
    wait_for_metric(admin, "sum(kvraft_has_leader) == 3")

    # The alert takes over a minute, so these steps run while its member is down.
    members[2].kill()
    paste(admin, "export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379")
    assert read_keys(admin) == ["blue", "blue"]
    paste(admin, release.block(OPERATING, "new.password"))
    admin.do("/etc/cron.daily/kvraft-backup")
    undo_deletion_with_sudo(release, members[0], admin)
    assert read_keys(admin) == ["blue", "blue"]
    wait_for_metric(admin, "kvraft_backup_success_timestamp_seconds")
    admin.wait_for("curl -s localhost:9093/api/v2/alerts | grep '10.0.0.3:2379 is down'")


def restore_cluster(release, members, admin):
    summary = paste(admin, "kvraft backup --out monday.backup && kvraft verify monday.backup")
    write_keys(admin, "wrong")
    for member in members:
        admin.do(f"scp monday.backup {member.address}:/var/backups")
    for block in section(release, BACKUP, "Cluster restore"):
        paste_on_each(members, block)
    check_data(release, admin, row(summary, "content"))


def reset_root_password(release, members, admin):
    save, restore, start = section(release, BACKUP, "Lost root password")
    summary = paste(members[0], save)
    for member in members[1:]:
        admin.do(f"scp 10.0.0.1:/var/backups/locked.backup {member.address}:/var/backups")
    paste_on_each(members, restore, "chosen\n")
    paste_on_each(members, start)
    wait_until_healthy(admin)
    assert "Insufficient credentials" in paste(admin, "! kvraftctl user list")
    assert "authentication failed" in paste(admin, "! etcdctl user list")
    paste(admin, "echo chosen >cluster/root.password && . cluster/admin.env")
    check_data(release, admin, row(summary, "content"))


def recover_from_quorum_loss(release, members, admin):
    survivor, *lost = members
    for member in lost:
        replace_machine(release, admin, member)
    save, force = section(release, BACKUP, "Quorum loss")
    summary = paste(survivor, save)
    paste(survivor, force)
    add, start = section(release, "members", "Regrowing after a quorum loss")
    for member in lost:
        paste(admin, adapted(add, member))
        paste(member, start)
    check_data(release, admin, row(summary, "content"))


def test_the_cluster_recovers_from_lost_disks_keys_and_passwords(network, release):
    members, admin = set_up(network, release)
    write_keys(admin, "blue")
    paste(admin, release.block(OPERATING, "2379/health"))
    with losing_no_write(admin):
        replace_machine(release, admin, members[2])
        wait_for_write(admin)
        paste(admin, release.block(OPERATING, "member remove"))
        paste(admin, release.block(OPERATING, "kvraft_voters"), repeat=True)
    restore_cluster(release, members, admin)
    reset_root_password(release, members, admin)
    recover_from_quorum_loss(release, members, admin)
    assert read_keys(admin) == ["blue", "blue"]


def upgrade(release, members, admin, after_each=lambda member: None):
    release.copy_packages(admin, *members)
    may_stop, install, confirm = section(release, OPERATING, "Upgrading")
    paste(admin, install)
    leader = leader_of(members, admin)
    for member in sorted(members, key=lambda member: member is leader):
        paste(admin, adapted(may_stop, member), repeat=True)
        paste(member, install)
        wait_until_healthy(admin)
        paste(admin, adapted(confirm, member))
        wait_for_write(admin)
        after_each(member)


def crash_leader(members, admin):
    leader = leader_of(members, admin)
    leader.kill()
    wait_for_write(admin)
    leader.boot()
    wait_until_healthy(admin)


def test_an_upgraded_cluster_survives_a_reboot_a_crash_and_a_power_cut(network, release, previous):
    members, admin = set_up(network, previous)
    write_keys(admin, "blue")
    set_up_monitoring_and_backups(previous, admin)
    make_daily_jobs_due(admin)
    with losing_no_write(admin):
        upgrade(release, members, admin)
        leader_of(members, admin).reboot()
        wait_until_healthy(admin)

        crash_leader(members, admin)

        for member in members:
            member.kill()
        for member in members:
            member.boot()
        wait_until_healthy(admin)
    assert read_keys(admin) == ["blue", "blue"]
    wait_for_scheduled_backup(admin)


def add_observer(release, admin, host):
    release.copy_packages(host)
    paste(host, release.block("guide/production", "on each"))
    log_in(admin, host)
    paste(admin, f"kvraft init cluster --observer {host}={host.address} && cluster/push.sh --start")


def settings_of(host):
    return host.do("cd /etc/kvraft; stat -c '%n %a %U:%G' *; cat *.env")


def roll_back(previous, host):
    previous.copy_packages(host)
    paste(host, "apt install --allow-downgrades ./kvraft_*.deb")
    log = "journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID kvraft)"
    host.wait_for(f"{log} | grep -F 'kvraft Version: {PREVIOUS} '")


def test_an_unattended_upgrade_and_a_rollback_keep_all_writes_and_settings(
    network, release, previous
):
    """The cluster has an observer of each release, and its leader crashes after each step."""
    members, admin = set_up(network, previous)
    paste(admin, previous.block(OPERATING, "2379/health"), repeat=True)  # sets $tls
    observers = network.boot(systems.server(), 2)
    for packages, host in zip((previous, release), observers, strict=True):
        add_observer(packages, admin, host)
    for host in (*members, *observers):
        host.do(EDIT_SETTINGS)
    edited = {host: settings_of(host) for host in (*members, *observers)}
    values = (f"value-{number}" for number in itertools.count())

    def check_observers():
        write_keys(admin, value := next(values))
        for host in observers:
            for client in ("kvraftctl --no-sync", "etcdctl"):
                read = f"ETCDCTL_ENDPOINTS=https://{host.address}:2379 {client} get /app/color"
                paste(admin, f"{read} | grep -x {value}", repeat=True)

    def check_step(host):
        assert settings_of(host) == edited[host]
        check_retention(host)
        check_observers()
        crash_leader(members, admin)
        check_observers()

    with losing_no_write(admin):
        check_observers()
        upgrade(release, members, admin, check_step)
        # The second observer has never had the previous release.
        for host in (*members, observers[1]):
            roll_back(previous, host)
            wait_until_healthy(admin)
            check_step(host)


def move_data_to_own_mount(member):
    member.do(f"{OWN_MOUNT}touch /unplugged")
    member.reboot()
    member.wait_until_idle()
    assert member.systemctl("is-active", "kvraft") == "inactive\n"
    assert member.do("ls /var/lib/kvraft") == ""
    member.do("rm /unplugged")
    member.reboot()


def move_data_out_of_sandbox(release, member):
    member.do("systemctl stop kvraft; mv /var/lib/kvraft /srv/data")
    member.do("echo ETCD_DATA_DIR=/srv/data >>/etc/kvraft/kvraft.env; ! systemctl start kvraft")
    log = release.span(OPERATING, "-p crit")
    paste(member, f"{log} | tail -1 | grep 'read-only file system'", repeat=True)
    drop_in = "[Service]\nReadWritePaths=/srv/data\n"
    member.do("systemctl edit --stdin kvraft", drop_in)


def test_the_data_can_be_on_a_mount_or_in_another_directory(network, release):
    (_, mounted, moved), admin = set_up(network, release)
    move_data_to_own_mount(mounted)
    wait_until_healthy(admin)
    mounted.do("mountpoint /var/lib/kvraft")
    move_data_out_of_sandbox(release, moved)
    for block in section(release, OPERATING, "Diagnosing a problem"):
        paste(moved, block)
    wait_until_healthy(admin)
