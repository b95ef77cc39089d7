"""Draws that leave a member with a blank log: lost disks during outages, and crashing bootstraps.

They combine the actions of the other modules. Only the mix of `config.with_wipes` has them.
"""

from collections.abc import Callable

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.sim.disk import MODES
from jepsen_like.sim.faults.disks import may_lose_data
from jepsen_like.sim.recovery import may_start_alone
from kvraft.core.raft.emptied import is_blank
lazy from jepsen_like.sim.faults.chooser import FaultChooser


def _draw_wipe_in_outage(chooser: FaultChooser) -> None:
    """Some members fall behind. Then the others crash, and one of them returns without its disk.

    The lagging members and the wiped one tend to return first, since they must wait for the rest.
    """
    cluster, rng = chooser.cluster, chooser.rng
    numbers, minority = chooser.numbers(), (len(cluster.members) - 1) // 2
    if not minority or cluster.leader() is None or len(cluster.running()) < len(numbers):
        return
    victim = rng.choice([one for one in cluster.running() if may_lose_data(one)])
    others = [number for number in numbers if number != victim.number]
    if not may_start_alone(victim):
        return
    lagging = rng.sample(others, minority)
    timeout_ms = cluster.config.election_ticks * cluster.config.tick_ms
    outage_ms = rng.choice((1, 3)) * timeout_ms
    for number in lagging:
        chooser.act("kill", member=number, ms=outage_ms + rng.choice((20, 100, timeout_ms)))
    for number in others:
        if number not in lagging:
            down_ms = rng.choice((20, timeout_ms, 3 * timeout_ms, 3 * timeout_ms))
            chooser.later(outage_ms, "kill", member=number, ms=down_ms)
    wipe_ns = cluster.world.now_ns + outage_ms * MILLISECOND_NS
    victim.at_risk_until_ns = max(victim.at_risk_until_ns, wipe_ns)
    chooser.later(outage_ms, "wipe disk", member=victim.number, ms=rng.choice((1, 1, 1, 1, 50)))


def _draw_crash_in_bootstrap(chooser: FaultChooser) -> None:
    """A new member cannot write what its first leader sends, and then loses its power."""
    cluster, rng = chooser.cluster, chooser.rng
    blank = [one for one in cluster.running() if is_blank(one.replica.core) and not one.emptied]
    if not blank or any(one.slow_disk_ns for one in cluster.members.values()):
        return
    number = rng.choice(blank).number
    timeout_ms = cluster.config.election_ticks * cluster.config.tick_ms
    ms = rng.randint(timeout_ms, 3 * timeout_ms)
    chooser.act("slow disk", member=number, ms=rng.choice((500, 10_000)))
    chooser.later(ms, "heal slow disk", member=number)
    chooser.later(
        ms, "cut power", member=number, calls=rng.choice((0, 0, 1, 2)), mode=rng.choice(MODES),
        chance=chooser.chance(), ms=chooser.down_ms(),
    )  # fmt: skip


DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    "wipe disk in an outage": _draw_wipe_in_outage,
    "crash in bootstrap": _draw_crash_in_bootstrap,
}
