"""Mutants of the rules that keep strangers and other clusters away from a process's connections."""

from typing import Any, Final

from jepsen_like.mutants.mutant import Function, OneTest, define, replaces, wraps
from kvraft.lib.http.pool import Pool
from kvraft.lib.net.trust import TrustedConnections
from kvraft.server.bootstrap import admission, config_file, proxy_state
from kvraft.server.feed.feeds import Feeds
from kvraft.server.observer.server import ObserverServer
from kvraft.server.runtime.member import Member

_DEFAULT_PORT: Final = "tests/server/observer/test_default_peer_port.py"


@wraps(Pool, "connect")
async def _checks_before_the_dial(
    original: Function, pool: Pool, endpoint: str, factory: Function
) -> Any:
    if pool._check is not None:
        await pool._check(endpoint)
    return await original(pool, endpoint, factory)


@replaces(Member, "denies_observers")
def _feeds_any_observer(member: Member) -> bool:
    return False


@replaces(Feeds, "_disconnect_if_denied")
def _keeps_open_feeds(feeds: Feeds) -> None:
    pass


@replaces(Member, "denies_peers")
def _accepts_any_peer(member: Member) -> bool:
    return False


@replaces(TrustedConnections, "close_distrusted")
async def _keeps_distrusted_connections(connections: TrustedConnections) -> int:
    return 0


@wraps(TrustedConnections, "add")
def _admits_a_late_handshake(original: Function, *arguments: object) -> bool:
    original(*arguments)
    return True


@replaces(config_file, "_check_trusted_cas")
def _ignores_a_replaced_ca(*arguments: object) -> None:
    pass


@wraps(proxy_state, "load")
def _forgets_the_cluster_id(original: Function, *arguments: object) -> object:
    saved = original(*arguments)
    return saved and saved._replace(cluster_id="")


@wraps(ObserverServer, "_is_foreign")
async def _ignores_the_saved_id(original: Function, server: ObserverServer, cluster_id: str) -> Any:
    server._has_earlier_id = False
    return await original(server, cluster_id)


@replaces(admission, "_endpoints_of_cluster")
async def _joins_any_cluster(urls: list[str], identities: object) -> list[str]:
    return urls


MUTANTS: Final = (
    define(
        "cluster check before the dial", "A proxy waits for a dead machine's cluster ID.",
        _checks_before_the_dial,
        OneTest(
            "tests/server/proxy/test_main.py"
            "::test_a_write_leaves_a_dead_machine_after_the_dial_timeout",
            "assert not checks",
        ),
    ),
    define(
        "observer at a default port", "With auth, any local user can copy the keys as an observer.",
        _feeds_any_observer,
        OneTest(
            f"{_DEFAULT_PORT}::test_a_new_observer_is_denied_with_the_reason",
            "assert not has_secret", ("v2",),
        ),
    ),
    define(
        "feed outlasts auth", "A feed at the default peer port stays open when auth is enabled.",
        _keeps_open_feeds,
        OneTest(
            f"{_DEFAULT_PORT}::test_an_open_feed_ends_with_auth_and_resumes_without_it",
            "assert not has_secret",
        ),
    ),
    define(
        "stranger at a default port", "With auth, any local user can act as a sole member's peer.",
        _accepts_any_peer,
        OneTest(
            f"{_DEFAULT_PORT}::test_a_member_that_has_lost_its_peers_accepts_no_stranger", "401"
        ),
    ),
    define(
        "connection outlasts its CA", "A retired key keeps its open connections.",
        _keeps_distrusted_connections,
        OneTest(
            "tests/lib/net/test_trust.py::test_dropping_a_ca_closes_only_its_connections",
            "assert not await is_open", ("accepted",),
        ),
    ),
    define(
        "handshake outlasts its CA", "A retired key completes a handshake that it began earlier.",
        _admits_a_late_handshake,
        OneTest(
            "tests/lib/net/test_trust.py::test_a_handshake_that_outlasts_its_ca_fails",
            "reader.read",
        ),
    ),
    define(
        "configuration file drops a CA", "A file without a CA replaces variables that have one.",
        _ignores_a_replaced_ca,
        OneTest(
            "tests/server/bootstrap/test_etcd3_flags.py::test_config_file_must_not_drop_a_ca",
            "assert isinstance", ("client", "trusted-ca-file"),
        ),
    ),
    define(
        "proxy forgets its cluster", "A restarted proxy adopts any cluster that responds.",
        _forgets_the_cluster_id,
        OneTest(
            "tests/server/proxy/test_main.py"
            "::test_a_restarted_proxy_leaves_its_cluster_only_for_a_majority",
            "available", (1,),
        ),
    ),
    define(
        "observer forgets its cluster", "A restarted observer copies any cluster that responds.",
        _ignores_the_saved_id,
        OneTest(
            "tests/server/observer/test_foreign_cluster.py"
            "::test_restarted_observer_ignores_another_cluster_during_an_outage",
            "assert not observer.follower.cluster_id",
        ),
    ),
    define(
        "join any listed cluster", "A member joins although its URLs belong to two clusters.",
        _joins_any_cluster,
        OneTest(
            "tests/server/bootstrap/test_admission.py"
            "::test_join_waits_while_its_urls_belong_to_different_clusters",
            "changes",
        ),
    ),
)  # fmt: skip
