"""Members with the v3 API, and the programs that use them; both are stopped after the test."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster, Process, launch, wait_until
from tests.system.integration.conftest import NewCluster, StartCluster, new_cluster
from tests.system.integration.patroni import database
from tests.system.v3_clients.support import TIMEOUT_S, StartProgram, client_environment

__all__ = ["database", "new_cluster"]


@pytest.fixture
def start_cluster(new_cluster: NewCluster) -> StartCluster:
    def start(size: int, *flags: str) -> Cluster:
        if os.environ.get("V3_SERVER") == "etcd":
            if reason := etcd35.missing():
                pytest.fail(reason)
            return new_cluster(size, *flags, command=etcd35.COMMAND).start()
        return new_cluster(size, "--enable-v3", *flags).start()

    return start


@pytest.fixture
def start_program(tmp_path: Path) -> Iterator[StartProgram]:
    """Starts a program, waits until it is ready, and returns a function that kills it."""
    with ExitStack() as stack:

        def start(program: Path, *flags: str, ready: Callable[[], object]) -> Callable[[], None]:
            logged = Process(program.name, tmp_path / f"{program.name}.log")
            with logged.log_file.open("ab") as log:
                process = launch([str(program), *flags], log, client_environment())

            def kill() -> None:
                process.kill()
                process.wait()

            def is_ready() -> object:
                assert process.poll() is None, f"{program.name} has exited"
                return ready()

            stack.callback(lambda: print(logged.log_tail()))
            stack.callback(kill)
            wait_until(f"{program.name} is ready", is_ready, TIMEOUT_S, poll_s=0.2)
            return kill

        yield start
