"""A cluster survives odd arguments of any type, and starts again from its log."""

import asyncio
import contextlib
import inspect
import random
from collections.abc import Callable, Iterator
from typing import Any, Final

import pytest

from kvraft import Cluster, Node, SyncNode
from tests.core.replica.machines import Adder

SEED: Final = 20261222
CALLS: Final = 12  # of each method
ODD: Final = (
    *(None, True, 0, 8, -1, 2**70, 1.5, float("nan"), float("inf")),
    *("", "8", "/a", "\0", "\udc80", "/".join("a" * 200), "http://127.0.0.1:1"),
    *(b"8", b"\xff", bytearray(b"8"), memoryview(b"8"), object(), len),
    *([], ["8"], [8], (b"8",), {"a": 1}, {8}),
)
BOOTSTRAP_SETTINGS: Final = (
    "name",
    "initial_cluster",
    "initial_cluster_state",
    "initial_cluster_token",
)
RUNTIME_SETTINGS: Final = ("tick_ms", "election_ticks", "snapshot_count", "clock", "network", "ui")


def odd_calls(
    thing: object, rng: random.Random, calls: int = CALLS
) -> Iterator[tuple[str, Callable[[], Any]]]:
    """Calls of all public methods that take values, with some of any type."""
    for name in dir(thing):
        method = None if name.startswith("_") else getattr(thing, name)
        if not callable(method) or isinstance(method, type):
            continue
        parameters = inspect.signature(method).parameters.values()
        needed = [each for each in parameters if each.kind == each.POSITIONAL_OR_KEYWORD]
        others = [each.name for each in parameters if each.kind == each.KEYWORD_ONLY]
        if (name, needed) == ("kill", []):
            continue
        for _ in range(calls if needed or others else 0):
            args = rng.choices(ODD, k=len(needed))
            options = {each: rng.choice(ODD) for each in others if rng.random() < 0.5}
            if "timeout_s" in others:
                options["timeout_s"] = rng.choice((0, "8", None if "wait" not in name else 0.001))
            text = f"{name}(*{args}, **{options}) of seed {SEED}"
            yield text, lambda method=method, args=args, options=options: method(*args, **options)


async def try_call(call: Callable[[], Any]) -> None:
    """Make a call, wait up to one second for it, and ignore its errors."""
    with contextlib.suppress(Exception):
        async with asyncio.timeout(1):
            result = call()
            if inspect.isawaitable(result):
                result = await result
            if hasattr(result, "close"):
                await result.close()


async def assert_restarts(node: Node) -> None:
    """Kill and restart the node, and check that it recovers everything from its log."""
    await node.set("/after", "1")
    total = await node.submit(b"1")
    await node.kill()
    await node.start()
    await node.wait_ready()
    assert (await node.get("/after")).value == "1"
    assert sum(node.state_machine.added) == total


@pytest.mark.asyncio(loop_factories=["virtual"])
async def test_node_survives_odd_arguments_directly_and_through_its_client() -> None:
    rng = random.Random(SEED)
    async with Node(state_machine=Adder, snapshot_count=20) as node, node.client() as client:
        for thing in (node, client):
            for text, call in odd_calls(thing, rng):
                await try_call(call)
                assert node.running, f"{text} stopped a node: {node.failed!r}"
        await assert_restarts(node)


@pytest.mark.ci
@pytest.mark.asyncio(loop_factories=["virtual"])
async def test_node_that_starts_with_odd_settings_can_restart() -> None:
    rng = random.Random(SEED)
    started = 0
    for setting in (*BOOTSTRAP_SETTINGS, *RUNTIME_SETTINGS):
        for value in rng.sample(ODD, CALLS):
            with contextlib.suppress(Exception):
                node = Node(state_machine=Adder, **{setting: value})
                async with asyncio.timeout(1):
                    await node.start()
                started += 1
                await assert_restarts(node)
                started -= 1
                await node.stop()
    assert started == 0


@pytest.mark.ci
@pytest.mark.asyncio(loop_factories=["virtual"])
async def test_cluster_survives_odd_arguments() -> None:
    rng = random.Random(SEED)
    async with Cluster(3, sockets=False, state_machine=Adder) as cluster:
        await cluster.wait_ready()
        for node in cluster.nodes:
            for text, call in (*odd_calls(cluster, rng), *odd_calls(node, rng)):
                await try_call(call)
                ended = [each.failed for each in cluster.nodes if not each.running]
                assert not ended, f"{text} stopped a node: {ended}"
        await cluster.wait_leader()
        for node in cluster.nodes:
            await assert_restarts(node)


@pytest.mark.ci
def test_sync_node_survives_odd_arguments() -> None:
    rng = random.Random(SEED)
    with SyncNode(state_machine=Adder) as node, node.client() as client:
        for thing in (node, client):
            for text, call in odd_calls(thing, rng, calls=2):  # some wait in real time
                with contextlib.suppress(Exception):
                    call()
                assert node.running, f"{text} stopped a node: {node.failed!r}"
        node.set("/after", "1")
        node.kill()
        node.start()
        assert node.get("/after").value == "1"
