"""Runs ``replay.py`` with servers that need not load kvraft, which is most of their work.

The replayer stays as it is; only what it takes for ``subprocess`` starts them otherwise.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from types import SimpleNamespace

from tests.support import forkserver
from tests.system.conformance import replay


def start(command: Sequence[str], **_: object) -> subprocess.Popen[bytes]:
    with open(os.devnull, "wb") as nowhere:
        return forkserver.start(command, nowhere, os.environ)


if __name__ == "__main__":
    replay.subprocess = SimpleNamespace(
        Popen=start, DEVNULL=subprocess.DEVNULL, TimeoutExpired=subprocess.TimeoutExpired
    )
    sys.exit(replay.main())
