"""A state machine sees the context variables of its node's start, and no others."""

import asyncio
import decimal
from contextvars import ContextVar

import pytest

from kvraft import Cluster, Node, SyncNode
from kvraft.core.store.machine import MachineFailed, SnapshotParts, declares_copy, restore_state
from kvraft.embedded.machine_context import bind_context

virtual = pytest.mark.asyncio(loop_factories=["virtual"])
PLACE = ContextVar("place", default="unset")


class Recorder:
    def __init__(self):
        self.seen = set()

    def record(self, method):
        self.seen.add((method, PLACE.get()))
        PLACE.set(method)

    def apply(self, command, index):
        self.record("apply")
        return str(decimal.Decimal(command.decode()).quantize(decimal.Decimal("0.01")))

    def snapshot(self):
        self.record("snapshot")
        try:
            yield b"a"
            yield b"b"
        finally:
            self.record("cleanup")

    def restore(self, parts):
        self.record("restore")

    def digest(self):
        self.record("digest")
        return 0


@virtual
async def test_every_method_sees_the_start_also_after_a_restart():
    expected = {(name, "start") for name in ("apply", "snapshot", "digest")}
    expected.add(("cleanup", "snapshot"))
    PLACE.set("start")
    async with Cluster(3, sockets=False, state_machine=Recorder, snapshot_count=20) as cluster:
        PLACE.set("caller")
        for node in cluster.nodes * 10:
            await node.submit(b"1")
        await cluster.leader().running_member.member.corruption.compare()
        await asyncio.sleep(1)
        assert [node.state_machine.seen for node in cluster.nodes] == [expected] * 3
        await cluster.kill("m3")
        PLACE.set("restart")
        await cluster.restart("m3")
        PLACE.set("caller")
        await cluster["m3"].submit(b"1")
        seen = cluster["m3"].state_machine.seen
        assert seen >= {("restore", "restart"), ("apply", "restart")}
        assert {place for method, place in seen if method != "cleanup"} == {"restart"}


def test_sync_node_rounds_as_the_thread_that_started_it():
    half_up = decimal.localcontext(rounding=decimal.ROUND_HALF_UP)
    with half_up, SyncNode(state_machine=Recorder) as node, decimal.localcontext(prec=1):
        assert {node.submit(b"0.125") for _ in range(5)} == {"0.13"}


@virtual
async def test_variable_that_the_factory_sets_is_kept():
    def factory():
        PLACE.set("factory")
        return Recorder()

    async with Node(state_machine=factory) as node:
        await node.submit(b"1")
        assert node.state_machine.seen == {("apply", "factory")}


def test_open_snapshot_keeps_its_variables_to_itself_until_it_is_abandoned():
    bound = bind_context(machine := Recorder())
    parts = bound.snapshot()
    assert next(parts) == b"a"
    bound.apply(b"1", 1)
    parts.close()
    assert machine.seen == {("snapshot", "unset"), ("apply", "unset"), ("cleanup", "snapshot")}
    assert PLACE.get() == "unset"


def test_snapshots_share_only_a_generator():
    bound = bind_context(machine := Recorder())
    assert SnapshotParts(bound).is_shared
    machine.snapshot = lambda: b"whole"
    assert not SnapshotParts(bound).is_shared
    assert list(SnapshotParts(bound)) == [b"whole"]


def test_restore_may_return_its_machine_but_not_a_new_one():
    bound = bind_context(machine := Recorder())
    machine.restore = lambda _: machine
    restore_state(bound, [])
    machine.restore = lambda _: Recorder()
    with pytest.raises(MachineFailed, match=r"Recorder.restore\(\) returned a new"):
        restore_state(bound, [])


@pytest.mark.parametrize("kind", [decimal.Context, type("Money", (decimal.Context,), {})])
def test_decimal_settings_that_change_in_place_reach_no_other_call(kind):
    class Careless(Recorder):
        def apply(self, command, index):
            precision, decimal.getcontext().prec = decimal.getcontext().prec, 4
            return precision

    with decimal.localcontext():
        decimal.setcontext(application := kind(prec=9))
        bound = bind_context(Careless())
        application.prec = 7
        assert (bound.apply(b"", 1), bound.apply(b"", 2), application.prec) == (9, 9, 7)


def test_machine_may_withdraw_its_declaration_of_a_copy():
    machine = Recorder()
    machine.kvraft_snapshot_is_copy = True
    assert declares_copy(bound := bind_context(machine))
    machine.kvraft_snapshot_is_copy = False
    assert not declares_copy(bound)
