"""Clusters and fakes for test suites, and the pytest plugin that provides them as fixtures.

Start with `control.py`: its `AsyncCluster` injects faults into embedded members and observers
(`observer.py`) on the caller's event loop. `Cluster` and `Server` (`cluster.py`) run it in a
child process (`host.py`), which they call through `remote.py`. `access.py` and `certificates.py`
set up auth and TLS. `fakekeys.py` is a fake store for the virtual time of `virtual.py`.
`machines.py` checks an application's state machine, whose objects `plain_data.py` copies.

Importing this package imports nothing else, since pytest does so in every run (see `plugin.py`).
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.testing.cluster import Cluster, Server
    from kvraft.testing.control import AsyncCluster, ControlError, MemberStatus, NoLeader
    from kvraft.testing.machines import check_state_machine

__all__ = [
    "AsyncCluster",
    "Cluster",
    "ControlError",
    "MemberStatus",
    "NoLeader",
    "Server",
    "check_state_machine",
]

_MODULES: Final = {
    "AsyncCluster": "kvraft.testing.control",
    "Cluster": "kvraft.testing.cluster",
    "ControlError": "kvraft.testing.control",
    "MemberStatus": "kvraft.testing.control",
    "NoLeader": "kvraft.testing.control",
    "Server": "kvraft.testing.cluster",
    "check_state_machine": "kvraft.testing.machines",
}


def _import_name(name: str) -> object:
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    with _real_file_system():
        return getattr(import_module(module), name)


# Type checkers accept any name of a module whose `__getattr__` they can see.
if not TYPE_CHECKING:
    __getattr__ = _import_name


@contextmanager
def _real_file_system() -> Iterator[None]:
    """Pause pyfakefs if it is active: it fakes pipes, also in modules that are imported later."""
    pyfakefs = sys.modules.get("pyfakefs.fake_filesystem_unittest")
    patcher = pyfakefs and getattr(pyfakefs.Patcher, "PATCHER", None)
    if patcher is None or not getattr(patcher, "is_patching", False):
        yield
        return
    patcher.pause()
    try:
        yield
    finally:
        patcher.resume()
