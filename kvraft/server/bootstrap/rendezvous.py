"""`--join` with `--initial-cluster`: a process without data joins the cluster, or else creates it.

A peer that refuses connections, does not respond or does not resolve may have data, so only a
response counts as evidence. A process without data derives a *proposed ID* from a random seed, and
serves it on its peer port. It polls all initial members until one of these cases applies:

1. It is the *founder*, whose name sorts first, and two polls in a row returned the same proposed ID
   from every initial member. It creates the cluster of these IDs.
2. A peer runs a cluster that still has its initial members, and this proposed ID is among them. It
   starts as that member, with the same initial log.
3. The cluster at `--join` adds it under a new ID, in place of its former member (`admission.py`).

No ID votes twice. Only the owner of a seed uses its ID, and it durably deletes the seed before it
sends a Raft message. So lost data means a new ID, which only a quorum can admit.

No second cluster is created. An ID is never proposed again once its owner has data, so between the
two polls of case 1 no initial member had any. Each `--join` URL must belong to one of them, since
any other URL may lead to a cluster. The cluster ID follows from the proposed IDs, so a member of an
earlier cluster that is not listed in the flags cannot exchange messages with the new one. Such a
member keeps dialing its former peers, which withdraw their proposals while it does.

A crash during the first start changes nothing: the seed is durable before its ID is served, and a
single founder decides. If a disk is lost then, case 3 applies, or all wait for the operator.
"""

import asyncio
import json
import os
import posixpath
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple
lazy import socket

from kvraft.core import ids
from kvraft.lib.files import disk_errors, write_file
from kvraft.lib.http.guards import Guards
from kvraft.lib.program.logs import DedupLogger, logger
from kvraft.lib.program.process import start_refused
from kvraft.server.bootstrap import admission, limits, replica_builder, running_cluster
from kvraft.server.bootstrap.peer_documents import NotServed, fetch
from kvraft.server.bootstrap.process_kind import SEED_FILE
from kvraft.server.bootstrap.replica_builder import NewCluster
from kvraft.server.bootstrap.running_cluster import JoinedCluster, RemoteCluster
from kvraft.server.bootstrap.settings import ServerSettings, format_cluster
from kvraft.server.http.listener import Listener, listen
from kvraft.server.http.port import Port
from kvraft.server.http.response import JSON
from kvraft.server.transport.handshake import STREAM_PATH, HandshakeError
from kvraft.server.transport.limits import MAX_PEER_CONNECTIONS
lazy from kvraft.core.storage import Files
lazy from kvraft.server.http.connection import HttpConnection
lazy from kvraft.server.transport.tls import ContextSource

type PeerSockets = Sequence[tuple[Sequence[socket.socket], ContextSource | None]]

PROPOSAL_PATH: Final = "/raft/proposal"
# The pause between polls of the initial members is short, because a first start needs several
# polls. It is not shorter, because each poll opens a connection to every member.
POLL_PAUSE_S: Final = 0.25
# An incoming Raft connection shows that a cluster exists. For this long afterwards, a process
# withholds its proposal and does not bootstrap as the founder. By default, a running member redials
# within about 2 s per peer URL.
QUIET_S: Final = 3

_ADVICE: Final = (
    "this member has no data; it joins once the cluster has a quorum, or bootstraps once all"
    " initial members report that they have no data. Start the missing members. If a majority has"
    " lost its data, stop the member with the newest data, run kvraft force-new-cluster on its data"
    " directory, and start it again"
)

_log = logger("etcdserver")


class Proposal(NamedTuple):
    """The document of a process without data; `cluster` is the hash of its bootstrap flags."""

    name: str
    cluster: int
    member_id: int
    client_urls: list[str]


type Responses = Mapping[str, Proposal | RemoteCluster | str]
"""By name, the response of each initial member, or why there is none."""


class _Dialer:
    """The last member of a running cluster that has dialed this process."""

    def __init__(self) -> None:
        self._reason = ""
        # This is the time of the last Raft connection. It starts as the current time, because
        # earlier connection attempts would have gone unnoticed.
        self._at_s = time.monotonic()

    def record(self, exchange: HttpConnection) -> None:
        if cluster := exchange.field(b"x-etcd-cluster-id"):
            self._at_s = time.monotonic()
            self._reason = (
                f"a member of the running cluster {cluster[:16].decode('latin-1')!r} connects to"
                " this peer URL; add the peer URLs of all its members to --initial-cluster and"
                " their client URLs to --join, or stop them"
            )

    def is_quiet(self) -> bool:
        return time.monotonic() - self._at_s >= QUIET_S

    def obstacle(self) -> str:
        return "" if self.is_quiet() else self._reason


async def meet(
    files: Files, settings: ServerSettings, context: ContextSource, sockets: PeerSockets
) -> NewCluster | JoinedCluster:
    """Wait, without a time limit, for one of the three cases. Raises JoinError or StorageError."""
    path = posixpath.join(settings.data_dir, SEED_FILE)
    with disk_errors(path):
        if not files.exists(path):
            write_file(files, path, [os.urandom(16)])
        own = proposal(settings, files.read(path))
    founder, token = min(settings.initial_cluster), settings.initial_cluster_token
    log, log_admission = DedupLogger(_log), DedupLogger(_log)
    previous: Responses = {}
    dialer = _Dialer()
    async with _serving(own, sockets, dialer):
        while True:
            responses = await poll(settings, own, context)
            if chosen := _chosen_ids(responses, own):
                break
            if responses == previous:
                if reasons := obstacles(settings, responses):
                    if not any(isinstance(one, RemoteCluster) for one in responses.values()):
                        reasons += filter(None, [dialer.obstacle()])
                    log.update(*(f"not bootstrapping: {reason}" for reason in reasons), _ADVICE)
                    joined = await admission.try_admit(settings, context)
                    if isinstance(joined, JoinedCluster):
                        return joined
                    if any(isinstance(one, RemoteCluster) for one in responses.values()):
                        log_admission.update(f"waiting to be added to the cluster: {joined}")
                    await asyncio.sleep(limits.ADMISSION_PAUSE_S)
                elif reason := dialer.obstacle():
                    log.update(f"not bootstrapping: {reason}")
                elif own.name != founder:
                    log.update(f"no initial member has data; waiting for {founder} to bootstrap")
                elif dialer.is_quiet():
                    chosen = {
                        n: p.member_id for n, p in responses.items() if isinstance(p, Proposal)
                    }
                    break
            previous = responses
            await asyncio.sleep(POLL_PAUSE_S)
    return replica_builder.new_cluster(settings.initial_cluster, token, own.name, chosen)


def proposal(settings: ServerSettings, seed: bytes) -> Proposal:
    """Build this process's proposal. The ID covers the flags, which determine the initial log."""
    flags = format_cluster(settings.initial_cluster) + settings.initial_cluster_token
    own_id = ids.member_id((settings.name, seed.hex()), flags)
    urls = list(settings.advertise_client_urls)
    return Proposal(settings.name, ids.member_id((), flags), own_id, urls)


async def poll(settings: ServerSettings, own: Proposal, context: ContextSource) -> Responses:
    """Query all other initial members concurrently."""

    async def query(name: str) -> Proposal | RemoteCluster | str:
        if name == own.name:
            return own
        problems = []
        for url in settings.initial_cluster[name]:
            try:
                found = await _query(url, context)
            except (OSError, HandshakeError, ValueError, TypeError, RecursionError) as error:
                problems.append(f"{url}: {str(error) or 'timed out'}")
                continue
            if isinstance(found, RemoteCluster) or found[:2] == (name, own.cluster):
                return found
            problems.append(f"{url}: its --name, --initial-cluster or its token differs")
        return "; ".join(problems)

    names = sorted(settings.initial_cluster)
    return dict(zip(names, await asyncio.gather(*map(query, names)), strict=True))


async def _query(url: str, context: ContextSource) -> Proposal | RemoteCluster:
    try:
        async with asyncio.timeout(running_cluster.MEMBERS_RESPONSE_S):
            document = await fetch(url, PROPOSAL_PATH, context, limits.MAX_MEMBERS_BYTES)
    except NotServed:
        if remote := await running_cluster.query_peer(url, limits.BOOTSTRAP_PROBE_S, context):
            return remote
        raise
    found = Proposal(**json.loads(document.body))
    valid_id = type(found.member_id) is int and 0 < found.member_id < 1 << 64
    if not valid_id or not isinstance(found.client_urls, list):
        raise ValueError("invalid response")
    return found


def obstacles(settings: ServerSettings, responses: Responses) -> list[str]:
    """List the reasons why a cluster may exist; empty if there is evidence that none does."""
    reasons, client_urls = [], []
    for name, response in responses.items():
        if isinstance(response, Proposal):
            client_urls += response.client_urls
        elif isinstance(response, RemoteCluster):
            reasons.append(f"{name} is a member of cluster {ids.format_id(response.cluster_id)}")
        else:
            reasons.append(f"{name} may have data ({response})")
    return reasons or [
        f"--join {url} may lead to a cluster; list only the initial members' advertised client URLs"
        for url in settings.join
        if url not in client_urls
    ]


def _chosen_ids(responses: Responses, own: Proposal) -> dict[str, int]:
    """Return the IDs with which the founder has bootstrapped, if they include this process's."""
    remotes = [one for one in responses.values() if isinstance(one, RemoteCluster)]
    # A copy of the seed, such as in a disk image, may have outlived the member's data.
    if any(remote.has_seen(own.member_id) for remote in remotes):
        return {}
    # A failed `try_admit` may have removed this ID, which a lagging peer would still list.
    left = {
        remote.cluster_id
        for remote in remotes
        if all(member.id != own.member_id for member in remote.members)
    }
    for remote in remotes:
        if remote.cluster_id in left:
            continue
        chosen = {member.name: member.id for member in remote.members}
        unchanged = ids.cluster_id(chosen.values()) == remote.cluster_id
        if unchanged and chosen.keys() == responses.keys() and chosen[own.name] == own.member_id:
            return chosen
    return {}


@asynccontextmanager
async def _serving(own: Proposal, sockets: PeerSockets, dialer: _Dialer) -> AsyncIterator[None]:
    """Serve the proposal on duplicates of the peer sockets, which the member needs afterwards."""

    def serve(exchange: HttpConnection) -> None:
        if exchange.path == STREAM_PATH.encode():
            dialer.record(exchange)
        if exchange.path == PROPOSAL_PATH.encode() and not dialer.obstacle():
            exchange.respond(200, JSON, json.dumps(own._asdict()).encode())
        else:
            exchange.respond_message(503, "the member has no data yet")

    loop = asyncio.get_running_loop()
    port = Port(loop, Guards(), serve, max_connections=MAX_PEER_CONNECTIONS, max_body_bytes=0)
    listeners: list[Listener] = []
    port.start()
    try:
        for bound, tls in sockets:
            try:
                listeners.append(await listen(loop, port.connection, [s.dup() for s in bound], tls))
            except OSError as error:
                raise start_refused(str(error.strerror or error)) from error
        yield
    finally:
        for listener in listeners:
            listener.close()
        await port.drain(0)
