"""Debian's Patroni and PostgreSQL keep a row through failures, with their leader key in kvraft."""

import json
import re

from jepsen_like.cluster.members import wait_until
from tests.system.hosts import production, systems
from tests.system.hosts.manual import on_each, paste
from tests.system.packaging.debian import TIMEOUT_S

PAGE = "patroni"
CONFIG = "/etc/patroni/config.yml"
_PLAIN_MEMBER = """
apt install ./kvraft_*.deb postgresql patroni python3-etcd
systemctl disable --now postgresql
printf 'ETCD_%s_CLIENT_URLS=http://10.0.0.1:2379\\n' LISTEN ADVERTISE >/etc/kvraft/kvraft.env
systemctl start kvraft
"""


def settings_for(host, sample):
    """The page's settings, with this server's name and address."""
    sample = sample.replace("pg1", host.name)
    return re.sub(r"10\.0\.0\.1(?=:8008|:5432)", host.address, sample)


def sql(host, statement):
    """Repeat a statement until it succeeds, and return its result."""
    return host.wait_for(f'cd /; runuser -u postgres -- psql -Atqc "{statement}"').strip()


def roles(servers):
    """Wait for a leader and a streaming replica, and return them in this order."""

    def settled():
        status, output = servers[0].run(f"patronictl -c {CONFIG} list -f json 2>/dev/null")
        rows = [] if status else json.loads(output)
        names = {(row["Role"], row["State"]): row["Member"] for row in rows}
        order = (names.get(("Leader", "running")), names.get(("Replica", "streaming")))
        found = [host for name in order for host in servers if host.name == name]
        # After a failure, the list is outdated for some seconds.
        count = "runuser -u postgres -- psql -Atc 'SELECT state FROM pg_stat_replication'"
        return len(found) == 2 and "streaming\n" in found[0].run(count)[1] and found

    return wait_until("a leader and a streaming replica", settled, TIMEOUT_S, poll_s=1)


def add_row(servers, number):
    """Insert the next number at the leader, and wait until the replica has all numbers."""
    leader, replica = roles(servers)
    sql(leader, f"INSERT INTO t VALUES ({number})")
    rows = "SELECT string_agg(n::text, '' ORDER BY n) FROM t"
    expected = "123456789"[:number]
    assert sql(leader, rows) == expected
    wait_until("the replica has the rows", lambda: sql(replica, rows) == expected, TIMEOUT_S)
    return leader, replica


def set_up(servers, admin, release):
    sample = release.file(PAGE, "scope: demo")
    password = re.search(r"^  password: (\S+)", sample, re.MULTILINE)[1]
    on_each(servers, lambda host: paste(host, release.block(PAGE, "apt install")))
    paste(admin, release.block(PAGE, "auth grant"), f"{password}\n")
    paste(admin, release.block(PAGE, "rsync -a"))
    for host in servers:
        host.write(CONFIG, settings_for(host, sample))
        paste(host, release.block(PAGE, "enable --now patroni"))


def wait_for_renewal(admin):
    """Wait until the leader renews its key, which it does once in each of its cycles."""
    get = "kvraftctl -o extended get /service/demo/leader | grep Modified-Index"
    before = paste(admin, get, repeat=True).strip()
    paste(admin, f"{get} | grep -vx '{before}'", repeat=True)


def test_the_settings_initialize_a_database(network, release):
    [host] = network.boot(systems.server())
    release.copy_packages(host)
    host.do(_PLAIN_MEMBER)
    # As the sample's comment says for a cluster without TLS and auth.
    plain = re.sub(r"(  hosts: .*\n)(?:  .*\n)*", r"\1", release.file(PAGE, "scope: demo"))
    host.write(CONFIG, plain)
    host.do("systemctl start patroni")
    outcomes = "initialized a new cluster|waiting for leader to bootstrap|Main process exited"
    outcome = host.wait_for(f"journalctl -u patroni | grep -Eom1 '{outcomes}'")
    assert outcome == "initialized a new cluster\n"
    assert sql(host, "SHOW server_encoding") == "UTF8"


def test_rows_survive_a_renewal_an_upgrade_and_failures(network, release, previous):
    members, admin = production.set_up(network, previous)
    servers = members[:2]
    set_up(servers, admin, release)
    sql(roles(servers)[0], "CREATE TABLE t (n int)")
    leader, _ = add_row(servers, 1)
    assert "streaming" in paste(leader, release.span(PAGE, "config.yml list"))

    # Patroni reads the new files when the upgrade makes it reconnect.
    paste(admin, release.block("guide/operating", "--renew"))
    paste(admin, release.block(PAGE, "rsync -a"))
    # A demotion would restart PostgreSQL.
    started = sql(leader, "SELECT pg_postmaster_start_time()")
    release.copy_packages(*members)
    for host in members:
        host.do("apt install ./kvraft_*.deb")
        production.wait_until_healthy(admin)
    wait_for_renewal(admin)
    assert add_row(servers, 2)[0] is leader
    assert sql(leader, "SELECT pg_postmaster_start_time()") == started

    leader.reboot()
    leader, replica = add_row(servers, 3)

    production.wait_until_healthy(admin)
    leader.kill()
    sql(replica, "CREATE TABLE promoted ()")
    leader.boot()
    assert add_row(servers, 4)[0] is replica

    for host in members:
        host.kill()
    for host in members:
        host.boot()
    add_row(servers, 5)
