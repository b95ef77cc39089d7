"""DNS SRV discovery: member names, errors, log lines, and the system resolver."""

import pytest

from kvraft.core import ids
from kvraft.lib.net import srv as services
from kvraft.lib.net.srv import SrvLookupError, SrvRecord
from kvraft.server.bootstrap.discovery_errors import SrvFailed
from kvraft.server.bootstrap.settings import parse_cluster
from kvraft.server.bootstrap.srv import (
    DNS_MAX_RECORDS,
    LookupFailed,
    SrvTarget,
    SystemResolver,
    srv_cluster,
)
from tests.server.bootstrap.helpers import shown

pytestmark = pytest.mark.asyncio
SSL = "_etcd-server-ssl._tcp.example.com"
PLAIN = "_etcd-server._tcp.example.com"


class FakeResolver:
    """A resolver with the records that a test provides."""

    def __init__(self, services, hosts):
        self._services = services
        self._hosts = hosts
        self.queried = []

    async def services(self, name):
        self.queried.append(name)
        if name not in self._services:
            raise LookupFailed(f"lookup {name} on 127.0.0.1:53: no such host")
        return self._services[name]

    async def address(self, host):
        if host not in self._hosts:
            raise LookupFailed(f"lookup {host}: no such host")
        return self._hosts[host]


def three_members(scheme=PLAIN):
    targets = [SrvTarget(f"infra{number}.example.com", 2380) for number in (1, 2, 0)]
    hosts = {f"infra{number}.example.com": f"10.0.0.{number}" for number in range(3)}
    return FakeResolver({scheme: targets}, hosts | {"10.0.0.0": "10.0.0.0", "me.local": "10.0.0.2"})


async def test_srv_records_become_the_initial_cluster(logged):
    resolver = three_members()
    cluster = await srv_cluster(
        "example.com", "infra0", ["http://infra0.example.com:2380"], resolver
    )
    assert cluster == (
        "0=http://infra1.example.com:2380,1=http://infra2.example.com:2380,"
        "infra0=http://infra0.example.com:2380"
    )
    assert resolver.queried == [SSL, PLAIN]
    got = "N | discovery: got bootstrap from DNS for etcd-server at"
    assert logged() == [
        (
            "W | discovery: error querying DNS SRV records for _etcd-server-ssl "
            f"lookup {SSL} on 127.0.0.1:53: no such host"
        ),
        *(f"{got} http://infra{number}.example.com:2380" for number in (1, 2, 0)),
    ]


async def test_member_ids_do_not_depend_on_the_local_name():
    clusters = []
    for number in range(3):
        text = await srv_cluster(
            "example.com", f"m{number}", [f"http://infra{number}.example.com:2380"], three_members()
        )
        members = parse_cluster(text)
        assert f"m{number}" in members
        clusters.append(sorted(ids.member_id(urls, "tok") for urls in members.values()))
    assert clusters[0] == clusters[1] == clusters[2]


async def test_members_match_by_address_and_dns_takes_precedence():
    cluster = await srv_cluster("example.com", "x", ["http://me.local:2380"], three_members())
    assert "x=http://infra2.example.com:2380" in cluster
    cluster = await srv_cluster("example.com", "x", ["http://10.0.0.0:2380"], three_members(SSL))
    assert "x=https://infra0.example.com:2380" in cluster


async def test_generated_names_skip_a_numeric_local_name():
    cluster = await srv_cluster("example.com", "0", ["http://me.local:2380"], three_members())
    assert sorted(part.partition("=")[0] for part in cluster.split(",")) == ["0", "1", "2"]
    assert "0=http://infra2.example.com:2380" in cluster


async def test_tls_and_plain_records_are_combined():
    resolver = FakeResolver(
        {SSL: [SrvTarget("a", 1)], PLAIN: [SrvTarget("b", 2), SrvTarget("::1", 3)]},
        {"a": "10.0.0.1", "b": "10.0.0.2", "::1": "::1"},
    )
    cluster = await srv_cluster("example.com", "x", ["http://b:2"], resolver)
    assert cluster == "0=https://a:1,x=http://b:2,1=http://[::1]:3"


async def test_unresolvable_target_is_skipped(logged):
    resolver = FakeResolver({PLAIN: [SrvTarget("gone", 1), SrvTarget("b", 2)]}, {"b": "10.0.0.2"})
    assert await srv_cluster("example.com", "x", ["http://b:2"], resolver) == "x=http://b:2"
    assert "W | discovery: couldn't resolve host gone:1 during SRV discovery" in logged()


async def test_local_member_must_be_listed_unless_it_is_a_proxy():
    with pytest.raises(SrvFailed) as raised:
        await srv_cluster("example.com", "x", ["http://10.0.0.0:9"], three_members())
    text = 'cannot find local etcd member "x" in SRV records'
    assert shown(raised.value) == [f"C | etcdmain: error setting up initial cluster: {text}"]
    cluster = await srv_cluster(
        "example.com", "x", ["http://nowhere:9"], three_members(), proxy=True
    )
    assert cluster.startswith("0=http://infra1.example.com:2380,1=")


async def test_missing_records_fail_discovery(logged):
    with pytest.raises(SrvFailed) as raised:
        await srv_cluster("nosuch.com", "x", ["http://b:2"], FakeResolver({}, {"b": "10.0.0.2"}))
    where = "_tcp.nosuch.com on 127.0.0.1:53: no such host"
    assert logged() == [
        f"W | discovery: error querying DNS SRV records for {service} lookup {service}.{where}"
        for service in ("_etcd-server-ssl", "_etcd-server")
    ]
    assert shown(raised.value) == [
        ("E | discovery: SRV discovery failed: too many errors querying DNS SRV records"),
        f"C | etcdmain: error setting up initial cluster: lookup _etcd-server.{where}",
    ]


async def test_unresolvable_local_host_fails_discovery():
    with pytest.raises(SrvFailed) as raised:
        await srv_cluster("example.com", "x", ["http://zzz.example.com:2380"], three_members())
    text = "lookup zzz.example.com: no such host"
    assert shown(raised.value) == [
        "E | discovery: couldn't resolve host zzz.example.com:2380 during SRV discovery",
        f"C | etcdmain: error setting up initial cluster: {text}",
    ]


# --- the system's resolver -------------------------------------------------------------


async def test_system_resolver_limits_records_and_reports_lookup_errors(monkeypatch):
    async def find(name):
        if name != PLAIN:
            raise SrvLookupError(f"lookup {name}: connection refused")
        return [SrvRecord("a.example.com.", 2381, 10, 5)] * (DNS_MAX_RECORDS + 1)

    monkeypatch.setattr(services, "find", find)
    found = await SystemResolver().services(PLAIN)
    assert found == [SrvTarget("a.example.com", 2381)] * DNS_MAX_RECORDS
    with pytest.raises(LookupFailed, match="connection refused"):
        await SystemResolver().services(SSL)


async def test_system_resolver_resolves_host_addresses():
    assert await SystemResolver().address("127.0.0.1") == "127.0.0.1"
    assert await SystemResolver().address("localhost") == "127.0.0.1"
    with pytest.raises(LookupFailed, match=r"lookup a\.invalid: no such host"):
        await SystemResolver().address("a.invalid")


async def test_unresolvable_target_is_a_member_of_a_new_cluster():
    resolver = FakeResolver({PLAIN: [SrvTarget("late", 1), SrvTarget("b", 2)]}, {"b": "10.0.0.2"})
    cluster = await srv_cluster("example.com", "x", ["http://b:2"], resolver, is_new=True)
    assert cluster == "0=http://late:1,x=http://b:2"
