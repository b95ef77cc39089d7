"""The settings of a node, and their validation.

Pure. A node has the server's settings (`options.py`), with two differences: it has no default URLs
and no default data directory, and it has a few arguments of its own, such as `client_url` and
`tick_ms`. Members of one process share a `MemoryNetwork` and address each other by name.
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from kvraft.core.replica.limits import DEFAULT_SNAPSHOT_COUNT
from kvraft.embedded.options import NodeOptions, flag_text, parse_options
from kvraft.lib import system
from kvraft.lib.clock import Clock
from kvraft.lib.net.urls import UrlError, format_url, normalize_url, parse_address
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.settings import ServerSettings
from kvraft.server.transport.memory import MemoryNetwork
from kvraft.server.webui.modes import MODES

DEFAULT_TICK_MS: Final = 100
"""For a lone member, which needs no heartbeats, and for members on other machines."""
MEMORY_TICK_MS: Final = 10
"""Members of one process are delayed together, so a busy loop causes no spurious elections."""
ELECTION_TICKS: Final = 10
SNAPSHOT_COUNT: Final = DEFAULT_SNAPSHOT_COUNT
ANY_PORT: Final = "http://127.0.0.1:0"
MEMORY_DATA_DIR: Final = "/kvraft"
"""The data directory's path in the in-memory file system, `MemoryFiles`."""
_MAX_SNAPSHOT_COUNT: Final = 2**60  # replaces infinity; no log is that long

# Unlike a server, a node does no work in the background that the application has not asked for.
_DEFAULTS: Final = {
    "max_snapshots": "2",
    "max_observers": "0",
    "slow_request_ms": "0",
    "corrupt_check_interval": "0",
}
_NEED_PEER_URL: Final = ("peer_", "join", "discovery", "force_new_cluster")
"""The beginnings of the keywords that concern the peer port."""


class NodeArguments(NamedTuple):
    """The arguments of `Node`, as they were given."""

    name: str
    data_dir: str | None
    client_url: str | None
    peer_url: str | None
    initial_cluster: str | Mapping[str, str | Sequence[str]]
    initial_cluster_state: str
    initial_cluster_token: str
    tick_ms: int | None
    election_ticks: int
    snapshot_count: int
    network: MemoryNetwork | None
    clock: Clock | None
    ui: str
    enable_v3: bool
    options: NodeOptions


class NodeSettings(NamedTuple):
    """The validated settings of one node.

    In `server`, URLs may have port 0, a side without sockets has no URLs, and `initial_cluster` is
    empty unless it was given.
    """

    server: ServerSettings
    election_ticks: int
    network: MemoryNetwork | None
    clock: Clock | None

    @property
    def client_url(self) -> str | None:
        """The first advertised client URL, if any."""
        return next(iter(self.server.advertise_client_urls), None)

    @property
    def peer_url(self) -> str | None:
        """The first advertised peer URL, if any."""
        return next(iter(self.server.initial_advertise_peer_urls), None)


class _Side(NamedTuple):
    """The keywords of the client port or the peer port."""

    url: str
    listen: str
    advertise: str
    tls_prefix: str


_CLIENTS: Final = _Side("client_url", "listen_client_urls", "advertise_client_urls", "")
_PEERS: Final = _Side("peer_url", "listen_peer_urls", "initial_advertise_peer_urls", "peer_")


def validate(given: NodeArguments) -> NodeSettings:
    """Validate and combine the arguments. Raises ValueError or TypeError, naming the argument."""
    _check_own_arguments(given)
    # Round the numbers, because the compiled modules reject a float.
    given = given._replace(
        tick_ms=given.tick_ms and round(given.tick_ms),
        election_ticks=round(given.election_ticks),
        snapshot_count=round(min(given.snapshot_count, _MAX_SNAPSHOT_COUNT)),
    )
    options = {key: text for key, value in given.options.items() if (text := flag_text(key, value))}
    texts = _DEFAULTS | options
    texts |= _url_texts(_CLIENTS, given.client_url, options)
    texts |= _url_texts(_PEERS, given.peer_url, options)
    has_peer_port = _PEERS.listen in texts
    _check_combinations(given, options, has_peer_port)
    members = _initial_members(given)
    if members and has_peer_port:
        texts["initial_cluster"] = server_settings.format_cluster(members)
    texts |= {
        "name": given.name,
        "data_dir": given.data_dir or MEMORY_DATA_DIR,
        "initial_cluster_state": given.initial_cluster_state,
        "initial_cluster_token": given.initial_cluster_token,
        "ui": given.ui,
        "enable_v3": str(bool(given.enable_v3)),
    }
    server = parse_options(texts)._replace(
        snapshot_count=given.snapshot_count, in_memory=given.data_dir is None
    )
    if "initial_cluster" not in texts:
        server = server._replace(initial_cluster=members)
    if not has_peer_port:
        server = server._replace(listen_peer_urls=(), initial_advertise_peer_urls=())
    if _CLIENTS.listen not in texts:
        server = server._replace(listen_client_urls=(), advertise_client_urls=())
    # `Node.client` uses the in-memory host name, so a whitelist must include that name.
    if server.host_whitelist:
        server = server._replace(host_whitelist=(*server.host_whitelist, memory_host(given.name)))
    election_ticks = server.election_ticks
    if not _has_server_timing(options):
        tick_ms = given.tick_ms or (DEFAULT_TICK_MS if given.network is None else MEMORY_TICK_MS)
        election_ticks = given.election_ticks
        server = server._replace(heartbeat_ms=tick_ms, election_ms=tick_ms * election_ticks)
    return NodeSettings(server, election_ticks, given.network, given.clock)


def _check_own_arguments(given: NodeArguments) -> None:
    if not isinstance(given.name, str) or not given.name:
        raise ValueError("name: must be a non-empty string")
    if given.initial_cluster_state not in ("new", "existing"):
        raise ValueError(
            f"initial_cluster_state: must be 'new' or 'existing', "
            f"not {given.initial_cluster_state!r}"
        )
    if given.data_dir and (problem := system.unix_only("data_dir", "omit it to run in memory")):
        raise ValueError(problem)
    if given.ui not in MODES:
        raise ValueError(f"ui: must be one of {', '.join(MODES)}, not {given.ui!r}")
    longest = server_settings.MAX_ELECTION_MS
    for argument, number, least, most in (
        ("tick_ms", DEFAULT_TICK_MS if given.tick_ms is None else given.tick_ms, 1, longest),
        ("election_ticks", given.election_ticks, server_settings.MIN_ELECTION_HEARTBEATS, longest),
        ("snapshot_count", given.snapshot_count, 1, inf),
    ):
        if not least <= number <= most:  # also rejects NaN
            raise ValueError(f"{argument}: {number} is not between {least} and {most}")


def _check_combinations(
    given: NodeArguments, options: Mapping[str, str], has_peer_port: bool
) -> None:
    if has_peer_port and given.network is not None:
        raise ValueError("peer_url: cannot be combined with an in-memory network")
    for keyword, text in options.items():
        if keyword.startswith(_NEED_PEER_URL) and text != "False" and not has_peer_port:
            raise ValueError(f"{keyword}: requires peer_url; in a Cluster, peer_sockets=True")
    for keyword in ("wal_dir", "wal_retention"):
        if keyword in options and given.data_dir is None:
            raise ValueError(f"{keyword}: requires data_dir")
    has_ticks = given.tick_ms is not None or given.election_ticks != ELECTION_TICKS
    if has_ticks and _has_server_timing(options):
        raise ValueError(
            "heartbeat_interval and election_timeout replace tick_ms and election_ticks; "
            "pass only one of these pairs"
        )
    finds_members = given.initial_cluster or options.keys() & {"join", "discovery_srv"}
    if given.initial_cluster_state == "existing" and not finds_members and given.network is None:
        raise ValueError("initial_cluster: required to join an existing cluster; or pass join")


def _has_server_timing(options: Mapping[str, str]) -> bool:
    return "heartbeat_interval" in options or "election_timeout" in options


def _initial_members(given: NodeArguments) -> dict[str, tuple[str, ...]]:
    cluster = given.initial_cluster
    if isinstance(cluster, str):
        try:
            cluster = server_settings.parse_cluster(cluster)
        except UrlError as error:
            raise ValueError(f"initial_cluster: {error}") from None
    if cluster and given.name not in cluster:
        raise ValueError(f"initial_cluster: must include this node, {given.name!r}")
    return {
        name: (urls,) if isinstance(urls, str) else tuple(urls) for name, urls in cluster.items()
    }


def _url_texts(side: _Side, url: str | None, options: Mapping[str, str]) -> dict[str, str]:
    """Return the listen and advertised URLs of one side; `url` is the default for both."""
    listen, advertise = options.get(side.listen), options.get(side.advertise)
    if url is None:
        if not listen and not advertise:
            return {}
        if not listen or not advertise:
            present, missing = (side.listen, side.advertise)[:: 1 if listen else -1]
            raise ValueError(f"{present}: requires {missing} or {side.url}")
    elif listen and advertise:
        raise ValueError(f"{side.url}: cannot be combined with {side.listen} and {side.advertise}")
    else:
        try:
            url = normalize_url(url)
        except UrlError as error:
            raise ValueError(f"{side.url}: {error}") from None
        if side is _PEERS and "join" in options and not advertise and _is_wildcard(url):
            raise ValueError(f"join: other members cannot reach {url}; set {side.advertise}")
        listen, advertise = listen or url, advertise or _dialable_url(url)
    cert_file, key_file = f"{side.tls_prefix}cert_file", f"{side.tls_prefix}key_file"
    if "https:" in listen.lower() and not options.keys() >= {cert_file, key_file}:
        argument = side.listen if side.listen in options else side.url
        raise ValueError(f"{argument}: https requires {cert_file} and {key_file} for TLS")
    return {side.listen: listen, side.advertise: advertise}


def _is_wildcard(url: str) -> bool:
    return parse_address(url).host in ("", "0.0.0.0", "::")


def _dialable_url(url: str) -> str:
    """Replace a wildcard host in a listen URL with 127.0.0.1."""
    address = parse_address(url)
    return format_url(address._replace(host="127.0.0.1") if _is_wildcard(url) else address)


def memory_host(name: str) -> str:
    """A unique host name for a node, in the reserved top-level domain `.invalid`."""
    plain = name.isascii() and name.isalnum() and name == name.lower()
    return f"{name if plain else 'x-' + name.encode().hex()}.invalid"


def memory_peer_url(name: str) -> str:
    """The placeholder peer URL of a member in memory."""
    return f"http://{memory_host(name)}:2380"


def is_placeholder(peer_url: str) -> bool:
    """Whether this is a result of `memory_peer_url`."""
    return peer_url.endswith(".invalid:2380")


def memory_client_url(name: str) -> str:
    """The placeholder client URL of a member in memory."""
    return f"http://{memory_host(name)}:2379"
