"""Clusters and fakes for test suites, and the pytest plugin that provides them as fixtures.

Start with `control.py`: its `AsyncCluster` injects faults into embedded members and observers
(`observer.py`) on the caller's event loop. `Cluster` and `Server` (`cluster.py`) run it in a
background thread. `fakekeys.py` is a fake store for the virtual time of `virtual.py`.

Importing this package imports nothing else, since pytest does so in every run (see `plugin.py`).
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.testing.cluster import Cluster, Server
    from kvraft.testing.control import AsyncCluster, ControlError, MemberStatus, NoLeader

__all__ = ["AsyncCluster", "Cluster", "ControlError", "MemberStatus", "NoLeader", "Server"]

_MODULES: Final = {
    "AsyncCluster": "kvraft.testing.control",
    "Cluster": "kvraft.testing.cluster",
    "ControlError": "kvraft.testing.control",
    "MemberStatus": "kvraft.testing.control",
    "NoLeader": "kvraft.testing.control",
    "Server": "kvraft.testing.cluster",
}


def __getattr__(name: str) -> object:
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(module), name)
