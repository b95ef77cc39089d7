"""The listen URLs that a process does without if it cannot use them.

These are the default ports 4001 and 7001 with `--enable-v3`, since etcd 3 does not need them, and
ETCD_LISTEN_METRICS_URLS, which may be meant for an etcd on the same machine.
"""

import logging
from collections.abc import Container

from kvraft.lib.net.urls import parse_address
from kvraft.lib.program.logs import LogLine
from kvraft.server.bootstrap import addresses
from kvraft.server.bootstrap.addresses import ListenGroup
from kvraft.server.bootstrap.server_flags import DEFAULT_CLIENT_URLS, DEFAULT_PEER_URLS
lazy from kvraft.server.bootstrap.settings import ServerSettings


async def without_unusable_ports(settings: ServerSettings) -> tuple[ServerSettings, list[LogLine]]:
    """Return settings that neither listen on nor advertise such URLs, and a warning for each."""
    urls = (settings.listen_client_urls, settings.listen_peer_urls, settings.listen_metrics_urls)
    optional = _optional_urls(settings)
    if not any(optional):
        return settings, []
    required = (_without(every, some) for every, some in zip(urls, optional, strict=True))
    # The required URLs come first, so that they get an address that two flags name.
    outcomes = await addresses.try_bind(*map(ListenGroup, (*required, *optional)))
    for group in outcomes:
        addresses.close({url: each for url, each in group.items() if not isinstance(each, OSError)})
    clients, peers, metrics = (
        {url: str(each.strerror) for url, each in group.items() if isinstance(each, OSError)}
        for group in outcomes[len(urls) :]
    )
    if not settings.client_tls.cert_file:
        metrics |= {url: "it needs --cert-file" for url in optional[2] if url.startswith("https:")}
    settings = settings._replace(
        listen_client_urls=_without(settings.listen_client_urls, clients),
        listen_peer_urls=_without(settings.listen_peer_urls, peers),
        listen_metrics_urls=_without(settings.listen_metrics_urls, metrics),
    )
    if clients and settings.advertise_client_urls == DEFAULT_CLIENT_URLS:
        settings = settings._replace(advertise_client_urls=DEFAULT_CLIENT_URLS[:1])
    if peers and settings.initial_advertise_peer_urls == DEFAULT_PEER_URLS:
        settings = settings._replace(initial_advertise_peer_urls=DEFAULT_PEER_URLS[:1])
        if settings.initial_cluster and "initial-cluster" not in settings.given:
            alone = frozendict({settings.name: DEFAULT_PEER_URLS[:1]})
            settings = settings._replace(initial_cluster=alone)
    return settings, [
        LogLine(logging.WARNING, "etcdmain", f"not listening on {url}: {reason}")
        for url, reason in (clients | peers | metrics).items()
    ]


def _optional_urls(settings: ServerSettings) -> tuple[tuple[str, ...], ...]:
    """Return the optional client, peer and metrics URLs."""
    given = settings.given
    # The legacy ports 4001 and 7001 are not optional if one of these flags advertises them.
    advertised = {
        "advertise-client-urls": settings.advertise_client_urls,
        "initial-advertise-peer-urls": settings.initial_advertise_peer_urls,
        "initial-cluster": settings.initial_cluster.get(settings.name, ()),
    }
    needed = {parse_address(url).port for name in given & {*advertised} for url in advertised[name]}

    def legacy(url: str, *listen_flags: str) -> tuple[str, ...]:
        is_default = settings.enable_v3 and given.isdisjoint(listen_flags)
        return (url,) if is_default and parse_address(url).port not in needed else ()

    is_member = settings.proxy == "off"
    return (
        legacy(DEFAULT_CLIENT_URLS[1], "listen-client-urls", "bind-addr"),
        legacy(DEFAULT_PEER_URLS[1], "listen-peer-urls", "peer-bind-addr") if is_member else (),
        settings.listen_metrics_urls if "listen-metrics-urls" in settings.from_environment else (),
    )


def _without(urls: tuple[str, ...], others: Container[str]) -> tuple[str, ...]:
    return tuple(url for url in urls if url not in others)
