"""Row 21: processes that do not belong to the cluster keep calling.

A removed member whose old disk is started again, one that never heard of its removal, a member of
another cluster. No member may take a word of theirs: they would win votes, or drive the term up
until no leader lasts. A removed member is told so (status 410) and has to end with exit status 0;
calls from another cluster, or meant for another member, get 412.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from jepsen_like.base import Violation
from jepsen_like.cluster.connection import BrokenError, NotSentError, once
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.faults.fault import Arena, Fault
from jepsen_like.faults.membership import Scene
from jepsen_like.faults.processes import names
from jepsen_like.faults.steps import check_no_storm, highest_term, until
from kvraft.core.raft.message import Append, Vote
from kvraft.server.frames import FRAME_NUMBERS
from kvraft.server.transport.codec import FrameEncoder
from kvraft.server.transport.handshake import REMOVED, STREAM_PATH, Hello, upgrade_request

FAR_TERM: Final = 1 << 40
"""No election gets there by itself."""
ANSWER_S: Final = 3.0
LEAVES_S: Final = 60.0
KNOWN_S: Final = 30.0  # until all members have heard of a removal and say so
ROUNDS: Final = 10
PAUSE_S: Final = 0.1
FOREIGN_S: Final = (2.0, 5.0)
MISMATCH: Final = 412
NO_ANSWER: Final = 0
"""Of a call: the member did not take it, or hung up."""


class Identities(NamedTuple):
    """The ids that members use towards each other."""

    cluster_id: int
    members: dict[int, int]
    """By number in the cluster."""


async def call_in(url: str, hello: Hello) -> int:
    """Call a peer port and, whatever it answers, ask for votes in a term far away.

    The status of the answer, or NO_ANSWER.
    """
    target = urlsplit(url)
    frames = [
        Vote(hello.to, hello.sender, FAR_TERM, FAR_TERM, FAR_TERM, True, 0, 0),
        Append(hello.to, hello.sender, FAR_TERM, 0, 0, 0, [], 0),
    ]
    writer = None
    try:
        async with asyncio.timeout(ANSWER_S):
            reader, writer = await asyncio.open_connection(target.hostname, target.port)
            writer.write(upgrade_request(STREAM_PATH, target.netloc, hello))
            writer.write(FrameEncoder(FRAME_NUMBERS).encode(frames))
            words = (await reader.readline()).split()
            return int(words[1]) if len(words) > 1 else NO_ANSWER
    except (OSError, TimeoutError, ValueError):
        return NO_ANSWER
    finally:
        if writer is not None:
            writer.close()


async def identities(arena: Arena) -> Identities:
    """The identities as one member tells them."""
    cluster = arena.cluster
    listed = await Scene(arena).changes.members()
    by_url = {one["peerURLs"][0]: int(one["id"], 16) for one in listed}
    members = {
        n: by_url[url] for n in cluster.numbers() if (url := cluster.member(n).peer_url) in by_url
    }
    for number in cluster.numbers():
        with contextlib.suppress(BrokenError, NotSentError, KeyError):
            answer = await once(cluster.address(number), "/v2/keys/", ANSWER_S)
            return Identities(int(answer.headers["x-etcd-cluster-id"], 16), members)
    raise Violation("no member tells the id of the cluster")


async def call_all(
    arena: Arena, ids: Identities, cluster_id: int, sender: int, status: int
) -> None:
    """Call every member again and again. Raises Violation if one takes the call.

    They must all answer with this status, soon at the latest.
    """
    cluster = arena.cluster
    deadline = Deadline(KNOWN_S, PAUSE_S)
    heard = dict.fromkeys(ids.members, 0)
    while min(heard.values()) < ROUNDS:
        for number, member_id in ids.members.items():
            answer = await call_in(
                cluster.member(number).peer_url, Hello(cluster_id, sender, member_id)
            )
            if answer not in (status, NO_ANSWER):
                raise Violation(f"{names([number])} answers {answer} to a stranger, not {status}")
            heard[number] += answer == status
        await deadline.wait(f"calls refused with {status} by number of member: {heard}")


async def quiet_terms(arena: Arena, before: int) -> None:
    """Raises Violation if a stranger has driven up the term of the cluster."""
    check_no_storm(before, await highest_term(arena), "strangers")


async def _removed(arena: Arena) -> None:
    """Start the old disk of a removed member again, and go on calling in its name."""
    scene, cluster = Scene(arena), arena.cluster
    await scene.room_to_remove()
    number = scene.any_member()
    old = await identities(arena)
    if arena.rng.random() < 0.5:
        await cluster.kill([number])  # it misses its own removal
    await scene.remove(number)
    await scene.wait_until_whole()
    before = await highest_term(arena)
    ids = Identities(old.cluster_id, {n: i for n, i in old.members.items() if n != number})
    if number in cluster.running():
        await cluster.kill([number])
    cluster.start([number])
    arena.note(f"{names([number])}, removed, is started on its old disk")
    await until(
        f"{names([number])} learns that it was removed, and ends",
        lambda: number not in cluster.running(),
        LEAVES_S,
    )
    await call_all(arena, ids, ids.cluster_id, old.members[number], REMOVED)
    await quiet_terms(arena, before)


async def _foreign_calls(arena: Arena) -> None:
    """Call in the name of a member from another cluster, and call members that are not there."""
    before = await highest_term(arena)
    ids = await identities(arena)
    impostor = arena.rng.choice(sorted(ids.members.values()))
    arena.note("calls from another cluster")
    await call_all(arena, ids, ids.cluster_id ^ 1, impostor, MISMATCH)
    wrong = Identities(ids.cluster_id, dict.fromkeys(ids.members, ids.cluster_id ^ 2))
    await call_all(arena, wrong, ids.cluster_id, impostor, MISMATCH)
    await quiet_terms(arena, before)


async def _foreign_member(arena: Arena) -> None:
    """Start a member of another cluster with the addresses of this one."""
    cluster = arena.cluster
    before = await highest_term(arena)
    number = cluster.add()
    member = cluster.member(number)
    member.initial_cluster = cluster.initial_cluster(number)
    member.initial_cluster_state = "new"
    member.extra_flags = (*member.extra_flags, "--initial-cluster-token=another")
    cluster.start([number])
    cluster.may_end[number] = "it finds that these members are not of its cluster"
    arena.note(f"{names([number])} of another cluster calls")
    try:
        await asyncio.sleep(arena.rng.uniform(*FOREIGN_S))
    finally:
        await cluster.kill([number])
    await quiet_terms(arena, before)


FAULTS: Final = (
    Fault("a removed member keeps calling", 21, _removed, 3),
    Fault("calls from another cluster", 21, _foreign_calls, 3),
    Fault("a member of another cluster", 21, _foreign_member, 3),
)
