"""Network faults: cut, slow, clogged or lossy links, blocked clients, and foreign peers."""

from collections.abc import Callable
from functools import partial

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.sim.recovery import CLUSTER_ID
from kvraft.core.raft.message import Vote
from kvraft.server.transport.handshake import Hello, rejection_of
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.faults.chooser import FaultChooser
lazy from jepsen_like.sim.member import Member

# --- actions -------------------------------------------------------------------------------


def cut(cluster: Cluster, *, side: list[int], others: list[int], into: bool, out: bool) -> None:
    """Cut all links between two sides: those `into` the first one, those `out` of it, or both."""
    cluster.network.partition(set(side), set(others), into=into, out=out)


def heal(cluster: Cluster, *, side: list[int], others: list[int], into: bool, out: bool) -> None:
    cluster.network.heal_partition(set(side), set(others), into=into, out=out)


def loss(cluster: Cluster, *, share: float = 0.0) -> None:
    cluster.network.loss = share


def duplicate(cluster: Cluster, *, share: float = 0.0) -> None:
    cluster.network.duplicate = share


def reorder(cluster: Cluster, *, share: float = 0.0) -> None:
    cluster.network.reorder = share


def clog(cluster: Cluster, *, link: list[int]) -> None:
    """Hold back the frames of one link, from the first member to the second."""
    cluster.network.clog((link[0], link[1]))


def unclog(cluster: Cluster, *, link: list[int]) -> None:
    """Deliver the held frames in one burst."""
    cluster.network.unclog((link[0], link[1]))


def delay(cluster: Cluster, *, members: list[int], ms: int, jitter_ms: int) -> None:
    """All frames to and from these members take longer by `ms`, give or take `jitter_ms`."""
    for number in members:
        cluster.network.slow[number] = (ms * MILLISECOND_NS, jitter_ms * MILLISECOND_NS)


def no_delay(cluster: Cluster, *, members: list[int]) -> None:
    for number in members:
        cluster.network.slow.pop(number, None)


def cut_off_clients(cluster: Cluster, *, members: list[int]) -> None:
    """Nothing passes between clients and these members; the members reach each other."""
    cluster.without_clients.update(members)


def let_clients_in(cluster: Cluster, *, members: list[int]) -> None:
    cluster.without_clients.difference_update(members)


def false_refusal(cluster: Cluster, *, members: list[int]) -> None:
    """These members lose their connections to the leader, and a firewall rejects the redial."""
    for member in cluster.running():
        if member.number in members:
            leader = member.replica.core.leader
            member.deliver(member.incarnation, partial(member.refused_by, leader))


CUTS = ("partition", "isolate leader", "one-way partition", "bridge partition", "long partition")


def stranger(cluster: Cluster, *, member: int, sender: int, foreign: bool, terms: int) -> None:
    """A removed member, or one of another cluster, connects and requests votes in a high term."""
    called = cluster.members.get(member)
    if called is not None:
        called.deliver(called.incarnation, lambda: _stranger_calls(called, sender, foreign, terms))


def _stranger_calls(member: Member, sender: int, foreign: bool, terms: int) -> None:
    hello = Hello(CLUSTER_ID + 1 if foreign else CLUSTER_ID, sender, member.number)
    rejection = rejection_of(hello, CLUSTER_ID, member.number, member.replica.may_report_removal)
    if rejection is not None:
        member.world.faults[f"foreign peer rejected: {rejection[1].partition(' (')[0]}"] += 1
        return
    # This member does not know for certain yet that it was removed.
    term = member.replica.core.term + terms
    member.replica.receive(Vote(member.number, sender, term, 0, 0, False, 0, 0))


ACTIONS: dict[str, Callable[..., None]] = {
    **dict.fromkeys(CUTS, cut),
    **{f"heal {name}": heal for name in CUTS},
    "message loss": loss,
    "heal message loss": loss,
    "message duplication": duplicate,
    "heal message duplication": duplicate,
    "message reordering": reorder,
    "heal message reordering": reorder,
    "clog": clog,
    "heal clog": unclog,
    "delay": delay,
    "heal delay": no_delay,
    "partition clients": cut_off_clients,
    "heal partition clients": let_clients_in,
    "foreign peer": stranger,
    "spurious connection refusal": false_refusal,
}

# --- random draws --------------------------------------------------------------------------


def _split(
    chooser: FaultChooser, name: str, side: list[int], others: list[int] | None = None, *,
    into: bool = True, out: bool = True, ms: tuple[int, ...] = (300, 1000, 3000),
) -> None:  # fmt: skip
    if others is None:
        others = [number for number in chooser.numbers() if number not in side]
    if side and others:
        details = {"side": sorted(side), "others": sorted(others), "into": into, "out": out}
        chooser.act(name, **details)
        chooser.later(chooser.rng.choice(ms), f"heal {name}", **details)


def _draw_partition(chooser: FaultChooser) -> None:
    numbers = chooser.numbers()
    _split(chooser, "partition", chooser.rng.sample(numbers, chooser.rng.randint(0, len(numbers))))


def _draw_isolate_leader(chooser: FaultChooser) -> None:
    """Isolate the leader alone, or with the learners, which must not count towards a quorum."""
    leader = chooser.cluster.leader()
    if leader is not None:
        learners = leader.replica.core.membership.learners
        company = learners if learners and chooser.rng.random() < 0.5 else ()
        _split(chooser, "isolate leader", [leader.number, *company])


def _draw_one_way(chooser: FaultChooser) -> None:
    """One member can receive but not send, or the reverse."""
    member = chooser.leader_or_any()
    if member is not None:
        into = chooser.rng.random() < 0.5
        _split(chooser, "one-way partition", [member.number], into=into, out=not into)


def _draw_bridge(chooser: FaultChooser) -> None:
    """Two halves that only one member in the middle can reach."""
    numbers = chooser.numbers()
    if len(numbers) >= 3:
        chooser.rng.shuffle(numbers)
        middle = len(numbers) // 2
        _split(
            chooser, "bridge partition", numbers[:middle], numbers[middle + 1 :], ms=(1000, 3000)
        )


def _draw_long_absence(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        _split(chooser, "long partition", [member.number], ms=(4000, 8000))


def _draw_share(name: str, least: float, most: float) -> Callable[[FaultChooser], None]:
    def draw(chooser: FaultChooser) -> None:
        chooser.act(name, share=round(chooser.rng.uniform(least, most), 3))
        chooser.later(chooser.rng.choice((500, 2000)), f"heal {name}")

    return draw


def _draw_clog(chooser: FaultChooser) -> None:
    numbers = chooser.numbers()
    if len(numbers) > 1:
        link = chooser.rng.sample(numbers, 2)
        chooser.act("clog", link=link)
        chooser.later(chooser.rng.choice((200, 1000, 3000)), "heal clog", link=link)


def _delay(chooser: FaultChooser, members: list[int], ms: int, jitter_ms: int) -> None:
    if members:
        chooser.act("delay", members=members, ms=ms, jitter_ms=jitter_ms)
        chooser.later(chooser.rng.choice((1000, 3000, 8000)), "heal delay", members=members)


def _draw_slow_link(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        ms, jitter_ms = chooser.rng.choice(((37, 12), (75, 25), (450, 150)))
        _delay(chooser, [member.number], ms, jitter_ms)


def _draw_delay(chooser: FaultChooser) -> None:
    """A distant site, or a network that is almost down."""
    ms, jitter_ms = chooser.rng.choice(((75, 50), (75, 50), (5000, 500)))
    leader = chooser.cluster.leader()
    choices = [
        [chooser.rng.choice(chooser.numbers())],
        [leader.number] if leader is not None else [],
        chooser.majority(),
        chooser.numbers(),
    ]
    _delay(chooser, chooser.rng.choice(choices), ms, jitter_ms)


def _draw_cut_off_clients(chooser: FaultChooser) -> None:
    numbers = chooser.numbers()
    members = sorted(chooser.rng.sample(numbers, chooser.rng.randint(1, len(numbers))))
    chooser.act("partition clients", members=members)
    chooser.later(chooser.rng.choice((300, 1000, 3000)), "heal partition clients", members=members)


def _draw_stranger(chooser: FaultChooser) -> None:
    rng = chooser.rng
    removed = sorted(chooser.cluster.agreed.removed)
    foreign = not removed or rng.random() < 0.5
    sender = rng.choice(chooser.numbers() if foreign else removed)
    for number in chooser.numbers():
        if number != sender:
            chooser.act("foreign peer", member=number, sender=sender, foreign=foreign, terms=1000)


def draw_false_refusal(chooser: FaultChooser) -> None:
    """Usually at one member; at a majority it deposes a healthy leader."""
    alone = chooser.rng.random() < 0.9
    members = [chooser.rng.choice(chooser.numbers())] if alone else chooser.majority()
    chooser.act("spurious connection refusal", members=members)


DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    "partition": _draw_partition,
    "isolate leader": _draw_isolate_leader,
    "one-way partition": _draw_one_way,
    "bridge partition": _draw_bridge,
    "long partition": _draw_long_absence,
    "message loss": _draw_share("message loss", 0.005, 0.3),
    "message duplication": _draw_share("message duplication", 0.01, 0.5),
    "message reordering": _draw_share("message reordering", 0.01, 0.4),
    "clog": _draw_clog,
    "slow link": _draw_slow_link,
    "delay": _draw_delay,
    "partition clients": _draw_cut_off_clients,
    "foreign peer": _draw_stranger,
}
