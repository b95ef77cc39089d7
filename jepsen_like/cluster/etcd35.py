"""Locates etcd 3.5, the control for the v3 API in tests, fault runs and benchmarks.

The `etcd` on PATH is Debian 12's 3.4, which remains the control for the v2 API.
"""

import os
from pathlib import Path
from typing import Final

BIN: Final = Path(__file__).parents[2] / "build" / "etcd-3.5" / "usr" / "bin"
PROGRAMS: Final = ("etcd", "etcdctl", "etcdutl")
# As with 3.4, the harness asks the v2 API whether a member is ready, and which one leads.
COMMAND: Final = (str(BIN / "etcd"), "--enable-v2")


def missing() -> str:
    """The reason why etcd 3.5 is unavailable here; empty if it is available."""
    for program in PROGRAMS:
        if not os.access(BIN / program, os.X_OK):
            return f"{BIN / program} is missing (run `make etcd-3.5`)"
    return ""
