"""Row 21: processes that are not members keep connecting to the peer ports.

A removed member restarts on its old disk, one has missed its removal, or a member of another
cluster connects. No member may accept their messages: they could win votes, or raise the term until
no leader lasts. A removed member gets status 410 and must exit with status 0. Requests from another
cluster, or addressed to another member, get 412.
"""

import asyncio
import contextlib
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from jepsen_like.base import Violation
from jepsen_like.cluster.connection import ConnectionLostError, NotSentError, get_once
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.membership import Operator
from jepsen_like.faults.processes import names
from jepsen_like.faults.steps import check_no_storm, highest_term, until
from kvraft.core.raft.message import Append, Vote
from kvraft.server.runtime.frames import FRAME_NUMBERS
from kvraft.server.transport.codec import FrameEncoder
from kvraft.server.transport.handshake import STATUS_REMOVED, STREAM_PATH, Hello, upgrade_request

FAR_TERM: Final = 1 << 40
"""A term that no real election reaches."""
RESPONSE_TIMEOUT_S: Final = 3.0
LEAVES_S: Final = 60.0
KNOWN_S: Final = 30.0  # until all members have applied a removal
ROUNDS: Final = 10
PAUSE_S: Final = 0.1
FOREIGN_S: Final = (2.0, 5.0)
MISMATCH: Final = 412
NO_RESPONSE: Final = 0
"""The member did not accept the connection, or closed it."""


class Identities(NamedTuple):
    """The ids that members use towards each other."""

    cluster_id: int
    members: dict[int, int]
    """Member IDs, by member number."""


async def call_as_peer(url: str, hello: Hello) -> int:
    """Connect to a peer port and, whatever it responds, request votes in a far future term.

    Returns the status of the response, or NO_RESPONSE.
    """
    target = urlsplit(url)
    frames = [
        Vote(hello.to, hello.sender, FAR_TERM, FAR_TERM, FAR_TERM, True, 0, 0),
        Append(hello.to, hello.sender, FAR_TERM, 0, 0, 0, [], 0),
    ]
    writer = None
    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(target.hostname, target.port)
            writer.write(upgrade_request(STREAM_PATH, target.netloc, hello))
            writer.write(FrameEncoder(FRAME_NUMBERS).encode(frames))
            words = (await reader.readline()).split()
            return int(words[1]) if len(words) > 1 else NO_RESPONSE
    except OSError, TimeoutError, ValueError:
        return NO_RESPONSE
    finally:
        if writer is not None:
            writer.close()


async def identities(context: FaultContext) -> Identities:
    """Read the cluster's and the members' IDs from one member."""
    cluster = context.cluster
    listed = await Operator(context).changes.members()
    by_url = {one["peerURLs"][0]: int(one["id"], 16) for one in listed}
    members = {
        n: by_url[url] for n in cluster.numbers() if (url := cluster.member(n).peer_url) in by_url
    }
    for number in cluster.numbers():
        with contextlib.suppress(ConnectionLostError, NotSentError, KeyError):
            response = await get_once(cluster.address(number), "/v2/keys/", RESPONSE_TIMEOUT_S)
            return Identities(int(response.headers["x-etcd-cluster-id"], 16), members)
    raise Violation("no member reports the cluster ID")


async def call_all(
    context: FaultContext, ids: Identities, cluster_id: int, sender: int, status: int
) -> None:
    """Connect to every member repeatedly. Raises Violation if one accepts.

    All of them must soon respond with `status`.
    """
    cluster = context.cluster
    deadline = Deadline(KNOWN_S, PAUSE_S)
    rejected = dict.fromkeys(ids.members, 0)
    while min(rejected.values()) < ROUNDS:
        for number, member_id in ids.members.items():
            response = await call_as_peer(
                cluster.member(number).peer_url, Hello(cluster_id, sender, member_id)
            )
            if response not in (status, NO_RESPONSE):
                raise Violation(
                    f"{names([number])} responds to a non-member with {response} instead of "
                    f"{status}"
                )
            rejected[number] += response == status
        await deadline.wait(f"requests rejected with {status}, by member number: {rejected}")


async def check_term_stable(context: FaultContext, before: int) -> None:
    """Raise Violation if a foreign peer has raised the cluster's term."""
    check_no_storm(before, await highest_term(context), "strangers")


async def _removed(context: FaultContext) -> None:
    """Restart a removed member on its old disk, and keep sending requests with its ID."""
    operator, cluster = Operator(context), context.cluster
    await operator.make_room_to_remove()
    number = operator.any_member()
    old = await identities(context)
    if context.rng.random() < 0.5:
        await cluster.kill([number])  # it misses its own removal
    await operator.remove(number)
    await operator.wait_until_whole()
    before = await highest_term(context)
    ids = Identities(old.cluster_id, {n: i for n, i in old.members.items() if n != number})
    if number in cluster.running():
        await cluster.kill([number])
    cluster.start([number])
    context.note(f"removed member {names([number])} is started on its old disk")
    await until(
        f"{names([number])} learns that it was removed, and exits",
        lambda: number not in cluster.running(),
        LEAVES_S,
    )
    await call_all(context, ids, ids.cluster_id, old.members[number], STATUS_REMOVED)
    await check_term_stable(context, before)


async def _foreign_calls(context: FaultContext) -> None:
    """Call in the name of a member from another cluster, and call members that are not there."""
    before = await highest_term(context)
    ids = await identities(context)
    impostor = context.rng.choice(sorted(ids.members.values()))
    context.note("connections from another cluster")
    await call_all(context, ids, ids.cluster_id ^ 1, impostor, MISMATCH)
    wrong = Identities(ids.cluster_id, dict.fromkeys(ids.members, ids.cluster_id ^ 2))
    await call_all(context, wrong, ids.cluster_id, impostor, MISMATCH)
    await check_term_stable(context, before)


async def _foreign_member(context: FaultContext) -> None:
    """Start a member of another cluster with the addresses of this one."""
    cluster = context.cluster
    before = await highest_term(context)
    number = cluster.add()
    member = cluster.member(number)
    member.initial_cluster = cluster.initial_cluster(number)
    member.initial_cluster_state = "new"
    member.extra_flags = (*member.extra_flags, "--initial-cluster-token=another")
    cluster.start([number])
    cluster.expected_exits[number] = "it detects that these members belong to another cluster"
    context.note(f"{names([number])} of another cluster connects")
    try:
        await asyncio.sleep(context.rng.uniform(*FOREIGN_S))
    finally:
        await cluster.kill([number])
    await check_term_stable(context, before)


FAULTS: Final = (
    Fault("removed member reconnects", 21, _removed, 3),
    Fault("connections from another cluster", 21, _foreign_calls, 3),
    Fault("a member of another cluster", 21, _foreign_member, 3),
)
