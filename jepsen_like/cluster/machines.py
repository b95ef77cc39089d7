"""Machines with their own systemd on this host, built from namespaces; for the tests of fleet.

A machine sees the host's disk and can write to its own directory. It has its own /run, /tmp,
processes and control groups, and the host's network. It boots only the journal and the bus, within
a second. Nothing is left of it when it stops, or when the process that started it exits.
"""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, Self

from jepsen_like.cluster.members import wait_until

SYSTEMD: Final = Path("/usr/lib/systemd/systemd")
_UNITS: Final = SYSTEMD.parent / "system"
_BOOT: Final = Path(__file__).with_name("boot.sh")
_START_S: Final = 120.0  # on a machine that has others to do
NAMESPACES: Final = (
    "setpriv --pdeathsig KILL unshare --mount --uts --ipc --pid --cgroup --fork --kill-child"
).split()
_TAKEN: Final = (
    "systemd-journald.service",
    "systemd-journald.socket",
    "dbus.service",
    "dbus.socket",
)
_EMPTY: Final = "[Unit]\nDefaultDependencies=no\n"
_TARGETS: Final = {
    **dict.fromkeys(("sysinit", "basic", "sockets", "shutdown", "multi-user"), _EMPTY),
    "default": "[Unit]\nWants=systemd-journald.service dbus.service\n",
}
_JOURNALD: Final = "[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\n"


@cache
def missing() -> str:
    """The reason why such a machine cannot be created here; empty if it can."""
    if os.geteuid() != 0:
        return "requires root"
    for program, package in (("unshare", "util-linux"), ("dbus-daemon", "dbus")):
        if shutil.which(program) is None:
            return f"{program} is not installed (Debian: apt-get install {package})"
    if not SYSTEMD.exists():
        return "systemd is not installed (Debian: apt-get install systemd)"
    groups = _groups()
    if groups is None or not os.access(groups, os.W_OK):
        return "no writable cgroup v2 hierarchy was found"
    probe = [*NAMESPACES, "mount", "-t", "cgroup2", "none", "/mnt"]
    tried = subprocess.run(probe, capture_output=True, text=True, check=False)
    return (
        f"cannot create the namespaces of a machine: {tried.stderr.strip()}"
        if tried.returncode
        else ""
    )


def _groups() -> Path | None:
    """The control group of this process."""
    own = next(
        (line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line[0] == "0"),
        None,
    )
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, place, kind, *_ = line.split()
        if kind == "cgroup2" and own is not None:
            return Path(place + own)
    return None


def _remove(group: Path) -> bool:
    for directory, _, _ in os.walk(group, topdown=False):
        os.rmdir(directory)  # fails as long as there are processes
    return True


def _remove_stale(groups: Path) -> None:
    """Remove the empty cgroups that killed tests have left."""
    for group in groups.glob("kvraft-*-*"):
        if not Path("/proc", group.name.split("-")[1]).exists():
            # Another test process may be removing the same group.
            with suppress(OSError):
                # The owner of a populated group may be alive in another PID namespace.
                if "populated 0" in (group / "cgroup.events").read_text():
                    _remove(group)


class Machine:
    """A machine that boots when entered. Its directory must be empty."""

    def __init__(self, directory: Path, machine_id: str, units: Mapping[str, str] = {}) -> None:
        self.id = machine_id
        self.directory = directory
        groups = _groups()
        assert groups is not None
        self.cgroup = groups / f"kvraft-{os.getpid()}-{machine_id}"
        self._init = 0
        self._install(units)

    def _install(self, units: Mapping[str, str]) -> None:
        """Write the files of a new machine."""
        directory = self.directory
        (directory / "machine-id").write_text(f"{self.id}\n")
        (directory / "etc" / "system").mkdir(parents=True)
        (directory / "etc" / "journald.conf").write_text(_JOURNALD)
        for name, text in units.items():
            (directory / "etc" / "system" / name).write_text(text)
        (directory / "lib").mkdir()
        for name in _TAKEN:
            shutil.copy(_UNITS / name, directory / "lib")
        for name, text in _TARGETS.items():
            (directory / "lib" / f"{name}.target").write_text(text)

    @property
    def is_on(self) -> bool:
        return self.cgroup.exists()

    @property
    def root(self) -> Path:
        """The machine's disk as it sees it."""
        return Path(f"/proc/{self._init}/root")

    @property
    def bus(self) -> str:
        """The address of its bus, from outside."""
        return f"unix:path={self.root}/run/dbus/system_bus_socket"

    def boot(self) -> None:
        """Switch it on; returns when systemd has started everything."""
        _remove_stale(self.cgroup.parent)
        self.cgroup.mkdir()
        join = 'echo $$ >"$0/cgroup.procs"; exec "$@"'
        command = ["sh", "-c", join, self.cgroup, *self._boot_command()]
        with open(self.directory / "console", "wb") as console:
            self._process = subprocess.Popen(command, stdout=console, stderr=subprocess.STDOUT)
        try:
            wait_until(f"{self.directory} has booted", self._is_up, _START_S)
        except TimeoutError as error:
            self.kill()
            output = (self.directory / "console").read_text(errors="replace")
            raise TimeoutError(f"{error}\n{output}") from error

    def _boot_command(self) -> list[str | Path]:
        """The command that creates the machine's namespaces and boots it."""
        return [*NAMESPACES, "sh", _BOOT, self.directory]

    def _is_up(self) -> bool:
        self._init = int((self.directory / "init").read_text() or 0)
        manager = "org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1"
        query = ["busctl", f"--address={self.bus}", "get-property"]
        query += [*f"{manager}.Manager".split(), "SystemState"]
        return subprocess.run(query, capture_output=True, check=False).stdout == b's "running"\n'

    def kill(self) -> None:
        """Cut the power; all of the machine's processes have exited when this returns."""
        if not self.is_on:
            return
        self._process.kill()  # and with it the machine's first process
        self._process.wait()
        (self.directory / "init").unlink(missing_ok=True)
        wait_until(f"{self.cgroup} is empty", lambda: _remove(self.cgroup))

    def command(self, *words: str) -> list[str]:
        """The command line that runs `words` inside. It dies with the process that runs it."""
        enter = ["nsenter", "-t", str(self._init), *"-m -u -i -p -C --".split()]
        return [*enter, "setpriv", "--pdeathsig", "KILL", *words]

    def command_outside(self, *words: str) -> tuple[str, ...]:
        """The command line that runs `words` with the machine's disk and bus, but outside of it."""
        return ("nsenter", "-t", str(self._init), "-m", "--", *words)

    def systemctl(self, *words: str) -> str:
        """The output of systemctl inside, also if it fails."""
        command = self.command("/usr/bin/systemctl", *words)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def journal(self, unit: str) -> str:
        command = self.command("/usr/bin/journalctl", "--no-pager", "--output=cat", "--unit", unit)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def programs(self, *names: str) -> Path:
        """Create a directory of wrappers for these programs of the machine."""
        directory = self.directory / "bin"
        directory.mkdir(exist_ok=True)
        for name in names:
            words = shlex.join(self.command(f"/usr/bin/{name}"))
            (directory / name).write_text(f'#!/bin/sh\nexec {words} "$@"\n')
            (directory / name).chmod(0o755)
        return directory

    def __enter__(self) -> Self:
        self.boot()
        return self

    def __exit__(self, *error: object) -> None:
        self.kill()
