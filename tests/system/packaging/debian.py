"""A Debian for packages, with a disk, a systemd and a network of its own.

The base system is unpacked once, and each machine keeps its changes in an overlay. It has no
Python. The network is isolated, so every package that apt installs must be in its cache.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

from jepsen_like.cluster import machines
from jepsen_like.environment import download_environment

ROOT: Final = Path(__file__).parents[3]
MIRROR: Final = "http://deb.debian.org/debian"
_ARCHIVE: Final = "http://archive.debian.org/debian"
SUITES: Final = {11: "bullseye", 12: "bookworm", 13: "trixie"}
# What the tests install in Debian 12, beside kvraft.
_CACHED: Final = ("python3", "iptables", "curl", "etcd-server", "etcd-client")
_PATH: Final = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_BOOT: Final = Path(__file__).with_name("debian.sh")
_INCLUDED: Final = "--include=systemd-sysv,dbus,iproute2"


def missing() -> str:
    """The reason why this machine cannot run here; empty if it can."""
    if shutil.which("debootstrap") is None:
        return "there is no debootstrap here (Debian: apt-get install debootstrap)"
    return machines.missing()


def package(name: str) -> Path | None:
    """The newest Debian package of this name in dist."""
    return max(ROOT.glob(f"dist/{name}_*.deb"), key=os.path.getmtime, default=None)


def apt(words: str, frontend: str = "noninteractive") -> str:
    return f"cd /root && DEBIAN_FRONTEND={frontend} apt-get --yes --quiet {words}"


def unpacked(release: int = 12) -> Path:
    """The base system of this Debian release. Later runs reuse it."""
    base = ROOT / "build" / f"debian-{release}"
    base.parent.mkdir(exist_ok=True)
    contents = " ".join((_INCLUDED, *_CACHED))
    with open(base.with_suffix(".packages"), "a+") as note:
        fcntl.flock(note, fcntl.LOCK_EX)  # tests run in parallel
        note.seek(0)
        if note.read() != contents:
            note.truncate(0)
            shutil.rmtree(base, ignore_errors=True)
            _unpack(base, release)
            note.write(contents)
    return base


def _unpack(base: Path, release: int) -> None:
    command = ("debootstrap", "--variant=minbase", _INCLUDED, SUITES[release], base)
    try:
        _run(*command, MIRROR)
    except AssertionError:
        if release > 11:
            raise
        # Some time after its support has ended, a release remains only in the archive.
        shutil.rmtree(base, ignore_errors=True)
        _run(*command, _ARCHIVE)
    shutil.copy("/etc/resolv.conf", base / "etc" / "resolv.conf")
    if release == 12:
        _run("chroot", base, "apt-get", "install", "--yes", "--download-only", *_CACHED)
    (base / "etc" / "machine-id").write_text("")
    (base / "etc" / "hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")


def _run(*words: str | Path) -> None:
    env = download_environment()
    done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout[-2000:]}{done.stderr}"


class Debian(machines.Machine):
    """A machine that boots when entered. Its directory must be empty, and keeps its changes."""

    def __init__(self, disk: Path, folder: Path, machine_id: str) -> None:
        super().__init__(folder, machine_id)
        self._disk = disk

    def _boot_command(self) -> list[str | Path]:
        return [*machines.NAMESPACES, "--net", "sh", _BOOT, self._disk, self.directory]

    def _is_up(self) -> bool:
        self._init = int((self.directory / "init").read_text() or 0)
        return self.systemctl("is-system-running") in ("running\n", "degraded\n")

    def reboot(self) -> None:
        """Stop all units in the order of a shutdown, and boot from the same disk."""
        self.systemctl("start", "--no-block", "--job-mode=replace-irreversibly", "exit.target")
        self._process.wait()
        self.kill()
        self.boot()

    def connect(self, other: Debian, name: str) -> None:
        """Connect two machines by a link that has this name on both."""
        ends = f"{name} netns {self._init} type veth peer name {name} netns {other._init}"
        _run("ip", "link", "add", *ends.split())

    def command(self, *words: str, online: bool = False) -> list[str]:
        """A command line that runs these words in the machine. Killing it kills them too.

        If `online`, the command is on the host's network, where apt can reach its mirror.
        """
        namespaces = "-m -u -i -p -C" if online else "-m -u -i -p -C -n"
        enter = ["nsenter", "-t", str(self._init), *namespaces.split(), "--"]
        clean = [
            "env",
            "-i",
            "HOME=/root",
            "LANG=C.UTF-8",
            "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        ]
        return [*enter, "setpriv", "--pdeathsig", "KILL", *clean, *words]

    def run(self, line: str, *, online: bool = False) -> tuple[int, str]:
        """Run a shell command, and return its exit status and output."""
        done = subprocess.run(
            self.command("sh", "-c", line, online=online),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        return done.returncode, done.stdout

    def do(self, line: str, *, online: bool = False) -> str:
        """Run a shell command that must succeed, and return its output."""
        status, output = self.run(line, online=online)
        assert status == 0, f"{line}: status {status}\n{output}"
        return output
