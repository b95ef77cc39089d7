"""Whole daemons whose store loses data, in virtual time."""

import asyncio

import pytest
import pytest_asyncio

from jepsen_like.sim.layers.fakes import Host, RestorableKeys, unit, until
from kvraft.client.errors import KeyExists, OutcomeUnknown, Unauthorized
from kvraft.layers.fleet.daemon import HEARTBEAT_TTLS
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.registry import Registry
from kvraft.testing.fakekeys import FakeKeys
from tests.layers.fleet.fleets import KEYS

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 9
OLD, NEW = "old.service", "new.service"


class Cluster:
    """An engine, and a worker that runs one unit from before `backup` and one from after it."""

    def __init__(self):
        self.store = RestorableKeys()
        self.registry = Registry(self.store, KEYS)
        self.engine = Host(self.store, "m1", "--agent-ttl", f"{TTL}s")
        self.worker = Host(self.store, "m2", "--agent-ttl", f"{TTL}s", "--disable-engine")

    async def launch(self, name):
        await self.registry.submit(name, unit("MachineID=m2"), DesiredState.LAUNCHED)
        await until(lambda: KEYS.job(name, "job-state") in self.store.nodes)
        await asyncio.sleep(1)

    async def running(self):
        """The worker's units, once every daemon has had time to react."""
        await asyncio.sleep(TTL)
        return self.worker.backend.running


@pytest_asyncio.fixture
async def cluster():
    cluster = Cluster()
    cluster.engine.start()
    cluster.worker.start()
    await cluster.launch(OLD)
    cluster.backup = cluster.store.backup()
    cluster.store.index += 1000
    await cluster.launch(NEW)
    cluster.worker.backend.calls.clear()
    yield cluster
    await cluster.engine.kill()
    await cluster.worker.kill()


@pytest.mark.parametrize("is_late", [False, True])
async def test_destroyed_unit_stops_beside_an_orphan(cluster, is_late):
    cluster.worker.link.cut = is_late
    cluster.store.restore(cluster.backup)
    assert await cluster.running() == [NEW, OLD]
    await cluster.registry.destroy(OLD)
    cluster.worker.link.cut = False
    assert await cluster.running() == [NEW]


async def test_restarted_daemon_keeps_newer_units_although_id_and_index_show_no_loss(cluster):
    await cluster.worker.kill()
    cluster.store.restore(cluster.backup, other_writes=5000)
    cluster.worker.start()
    assert await cluster.running() == [NEW, OLD]


async def test_logged_command_stops_the_orphans_of_one_loss_only(cluster, caplog):
    cluster.store.restore(cluster.backup, other_writes=5000)
    await until(lambda: "keep running" in caplog.text)
    message = next(each for each in caplog.messages if "keep running" in each)
    await cluster.store.set(*message.split()[-2:])
    assert await cluster.running() == [OLD]
    backup = cluster.store.backup()
    await cluster.launch(NEW)
    cluster.store.restore(backup)
    assert await cluster.running() == [NEW, OLD]


@pytest.mark.ci
@pytest.mark.parametrize("needs", ["", "Global=true"])
async def test_orphan_survives_its_submission_and_can_then_be_destroyed(cluster, needs):
    cluster.store.restore(cluster.backup)
    await cluster.registry.submit(NEW, unit(needs), DesiredState.INACTIVE)
    assert await cluster.running() == [NEW, OLD]
    await cluster.registry.destroy(NEW)
    assert await cluster.running() == [OLD]


async def test_orphan_that_is_started_long_after_its_submission_does_not_move(cluster):
    cluster.store.restore(cluster.backup)
    await cluster.running()
    await cluster.registry.submit(NEW, unit(), DesiredState.INACTIVE)
    await cluster.running()
    await cluster.registry.set_desired_state(NEW, DesiredState.LAUNCHED)
    assert await cluster.running() == [NEW, OLD]


async def test_units_are_reported_to_an_empty_store_and_started_again_in_place(cluster):
    cluster.store.restore(FakeKeys())
    await until(lambda: KEYS.state(OLD, "m2") in cluster.store.nodes, TTL)
    await cluster.launch(OLD)
    assert cluster.worker.backend.calls == []


@pytest.mark.ci
@pytest.mark.parametrize("other_writes", [0, 5000])
async def test_keys_that_expired_in_the_backup_return_and_nothing_moves(cluster, other_writes):
    await cluster.registry.submit(OLD, unit(), DesiredState.LAUNCHED)
    await cluster.running()
    backup = cluster.store.backup()
    for key in (KEYS.machine("m2"), KEYS.job(OLD, "job-state")):
        del backup.nodes[key]
    await cluster.store.set(KEYS.tail(OLD), "a later write")
    await asyncio.sleep(1)
    cluster.store.restore(backup, other_writes)
    assert await cluster.running() == [NEW, OLD]
    assert cluster.store.nodes[KEYS.job(OLD, "job-state")].value == "m2"


async def test_deleting_the_job_directory_stops_nothing_on_an_absent_machine(cluster):
    await cluster.worker.kill()
    await cluster.store.delete(f"{KEYS.root}/job", recursive=True)
    await cluster.running()
    cluster.worker.start()
    assert await cluster.running() == [NEW, OLD]


@pytest.mark.parametrize("is_upgrade", [False, True])
async def test_unit_that_was_destroyed_during_a_long_absence_stops(cluster, is_upgrade):
    await cluster.worker.kill()
    await cluster.engine.kill()
    if is_upgrade:
        handover = cluster.worker.handover
        handover.save(handover.saved._replace(protected=frozenset()))
        await cluster.store.delete(KEYS.inventory("m2"))
    await cluster.registry.destroy(NEW)
    await asyncio.sleep(TTL * (HEARTBEAT_TTLS + 1))
    cluster.worker.start()
    assert await cluster.running() == [OLD]


async def test_corrupt_inventory_is_replaced_and_a_leaving_machine_removes_it(cluster):
    key = KEYS.inventory("m2")
    await cluster.store.set(key, "junk")
    await until(lambda: NEW in cluster.store.nodes[key].value)
    await cluster.worker.stop()
    assert key not in cluster.store.nodes


async def test_denied_inventory_is_logged_once_and_retried(cluster, monkeypatch, caplog):
    key, create = KEYS.inventory("m2"), cluster.store.create
    errors = [KeyExists(105, "exists"), OutcomeUnknown("timeout")]
    errors += [Unauthorized(110, "denied", index=index) for index in (1, 2)]

    async def fail_at_first(name, *arguments, **named):
        if name == key and errors:
            raise errors.pop(0)
        return await create(name, *arguments, **named)

    monkeypatch.setattr(cluster.store, "create", fail_at_first)
    await cluster.store.delete(key)
    await until(lambda: key in cluster.store.nodes)
    (line,) = (line for line in caplog.messages if key in line)
    assert line.endswith("denied")
