"""A machine that has an IPv4 loopback interface and nothing else, with the usual hosts file.

This imitates a typical container: its hosts file lists `::1`, but that address does not exist.
A test passes a program, which runs in that namespace with all ports free.
"""

import functools
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

HOSTS: Final = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"
_PREPARE: Final = """
mount --make-rprivate / && mount --bind "$1" /etc/hosts && ip link set lo up || exit 77
ip -6 addr del ::1/128 dev lo 2> /dev/null
shift
exec "$@"
"""
_TIMEOUT_S: Final = 120


@functools.cache
def missing() -> str:
    """The reason why the namespace cannot be created here; empty if it can."""
    if shutil.which("unshare") is None or shutil.which("ip") is None:
        return "there is no `unshare` or no `ip` (Debian: util-linux, iproute2)"
    probe = ["unshare", "-rnm", "sh", "-c", "mount --make-rprivate / && ip link set lo up"]
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    return f"no private network can be made: {done.stderr.strip()}" if done.returncode else ""


def run_there(directory: Path, program: str, *words: str) -> str:
    """Run a Python program in the namespace and return its output. The program must succeed."""
    hosts = directory / "hosts"
    hosts.write_text(HOSTS)
    machine = ["unshare", "-rnm", "--kill-child", "sh", "-c", _PREPARE, "sh", str(hosts)]
    done = subprocess.run(
        [*machine, sys.executable, "-c", program, *words],
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
