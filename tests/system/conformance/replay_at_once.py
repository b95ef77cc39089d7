"""Runs ``replay.py`` with forked servers, since importing kvraft dominates their startup.

The replayer is unchanged; its ``subprocess`` is replaced by a stub that uses the fork server.
"""


import os
import subprocess
import sys
from collections.abc import Sequence
from types import SimpleNamespace

from tests.support import forkserver
from tests.system.conformance import replay


def start(command: Sequence[str], **_: object) -> subprocess.Popen[bytes]:
    with open(os.devnull, "wb") as devnull:
        return forkserver.start(command, devnull, os.environ)


if __name__ == "__main__":
    replay.subprocess = SimpleNamespace(
        Popen=start, DEVNULL=subprocess.DEVNULL, TimeoutExpired=subprocess.TimeoutExpired
    )
    sys.exit(replay.main())
