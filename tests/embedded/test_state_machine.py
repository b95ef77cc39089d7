"""An application's state machine: mistakes are rejected, reported or detected."""

import asyncio
import random
import sys
from functools import partial

import pytest

import kvraft
from kvraft import Cluster, Node
from kvraft.embedded.machines import ERROR_LOG_INTERVAL_S
from kvraft.errors import Locked
from kvraft.server.runtime.corruption import Diverged
from tests.core.replica.machines import Adder
from tests.support.loops import until

virtual = pytest.mark.asyncio(loop_factories=["virtual"])


class Digested(Adder):
    def digest(self):
        return sum(self.added)


async def check(cluster):
    await cluster.leader().submit(b"1")
    return await cluster.leader().running_member.member.corruption.compare()


@virtual
async def test_member_whose_digest_differs_is_stopped():
    async with Cluster(3, sockets=False, state_machine=Digested) as cluster:
        assert len((await check(cluster)).agreeing) == 3
        cluster["m3"].state_machine.added.append(5)
        assert (await check(cluster)).deviating == (int(cluster["m3"].id, 16),)
        await until(lambda: not cluster["m3"].running)
        assert isinstance(cluster["m3"].failed, Diverged)
        assert "check that apply() is deterministic" in str(cluster["m3"].failed)
        assert [node.running for node in cluster.nodes] == [True, True, False]


@virtual
async def test_random_apply_is_reported_and_stops_no_member(caplog):
    numbers = random.Random(1)

    class Dice(Digested):
        def apply(self, command, index):
            self.added.append(numbers.getrandbits(64))

    async with Cluster(3, sockets=False, state_machine=Dice) as cluster:
        assert (await check(cluster)).majority is None
        assert "the state machines differ" in caplog.text
        assert all(node.running for node in cluster.nodes)


@virtual
@pytest.mark.parametrize("digest", [None, lambda: None, lambda: 1 / 0, lambda: [1]])
@pytest.mark.parametrize("name", ["m1", "m3"])
async def test_member_without_a_digest_is_never_accused(name, digest):
    async with Cluster(3, sockets=False, state_machine=Digested) as cluster:
        cluster[name].state_machine.digest = digest
        cluster[name].state_machine.added.append(5)
        assert len((await check(cluster)).agreeing) == 3
        await cluster[name].read_barrier()


async def coroutine(self, *arguments): ...


async def async_generator(self):
    yield b""


def generator(self, *arguments):
    yield


@virtual
@pytest.mark.parametrize(
    ("name", "method", "fix"),
    [
        ("apply", coroutine, "without async"),
        ("restore", coroutine, "without async"),
        ("snapshot", coroutine, "without async"),
        ("snapshot", async_generator, "without async"),
        ("apply", generator, "without yield"),
        ("restore", generator, "without yield"),
        ("apply", lambda self, command: None, r"\(self, command, index\)"),
        ("restore", lambda self: None, r"\(self, parts\)"),
    ],
)
async def test_method_that_cannot_work_is_rejected(name, method, fix):
    faulty = type("Faulty", (Adder,), {name: method})
    for given in (faulty, faulty()):
        with pytest.raises(TypeError, match=rf"Faulty.{name}\(\).*{fix}"):
            Node(state_machine=given)
    with pytest.raises(TypeError, match=fix):
        await Node(state_machine=partial(faulty)).start()


@virtual
async def test_subscripted_generic_class_is_a_factory() -> None:
    class Box[T](Adder): ...

    class Wrong[T](Adder):
        def restore(self): ...

    async with Cluster(2, state_machine=Box[int]) as cluster:
        first, second = (node.state_machine for node in cluster.nodes)
        assert type(first) is Box
        assert first is not second
    with pytest.raises(TypeError, match=r"Wrong.restore\(\).*\(self, parts\)"):
        Node(state_machine=Wrong[int])


ANNOTATED_MACHINE = """
from typing import TYPE_CHECKING
lazy from only_stubs import Command
lazy from slow_to_load import Index
if TYPE_CHECKING:
    from collections.abc import Iterable

class Machine:
    def apply(self, command: Command, index: Index) -> int: return len(command)
    def snapshot(self) -> Iterable[bytes]: return []
    def restore(self, parts: Iterable[bytes]) -> None: ...

class Wrong(Machine):
    def restore(self, parts: Iterable[bytes], extra: int) -> None: ...
"""


@virtual
async def test_annotations_of_a_machine_are_not_evaluated(tmp_path, monkeypatch) -> None:
    (tmp_path / "slow_to_load.py").write_text("Index = int")
    monkeypatch.syspath_prepend(tmp_path)
    module = {"__name__": "machine"}
    exec(ANNOTATED_MACHINE, module)
    async with Node(state_machine=module["Machine"]) as node:
        assert await node.submit(b"abc") == 3
    assert "slow_to_load" not in sys.modules
    with pytest.raises(TypeError, match=r"\(self, parts\)"):
        Node(state_machine=module["Wrong"])


@virtual
async def test_object_that_is_no_state_machine_is_rejected():
    for given in (5, coroutine):
        with pytest.raises(TypeError, match="must have the methods"):
            Node(state_machine=given)
    with pytest.raises(TypeError, match="with the method apply, got None"):
        await Node(state_machine=lambda: None).start()


@virtual
async def test_static_methods_and_a_machine_without_snapshots_are_accepted():
    class Echo:
        @staticmethod
        def apply(command, index, extra=None):
            return command

    async with Node(state_machine=Echo) as node:
        assert await node.submit(b"1") == b"1"


@virtual
@pytest.mark.parametrize("old_name", ["m1", "m3"])
async def test_old_member_stops_before_a_new_command_and_continues_after_its_upgrade(old_name):
    class Old(Adder):
        def apply(self, command, index):
            if command == b"5":
                raise kvraft.CannotApply("unknown number")
            return super().apply(command, index)

    async with Cluster(3, sockets=False, state_machine=Adder, snapshot_count=3) as cluster:
        old, writer = cluster[old_name], cluster["m2"]
        old.state_machine.__class__ = Old
        await asyncio.gather(*(writer.submit(command) for command in (b"1", b"5", b"2")))
        await until(lambda: not old.running)
        with pytest.raises(kvraft.NodeFailed, match="unknown number; upgrade the application"):
            await old.read_barrier()
        await cluster.wait_leader(other_than=old)
        assert await writer.submit(b"3") == 11
        await old.start()
        await old.read_barrier()
        assert old.state_machine.added == [1, 5, 2, 3]


def reports(caplog):
    return [line for line in caplog.messages if "the state machine raised ValueError" in line]


@pytest.mark.ci
@virtual
async def test_exception_is_logged_with_a_rate_limit_where_no_submitter_receives_it(caplog):
    async with Cluster(2, sockets=False, state_machine=Adder) as cluster:
        for count in (20, 1):
            for _ in range(count):
                with pytest.raises(ValueError, match="invalid literal"):
                    await cluster["m1"].submit(b"x")
            await asyncio.sleep(ERROR_LOG_INTERVAL_S + 1)
        first, second = reports(caplog)
        assert first.startswith("node 'm2'")
        assert "19 times since the last report" in second


@virtual
async def test_exception_for_a_cancelled_submitter_is_logged(caplog):
    async with Node(state_machine=Adder) as node:
        submitting = asyncio.create_task(node.submit(b"x"))
        await asyncio.sleep(0)
        submitting.cancel()
        await node.submit(b"1")
        assert len(reports(caplog)) == 1


@pytest.mark.unix
@pytest.mark.asyncio
async def test_second_node_on_a_directory_neither_starts_nor_calls_its_factory(tmp_path):
    async with Node(tmp_path, state_machine=Adder):
        with pytest.raises(Locked, match="another data_dir.* single worker"):
            await Node(tmp_path, state_machine=lambda: pytest.fail("it may reset a file")).start()


@virtual
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_other_tasks_run_before_a_retryable_error(is_stopped):
    async with Node(state_machine=Adder) as node:
        calls = [lambda: node.submit(b"1"), lambda: node.set("/a", "1"), node.leave]
        if is_stopped:
            await node.stop()
            calls += [lambda: node.get("/a"), node.read_barrier, lambda: anext(node.watch("/a"))]
        else:
            node.running_member.replica.disk_full = True
        for call in calls:
            other = asyncio.create_task(asyncio.Event().wait())
            other.cancel()
            with pytest.raises((kvraft.DidNotHappen, kvraft.MembershipError)):
                await call()
            assert other.done()


@virtual
async def test_timing_arguments_may_be_floats():
    async with Node(tick_ms=10.0, election_ticks=10.0, snapshot_count=float("inf")) as node:
        settings = node.running_member.replica.settings
        numbers = settings.tick_ms, settings.election_ticks, settings.snapshot_count
        assert {type(number) for number in (*numbers, settings.request_timeout_ms)} == {int}
