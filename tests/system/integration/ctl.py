"""Commands that end by themselves, Debian's etcdctl among them."""

from __future__ import annotations

import os
import subprocess
from typing import Final

TIMEOUT_FLAGS: Final = ("--timeout", "25s", "--total-timeout", "25s")  # this machine may be busy


def run(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)


def etcdctl(*arguments: str, status: int = 0, typed: str = "") -> str:
    """The output of the command on both streams. It has to end with this status."""
    done = subprocess.run(
        ["etcdctl", *TIMEOUT_FLAGS, *arguments],
        env={**os.environ, "ETCDCTL_API": "2"},
        input=typed,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=30,
        check=False,
    )
    assert done.returncode == status, done.stdout
    return done.stdout
