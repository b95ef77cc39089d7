"""Observers are killed, paused, slow, cut off from their sources, or follow a stale one."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from jepsen_like.sim.faults import network

if TYPE_CHECKING:
    from jepsen_like.sim.cluster import Cluster
    from jepsen_like.sim.faults.chooser import Dice

# --- carrying out --------------------------------------------------------------------------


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


ACTS: dict[str, Callable[..., None]] = {
    "kill observer": kill,
    "pause observer": pause,
    "heal pause observer": resume,
    "cut off observer": network.cut,
    "heal cut off observer": network.mend,
    "slow observer": network.delay,
    "heal slow observer": network.no_delay,
}

# --- choosing at random --------------------------------------------------------------------


def _any(dice: Dice) -> int | None:
    return dice.rng.choice([*dice.cluster.observers]) if dice.cluster.observers else None


def _draw_kill(dice: Dice) -> None:
    observer = _any(dice)
    if observer is not None:
        dice.act("kill observer", observer=observer, ms=dice.down_ms())


def _draw_pause(dice: Dice) -> None:
    observer = _any(dice)
    if observer is not None:
        dice.act("pause observer", observer=observer)
        ms = dice.rng.choice((200, 1000, 4000))
        dice.later(ms, "heal pause observer", observer=observer)


def _draw_cut(dice: Dice) -> None:
    """From all others, or from half of them."""
    observer = _any(dice)
    if observer is not None:
        others = [one for one in (*dice.numbers(), *dice.cluster.observers) if one != observer]
        if dice.rng.random() < 0.5:
            others = sorted(dice.rng.sample(others, (len(others) + 1) // 2))
        details = {"side": [observer], "others": others, "into": True, "out": True}
        dice.act("cut off observer", **details)
        dice.later(dice.rng.choice((500, 2000, 5000)), "heal cut off observer", **details)


def _draw_slow(dice: Dice) -> None:
    observer = _any(dice)
    if observer is not None:
        ms, jitter_ms = dice.rng.choice(((75, 50), (450, 150)))
        dice.act("slow observer", members=[observer], ms=ms, jitter_ms=jitter_ms)
        dice.later(dice.rng.choice((1000, 3000)), "heal slow observer", members=[observer])


def _draw_stale_source(dice: Dice) -> None:
    """A member that feeds observers has a full disk, or is cut off from the other members."""
    followed = {observer.follows() for observer in dice.cluster.observers.values()}
    sources = [number for number in dice.numbers() if number in followed]
    if not sources:
        return
    source, ms = dice.rng.choice(sources), dice.rng.choice((1500, 5000))
    if dice.rng.random() < 0.5:
        dice.act("full disk", member=source, full=True)
        dice.later(ms, "heal full disk", member=source)
    else:
        others = [number for number in dice.numbers() if number != source]
        details = {"side": [source], "others": others, "into": True, "out": True}
        dice.act("partition", **details)
        dice.later(ms, "heal partition", **details)


DRAWS: dict[str, Callable[[Dice], None]] = {
    "kill observer": _draw_kill,
    "pause observer": _draw_pause,
    "cut off observer": _draw_cut,
    "slow observer": _draw_slow,
    "stale source": _draw_stale_source,
}
