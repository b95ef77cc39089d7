"""An exception from a signal handler stops a node instead of corrupting it."""

import asyncio
import contextlib
import sys
import threading

import pytest

import kvraft
from kvraft.core.store.machine import MachineNotSaved, MachineSnapshots
from kvraft.embedded import keys
from kvraft.errors import StorageError
from kvraft.lib.files import PosixFiles
from kvraft.server import running_member
from kvraft.server.api import probes
from kvraft.server.monitoring import diagnostics
from kvraft.server.runtime.disk_queue import InlineQueue
from tests.support.loops import until


class Tickets:
    def __init__(self):
        self.names = []

    def apply(self, command, index):
        self.names.append(command)
        return len(self.names)

    def snapshot(self):
        for name in self.names:
            yield self.encode(name)

    def encode(self, name):
        return name + b" "

    def restore(self, parts):
        self.names = b"".join(parts).split()


@pytest.fixture
def run():
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        yield loop.run_until_complete


@pytest.fixture(params=[KeyboardInterrupt, SystemExit])
def interrupt(request, run, monkeypatch):
    """Runs a call until it is interrupted in a function, and returns the call's outcome."""

    def run_interrupted(call, owner, name):
        original = getattr(owner, name)

        def handler(*_):
            setattr(owner, name, original)
            raise request.param

        async def main():
            outcomes.append(asyncio.gather(call, return_exceptions=True))
            await ended.wait()

        monkeypatch.setattr(owner, name, handler)
        outcomes, ended = [], asyncio.Event()
        with pytest.raises(request.param):
            run(main())
        ended.set()
        return run(outcomes[0])[0]

    return run_interrupted


@pytest.fixture
def node(run):
    node = kvraft.Node(state_machine=Tickets, snapshot_count=10)
    run(node.start())
    run(node.submit(b"alice"))
    yield node
    run(node.stop())


def test_interrupted_apply_skips_no_command(run, node, interrupt):
    assert isinstance(interrupt(node.submit(b"bob"), Tickets, "apply"), kvraft.OutcomeUnknown)
    with pytest.raises(kvraft.NodeFailed, match="it was interrupted by"):
        run(node.submit(b"carol"))
    run(node.start())
    assert node.state_machine.names == [b"alice", b"bob"]


def test_write_whose_response_is_interrupted_does_not_hang(run, node, interrupt):
    assert isinstance(interrupt(node.set("/k", "v"), keys, "nodes_of"), kvraft.OutcomeUnknown)
    run(node.start())
    assert run(node.get("/k")).value == "v"


def test_interrupted_snapshot_does_not_replace_the_log(run, node, interrupt):
    async def submit_forever():
        while True:
            tickets.append(await node.submit(b"other"))

    tickets = []
    interrupt(submit_forever(), Tickets, "encode")
    assert not node.running
    run(node.start())
    assert len(node.state_machine.names) >= tickets[-1]


def test_interrupt_of_one_reader_does_not_truncate_the_snapshot_of_another(monkeypatch):
    machine, snapshots = Tickets(), MachineSnapshots()
    machine.names = [b"alice"]
    backup, snapshot = snapshots.open(machine), snapshots.open(machine)
    monkeypatch.setattr(machine, "encode", sys.exit)
    with pytest.raises(SystemExit):
        list(backup)
    with pytest.raises(MachineNotSaved):
        list(snapshot)


def test_log_accepts_no_write_after_an_interrupted_one(run, interrupt, tmp_path, monkeypatch):
    # A sole member writes its log on the event loop only while the disk is fast.
    monkeypatch.setattr(running_member, "AdaptiveQueue", InlineQueue)
    node = kvraft.Node(tmp_path)
    run(node.start())
    storage = node.running_member.member._storage
    run(node.set("/old", "v"))
    interrupt(node.set("/new", "v"), PosixFiles, "sync")
    with pytest.raises(StorageError, match="a write was interrupted"):
        storage.save(None, [], True)
    run(node.start())
    assert run(node.get("/old")).value == "v"
    run(node.stop())


def test_node_keeps_running_after_an_interrupt_outside_its_steps(run, node, interrupt):
    async def application():
        asyncio.get_running_loop().call_soon(Tickets().restore, [])

    interrupt(application(), Tickets, "restore")
    assert run(node.submit(b"bob")) == 2


def test_interrupt_in_the_http_parser_reaches_the_application(run, node, interrupt):
    async def read():
        async with node.client() as client:
            return await client.health()

    interrupt(read(), probes, "_values")
    assert run(node.submit(b"bob")) == 2


def test_node_stops_while_the_measurement_of_disk_space_hangs(run, tmp_path, monkeypatch):
    def hang(path):
        threads.append(threading.current_thread())
        released.wait()
        raise OSError

    threads, released = [], threading.Event()
    monkeypatch.setattr(diagnostics, "disk_space", hang)
    monkeypatch.setattr(running_member, "SLOW_STOP_S", 0.01)
    node = kvraft.Node(tmp_path)
    run(node.start())
    run(until(lambda: threads))
    run(node.stop())
    released.set()
    assert threads[0].daemon
    threads[0].join()
