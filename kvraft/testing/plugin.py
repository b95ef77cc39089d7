"""The fixtures that pytest finds by itself where kvraft is installed.

    def test_greeting(kvraft_server):
        with kvraft_server.client() as client:
            client.set("/greeting", "hello")
        assert requests.get(f"{kvraft_server.url}/v2/keys/greeting").ok

    def test_failover(kvraft_cluster):
        cluster = kvraft_cluster(3)
        killed = cluster.kill_leader()
        assert cluster.wait_leader() != killed

`kvraft_server` and `kvraft_cluster` are new for every test and live in memory; nothing of them is
left when the test is over, however it ends. `kvraft_session_server` is one server for the whole run
(with xdist: of one worker), and `kvraft_directory` a directory of its own on it for each test.
`kvraft_once` runs a function once for all workers of xdist.

It is imported with every run of pytest, also of projects that do not use it: nothing of kvraft but
its name may be imported before a fixture is asked for.
"""

from __future__ import annotations

import contextlib
import importlib
import itertools
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from kvraft.testing.cluster import Cluster, Server

_CHANNEL: Final = "kvraft_once"  # in the workerinput of a remote worker
_PID: Final = os.getpid()


@pytest.fixture
def kvraft_server(pytestconfig: pytest.Config) -> Iterator[Server]:
    """A server of its own for one test: a member in memory at a free port of this machine.

    See `kvraft.testing.Server`: `.url`, `.host`, `.port`, `.client()`, `.async_client()`, and
    `.advance(seconds)` for keys with a TTL.
    """
    with _imported(pytestconfig).Server() as server:
        yield server


@pytest.fixture
def kvraft_cluster(pytestconfig: pytest.Config) -> Iterator[Callable[..., Cluster]]:
    """Makes clusters: `cluster = kvraft_cluster(3)`; three members if no number is given.

    See `kvraft.testing.Cluster` for what may be done to one. A test may make several; they end
    with it, in the opposite order.
    """
    cluster_class = _imported(pytestconfig).Cluster
    with contextlib.ExitStack() as stack:

        def make(size: int = 3, **settings: Any) -> Cluster:
            cluster: Cluster = stack.enter_context(cluster_class(size, **settings))
            return cluster

        yield make


@pytest.fixture(scope="session")
def kvraft_session_server(pytestconfig: pytest.Config) -> Iterator[Server]:
    """One server that the tests of a run share; each had better keep to keys of its own."""
    with _imported(pytestconfig).Server() as server:
        yield server


_numbers = itertools.count(1)


@pytest.fixture
def kvraft_directory(kvraft_session_server: Server) -> Iterator[str]:
    """A directory on `kvraft_session_server` for one test, such as "/test-1"; gone afterwards."""
    from kvraft.client.errors import KeyNotFound

    directory = f"/test-{next(_numbers)}"
    client = kvraft_session_server.shared_client
    client.make_dir(directory)
    yield directory
    with contextlib.suppress(KeyNotFound):
        client.delete(directory, recursive=True)


@pytest.fixture(scope="session")
def kvraft_once(
    pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory
) -> Callable[[str, Callable[[], Any]], Any]:
    """Runs a function once for all workers of xdist: `kvraft_once("database", migrate)`.

    Other workers and threads wait for it. All get what it returned, which must be JSON. If it
    raises, or its worker dies, the next one tries.
    """
    import json

    worker = getattr(pytestconfig, "workerinput", {})
    directory = tmp_path_factory.getbasetemp()
    if worker:  # the directory of a local worker is in that of the run
        directory = directory.parent

    def once(name: str, function: Callable[[], Any]) -> Any:
        def compute() -> str:
            result = function()
            try:
                return json.dumps(result)
            except TypeError as error:
                raise TypeError(f"the result of {name!r} has to be JSON: {error}") from None

        unique = f"{worker.get('testrunuid', '')}/{name}"
        if _CHANNEL in worker:
            return json.loads(_once_at_controller(worker[_CHANNEL], unique, compute))
        return json.loads(_once_in(directory, unique, compute))

    return once


def _once_in(directory: Path, name: str, compute: Callable[[], str]) -> str:
    """The text that is stored under this name; `compute` makes it if there is none yet."""
    import fcntl
    import hashlib

    result = directory / f"kvraft-once-{hashlib.sha256(ascii(name).encode()).hexdigest()}"
    with result.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # unlike lockf, it also excludes threads
        try:
            if not result.exists():
                new = result.with_suffix(".new")
                new.write_text(compute())
                new.replace(result)  # whole, or not at all if this worker dies
            return result.read_text()
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # a child that `compute` forked shares the lock


def _once_at_controller(requests: Any, name: str, compute: Callable[[], str]) -> str:
    """The same on a remote worker. The controller sends the text, or None to have it computed."""
    if os.getpid() != _PID:
        raise RuntimeError("cannot use kvraft_once in a fork of a remote worker: call it before")
    channel = requests.gateway.newchannel()
    with contextlib.closing(channel):
        requests.send((name, channel))
        while (text := channel.receive()) is None:
            channel.send(compute())
        return str(text)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Serve `kvraft_once` to a remote worker of xdist, which shares no directory with the run."""
    if node.gateway.spec.popen and not node.gateway.spec.via:
        return

    def serve(name: str, channel: Any) -> None:
        def compute() -> str:
            channel.send(None)
            return str(channel.receive())

        # The worker closes the channel if the function raises, and so does its death.
        with contextlib.closing(channel), contextlib.suppress(EOFError, OSError):
            channel.send(_once_in(directory, name, compute))

    if hasattr(node.config, "_tmp_path_factory"):  # not with `-p no:tmpdir`
        directory = node.config._tmp_path_factory.getbasetemp()
        requests = node.workerinput[_CHANNEL] = node.gateway.newchannel()
        requests.setcallback(lambda args: Thread(target=serve, args=args, daemon=True).start())


def _imported(config: pytest.Config) -> Any:
    """`kvraft.testing.cluster`, imported as any program would.

    Pytest rewrites the assertions of all that comes with a plugin, which here is a whole server: it
    would take seconds, and the members would be slower.
    """
    rewriting: object = config.pluginmanager.rewrite_hook
    hooks = [finder for finder in sys.meta_path if finder is rewriting]
    for hook in hooks:
        sys.meta_path.remove(hook)
    try:
        return importlib.import_module("kvraft.testing.cluster")
    finally:
        sys.meta_path[:0] = hooks
