"""Rows 15 to 18: faulty links between members, through the frame-aware proxy.

Rates are drawn for every injection, up to the limits of the fault matrix. A malformed frame must
close the connection and do nothing else. No fault of a link may make a member's memory grow without
limit.
"""

import asyncio
import random
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.link_faults import Rule
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.cluster.proxies import Proxies
from jepsen_like.cluster.proxy import Link
from jepsen_like.faults import processes, steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.processes import names
from jepsen_like.faults.steps import Victims, anybody, everybody, leader, majority, one

CONFIG: Final = ClusterConfig(network=NetworkMode.PROXY)
MEMORY_LIMIT_BYTES: Final = 512 << 20
"""A member of these clusters uses 60 MB; frames in flight may add 64 MB per peer and direction."""
REFUSED: Final = "closing the stream from member"
"""A member logs this when it receives a malformed frame."""
EFFECT_S: Final = 30.0
HOLD_S: Final = (1.5, 4.0)
LONG_S: Final = (4.0, 8.0)
REFUSAL_PAUSE_S: Final = 0.4  # for a redial and a heartbeat, before the next minority is misled

type Draw = Callable[[random.Random], Rule]


def links_of(context: FaultContext, victims: Iterable[int]) -> list[Link]:
    """All links that begin or end at one of these members."""
    affected, numbers = set(victims), context.cluster.numbers()
    return [
        (sender, to)
        for sender in numbers
        for to in numbers
        if sender != to and (sender in affected or to in affected)
    ]


def lossy(rng: random.Random) -> Rule:
    return Rule(loss=rng.uniform(0, 0.3), replay=rng.uniform(0, 0.5), reorder=rng.uniform(0, 0.3))


def clogged(rng: random.Random) -> Rule:
    """Hold back all frames, then deliver them in one burst."""
    return Rule(clogged=True)


def slow(rng: random.Random) -> Rule:
    """Add intercontinental latency."""
    return Rule(delay_ms=75, jitter_ms=50)


def very_slow(rng: random.Random) -> Rule:
    """Longer than any election timeout."""
    return Rule(delay_ms=5000, jitter_ms=500)


def truncated(rng: random.Random) -> Rule:
    """Connections break in the middle of a frame."""
    return Rule(truncate=rng.uniform(0.005, 0.2))


def damaged(rng: random.Random) -> Rule:
    return Rule(flip=rng.uniform(0.005, 0.2))


def garbled(rng: random.Random) -> Rule:
    return Rule(garbage=rng.uniform(0.005, 0.2))


def oversized(rng: random.Random) -> Rule:
    return Rule(oversize=rng.uniform(0.005, 0.05))


def silent(rng: random.Random) -> Rule:
    """Half-open connections: they stay open although the peer is gone."""
    return Rule(silent=True)


async def degrade(
    context: FaultContext,
    draw: Draw,
    victims: Victims = anybody,
    hold_s: tuple[float, float] = HOLD_S,
    *,
    works: bool = False,
    both_ways: bool = True,
) -> None:
    """Apply a rule to all links of the victims, for a while.

    With `works`, writes must succeed meanwhile. Without `both_ways`, the rule may apply only to
    what the victims send, or only to what they receive.
    """
    proxies, rng = proxies_of(context), context.rng
    affected = await victims(context)
    links = links_of(context, affected)
    if not both_ways and rng.random() < 0.5:
        side = rng.choice((0, 1))
        links = [link for link in links if link[side] in affected] or links
    rule = draw(rng)
    before, refused = await _garbled_frames(proxies), rejections(context.cluster)
    context.note(f"{describe(rule)} at {names(affected)}")
    await asyncio.to_thread(proxies.set_rules, dict.fromkeys(links, rule))
    await asyncio.sleep(rng.uniform(*hold_s))
    if works:
        await steps.wait_for_writes(context)
    sent = await _garbled_frames(proxies) - before
    await steps.heal(context)
    if sent:
        await steps.until(
            "a member that logs that it received no frame",
            lambda: rejections(context.cluster) > refused,
            EFFECT_S,
        )
    await steps.wait_for_writes(context)
    check_memory(context.cluster)


async def hang_up(context: FaultContext) -> None:
    """Connections break again and again, with whatever is under way on them."""
    proxies, rng = proxies_of(context), context.rng
    for _ in range(rng.randint(5, 20)):
        links = links_of(context, await anybody(context))
        chosen = rng.sample(links, rng.randint(1, len(links)))
        await asyncio.to_thread(proxies.hang_up, chosen)
        await asyncio.sleep(rng.uniform(0.0, 0.3))
    context.note("connections broken")
    await steps.wait_for_writes(context)


async def refuse(context: FaultContext) -> None:
    """A healthy leader looks dead to a minority, again and again; it must not be deposed.

    The other followers lose at most their connection to it, and still receive its frames.
    """
    proxies, rng = proxies_of(context), context.rng
    before = await steps.highest_term(context)
    for _ in range(2 * steps.STORM_TERMS):
        leading = await steps.a_leader(context)
        others = [number for number in context.cluster.numbers() if number != leading]
        misled = rng.sample(others, (context.cluster.size - 1) // 2)
        links = [(leading, to) for to in misled]
        links += [(sender, leading) for sender in rng.choice((misled, others))]
        await asyncio.to_thread(proxies.refuse, [leading])
        await asyncio.to_thread(proxies.hang_up, links)
        await asyncio.sleep(rng.uniform(0.05, 0.25))
        await steps.heal(context)
        await asyncio.sleep(REFUSAL_PAUSE_S)
    after = await steps.highest_term(context)
    context.note(f"connections to the leader refused; {after - before} new terms")
    steps.check_no_storm(before, after, "refusals that only a minority could take for a crash")


async def break_snapshots(context: FaultContext) -> None:
    """A member needs a snapshot, and the first transfers break or are corrupted."""
    proxies, rng = proxies_of(context), context.rng
    rule = rng.choice((Rule(snapshot_cut=1.0), Rule(snapshot_flip=1.0)))
    every_link = dict.fromkeys(links_of(context, context.cluster.numbers()), rule)
    before = await _transfers(proxies)
    await asyncio.to_thread(proxies.set_rules, every_link)
    number = await processes.away(context, processes.ENOUGH_WRITES)
    context.note(f"snapshots for {names([number])}: {describe(rule)}")
    deadline = Deadline(EFFECT_S)
    while not (affected := await _transfers(proxies) - before):
        await deadline.wait("no snapshot was sent, so nothing was tested")
    await asyncio.sleep(rng.uniform(0.0, 3.0))
    await steps.heal(context)
    context.note(f"{affected} transfers were interrupted")
    await steps.catch_up(context.cluster, number)
    check_memory(context.cluster)


async def _garbled_frames(proxies: Proxies) -> int:
    """How many garbled frames were sent so far."""
    return await _counted(proxies, "flip", "garbage", "oversize")


async def _transfers(proxies: Proxies) -> int:
    return await _counted(proxies, "snapshot_cut", "snapshot_flip")


async def _counted(proxies: Proxies, *names_: str) -> int:
    counts = await asyncio.to_thread(proxies.counts)
    return sum(counts.get(name, 0) for name in names_)


def proxies_of(context: FaultContext) -> Proxies:
    proxies = context.cluster.network
    assert isinstance(proxies, Proxies), "the fault's configuration requires them"
    return proxies


def describe(rule: Rule) -> str:
    """The settings of a rule that differ from a good link."""
    found = []
    for name, value in rule._asdict().items():
        if value is True:
            found.append(name)
        elif value:
            found.append(f"{name} {value:.2f}" if value < 1 else f"{name} {value:g}")
    return ", ".join(found)


def rejections(cluster: ProcessCluster) -> int:
    """How many malformed frames the members have rejected, over all their starts."""
    return sum(
        _lines_with(cluster.member(number).log_file, REFUSED) for number in cluster.numbers()
    )


def _lines_with(path: Path, text: str) -> int:
    return path.read_text(errors="replace").count(text) if path.exists() else 0


def check_memory(cluster: ProcessCluster) -> None:
    """Raise Violation if a member exceeds the memory limit."""
    for number in cluster.running():
        size = cluster.member(number).resident_bytes()
        if size > MEMORY_LIMIT_BYTES:
            raise Violation(f"{names([number])} uses {size >> 20} MB of memory")


def _one_way(name: str, row: int, draw: Draw, hold_s: tuple[float, float] = HOLD_S) -> Fault:
    return Fault(name, row, partial(degrade, draw=draw, hold_s=hold_s, both_ways=False), 3, CONFIG)


def _slow(name: str, victims: Victims) -> Fault:
    return Fault(name, 16, partial(degrade, draw=slow, victims=victims, works=True), 3, CONFIG)


def _very_slow(name: str, victims: Victims, *, works: bool = False) -> Fault:
    inject = partial(degrade, draw=very_slow, victims=victims, hold_s=LONG_S, works=works)
    return Fault(name, 16, inject, 3, CONFIG)


FAULTS: Final = (
    _one_way("lossy links", 15, lossy),
    _one_way("links clog, then burst", 15, clogged, (0.2, 3.0)),
    _slow("slow links of one", one),
    _slow("slow links of the leader", leader),
    _slow("slow links of a majority", majority),
    _slow("slow links everywhere", everybody),
    _very_slow("very slow links of one", one, works=True),
    _very_slow("very slow links of the leader", leader, works=True),
    _very_slow("very slow links of a majority", majority),
    _very_slow("very slow links everywhere", everybody),
    _one_way("truncated frames", 17, truncated),
    _one_way("flipped bits in frames", 17, damaged),
    _one_way("garbage instead of frames", 17, garbled),
    _one_way("oversized frames", 17, oversized),
    _one_way("half-open connections", 17, silent),
    Fault("connection resets", 17, hang_up, 3, CONFIG),
    Fault("connections refused", 17, refuse, 3, CONFIG),
    Fault(
        "interrupted snapshot transfers",
        18,
        break_snapshots,
        3,
        processes.SNAPSHOTTING._replace(network=NetworkMode.PROXY),
    ),
)
