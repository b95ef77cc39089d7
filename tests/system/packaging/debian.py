"""Debian hosts with a disk and a systemd of their own, on a LAN without a route to the outside.

A system is unpacked once, and each host keeps its changes in an overlay. It has no Python, and
every package that apt installs must be in its cache. The hosts share this machine's kernel, but
its settings are read-only for them. They have no udev and no block devices.
"""

import fcntl
import os
import shlex
import shutil
import subprocess
import uuid
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, Self

from jepsen_like.cluster import machines
from jepsen_like.cluster.members import wait_until
from jepsen_like.environment import download_environment

ROOT: Final = Path(__file__).parents[3]
MIRROR: Final = "http://deb.debian.org/debian"
_ARCHIVE: Final = "http://archive.debian.org/debian"
SUITES: Final = {11: "bullseye", 12: "bookworm", 13: "trixie"}
# A timeout only has to end a hung test; the hosts of several tests share the cores.
TIMEOUT_S: Final = 180
_BOOT: Final = Path(__file__).with_name("debian.sh")
_INCLUDED: Final = "--include=systemd-sysv,dbus,iproute2"
# These units would act on the shared kernel, or use the cores for nothing.
_MASKED: Final = """systemd-udevd.service systemd-modules-load.service systemd-binfmt.service
    proc-sys-fs-binfmt_misc.automount proc-sys-fs-binfmt_misc.mount sys-kernel-config.mount
    sys-kernel-debug.mount sys-kernel-tracing.mount dev-hugepages.mount getty.target
    apt-daily.timer apt-daily-upgrade.timer fstrim.timer""".split()
# Runs in each new system. The policy keeps packages from starting their services there.
_SET_UP: Final = """
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d
chmod 755 /usr/sbin/policy-rc.d
echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/unsafe-io
{}
systemctl mask {}
rm -f /usr/sbin/policy-rc.d /var/lib/dbus/machine-id
"""
# What the tests install in Debian 12, beside kvraft.
_CACHED: Final = "iptables curl etcd-server etcd-client"
# A host's processes lose the capabilities that act on the whole kernel.
_CONFINED: Final = """setpriv --pdeathsig KILL --bounding-set
    -sys_module,-sys_time,-sys_boot,-sys_rawio,-syslog,-audit_control,-audit_read,-mac_admin
    env -i HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin""".split()
_SYSTEMD: Final = "container=kvraft /usr/lib/systemd/systemd --show-status=no".split()
# The gateway has no other route, so it answers "unreachable" at once.
_LAN: Final = """
ip link set lo up
ip link add lan address 02:00:00:00:00:fe up type bridge
ip address add 10.0.0.254/24 dev lan
echo 1 >/proc/sys/net/ipv4/ip_forward
echo ready
cat
rm -rf h[0-9]*
"""
_PROBE: Final = """
ip link add lan type bridge
ip link add one type veth peer name two
mkdir lower upper work root
mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay root
"""


@cache
def missing() -> str:
    """The reason why such hosts cannot run here; empty if they can."""
    if reason := machines.missing():
        return reason
    for program, name in (("debootstrap", "debootstrap"), ("ip", "iproute2")):
        if shutil.which(program) is None:
            return f"{program} is not installed (Debian: apt-get install {name})"
    with TemporaryDirectory() as directory:
        command = [*machines.NAMESPACES, "--net", "sh", "-ec", _PROBE]
        probe = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if probe.returncode:
        return (
            f"cannot create a bridge, a veth pair or an overlay in TMPDIR: {probe.stderr}".strip()
        )
    return ""


def package(name: str, tree: Path = ROOT) -> Path | None:
    """The newest Debian package of this name in the tree's dist."""
    return max(tree.glob(f"dist/{name}_*.deb"), key=os.path.getmtime, default=None)


def apt(words: str, frontend: str = "noninteractive") -> str:
    return f"DEBIAN_FRONTEND={frontend} apt-get --yes --quiet {words}"


def unpacked(release: int = 12) -> Path:
    """The base system of this Debian release."""
    script = apt(f"install --download-only {_CACHED}") if release == 12 else ""
    return installed(f"debian-{release}", release, script)


def installed(name: str, release: int, script: str) -> Path:
    """A base system in which this script has run with network access. Later runs reuse it."""
    base = ROOT / "build" / name
    base.parent.mkdir(exist_ok=True)
    script = _SET_UP.format(script, " ".join(_MASKED))
    contents = f"{release} {_INCLUDED}\n{script}"
    with open(base.with_suffix(".packages"), "a+") as note:
        fcntl.flock(note, fcntl.LOCK_EX)  # tests run in parallel
        note.seek(0)
        if note.read() != contents or not base.exists():
            note.truncate(0)
            print(f"--- installing Debian {release} into build/{name}: about a minute", flush=True)
            _bootstrap(base, release)
            shutil.copy("/etc/resolv.conf", base / "etc")
            _run("chroot", base, "env", "DEBIAN_FRONTEND=noninteractive", "bash", "-ec", script)
            note.write(contents)
    return base


def _bootstrap(base: Path, release: int) -> None:
    # In a mount namespace, an interrupted debootstrap leaves nothing mounted.
    command = ("unshare", "-m", "debootstrap", "--variant=minbase", _INCLUDED, SUITES[release])
    shutil.rmtree(base, ignore_errors=True)
    try:
        _run(*command, base, MIRROR)
    except AssertionError:
        if release > 11:
            raise
        # Some time after its support has ended, a release remains only in the archive.
        shutil.rmtree(base, ignore_errors=True)
        _run(*command, base, _ARCHIVE)


def _run(*words: str | Path) -> None:
    env = download_environment()
    done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout[-2000:]}{done.stderr}"


class Network:
    """The LAN 10.0.0.0/24. Leaving the context ends its hosts, and deletes their disks."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.hosts: list[Debian] = []

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            command = ["unshare", "--net", "sh", "-ec", _LAN]
            # It deletes the disks once its input closes. In its own session, it finishes that
            # even if Ctrl-C interrupts this process twice.
            self.gateway = subprocess.Popen(
                command,
                cwd=self.directory,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                start_new_session=True,
            )
            stack.callback(self.gateway.communicate)
            assert self.gateway.stdout.readline() == b"ready\n"
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def boot(self, system: Path, count: int = 1) -> list[Debian]:
        """Add hosts with the next addresses, from 10.0.0.1 on, and wait until they have booted."""
        for _ in range(count):
            host = Debian(system, self, len(self.hosts) + 1)
            self._stack.callback(host.kill)
            self.hosts.append(host)
            host.boot()
        for host in self.hosts[-count:]:
            host.wait_until_idle()
        return self.hosts[-count:]


class Debian(machines.Machine):
    """A host. `boot` returns once systemd answers, because its services may wait for other hosts.

    Boot it only from the main thread: it dies with the thread that has started it.
    """

    def __init__(self, system: Path, network: Network, number: int) -> None:
        self.name, self.address = f"h{number}", f"10.0.0.{number}"
        super().__init__(network.directory / self.name, uuid.uuid4().hex)
        self._system, self._lan, self._number = system, str(network.gateway.pid), number

    def __repr__(self) -> str:
        return self.name

    def _install(self, _units: object = None) -> None:
        (etc := self.directory / "changes/etc").mkdir(parents=True)
        (etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (etc / "hostname").write_text(f"{self.name}\n")
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n::1 localhost\n")

    def _boot_command(self) -> list[str | Path]:
        arguments = (self._system, self.directory, self._lan, str(self._number))
        return [*machines.NAMESPACES, "--net", "sh", _BOOT, *arguments, *_CONFINED, *_SYSTEMD]

    def _is_up(self) -> bool:
        self._init = int((self.directory / "init").read_text() or 0)
        # Until the boot script ends, the commands would see this machine's files.
        if Path(f"/proc/{self._init}/comm").read_text() != "systemd\n":
            return False
        return self.systemctl("is-system-running") in ("starting\n", "running\n", "degraded\n")

    def wait_until_idle(self) -> None:
        """Wait until systemd has no jobs."""
        self.wait_for('jobs=$(systemctl list-jobs --no-legend); echo $jobs; test -z "$jobs"')

    def kill(self) -> None:
        """Cut the power. Unlike on a real disk, writes that were not synced survive."""
        # Without its link, the host falls silent instead of closing its connections.
        unplug = ("nsenter", "--net", "--target", self._lan, "ip", "link", "delete", self.name)
        subprocess.run(unplug, capture_output=True, check=False)
        super().kill()

    def shut_down(self) -> None:
        """Stop all units in the order of a shutdown."""
        self.systemctl("start", "--no-block", "--job-mode=replace-irreversibly", "exit.target")
        self._process.wait(TIMEOUT_S)
        self.kill()

    def reboot(self) -> None:
        self.shut_down()
        self.boot()

    def replace(self) -> None:
        """Cut the power, and boot a newly installed machine at the same address."""
        self.kill()
        shutil.rmtree(self.directory)
        self._install()
        self.boot()
        self.wait_until_idle()

    def command(self, *words: str, online: bool = False) -> list[str]:
        """A command line that runs these words in /root of the host. Killing it kills them too.

        If `online`, the command is on this machine's network, where apt can reach its mirror.
        """
        assert self.is_on, f"{self} is off"
        namespaces = "-m -u -i -p -C" if online else "-m -u -i -p -C -n"
        enter = ["nsenter", "-t", str(self._init), *namespaces.split(), "--"]
        return [*enter, *_CONFINED, "env", "-C", "/root", *words]

    def run(self, script: str, stdin: str = "", *, online: bool = False) -> tuple[int, str]:
        """Run a script with `bash -e`, and return its exit status and output."""
        done = subprocess.run(
            self.command("bash", "-ec", script, online=online),
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            timeout=None if online else TIMEOUT_S,
            check=False,
        )
        return done.returncode, done.stdout

    def do(self, script: str, stdin: str = "", *, online: bool = False) -> str:
        """Run a script that must succeed, and return its output."""
        status, output = self.run(script, stdin, online=online)
        assert status == 0, f"{self}: {script}: status {status}\n{output}"
        return output

    def wait_for(self, script: str, timeout_s: float = TIMEOUT_S) -> str:
        """Repeat a script until it succeeds, and return its output."""

        def attempt() -> tuple[str]:
            status, output = self.run(script)
            if status:
                raise ChildProcessError(output[-1000:])
            return (output,)

        return wait_until(f"{self}: {script}", attempt, timeout_s, poll_s=0.5)[0]

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write a file, and create its directory."""
        self.do(f"install -D -m {mode:o} /dev/stdin {shlex.quote(path)}", text)
