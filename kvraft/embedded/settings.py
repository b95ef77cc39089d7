"""The settings of a node, and their validation.

Pure. Members of one process share a `MemoryNetwork` and address each other by name. Other members
are reached at their peer URLs, with the same rules and error messages as in a server.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.replica.limits import DEFAULT_SNAPSHOT_COUNT
from kvraft.lib.net.urls import UrlError, normalize_url, parse_address
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.settings import ServerSettings
from kvraft.server.webui.modes import MODES

if TYPE_CHECKING:
    from kvraft.lib.clock import Clock
    from kvraft.server.transport.memory import MemoryNetwork

DEFAULT_TICK_MS: Final = 100
"""For a lone member, which needs no heartbeats, and for members on other machines."""
MEMORY_TICK_MS: Final = 10
"""Members of one process are delayed together, so a busy loop causes no spurious elections."""
ELECTION_TICKS: Final = 10
SNAPSHOT_COUNT: Final = DEFAULT_SNAPSHOT_COUNT
ANY_PORT: Final = "http://127.0.0.1:0"
MEMORY_DATA_DIR: Final = "/kvraft"
"""The data directory's path in the in-memory file system, `MemoryFiles`."""


class NodeSettings(NamedTuple):
    """The settings of one node; URLs are in their normal form, and may have port 0."""

    name: str
    data_dir: str | None
    client_url: str | None
    peer_url: str | None
    initial_cluster: Mapping[str, Sequence[str]]
    initial_cluster_state: str
    initial_cluster_token: str
    tick_ms: int
    election_ticks: int
    snapshot_count: int
    network: MemoryNetwork | None
    clock: Clock | None
    ui: str
    enable_v3: bool = False

    @property
    def request_timeout_ms(self) -> int:
        """The time that a change may wait for a leader and a quorum; as in a server."""
        return 5000 + 2 * self.election_ticks * self.tick_ms


def validate(given: NodeSettings) -> NodeSettings:
    """Validate and normalize the settings. Raises ValueError, naming the argument."""
    name, members = given.name, given.initial_cluster
    if not isinstance(name, str) or not name:
        raise ValueError("name: must be a non-empty string")
    if given.initial_cluster_state not in ("new", "existing"):
        raise ValueError(
            f"initial_cluster_state: must be 'new' or 'existing', "
            f"not {given.initial_cluster_state!r}"
        )
    if given.ui not in MODES:
        raise ValueError(f"ui: must be one of {', '.join(MODES)}, not {given.ui!r}")
    if given.peer_url is not None and given.network is not None:
        raise ValueError("peer_url: cannot be combined with an in-memory network")
    longest = server_settings.MAX_ELECTION_MS
    for argument, number, least, most in (
        ("tick_ms", given.tick_ms, 1, longest),
        ("election_ticks", given.election_ticks, server_settings.MIN_ELECTION_HEARTBEATS, longest),
        ("snapshot_count", given.snapshot_count, 1, inf),
    ):
        if not least <= number <= most:  # also rejects NaN
            raise ValueError(f"{argument}: {number} is not between {least} and {most}")
    peer_url = _validate_url("peer_url", given.peer_url)
    if members and name not in members:
        raise ValueError(f"initial_cluster: must include this node, {name!r}")
    if not members and given.initial_cluster_state == "existing" and given.network is None:
        raise ValueError("initial_cluster: required to join an existing cluster")
    return given._replace(
        client_url=_validate_url("client_url", given.client_url),
        peer_url=peer_url,
        initial_cluster={
            member: (urls,) if isinstance(urls, str) else tuple(urls)
            for member, urls in members.items()
        },
    )


def default_tick_ms(peer_url: str | None, network: MemoryNetwork | None) -> int:
    """Return the default heartbeat interval, which is shorter on an in-memory network."""
    return DEFAULT_TICK_MS if network is None or peer_url is not None else MEMORY_TICK_MS


def _validate_url(argument: str, text: str | None) -> str | None:
    if text is None:
        return None
    try:
        url = normalize_url(text)
    except UrlError as error:
        raise ValueError(f"{argument}: {error}") from None
    if parse_address(url).scheme != "http":
        raise ValueError(
            f"{argument}: cannot use {text}: a node supports only http; for TLS, run a server"
        )
    return url


def memory_host(name: str) -> str:
    """A unique host name for a node, in the reserved top-level domain `.invalid`."""
    plain = name.isascii() and name.isalnum() and name == name.lower()
    return f"{name if plain else 'x-' + name.encode().hex()}.invalid"


def memory_peer_url(name: str) -> str:
    """The placeholder peer URL of a member in memory."""
    return f"http://{memory_host(name)}:2380"


def memory_client_url(name: str) -> str:
    """The placeholder client URL of a member in memory."""
    return f"http://{memory_host(name)}:2379"


def as_server_settings(given: NodeSettings, peer_url: str) -> ServerSettings:
    """Convert to the server's settings, with the node's actual peer URL.

    Raises ValueError with the server's message.
    """
    cluster = dict(given.initial_cluster) or {given.name: (peer_url,)}
    pairs = ",".join(f"{member}={url}" for member, urls in cluster.items() for url in urls)
    flags = {
        "name": given.name,
        "data-dir": given.data_dir or MEMORY_DATA_DIR,
        "listen-peer-urls": peer_url,
        "initial-advertise-peer-urls": peer_url,
        "initial-cluster": pairs,
        "initial-cluster-state": given.initial_cluster_state,
        "initial-cluster-token": given.initial_cluster_token,
        "heartbeat-interval": str(given.tick_ms),
        "election-timeout": str(given.tick_ms * given.election_ticks),
        "snapshot-count": str(given.snapshot_count),
    }
    parsed = server_settings.parse([f"--{flag}={text}" for flag, text in flags.items()], {})
    if isinstance(parsed, ServerSettings):
        return parsed
    raise ValueError("; ".join(line.text for line in parsed.lines) or parsed.stderr)
