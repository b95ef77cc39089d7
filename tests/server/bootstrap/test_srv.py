"""Clusters out of DNS: names, errors and their lines; the system's resolver on a fake server."""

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


class Names:
    """A resolver that knows what a test tells it."""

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


def three(scheme=PLAIN):
    targets = [SrvTarget(f"infra{number}.example.com", 2380) for number in (1, 2, 0)]
    hosts = {f"infra{number}.example.com": f"10.0.0.{number}" for number in range(3)}
    return Names({scheme: targets}, hosts | {"10.0.0.0": "10.0.0.0", "me.local": "10.0.0.2"})


async def test_three_members(logged):
    names = three()
    cluster = await srv_cluster("example.com", "infra0", ["http://infra0.example.com:2380"], names)
    assert cluster == (
        "0=http://infra1.example.com:2380,1=http://infra2.example.com:2380,"
        "infra0=http://infra0.example.com:2380"
    )
    assert names.queried == [SSL, PLAIN]
    got = "N | discovery: got bootstrap from DNS for etcd-server at"
    assert logged() == [
        (
            "W | discovery: error querying DNS SRV records for _etcd-server-ssl "
            f"lookup {SSL} on 127.0.0.1:53: no such host"
        ),
        *(f"{got} http://infra{number}.example.com:2380" for number in (1, 2, 0)),
    ]


async def test_names_differ_and_ids_do_not():
    clusters = []
    for number in range(3):
        text = await srv_cluster(
            "example.com", f"m{number}", [f"http://infra{number}.example.com:2380"], three()
        )
        members = parse_cluster(text)
        assert f"m{number}" in members
        clusters.append(sorted(ids.member_id(urls, "tok") for urls in members.values()))
    assert clusters[0] == clusters[1] == clusters[2]


async def test_members_match_by_address_and_dns_takes_precedence():
    cluster = await srv_cluster("example.com", "x", ["http://me.local:2380"], three())
    assert "x=http://infra2.example.com:2380" in cluster
    cluster = await srv_cluster("example.com", "x", ["http://10.0.0.0:2380"], three(SSL))
    assert "x=https://infra0.example.com:2380" in cluster


async def test_a_name_that_is_a_number_stays_ones_own():
    cluster = await srv_cluster("example.com", "0", ["http://me.local:2380"], three())
    assert sorted(part.partition("=")[0] for part in cluster.split(",")) == ["0", "1", "2"]
    assert "0=http://infra2.example.com:2380" in cluster


async def test_both_services_count():
    names = Names(
        {SSL: [SrvTarget("a", 1)], PLAIN: [SrvTarget("b", 2), SrvTarget("::1", 3)]},
        {"a": "10.0.0.1", "b": "10.0.0.2", "::1": "::1"},
    )
    cluster = await srv_cluster("example.com", "x", ["http://b:2"], names)
    assert cluster == "0=https://a:1,x=http://b:2,1=http://[::1]:3"


async def test_a_target_without_an_address_is_passed_over(logged):
    names = Names({PLAIN: [SrvTarget("gone", 1), SrvTarget("b", 2)]}, {"b": "10.0.0.2"})
    assert await srv_cluster("example.com", "x", ["http://b:2"], names) == "x=http://b:2"
    assert "W | discovery: couldn't resolve host gone:1 during SRV discovery" in logged()


async def test_not_listed():
    with pytest.raises(SrvFailed) as raised:
        await srv_cluster("example.com", "x", ["http://10.0.0.0:9"], three())
    text = 'cannot find local etcd member "x" in SRV records'
    assert shown(raised.value) == [f"C | etcdmain: error setting up initial cluster: {text}"]
    cluster = await srv_cluster("example.com", "x", ["http://nowhere:9"], three(), proxy=True)
    assert cluster.startswith("0=http://infra1.example.com:2380,1=")


async def test_no_records(logged):
    with pytest.raises(SrvFailed) as raised:
        await srv_cluster("nosuch.com", "x", ["http://b:2"], Names({}, {"b": "10.0.0.2"}))
    where = "_tcp.nosuch.com on 127.0.0.1:53: no such host"
    assert logged() == [
        f"W | discovery: error querying DNS SRV records for {service} lookup {service}.{where}"
        for service in ("_etcd-server-ssl", "_etcd-server")
    ]
    assert shown(raised.value) == [
        ("E | discovery: SRV discovery failed: too many errors querying DNS SRV records"),
        f"C | etcdmain: error setting up initial cluster: lookup _etcd-server.{where}",
    ]


async def test_the_own_host_has_no_address():
    with pytest.raises(SrvFailed) as raised:
        await srv_cluster("example.com", "x", ["http://zzz.example.com:2380"], three())
    text = "lookup zzz.example.com: no such host"
    assert shown(raised.value) == [
        "E | discovery: couldn't resolve host zzz.example.com:2380 during SRV discovery",
        f"C | etcdmain: error setting up initial cluster: {text}",
    ]


# --- the system's resolver -------------------------------------------------------------


async def test_the_records_of_the_system(monkeypatch):
    async def find(name):
        if name != PLAIN:
            raise SrvLookupError(f"lookup {name}: connection refused")
        return [SrvRecord("a.example.com.", 2381, 10, 5)] * (DNS_MAX_RECORDS + 1)

    monkeypatch.setattr(services, "find", find)
    found = await SystemResolver().services(PLAIN)
    assert found == [SrvTarget("a.example.com", 2381)] * DNS_MAX_RECORDS
    with pytest.raises(LookupFailed, match="connection refused"):
        await SystemResolver().services(SSL)


async def test_addresses():
    assert await SystemResolver().address("127.0.0.1") == "127.0.0.1"
    assert await SystemResolver().address("localhost") == "127.0.0.1"
    with pytest.raises(LookupFailed, match=r"lookup a\.invalid: no such host"):
        await SystemResolver().address("a.invalid")
