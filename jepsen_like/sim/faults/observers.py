"""Observers are killed, paused, slow, cut off from their sources, or follow a stale one."""

from collections.abc import Callable

from jepsen_like.sim.faults import network
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.faults.chooser import FaultChooser

# --- actions -------------------------------------------------------------------------------


def kill(cluster: Cluster, *, observer: int, ms: int) -> None:
    """SIGKILL; a supervisor starts the process again after `ms`."""
    victim = cluster.observers.get(observer)
    if victim is not None and victim.up:
        victim.kill()
        cluster.restart_later(victim, ms)


def pause(cluster: Cluster, *, observer: int) -> None:
    victim = cluster.observers.get(observer)
    if victim is not None and victim.up:
        victim.pause()


def resume(cluster: Cluster, *, observer: int) -> None:
    victim = cluster.observers.get(observer)
    if victim is not None:
        victim.resume()


ACTIONS: dict[str, Callable[..., None]] = {
    "kill observer": kill,
    "pause observer": pause,
    "heal pause observer": resume,
    "partition observer": network.cut,
    "heal partition observer": network.heal,
    "slow observer": network.delay,
    "heal slow observer": network.no_delay,
}

# --- random draws --------------------------------------------------------------------------


def _any(chooser: FaultChooser) -> int | None:
    return chooser.rng.choice([*chooser.cluster.observers]) if chooser.cluster.observers else None


def _draw_kill(chooser: FaultChooser) -> None:
    observer = _any(chooser)
    if observer is not None:
        chooser.act("kill observer", observer=observer, ms=chooser.down_ms())


def _draw_pause(chooser: FaultChooser) -> None:
    observer = _any(chooser)
    if observer is not None:
        chooser.act("pause observer", observer=observer)
        ms = chooser.rng.choice((200, 1000, 4000))
        chooser.later(ms, "heal pause observer", observer=observer)


def _draw_cut(chooser: FaultChooser) -> None:
    """Cut an observer off from all other processes, or from half of them."""
    observer = _any(chooser)
    if observer is not None:
        others = [
            one for one in (*chooser.numbers(), *chooser.cluster.observers) if one != observer
        ]
        if chooser.rng.random() < 0.5:
            others = sorted(chooser.rng.sample(others, (len(others) + 1) // 2))
        details = {"side": [observer], "others": others, "into": True, "out": True}
        chooser.act("partition observer", **details)
        chooser.later(chooser.rng.choice((500, 2000, 5000)), "heal partition observer", **details)


def _draw_slow(chooser: FaultChooser) -> None:
    observer = _any(chooser)
    if observer is not None:
        ms, jitter_ms = chooser.rng.choice(((75, 50), (450, 150)))
        chooser.act("slow observer", members=[observer], ms=ms, jitter_ms=jitter_ms)
        chooser.later(chooser.rng.choice((1000, 3000)), "heal slow observer", members=[observer])


def _draw_stale_source(chooser: FaultChooser) -> None:
    """A member that feeds observers has a full disk, or is cut off from the other members."""
    followed = {observer.follows() for observer in chooser.cluster.observers.values()}
    sources = [number for number in chooser.numbers() if number in followed]
    if not sources:
        return
    source, ms = chooser.rng.choice(sources), chooser.rng.choice((1500, 5000))
    if chooser.rng.random() < 0.5:
        chooser.act("full disk", member=source, full=True)
        chooser.later(ms, "heal full disk", member=source)
    else:
        others = [number for number in chooser.numbers() if number != source]
        details = {"side": [source], "others": others, "into": True, "out": True}
        chooser.act("partition", **details)
        chooser.later(ms, "heal partition", **details)


DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    "kill observer": _draw_kill,
    "pause observer": _draw_pause,
    "partition observer": _draw_cut,
    "slow observer": _draw_slow,
    "stale source": _draw_stale_source,
}
