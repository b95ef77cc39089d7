"""Patroni, Traefik and CoreDNS work, and keep working when the Raft leader is killed."""

import json
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import pytest

from jepsen_like.cluster.members import LOCALHOST, Member, call, free_ports, wait_until
from tests.system.integration.conftest import StartCluster
from tests.system.integration.patroni import MakeDatabase, check_failover
from tests.system.v3_clients.support import (
    StartProgram,
    addresses,
    gateway,
    installed,
    put,
    require_patroni,
)

pytestmark = [pytest.mark.v3clients, pytest.mark.timeout(900)]


def lease_renewal(via: Member) -> Callable[[], bool]:
    """The TTL must rise twice, as a new leader also restarts it once."""
    found = wait_until(
        "a read", lambda: gateway(via, "kv/range", key=b"/service/demo/leader")["kvs"]
    )
    ttls: list[int] = []

    def renewed() -> bool:
        ttls.append(int(gateway(via, "lease/timetolive", ID=found[0]["lease"])["TTL"]))
        return sum(later > earlier for earlier, later in pairwise(ttls)) >= 2

    return renewed


@pytest.mark.postgresql
def test_patroni_fails_over_only_when_the_primary_is_lost(
    start_cluster: StartCluster,
    database: MakeDatabase,
    record_property: Callable[[str, object], None],
) -> None:
    require_patroni()
    check_failover(start_cluster(3), "etcd3", lease_renewal, database, record_property)


def test_traefik_follows_route_changes_while_members_are_killed(
    start_cluster: StartCluster, start_program: StartProgram
) -> None:
    program = installed("conda/bin/traefik", "micromamba")
    cluster, backend = start_cluster(3), start_cluster(1).members[0]
    (port,) = free_ports(1)

    def routed() -> list[str]:
        url = f"http://{LOCALHOST}:{port}"
        return [path for path in ("/version", "/health") if call(url, "GET", path).status == 200]

    def route(path: str) -> None:
        put(cluster.leader(), "traefik/http/routers/r/rule", f"Path(`{path}`)")
        wait_until(f"only {path} is routed", lambda: routed() == [path])

    put(cluster.leader(), "traefik/http/services/s/loadbalancer/servers/0/url", backend.client_url)
    put(cluster.leader(), "traefik/http/routers/r/service", "s")
    start_program(
        program,
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        f"--providers.etcd.endpoints={','.join(addresses(cluster))}",
        f"--entrypoints.web.address={LOCALHOST}:{port}",
        ready=lambda: routed() == [],
    )
    route("/version")
    for victim in [cluster.leader(), *cluster.followers()]:  # one of them has Traefik's watch
        victim.kill()
        route("/health")
        route("/version")
        victim.start()
        victim.wait_ready()


def test_coredns_serves_new_records_after_the_leader_is_killed(
    start_cluster: StartCluster, start_program: StartProgram, tmp_path: Path
) -> None:
    program = installed("conda/bin/coredns", "micromamba")
    cluster = start_cluster(3)
    (port,) = free_ports(1)
    endpoints = " ".join(member.client_url for member in cluster.members)
    corefile = tmp_path / "Corefile"
    corefile.write_text(
        f"example.test:{port} {{\n bind {LOCALHOST}\n etcd {{\n  endpoint {endpoints}\n }}\n}}\n"
    )

    def resolves_to(*hosts: str) -> bool:
        query = dns.message.make_query("www.example.test", "A")
        try:
            answer = dns.query.tcp(query, LOCALHOST, timeout=10, port=port).answer
        except dns.exception.Timeout, EOFError:
            return False
        return {record.address for records in answer for record in records} == set(hosts)

    def register(name: str, host: str) -> None:
        put(cluster.leader(), f"/skydns/test/example/www/{name}", json.dumps({"host": host}))

    register("a", "192.0.2.1")
    start_program(program, "-conf", str(corefile), ready=lambda: resolves_to("192.0.2.1"))
    cluster.leader().kill()
    register("b", "192.0.2.2")
    wait_until("both records are served", lambda: resolves_to("192.0.2.1", "192.0.2.2"))
