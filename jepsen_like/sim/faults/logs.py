"""Snapshots at bad moments, consistency checks, and connections from outside the cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from jepsen_like.sim.recovery import CLUSTER_ID
from kvraft.core.raft.message import Vote
from kvraft.server.transport.handshake import Hello, rejection_of

if TYPE_CHECKING:
    from jepsen_like.sim.cluster import Cluster
    from jepsen_like.sim.faults.chooser import FaultChooser
    from jepsen_like.sim.member import Member

# --- actions -------------------------------------------------------------------------------


def snapshot(cluster: Cluster, *, members: list[int]) -> None:
    """These members take a snapshot now, however little has changed since the last one."""
    for number in members:
        member = cluster.members.get(number)
        if member is not None:
            member.deliver(member.incarnation, member.take_snapshot_now)


def check(cluster: Cluster, *, number: int) -> None:
    """The leader has all members compare their data at one entry of the log."""
    leader = cluster.leader()
    if leader is not None:
        replica = leader.replica

        def propose() -> None:
            replica.propose_check(number)

        leader.deliver(leader.incarnation, propose)


def stranger(cluster: Cluster, *, member: int, sender: int, foreign: bool, terms: int) -> None:
    """A removed member, or one of another cluster, connects and requests votes in a high term."""
    called = cluster.members.get(member)
    if called is not None:
        called.deliver(called.incarnation, lambda: _stranger_calls(called, sender, foreign, terms))


def _stranger_calls(member: Member, sender: int, foreign: bool, terms: int) -> None:
    hello = Hello(CLUSTER_ID + 1 if foreign else CLUSTER_ID, sender, member.number)
    rejection = rejection_of(hello, CLUSTER_ID, member.number, member.replica.may_report_removal)
    if rejection is not None:
        member.world.faults[f"stranger refused: {rejection[1].partition(' (')[0]}"] += 1
        return
    # This member does not know for certain yet that it was removed.
    term = member.replica.core.term + terms
    member.replica.receive(Vote(member.number, sender, term, 0, 0, False, 0, 0))


ACTIONS: dict[str, Callable[..., None]] = {
    "snapshot": snapshot,
    "check": check,
    "stranger": stranger,
}

# --- random draws --------------------------------------------------------------------------


def _draw_two_snapshots(chooser: FaultChooser) -> None:
    """Shortly after each other, with a member cut off before them that needs one."""
    rng, members = chooser.rng, chooser.numbers()
    for ms in (0, rng.choice((5, 30, 200))):
        chooser.later(ms, "snapshot", members=members)


def _draw_check(chooser: FaultChooser) -> None:
    chooser.act("check", number=chooser.chance())


def _draw_stranger(chooser: FaultChooser) -> None:
    rng = chooser.rng
    removed = sorted(chooser.cluster.agreed.removed)
    foreign = not removed or rng.random() < 0.5
    sender = rng.choice(chooser.numbers() if foreign else removed)
    for number in chooser.numbers():
        if number != sender:
            chooser.act("stranger", member=number, sender=sender, foreign=foreign, terms=1000)


DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    "two snapshots": _draw_two_snapshots,
    "check": _draw_check,
    "stranger": _draw_stranger,
}
