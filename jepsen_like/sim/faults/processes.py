"""Process and machine faults: pauses, kills, power cuts, and clocks that jump, drift or stop.

Kills and power cuts can happen at any step or disk call, also during recovery.
"""

from collections.abc import Callable
from functools import partial

from jepsen_like.base import SECOND_NS
from jepsen_like.check.ttls import MAX_DRIFT_PPM
from jepsen_like.sim.config import ELECTION, TRANSFER
from jepsen_like.sim.disk import MODES
from kvraft.core.raft import election
from kvraft.core.raft.core import Role
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.faults.chooser import FaultChooser
lazy from jepsen_like.sim.member import Member

HOUR_S = 3600

# --- actions -------------------------------------------------------------------------------


def kill(cluster: Cluster, *, member: int, ms: int) -> None:
    """SIGKILL; a supervisor starts the process again after `ms`."""
    victim = cluster.members.get(member)
    if victim is not None and victim.up:
        victim.kill()
        cluster.restart_later(victim, ms)


def kill_at_step(cluster: Cluster, *, member: int, steps: int) -> None:
    """SIGKILL after `steps` more steps of the member."""
    victim = cluster.members.get(member)
    if victim is not None and victim.up:
        victim.steps_until_kill = steps


def power(cluster: Cluster, *, member: int, calls: int, mode: str, chance: int, ms: int) -> None:
    """Cut the power after the write in progress has made `calls` more disk calls."""
    victim = cluster.members.get(member)
    if victim is not None and victim.up:
        victim.cut_power(calls, mode, chance)
        cluster.restart_later(victim, ms)


def end_at_call(cluster: Cluster, *, member: int, calls: int, power: bool = True) -> None:
    """The process is killed, or the machine stops, at the `calls`-th disk call from now."""
    victim = cluster.members.get(member)
    if victim is not None:
        victim.disk.cut_after_calls = calls
        victim.only_killed = not power


def crash_in_recovery(
    cluster: Cluster, *, member: int, calls: list[int], power: bool, ms: int
) -> None:
    """SIGKILL; each of the next starts then crashes at the disk call given in `calls`."""
    victim = cluster.members.get(member)
    if victim is not None and victim.up:
        victim.kill()
        victim.only_killed = not power
        victim.recovery_cuts = list(calls)
        cluster.restart_later(victim, ms)


def transfer(cluster: Cluster, *, member: int) -> None:
    """Ask the leader to hand over to this member, or with 0 to the best one."""
    leader = cluster.leader()
    if leader is not None:
        leader.deliver(leader.incarnation, partial(leader.replica.transfer_leadership, member))


def start_election(cluster: Cluster, *, members: list[int]) -> None:
    """Start elections as if these members had just won pre-votes, which promise nothing."""

    def start(member: Member) -> None:
        core = member.replica.core
        if core.role is not Role.LEADER and election.may_campaign(core):
            election.start_election(core, forced=False)

    for member in cluster.running():
        if member.number in members:
            member.deliver(member.incarnation, partial(start, member))


def pause(cluster: Cluster, *, member: int) -> None:
    """Pause the process (SIGSTOP); incoming data waits in its sockets."""
    victim = cluster.members.get(member)
    if victim is not None and victim.up:
        victim.pause()


def suspend(cluster: Cluster, *, member: int) -> None:
    """Pause the machine, as for a migration or a closed lid; its monotonic clock stops."""
    victim = cluster.members.get(member)
    if victim is not None and victim.up:
        victim.suspend()


def resume(cluster: Cluster, *, member: int) -> None:
    victim = cluster.members.get(member)
    if victim is not None:
        victim.resume()


def wall_jump(cluster: Cluster, *, member: int, seconds: int) -> None:
    victim = cluster.members.get(member)
    if victim is not None:
        victim.clock.wall_offset_ns += seconds * SECOND_NS


def drift(cluster: Cluster, *, member: int, ppm: int) -> None:
    """From now on the clock gains `ppm` millionths."""
    victim = cluster.members.get(member)
    if victim is not None:
        victim.clock.set_drift(ppm)


ACTIONS: dict[str, Callable[..., None]] = {
    "kill": kill,
    "kill in Ready loop": kill_at_step,
    "kill during I/O": end_at_call,
    "cut power": power,
    "cut power during I/O": end_at_call,
    "crash in recovery": crash_in_recovery,
    TRANSFER: transfer,
    ELECTION: start_election,
    "pause": pause,
    "heal pause": resume,
    "suspend": suspend,
    "heal suspend": resume,
    "clock jump": wall_jump,
    "clock drift": drift,
}

# --- random draws --------------------------------------------------------------------------


def _draw_kill(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        chooser.when_writing(member, "kill", member=member.number, ms=chooser.down_ms())


def _draw_kill_leader(chooser: FaultChooser) -> None:
    leader = chooser.cluster.leader()
    if leader is not None:
        chooser.act("kill", member=leader.number, ms=chooser.down_ms())


def _draw_kill_majority(chooser: FaultChooser) -> None:
    for number in chooser.majority():
        chooser.act("kill", member=number, ms=chooser.down_ms())


def _draw_kill_everywhere(chooser: FaultChooser) -> None:
    for number in chooser.numbers():
        chooser.act("kill", member=number, ms=chooser.down_ms())


def _draw_kill_at_step(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        chooser.act("kill in Ready loop", member=member.number, steps=chooser.rng.randint(1, 40))


def _draw_kill_at_call(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        calls = chooser.rng.randint(1, 60)
        chooser.act("kill during I/O", member=member.number, calls=calls, power=False)


def _draw_crash_in_recovery(chooser: FaultChooser) -> None:
    member, rng = chooser.running(), chooser.rng
    if member is not None:
        calls = [rng.randint(1, 30) for _ in range(rng.randint(1, 4))]
        power = rng.random() < 0.5
        chooser.act(
            "crash in recovery",
            member=member.number,
            calls=calls,
            power=power,
            ms=chooser.down_ms(),
        )


def _power_details(chooser: FaultChooser, number: int) -> dict[str, object]:
    rng = chooser.rng
    calls = rng.choice((1, 1, 2, 2, 3, 5, 8)) if rng.random() < 0.7 else 0
    return {
        "member": number, "calls": calls, "mode": rng.choice(MODES),
        "chance": chooser.chance(), "ms": chooser.down_ms(),
    }  # fmt: skip


def _draw_power(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        chooser.when_writing(member, "cut power", **_power_details(chooser, member.number))


def _draw_power_at_call(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        chooser.act("cut power during I/O", member=member.number, calls=chooser.rng.randint(1, 60))


def _cut_power(chooser: FaultChooser, numbers: list[int]) -> None:
    for number in numbers:
        chooser.act("cut power", **_power_details(chooser, number))
        if chooser.rng.random() < 0.2:
            chooser.act("cut power during I/O", member=number, calls=chooser.rng.randint(1, 40))


def _draw_power_majority(chooser: FaultChooser) -> None:
    _cut_power(chooser, chooser.majority())


def _draw_power_everywhere(chooser: FaultChooser) -> None:
    _cut_power(chooser, chooser.numbers())


def _draw_transfer(chooser: FaultChooser) -> None:
    """As `etcdctl move-leader`; or as SIGTERM, where the process may exit before the election."""
    leader, rng = chooser.cluster.leader(), chooser.rng
    if leader is not None and rng.random() < 0.5:
        chooser.act(TRANSFER, member=rng.choice(chooser.numbers()))
    elif leader is not None:
        chooser.act(TRANSFER, member=0)
        chooser.later(rng.choice((2, 50)), "kill", member=leader.number, ms=chooser.down_ms())


def _draw_elections(chooser: FaultChooser) -> None:
    chooser.act(ELECTION, members=[one for one in chooser.numbers() if chooser.rng.random() < 0.5])


def _draw_pause(chooser: FaultChooser) -> None:
    """Pause for between less than an election timeout and 30 s; short pauses are more likely."""
    member = chooser.leader_or_any()
    if member is not None:
        chooser.act("pause", member=member.number)
        ms = chooser.rng.choice((200, 1000, 1000, 3000, 3000, 10_000, 30_000))
        chooser.later(ms, "heal pause", member=member.number)


def _suspend(chooser: FaultChooser, numbers: list[int]) -> None:
    ms = chooser.rng.choice((200, 300, 800, 800, 3000))
    for number in numbers:
        chooser.act("suspend", member=number)
        chooser.later(ms, "heal suspend", member=number)


def _draw_suspend(chooser: FaultChooser) -> None:
    member = chooser.leader_or_any()
    if member is not None:
        _suspend(chooser, [member.number])


def _draw_suspend_majority(chooser: FaultChooser) -> None:
    _suspend(chooser, chooser.majority())


def _jump(chooser: FaultChooser, number: int) -> None:
    rng = chooser.rng
    seconds = rng.choice((-HOUR_S, -1, 1, HOUR_S, rng.randint(-HOUR_S, HOUR_S)))
    chooser.act("clock jump", member=number, seconds=seconds)


def _draw_wall_jump(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        _jump(chooser, member.number)


def _draw_wall_jumps(chooser: FaultChooser) -> None:
    for number in chooser.numbers():
        _jump(chooser, number)


def _draw_drift(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None and chooser.cluster.config.drift:
        ppm = chooser.rng.randint(-MAX_DRIFT_PPM, MAX_DRIFT_PPM)
        chooser.act("clock drift", member=member.number, ppm=ppm)


DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    "kill": _draw_kill,
    "kill leader": _draw_kill_leader,
    "kill majority": _draw_kill_majority,
    "kill all": _draw_kill_everywhere,
    "kill in Ready loop": _draw_kill_at_step,
    "kill during I/O": _draw_kill_at_call,
    "crash in recovery": _draw_crash_in_recovery,
    "cut power": _draw_power,
    "cut power during I/O": _draw_power_at_call,
    "cut power to majority": _draw_power_majority,
    "cut power to all": _draw_power_everywhere,
    TRANSFER: _draw_transfer,
    ELECTION: _draw_elections,
    "pause": _draw_pause,
    "suspend": _draw_suspend,
    "suspend majority": _draw_suspend_majority,
    "clock jump": _draw_wall_jump,
    "clock jump on all": _draw_wall_jumps,
    "clock drift": _draw_drift,
}
