"""Runs ``replay_confd.py`` with kvraft-confd in the same process, since 243 starts take minutes.

The replayer is unchanged; its ``subprocess`` is replaced by a stub that calls ``main``.
"""

import io
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from types import SimpleNamespace

from kvraft.layers.confd.main import main
from tests.system.conformance import replay_confd

COMMAND = "kvraft-confd"


def run(
    command: Sequence[str], env: Mapping[str, str], **_: object
) -> subprocess.CompletedProcess[str]:
    """As ``subprocess.run``: return the exit status and the output."""
    assert command[0] == COMMAND
    os.environ.clear()
    os.environ.update(env)
    output = io.StringIO()
    status: object = None
    with redirect_stdout(output), redirect_stderr(output):
        try:
            main(command[1:])
        except SystemExit as end:
            status = end.code
    assert isinstance(status, int)
    return subprocess.CompletedProcess(command, status, output.getvalue(), "")


if __name__ == "__main__":
    replay_confd.subprocess = SimpleNamespace(run=run, TimeoutExpired=subprocess.TimeoutExpired)
    sys.exit(replay_confd.main())
