"""Registries that come back without their data, or are others: no unit ends for that."""

import asyncio

import pytest
import pytest_asyncio

from jepsen_like.sim.layers.fakes import Host, unit, until
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.layers.fleet.agent import TrustedRegistry
from kvraft.layers.fleet.model import DesiredState, Fleet
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_view import RegistryView
from tests.layers.fleet.fleets import KEYS, read_fleet

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])
A = "a.service on m1"


def fleet(registry, *units, replaces=""):
    return Fleet(read_fleet("\n".join(units)).units, registry=registry, replaces=replaces)


async def test_only_the_registry_that_gave_the_units_takes_them_away(tmp_path):
    path = f"{tmp_path}/units/.registry"
    there = ("a.service", "b.service")
    assert not TrustedRegistry(path).orphans(fleet(""), there), "no registry has an id yet"
    assert not TrustedRegistry(path).orphans(fleet("one", A), there)
    for other in ("", "two"):
        assert TrustedRegistry(path).orphans(fleet(other, A, "b.service"), there) == {"b.service"}
    assert not TrustedRegistry(path).orphans(fleet("one"), there), "the old one is back"
    assert not TrustedRegistry(path).orphans(fleet("two", A, "b.service on m2"), there), (
        "it knows them all"
    )
    assert not TrustedRegistry(path).orphans(fleet("two", A), there)
    assert not TrustedRegistry(path).orphans(fleet("three", replaces="two"), there), "people say so"
    assert not TrustedRegistry(path).orphans(fleet("three"), there)
    TrustedRegistry(path).forget()
    assert not TrustedRegistry(path).orphans(fleet("four"), there), (
        "a machine that had no units any more"
    )


async def test_an_id_counts_until_the_registry_is_emptied_or_set_back():
    def node(key, value, index):
        return KeyNode(key, value, value is None, index, index)

    view = RegistryView(KEYS)
    view.apply(Resync(None, 10, "initial"))
    named = WatchEvent("set", node(KEYS.registry, "one", 11), None, 11)
    view.apply(named)
    view.apply(WatchEvent("delete", node(KEYS.job("a.service"), None, 12), None, 12))
    assert view.fleet().registry == "one"
    for key in (f"{KEYS.root}/job", KEYS.root, "/_coreos.com"):
        view.apply(WatchEvent("delete", node(key, None, 13), None, 13))
        assert view.fleet().registry == "", key
        view.apply(WatchEvent("set", node(KEYS.registry, "two", 14), None, 14))
        assert view.fleet().registry == "two"
    view.apply(Resync(node(KEYS.registry, "one", 11), 12, "a backup was restored"))
    assert view.fleet().registry == ""


@pytest_asyncio.fixture
async def hosts(store):
    hosts = [Host(store, name) for name in ("m1", "m2")]
    for host in hosts:
        host.start()
    yield hosts
    for host in hosts:
        await host.kill()


async def test_units_run_on_when_the_registry_is_empty_until_people_say_otherwise(
    store, hosts, caplog
):
    registry = Registry(store, KEYS)
    names = [f"u{number}.service" for number in range(4)]
    for name in names:
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
    await until(lambda: all(len(host.backend.running) == 2 for host in hosts))
    await until(lambda: KEYS.registry in store.nodes)
    for host in hosts:
        host.backend.calls.clear()
    await store.delete(KEYS.root, recursive=True)
    await asyncio.sleep(60)
    await hosts[0].kill()
    hosts[0].start()
    await asyncio.sleep(60)
    assert [host.backend.calls for host in hosts] == [[], []]
    told = {record.getMessage() for record in caplog.records if "runs on" in record.getMessage()}
    assert len(told) == 2
    # Submitted again, they run where they are.
    for name in names[:2]:
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
    await asyncio.sleep(60)
    assert [host.backend.calls for host in hosts] == [[], []]
    _, key, value = told.pop().rsplit(" ", 2)
    await store.set(key, value)
    await until(lambda: sorted(sum((host.backend.running for host in hosts), [])) == names[:2])


async def test_a_unit_whose_content_is_lost_runs_on(store, hosts):
    registry = Registry(store, KEYS)
    await registry.submit("a.service", unit(), DesiredState.LAUNCHED)
    await until(lambda: hosts[0].backend.running)
    await store.delete(KEYS.content(unit().hash))
    await asyncio.sleep(60)
    assert hosts[0].backend.running == ["a.service"]
