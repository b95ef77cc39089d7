"""The move from Debian's etcd and back, with mutual TLS and auth in both APIs."""

import re

from tests.system.hosts import systems
from tests.system.hosts.manual import enter, on_each, paste, paste_on_each

PAGE = "guide/moving-from-etcd"
REFERENCE = "operations/moving-from-etcd"
_CERTIFICATES = """
new_ca etcd; cp etcd-ca.pem ca.pem
certify etcd client; mv client.key client-key.pem
for host in {}; do
    certify etcd member $host
    ssh $host mkdir -p /etc/etcd/tls
    scp ca.pem member.* $host:/etc/etcd/tls
done
"""
_SETTINGS = """
ETCD_NAME={name}
ETCD_INITIAL_CLUSTER="{cluster}"
ETCD_LISTEN_CLIENT_URLS=https://{address}:2379
ETCD_ADVERTISE_CLIENT_URLS=https://{address}:2379
ETCD_LISTEN_PEER_URLS=https://{address}:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{address}:2380
ETCD_ENABLE_V2=true
""" + "".join(
    f"""ETCD_{port}CLIENT_CERT_AUTH=true
ETCD_{port}CERT_FILE=/etc/etcd/tls/member.pem
ETCD_{port}KEY_FILE=/etc/etcd/tls/member.key
ETCD_{port}TRUSTED_CA_FILE=/etc/etcd/tls/ca.pem
"""
    for port in ("", "PEER_")
)
# Password hashing is slow on a busy machine.
_CLIENT = """
export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
export ETCDCTL_CACERT=ca.pem ETCDCTL_CERT=client.pem ETCDCTL_KEY=client-key.pem
"""
_FILL = """
etcdctl put /app/v3 old
etcdctl user add root:v3secret
etcdctl user grant-role root root
etcdctl auth enable
v2() {
    ETCDCTL_API=2 etcdctl --ca-file ca.pem --cert-file client.pem --key-file client-key.pem \
        --timeout 30s --total-timeout 30s "$@"
}
v2 set /app/v2 old
v2 user add root:secret
v2 auth enable
v2 -u root:secret role remove guest
"""
_UNIT = """
[Unit]
{0}={1}.service
After={1}.service
[Service]
ExecStart=sleep infinity
[Install]
WantedBy=multi-user.target
"""
CLIENTS = ("Wants", "Requires")
_LAST_ENTRY = r"last entry +term (?P<term>\d+), index (?P<index>\d+)"


def etcd_cluster(network, release, count=3):
    """Boot hosts that run Debian's etcd. The first one also has a client's certificate."""
    hosts = network.boot(systems.server(), count)
    release.copy_packages(*hosts)
    install = "apt install etcd-server etcd-client openssl; systemctl stop etcd"
    on_each(hosts, lambda host: host.do(f"{install}; rm -r /var/lib/etcd/default"))
    addresses = " ".join(host.address for host in hosts)
    hosts[0].do(release.file("tls", "new_ca()") + _CERTIFICATES.format(addresses))
    cluster = ",".join(f"{host}=https://{host.address}:2380" for host in hosts)
    for host in hosts:
        settings = _SETTINGS.format(name=host.name, address=host.address, cluster=cluster)
        host.do("cat >>/etc/default/etcd; chown -R etcd: /etc/etcd/tls", settings)
    on_each(hosts, lambda host: host.do("systemctl start etcd"))
    hosts[0].do(_CLIENT + _FILL)
    return hosts


def client(hosts, script):
    """Repeat a client's commands until they succeed, and return the words that they print."""
    return hosts[0].wait_for(_CLIENT + script).split()


def write(hosts, value, key="/app"):
    client(hosts, f"etcdctl --user root:v3secret put {key}/v3 {value}")
    client(hosts, f"kvraftctl -u root:secret set {key}/v2 {value}")


def read(hosts, key="/app"):
    v3 = f"etcdctl --user root:v3secret get {key}/v3 --print-value-only 2>/dev/null"
    return client(hosts, f"{v3}; kvraftctl -u root:secret get --quorum {key}/v2")


def add_clients(hosts, service, dependencies=CLIENTS):
    """Enable one unit per kind of dependency on the service; it is named after that kind."""
    for host in hosts:
        for kind in dependencies:
            host.write(f"/etc/systemd/system/{kind}.service", _UNIT.format(kind, service))
        host.do(f"systemctl enable {' '.join(dependencies)}")


def check_serving(hosts, program, value, clients=CLIENTS):
    """The cluster has the value, the program has all client ports, and the clients run."""
    assert read(hosts) == [value, value]
    for host in hosts:
        assert f'(("{program}",' in host.wait_for("ss -Hltnp 'sport = :2379' | grep .")
        host.wait_until_idle()
        assert set(host.do(f"systemctl is-active {' '.join(clients)}").split()) == {"active"}
        other = "etcd" if program == "kvraft" else "kvraft"
        assert host.do(f"systemctl show {other} -P ActiveState") == "inactive\n"


def reboot_in_turn(hosts):
    for host in hosts:
        host.reboot()
        host.wait_for("ss -Hltn 'sport = :2379' | grep .")


def check_marker(hosts, release):
    loop = release.file(PAGE, "diff marker.txt")
    hosts[0].wait_for(f'{_CLIENT}\noutput=$({loop}); test -z "$output"')


def write_marker(hosts, release):
    paste(hosts[0], _CLIENT)
    paste(hosts[0], release.block(PAGE, "date > marker.txt"))


def content(output):
    return re.search(r"content +(\w+)", output)[1]


def newest(hosts, outputs, pattern):
    """The host whose output has the highest term and index, and the hash of its content."""
    found = [re.search(pattern, output) for output in outputs]
    ranks = [(int(each["term"]), int(each["index"])) for each in found]
    best = ranks.index(max(ranks))
    return hosts[best], content(outputs[best])


def move(hosts, release):
    """Paste the guide's way to kvraft."""
    for files in paste_on_each(hosts, release.block(PAGE, "pidof etcd")):
        assert " /var/lib/etcd/default/member/snap/db" in files
    for findings in paste_on_each(hosts, release.block(PAGE, "--check")):
        assert not re.search("^error", findings, re.MULTILINE)
    write_marker(hosts, release)
    verified = paste_on_each(hosts, release.block(PAGE, "disable --now etcd"))
    chosen, noted = newest(hosts, verified, _LAST_ENTRY)
    paste(chosen, release.block(PAGE, "scp -rp"))
    paste_on_each(hosts, release.block(PAGE, "restore /var/backups/etcd"))
    paste_on_each(hosts, release.block(PAGE, "--no-block kvraft"))
    check_marker(hosts, release)
    hashes = paste_on_each(hosts, release.block(PAGE, "/var/lib/kvraft | grep content"))
    assert set(map(content, hashes)) == {noted}


def go_back(hosts, release):
    """Paste the guide's way back to etcd."""
    write_marker(hosts, release)
    paste(hosts[0], release.block(PAGE, "export --output"))
    verified = paste_on_each(hosts, release.block(PAGE, "disable --now kvraft"))
    chosen, noted = newest(hosts, verified, r"raft index +(?P<index>\d+) of term (?P<term>\d+)")
    paste(chosen, release.block(PAGE, "--format etcd"))
    paste_on_each(hosts, release.block(PAGE, "etcdutl snapshot restore"))
    paste_on_each(hosts, release.block(PAGE, "--no-block etcd"))
    check_marker(hosts, release)
    paste(hosts[0], release.block(PAGE, "import-json"))
    for host in hosts:
        compare = release.file(PAGE, '"$ETCD_WAL_DIR" | grep content')
        host.wait_for(f"({compare}) | grep {noted}")


def test_the_check_shows_errors_that_do_not_concern_certificates(network, release):
    [host] = etcd_cluster(network, release, 1)
    host.do("echo ETCD_LOG_OUTPUTS=/var/lib/etcd/etcd.log >>/etc/default/etcd")
    _, findings = enter(host, release.file(PAGE, "--check"))
    errors = re.findall("^error +([^;]*)", findings, re.MULTILINE)
    assert errors == ["Cannot write the log file /var/lib/etcd/etcd.log"]


def test_units_that_depend_on_etcd_do_not_bring_it_back(network, release):
    hosts = etcd_cluster(network, release)
    add_clients(hosts, "etcd")
    move(hosts, release)
    write(hosts, "new")
    reboot_in_turn(hosts)
    check_serving(hosts, "kvraft", "new")


def test_a_moved_cluster_survives_failures_and_goes_back(network, release):
    hosts = etcd_cluster(network, release)
    add_clients(hosts, "etcd")
    listing = release.span(PAGE, "systemctl show etcd")
    assert all(f"{name}.service" in paste(hosts[0], listing) for name in CLIENTS)
    move(hosts, release)
    on_each(hosts, lambda host: host.do("systemctl start Wants Requires"))
    hosts[1].do("apt install --reinstall etcd-server")
    check_serving(hosts, "kvraft", "old")

    hosts[2].kill()
    write(hosts, "crashed")
    hosts[2].boot()
    check_serving(hosts, "kvraft", "crashed")
    for host in hosts:
        host.kill()
    for host in hosts:
        host.boot()
    check_serving(hosts, "kvraft", "crashed")

    add_clients(hosts, "kvraft", ["Wants"])
    write(hosts, "last")
    go_back(hosts, release)
    reboot_in_turn(hosts)
    check_serving(hosts, "etcd", "last")


def test_an_etcd_that_has_come_back_is_stopped_and_its_writes_are_saved(network, release):
    hosts = etcd_cluster(network, release)
    move(hosts, release)
    unguard = "rm /etc/systemd/system/etcd.service.d/moved.conf; systemctl daemon-reload"
    on_each(hosts, lambda host: host.do(unguard))
    write(hosts, "new")
    add_clients(hosts, "etcd")
    # At a boot, etcd wins the ports only because it starts faster.
    on_each(hosts, lambda host: host.do("systemctl stop kvraft; systemctl start Wants Requires"))
    on_each(hosts, lambda host: host.do("systemctl start --no-block kvraft"))
    assert read(hosts) == ["old", "old"]
    write(hosts, "stray", "/app/orders")

    paste_on_each(hosts, release.block(REFERENCE, "moved.conf"))
    assert read(hosts) == ["new", "new"]
    compared = paste_on_each(hosts, release.block(REFERENCE, "verify /var/backups/etcd"))
    assert len(set(re.findall(r"content +(\w+)", compared[0]))) == 2
    assert "revision 3\n" in compared[0]
    chosen, _ = newest(hosts, compared, _LAST_ENTRY)
    hosts[0].do(f"tar c ca.pem client*.pem | ssh {chosen.address} 'cat >tar; tar xf tar'")
    paste(chosen, release.block(REFERENCE, "-u stray"))
    paste(chosen, f"{_CLIENT}({release.file(REFERENCE, '--rev 4')}) >changes 2>&1 &")
    changes = chosen.wait_for("grep -qx stray changes; cat changes")
    assert '"key":"/app/orders/v2","value":"stray"' in changes
    assert changes.endswith("\nPUT\n/app/orders/v3\nstray\n")
    paste(chosen, release.block(REFERENCE, "restore-keys"))
    assert read(hosts, "/app/orders") == ["stray", "stray"]

    for host in hosts:
        host.do("systemctl start Requires; apt install --reinstall ./kvraft_*.deb")
    check_serving(hosts, "kvraft", "new")
    reboot_in_turn(hosts)
    check_serving(hosts, "kvraft", "new")
