"""Delays or fails the syncs of any running process, by attaching `strace` to it."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from typing import Final

HUNG_S: Final = 600.0  # longer than any fault


@contextlib.contextmanager
def injected(pid: int, calls: str, fault: str) -> Iterator[None]:
    """Inject a fault, in strace's notation, into these system calls. Raises OSError."""
    command = "strace", "-f", "-o", os.devnull, "-p", str(pid)
    rules = "-e", f"trace={calls}", "-e", f"inject={calls}:{fault}"
    strace = subprocess.Popen([*command, *rules], stderr=subprocess.PIPE, text=True)
    try:
        assert strace.stderr is not None
        if " attached" not in (line := strace.stderr.readline()):
            raise OSError(line.strip())
        yield
    finally:
        strace.terminate()
        strace.communicate()


def delayed_syncs(pid: int, delay_s: float) -> contextlib.AbstractContextManager[None]:
    """Delay each sync. A pending one proceeds when the context ends."""
    return injected(pid, "fsync,fdatasync", f"delay_enter={round(delay_s * 1e6)}")
