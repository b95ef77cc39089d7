"""Servers for end-to-end client tests: the same tests run against kvraft and a real etcd.

Recipes are tested without a server, in virtual time.
"""

import itertools
import os
import random
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster
from tests.support.sockets import closed_url

_numbers = itertools.count()


def raised_in_fork(call: Callable[[], object]) -> str:
    """The text of the RuntimeError that a call raises in a fork of this process."""
    reading, writing = os.pipe()
    # Python warns about a fork beside other threads, which is what these tests are about.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        pid = os.fork()
    if pid == 0:
        try:
            call()
        except RuntimeError as error:
            os.write(writing, str(error).encode())
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(pid, 0)
    with os.fdopen(reading) as pipe:
        return pipe.read()


class InOrder(random.Random):
    """Keeps endpoints in the given order, and picks the shortest backoff."""

    def shuffle(self, x: Any) -> None:
        pass

    def random(self) -> float:
        return 0.0


@pytest.fixture(
    scope="session", params=["kvraft", pytest.param("etcd", marks=pytest.mark.realetcd)]
)
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A single-member cluster shared by the whole run; each test uses its own directory."""
    command = KVRAFT if request.param == "kvraft" else ETCD
    with Cluster(command, 1, tmp_path_factory.mktemp(request.param)) as cluster:
        yield cluster.start()
        print(cluster.logs())


@pytest.fixture
def url(server: Cluster) -> str:
    return server.members[0].client_url


@pytest.fixture
def refusing_url() -> str:
    return closed_url()


@pytest.fixture
def root() -> str:
    """A directory that no other test uses."""
    return f"/test{next(_numbers)}"
