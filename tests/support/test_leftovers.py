"""A run that is killed leaves nothing running."""

import os
import select
import subprocess
import sys
from typing import Final

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc")

TIMEOUT_MS: Final = 60_000  # on a busy machine
RUN: Final = '''
import subprocess, sys, time
from tests.support.leftovers import end_with_this_process

end_with_this_process()
sleep = [sys.executable, "-c", "import time; time.sleep(600)"]
start = f"""
import subprocess
child = subprocess.Popen({sleep}, env={{}})
print(child.pid, flush=True)
child.wait()
"""
detached = subprocess.Popen(sleep, start_new_session=True)
print(detached.pid, flush=True)
subprocess.run([sys.executable, "-c", start], start_new_session=True)
'''


@pytest.mark.ci
def test_descendants_of_a_killed_run_are_stopped() -> None:
    """This includes processes in a new session, and processes with an empty environment."""
    from kvraft.layers.fleet.process.processes import open_pidfd  # needs Linux

    with subprocess.Popen([sys.executable, "-c", RUN], stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        started = [open_pidfd(int(run.stdout.readline())) for _ in range(2)]
        run.kill()
    for process in started:
        poll = select.poll()
        poll.register(process, select.POLLIN)
        assert poll.poll(TIMEOUT_MS), "the process is still running"
        os.close(process)
