"""Commands for an application's state machine: in the log, in snapshots, on every member."""

from threading import Lock
from typing import Any

import pytest
from msgpack import packb, unpackb

from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.machine import (
    Applied,
    CannotApply,
    MachineFailed,
    MachineMissing,
    MachineNotSaved,
)
from kvraft.core.store.request import Op
from kvraft.core.store.snapshot import APP_STATE_CHUNK
from kvraft.core.store.store import Store
from tests.core.replica.machines import Adder
from tests.core.replica.replicas import (
    ELECTION_TICKS,
    TIMEOUT_TICKS,
    Cluster,
    Completion,
    led_by_one,
)


def submit(cluster: Cluster, number: int, command: bytes) -> Completion:
    done = Completion()
    cluster[number].submit(command, done)
    return done


def adders(count: int) -> tuple[Cluster, dict[int, Adder]]:
    machines = {number: Adder() for number in range(1, count + 1)}
    return led_by_one(count, machines), machines


def totals(machines: dict[int, Adder]) -> list[int]:
    return [sum(machine.added) for machine in machines.values()]


def test_command_is_applied_on_all_members() -> None:
    cluster, machines = adders(3)
    completions = [submit(cluster, number, b"%d" % number) for number in (1, 2, 3)]
    cluster.tick()
    results = [done.outcome for done in completions]
    assert all(type(result) is Applied for result in results)
    assert results[0].result == 1
    assert sorted(result.result for result in results)[-1] == 6
    assert totals(machines) == [6, 6, 6]
    assert machines[1].added == machines[2].added == machines[3].added


def test_command_does_not_advance_the_store_index() -> None:
    cluster, _ = adders(1)
    before = cluster[1].store.index
    done = submit(cluster, 1, b"5")
    cluster.settle()
    assert done.outcome == Applied(5, None, cluster[1].applied_index)
    assert cluster[1].store.index == before


def test_state_machine_exception_is_returned_and_later_commands_are_applied() -> None:
    cluster, machines = adders(3)
    rejected = submit(cluster, 2, b"not a number")
    after = submit(cluster, 2, b"7")
    cluster.tick()
    assert isinstance(rejected.outcome.error, ValueError)
    assert after.outcome.result == 7
    assert totals(machines) == [7, 7, 7]


def test_command_without_a_leader_fails_definitely() -> None:
    cluster = Cluster(3, {number: Adder() for number in (1, 2, 3)})
    cluster.isolate(1)
    done = submit(cluster, 1, b"1")
    cluster.tick(TIMEOUT_TICKS + ELECTION_TICKS, only={1})
    assert isinstance(done.outcome, Unavailable)
    assert done.outcome.definite


def test_snapshot_includes_the_state_machine() -> None:
    cluster, machines = adders(3)
    cluster.isolate(3)
    for number in range(10):
        submit(cluster, 1, b"%d" % number)
        cluster.settle()
    job = cluster[1].snapshots.begin()
    submit(cluster, 1, b"100")
    cluster.settle()
    cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
    cluster[1].snapshots.done(job.meta)
    cluster.heal()
    cluster.tick(3 * ELECTION_TICKS)
    assert totals(machines) == [145, 145, 145]
    assert machines[3].added == machines[1].added


def test_digest_ignores_the_state_machine() -> None:
    cluster, machines = adders(2)
    submit(cluster, 1, b"1")
    cluster.tick()
    machines[2].added = [0, 1]  # another way to write the same total
    assert cluster[1].store.digest() == cluster[2].store.digest()


def test_command_without_a_state_machine_raises_machine_missing() -> None:
    cluster = led_by_one(1)
    submit(cluster, 1, b"1")
    with pytest.raises(MachineMissing, match=r"entry \d+ of the log: it belongs to an application"):
        cluster.settle()


def test_malformed_command_from_an_earlier_release_is_skipped() -> None:
    cluster, machines = adders(3)
    leader = cluster[1]
    leader.core.propose([packb((7, int(Op.COMMAND), b"", "8", 0, b"", 0, None, 0))])
    after = submit(cluster, 2, b"1")
    cluster.tick()
    assert after.outcome.result == 1
    assert totals(machines) == [1, 1, 1]
    assert leader.skipped_command == (
        after.outcome.log_index - 1,
        "a command that is str, not bytes",
    )


def test_text_state_in_a_snapshot_of_an_earlier_release_is_restored() -> None:
    chunks = [
        packb([APP_STATE_CHUNK, "42"]) if unpackb(chunk)[0] == APP_STATE_CHUNK else chunk
        for chunk in adders(1)[0][1].snapshots.begin().chunks
    ]
    machine = Adder()
    Store.restore(iter(chunks)).attach(machine)
    assert machine.added == [42]


def test_a_state_that_cannot_be_read_back_is_rejected() -> None:
    class Unsaveable(Adder):
        state: Any = None

        def snapshot(self) -> Any:
            return self.state

    machine = Unsaveable()
    cluster = led_by_one(1, {1: machine})
    for machine.state, why in (
        (["42"], "returned str instead of bytes"),
        ([b"4", None, b"2"], "returned NoneType instead of bytes"),
        (42, "failed: TypeError"),
        ((int(part) for part in "x"), "failed: ValueError"),
    ):
        with pytest.raises(MachineNotSaved, match=rf"Unsaveable\.snapshot\(\) .*{why}"):
            list(cluster[1].snapshots.begin().chunks)
        cluster[1].snapshots.failed()


def restored_snapshot() -> Store:
    cluster, _ = adders(1)
    submit(cluster, 1, b"42")
    cluster.settle()
    return Store.restore(cluster[1].snapshots.begin().chunks)


def test_snapshot_with_machine_state_requires_a_state_machine() -> None:
    with pytest.raises(MachineMissing, match="the snapshot: it belongs to an application"):
        restored_snapshot().attach(None)


def test_failed_restore_raises_machine_failed() -> None:
    class Unrestorable(Adder):
        def restore(self, parts: object) -> None:
            raise KeyError("version")

    with pytest.raises(MachineFailed, match=r"cannot restore a snapshot \(3 bytes\)"):
        restored_snapshot().attach(Unrestorable())


def test_attach_restores_the_state_machine() -> None:
    machine = Adder()
    restored_snapshot().attach(machine)
    assert machine.added == [42]


def test_empty_snapshot_resets_the_state_machine() -> None:
    store = Store()
    store.attach(Adder())
    restored = Store.restore(store.snapshot().chunks(100))
    machine = Adder()
    machine.added = [1]
    restored.attach(machine)
    assert machine.added == [], "not the state it had before"


class Encoded(Adder):
    """Also keeps its state in encoded form, which `snapshot` may return without copying."""

    def __init__(self, snapshot: Any) -> None:
        super().__init__()
        self.parts: list[bytes] = []
        self.snapshot = lambda: snapshot(self)

    def apply(self, command: bytes, index: int) -> int:
        self.parts.append(command + b",")
        return super().apply(command, index)


def numbers_in(chunks: Any) -> list[int]:
    machine = Adder()
    Store.restore(chunks).attach(machine)
    return machine.added


def test_command_waits_while_a_slow_snapshot_is_read_in_slices() -> None:
    read = []

    def slowly(machine: Encoded) -> Any:
        for part in machine.parts:
            cluster[1].clock.advance(1_000_000)
            read.append(part)
            yield part

    cluster = led_by_one(1, {1: Encoded(slowly)})
    for _ in range(20):
        submit(cluster, 1, b"1")
    cluster.settle()
    replica = cluster[1]
    job, done = replica.snapshots.begin(), submit(cluster, 1, b"100")
    while (work := replica.take_work()) is not None:
        before = len(read)
        if work.persist is not None:
            replica.persisted(work.persist)
        replica.apply(work.committed)
        assert len(read) - before <= 1
    assert done.outcome.result == 120
    assert numbers_in(job.chunks) == [1] * 20


def test_concurrent_and_abandoned_snapshots_do_not_compete_for_a_lock() -> None:
    lock = Lock()

    class Locking(Adder):
        def snapshot(self) -> Any:
            assert not lock.locked()
            with lock:
                yield from super().snapshot()

    store = Store()
    store.attach(Locking())
    store.command(b"1", 1)
    abandoned = store.snapshot().chunks(100)
    while not lock.locked():
        next(abandoned)
    abandoned.close()
    del abandoned
    assert not lock.locked()
    pairs = list(zip(store.snapshot().chunks(100), store.snapshot().chunks(100), strict=True))
    assert [numbers_in(chunks) for chunks in zip(*pairs, strict=True)] == [[1], [1]]


def test_snapshot_from_the_leader_does_not_change_one_that_is_being_read() -> None:
    cluster, machines = adders(3)
    submit(cluster, 1, b"1")
    cluster.tick()
    machines[3].snapshot = lambda: (b"%d," % n for _ in "x" for n in machines[3].added)
    backup = cluster[3].store.snapshot()
    cluster.isolate(3)
    for _ in range(10):
        submit(cluster, 1, b"2")
        cluster.settle()
    job, old_store = cluster[1].snapshots.begin(), cluster[3].store
    cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
    cluster[1].snapshots.done(job.meta)
    cluster.heal()
    cluster.tick(3 * ELECTION_TICKS)
    assert cluster[3].store is not old_store
    assert numbers_in(backup.chunks(100)) == [1]


def test_cannot_apply_is_fatal_and_names_the_entry() -> None:
    class Old(Adder):
        def apply(self, command: bytes, index: int) -> int:
            raise CannotApply("no such operation")

    store = Store()
    store.attach(Old())
    with pytest.raises(CannotApply, match="log entry 7: no such operation; upgrade"):
        store.command(b"1", 7)


def test_apply_may_return_a_coroutine_for_the_submitter() -> None:
    async def notify() -> None: ...

    machine, store = Adder(), Store()
    machine.apply = lambda *_: notify()
    store.attach(machine)
    result = store.command(b"1", 1).result
    assert result.__name__ == "notify"
    result.close()


def test_method_that_returns_a_coroutine_is_fatal() -> None:
    async def apply() -> None: ...

    machine, store = Adder(), Store()
    machine.apply = machine.restore = lambda *_: apply()
    store.attach(machine)
    with pytest.raises(MachineFailed, match=r"Adder.apply\(\) returned a coroutine"):
        store.command(b"1", 1)
    with pytest.raises(MachineFailed, match=r"Adder.restore\(\) returned a coroutine"):
        restored_snapshot().attach(machine)


def test_restore_that_returns_a_new_machine_is_fatal() -> None:
    machine = Adder()
    machine.restore = lambda parts: Adder()
    with pytest.raises(MachineFailed, match="returned a new state machine"):
        restored_snapshot().attach(machine)
