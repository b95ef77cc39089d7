"""Units in the registry, with other writers and failures."""

import asyncio

import pytest

from kvraft.client.errors import ClientError, CompareFailed, KeyExists, OutcomeUnknown
from kvraft.client.model import Resync
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.registry import Registry, UnknownUnit
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.layers.fleet.unit_file import parse
from kvraft.testing.fakekeys import FakeKeys, Fault, each_fault
from tests.layers.fleet.fleets import KEYS

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

NAME = "web.service"


@pytest.fixture
def registry(store):
    return Registry(store, KEYS)


def content(word):
    return parse(f"[Service]\nExecStart=/bin/{word}\n")


def view_of(store):
    view = RegistryView(KEYS)
    view.apply(Resync(store.tree(KEYS.root), store.index, "initial"))
    assert not view.skipped
    return view


def seen(store):
    return view_of(store).fleet()


def unit(store):
    return seen(store).units[NAME]


async def test_a_unit_is_submitted_scheduled_replaced_and_destroyed(store, registry):
    assert await registry.submit(NAME, content("a"), DesiredState.LOADED) == store.index
    assert store.keys() == [
        KEYS.job(NAME, "object"),
        KEYS.job(NAME, "target-state"),
        KEYS.content(content("a").hash),
    ]
    assert await registry.set_desired_state(NAME, DesiredState.LAUNCHED) == store.index
    assert await registry.schedule(NAME, "m1") == store.index
    assert (unit(store).desired, unit(store).target) == (DesiredState.LAUNCHED, "m1")
    with pytest.raises(KeyExists):
        await registry.schedule(NAME, "m2")
    with pytest.raises(CompareFailed):
        await registry.unschedule(NAME, "m2")
    assert await registry.unschedule(NAME, "m1") == store.index
    assert await registry.unschedule(NAME, "m1") == 0
    await registry.submit(NAME, content("b"), DesiredState.INACTIVE)
    assert (unit(store).file, unit(store).desired) == (content("b"), DesiredState.INACTIVE)
    assert await registry.destroy(NAME) == store.index
    assert not seen(store).units
    for change in (registry.destroy(NAME), registry.set_desired_state(NAME, DesiredState.LOADED)):
        with pytest.raises(UnknownUnit, match=NAME):
            await change


async def test_an_unchanged_unit_is_not_written(store, registry):
    index = await registry.submit(NAME, content("a"), DesiredState.LAUNCHED)
    assert await registry.submit(NAME, content("a"), DesiredState.LAUNCHED) == index
    assert await registry.set_desired_state(NAME, DesiredState.LAUNCHED) == index
    assert store.index == index


async def test_concurrent_submits_do_not_mix_content_and_state():
    """For any delay between the submits, and whether or not the unit already exists."""
    for step in range(16):
        store = FakeKeys()
        one, other = Registry(store, KEYS), Registry(store, KEYS)
        if step % 2 == 0:
            await one.submit(NAME, content("c"), DesiredState.LOADED)
        first = asyncio.create_task(one.submit(NAME, content("a"), DesiredState.LAUNCHED))
        await asyncio.sleep(step * 0.0051)
        await other.submit(NAME, content("b"), DesiredState.INACTIVE)
        await first
        assert (unit(store).file, unit(store).desired) in (
            (content("a"), DesiredState.LAUNCHED),
            (content("b"), DesiredState.INACTIVE),
        )


@pytest.mark.parametrize(("number", "fault"), each_fault(5))
async def test_failed_submit_succeeds_on_retry(number, fault):
    store = FakeKeys({number: fault})
    registry = Registry(store, KEYS)
    for desired in (DesiredState.INACTIVE, DesiredState.LAUNCHED):
        while True:
            try:
                await registry.submit(NAME, content(desired), desired)
                break
            except ClientError:
                await store.settle()
    assert (unit(store).file, unit(store).desired) == (content("launched"), DesiredState.LAUNCHED)


async def test_leftover_keys_of_destroyed_unit_do_not_affect_new_unit(store, registry):
    store.put("create", KEYS.job(NAME, "target"), "m1", None)
    store.put("create", KEYS.job(NAME, "target-state"), "launched", None)
    await registry.submit(NAME, content("a"), DesiredState.INACTIVE)
    assert (unit(store).desired, unit(store).target) == (DesiredState.INACTIVE, "")


async def test_delayed_destroy_does_not_remove_resubmitted_unit(store, registry):
    await registry.submit(NAME, content("a"), DesiredState.LAUNCHED)
    store.faults = {len(store.calls) + 1: Fault.LATE}
    with pytest.raises(OutcomeUnknown):
        await registry.destroy(NAME)
    await registry.destroy(NAME)
    await registry.submit(NAME, content("a"), DesiredState.LAUNCHED)
    await store.settle()
    assert unit(store).desired is DesiredState.LAUNCHED


async def test_delayed_submit_does_not_overwrite_newer_content(store, registry):
    await registry.submit(NAME, content("a"), DesiredState.LAUNCHED)
    store.faults = {len(store.calls) + 2: Fault.LATE}
    with pytest.raises(OutcomeUnknown):
        await registry.submit(NAME, content("b"), DesiredState.LAUNCHED)
    await registry.submit(NAME, content("c"), DesiredState.LAUNCHED)
    await store.settle()
    assert unit(store).file == content("c")


@pytest.mark.parametrize("fault", [Fault.REFUSED, Fault.LOST])
async def test_partially_applied_submit_raises_outcome_unknown(store, registry, fault):
    await registry.submit(NAME, content("a"), DesiredState.LOADED)
    store.faults = {len(store.calls) + 3: fault}
    with pytest.raises(OutcomeUnknown):
        await registry.submit(NAME, content("b"), DesiredState.LAUNCHED)
    assert (unit(store).file, unit(store).desired) == (content("b"), DesiredState.LOADED)


async def test_resubmitted_content_is_not_garbage_collected(store, registry):
    await registry.submit(NAME, content("a"), DesiredState.LOADED)
    await registry.destroy(NAME)
    (unused,) = view_of(store).unused_contents()
    await registry.submit(NAME, content("a"), DesiredState.LOADED)
    await registry.remove_content(*unused)
    assert unit(store).file == content("a")
    assert not view_of(store).unused_contents()
    await registry.submit(NAME, content("b"), DesiredState.LOADED)
    (unused,) = view_of(store).unused_contents()
    await registry.remove_content(*unused)
    assert store.keys(f"{KEYS.root}/unit") == [KEYS.content(content("b").hash)]


async def test_metadata_is_set_and_cleared(store, registry):
    assert await registry.set_metadata("m1", "role", "web") == store.index
    assert store.nodes[KEYS.metadata("m1", "role")].value == "web"
    await registry.set_metadata("m1", "role", None)
    assert store.nodes[KEYS.metadata("m1", "role")].value == ""
