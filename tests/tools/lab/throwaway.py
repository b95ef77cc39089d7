"""A throwaway overlay of this machine's root, with its own mounts, processes and network.

The kernel is still the real one, so no test may set the clock or write a kernel-wide setting.
"""

import os
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvraft
from tests.support import unprivileged

PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_SOURCES = Path(kvraft.__file__).parents[1]
_NAMESPACES = ("--mount", "--net", "--uts", "--ipc")
# The root has no xino, as in many containers. The probe fails if a lab's overlays would exceed the
# kernel's limit of two levels.
_SET_UP = """
mount -t tmpfs none "$1"; cd "$1"; shift
mkdir upper work root probe
mount -t overlay -o xino=off,lowerdir=/,upperdir=upper,workdir=work overlay root
mount -t overlay -o lowerdir=root/etc:root/usr overlay probe
cd root
mount -t proc proc proc; mount -t sysfs sys sys; mount --rbind /dev dev
mount -t tmpfs none dev/shm; mount -t tmpfs -o mode=755 none run
mkdir -p run/upper/root run/database
mount --bind -o ro ../upper run/upper/root
echo sentinel >run/database/pid
pivot_root . .; umount -l .; cd /
ip link set lo up
ls -d "$@" >/dev/null
echo ready
read -r
"""


class ThrowawayRoot:
    def __init__(self, pid):
        self._pid = pid

    def argv(self, *words):
        """The command line that runs a command there, as root."""
        enter = ("nsenter", f"--target={self._pid}", *_NAMESPACES)
        pid = f"--pid=/proc/{self._pid}/ns/pid_for_children"
        environ = (f"PATH={PATH}", f"PYTHONPATH={_SOURCES}", "PYTHONSAFEPATH=1", "TERM=dumb")
        return [*enter, pid, "--", "env", "-i", *environ, *words]

    def run(self, *words, text="", status=0):
        """Run a command with `text` as its input; return all its output."""
        done = subprocess.run(
            self.argv(*words),
            input=text,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert status in (None, done.returncode), f"{shlex.join(words)}: {done.stdout}"
        return done.stdout

    def sh(self, script):
        return self.run("sh", "-ec", script)

    def reject_overlays(self, name):
        """Put a second overlay on a top-level directory, so that the kernel rejects a third."""
        layers = f"lowerdir=/{name},upperdir=/run/upper/{name}/{name},workdir=/run/work"
        self.sh(
            f"mkdir -p /run/upper/{name}/{name} /run/work; mount -t overlay -o {layers} x /{name}"
        )

    def footprint(self):
        """The innermost paths that were created, changed or deleted, except bytecode."""
        assert self.sh("cat /run/database/pid; stat -c %u:%a /run") == "sentinel\n0:755\n"
        paths = set(
            map(Path, self.sh(r"find /run/upper/* -mindepth 1 -printf '/%P\n'").splitlines())
        )
        paths -= {parent for path in paths for parent in path.parents}
        leaves = {str(path) for path in paths if "__pycache__" not in path.parts}
        in_run = set(self.sh("ls -A /run").split()) - {"database", "upper", "work", "mount"}
        return leaves | {f"/run/{name}" for name in in_run}


@contextmanager
def throwaway_root(directory):
    """Skips the test if this machine cannot make such a root."""
    if os.geteuid():
        pytest.skip("a throwaway root needs root")
    needed = (os.path.realpath(sys.executable), pytest.__file__, kvraft.__file__, __file__)
    unshare = ("env", f"PATH={PATH}", "unshare", *_NAMESPACES, "--pid", "--fork", "--kill-child")
    with subprocess.Popen(
        (*unshare, "bash", "-ec", _SET_UP, "-", directory, *needed),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as init:
        if init.stdout.readline() != "ready\n":
            pytest.skip(f"cannot make a throwaway root: {init.stderr.read().strip()}")
        yield ThrowawayRoot(init.pid)


class Lab:
    """`kvraft lab` on a throwaway root, for "root", "mapped root" or "user"."""

    def __init__(self, root, user="root"):
        self._root = root
        prefix = ()
        if user != "root" and not (unprivileged.prefix() and unprivileged.has_namespaces()):
            pytest.skip("ordinary users have no namespaces here")
        if user == "user":
            prefix = unprivileged.prefix()
        elif user == "mapped root":
            pid = root.sh("unshare -r sh -c 'echo $$; exec sleep infinity >/dev/null 2>&1' &")
            prefix = ("nsenter", f"--target={pid.strip()}", "--user", "--preserve-credentials")
        self._command = (*prefix, sys.executable, "-m", "kvraft", "lab")

    def argv(self, *words):
        return self._root.argv(*self._command, *words)

    def run(self, *words, **options):
        return self._root.run(*self._command, *words, **options)

    def up_arguments(self, document):
        self._root.run("sh", "-c", "umask 022; cat >/dev/shm/cloud-config.yml", text=document)
        return ("up", "--central", "1", "--workers", "0", "/dev/shm/cloud-config.yml")

    def up(self, document="#cloud-config\n", **options):
        return self.run(*self.up_arguments(document), **options)

    def sh(self, script, **options):
        return self.run("enter", "central1", "sh", "-ec", script, **options)
