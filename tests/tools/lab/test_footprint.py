"""The lab and fleet's units change only the stated paths of the machine on which they run."""

import sys

import pytest

from tests.tools.lab.throwaway import Lab

pytestmark = [pytest.mark.ci, pytest.mark.timeout(300)]

CLOUD_CONFIG = """\
#cloud-config
hostname: WORD
manage_etc_hosts: localhost
write_files:
  - {path: /etc/WORD.conf, content: WORD}
  - {path: /opt/WORD/file, content: WORD}
  - {path: /run/database/pid, content: WORD}
coreos:
  units:
    - name: WORD.service
      command: start
      enable: true
      content: |
        [Service]
        ExecStartPre=-/usr/bin/docker rm -f db
        ExecStart=/usr/bin/sleep 1000
        [Install]
        WantedBy=multi-user.target
"""


def configure(lab):
    """Apply one cloud-config at the boot, and another by hand."""
    lab.up(CLOUD_CONFIG.replace("WORD", "early"))
    lab.sh("sudo coreos-cloudinit --from-file -", text=CLOUD_CONFIG.replace("WORD", "late"))
    assert lab.sh("systemctl is-active early late") == "active\nactive\n"
    assert lab.sh("cd /etc; cat hostname early.conf late.conf") == "late\nearlylate"


@pytest.mark.parametrize("user", ["root", "user"])
def test_cloud_config_changes_only_its_host(root, user):
    lab = Lab(root, user)
    configure(lab)
    lab.run("down")
    assert root.footprint() == set()


def test_root_in_a_container_gets_overlays_of_the_subdirectories(root):
    root.sh("cp /etc/hosts /dev/shm; mount --bind /dev/shm/hosts /etc/hosts")
    hosts = root.sh("cat /etc/hosts")
    lab = Lab(root, "mapped root")
    configure(lab)
    assert lab.sh("id -un") == "root\n"
    lab.run("down")
    assert root.footprint() == set()
    assert root.sh("cat /etc/hosts") == hosts


def test_user_starts_a_lab_beside_a_mount_with_a_long_name(root):
    directory = f"/srv/{'я' * 50}"
    root.sh(f"mkdir {directory}; mount -t tmpfs none {directory}; echo mine >{directory}/notes")
    lab = Lab(root, "user")
    lab.up()
    assert lab.sh("cat /srv/*/notes") == "mine\n"
    lab.run("down")


def test_directory_that_allows_no_overlay_is_read_only(root):
    root.reject_overlays("home")
    root.sh("echo mine >/home/notes; chown nobody /home /home/notes")
    lab = Lab(root, "user")
    configure(lab)
    assert "Read-only file system" in lab.sh("cat /home/notes; rm /home/notes", status=1)
    assert "/home is read-only" in lab.run("logs")
    lab.run("down")
    assert root.footprint() == {"/home/notes"}
    assert root.sh("cat /home/notes") == "mine\n"


@pytest.mark.parametrize("user", ["mapped root", "user"])
@pytest.mark.parametrize("name", ["etc", "usr"])
def test_lab_does_not_start_without_a_required_overlay(root, user, name):
    root.reject_overlays(name)
    output = Lab(root, user).up(status=None)
    assert root.footprint() <= {f"/{name}"}
    assert f"cannot mount an overlay of /{name}" in output


def test_absolute_links_stay_on_the_host(root):
    root.sh("rm -rf /etc/systemd; mkdir /opt/linked; ln -s /opt/linked /etc/systemd")
    before = root.footprint()
    configure(Lab(root))
    assert root.footprint() == before


def test_host_may_change_only_the_kernel_settings_of_its_namespaces(root):
    """Only permissions are read, because the kernel is the real one."""
    lab = Lab(root)
    lab.up()
    own = ["/proc/sys/kernel/shmmax", "/proc/sys/net/ipv4/ip_forward", "/sys/class/net/eth0/mtu"]
    shared = [
        "/proc/sys/vm/swappiness",
        "/proc/sys/kernel/panic",
        "/proc/sysrq-trigger",
        "/sys/kernel",
    ]
    paths = " ".join((*own, *shared))
    assert lab.sh(f"for path in {paths}; do [ ! -w $path ] || echo $path; done").split() == own
    read = "grep -h ^Cap /proc/self/status"
    masks = lab.sh(f"{read} /proc/1/status; ssh central1 {read}").split()[1::2]
    module_and_time = 1 << 16 | 1 << 25
    assert [int(mask, 16) & module_and_time for mask in masks] == [0] * 15


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("rm /usr/bin/unshare", "No such file or directory: 'unshare'"),
        ("rm -f /usr/bin/ip /usr/sbin/ip", "failed to execute ip"),
        (
            r"printf '#!/bin/sh\necho not permitted >&2; exit 1' >/usr/bin/unshare",
            "not permitted",
        ),
    ],
)
def test_lab_does_not_start_without_namespaces(root, script, reason):
    root.sh(script)
    before = root.footprint()
    lab = Lab(root)
    output = lab.up(CLOUD_CONFIG, status=1)
    assert "a lab needs `unshare`" in output
    assert reason in output
    assert "no lab" in lab.run("status", status=1)
    assert root.footprint() == before


def test_host_does_not_boot_outside_its_namespaces(root):
    output = root.run(sys.executable, "-m", "kvraft.tools.lab.boot", status=1)
    assert "only as the init process" in output


RUN_UNITS = """
import asyncio, json, pathlib, sys
from kvraft.layers.fleet.process.unit_directory import PLAN
from tests.layers.fleet.process import units

async def main():
    place = pathlib.Path("/dev/shm")
    async with units.backend_in(place) as backend:
        for number, lines in enumerate(sys.argv[1:]):
            name = f"job{number}.service"
            await backend.load(name, units.service("User=nobody", "ExecStart=/bin/true", lines))
            unit = units.unit_in(place, name)
            if stored := lines.partition("# stored: ")[2]:
                folders = [[stored, "RUNTIME_DIRECTORY", 0o700, "always"]]
                unit.write(PLAN, json.dumps(json.loads(unit.read(PLAN)) | {"folders": folders}))
                backend = units.ProcessBackend(str(place / "units"), units.MACHINE)
            if unit.can_run():
                await backend.start(name)
            print(await units.at_rest(unit) if unit.can_run() else "rejected")

asyncio.run(main())
"""
KINDS = ("Runtime", "State", "Cache", "Logs", "Configuration")


def test_empty_and_odd_names_in_a_unit_change_nothing(root):
    def in_each_kind(name):
        return "\n".join(f"{kind}Directory={name}\n{kind}DirectoryMode=0700" for kind in KINDS)

    root.sh("ln -s database /run/link")
    expected = {
        **{in_each_kind(name): "dead" for name in ("%i", '""', ".", "./", ".//.", "./%i %I")},
        **{
            f"{kind}Directory={name}": "rejected"
            for kind in KINDS
            for name in ("..", "a/..", "/", "%i/", "%i/%i", "%t", "%i:a")
        },
        **{f"RuntimeDirectory={name}": "failed" for name in ("link", "link/%i", "link/.")},
        # A stored plan may have these paths.
        **{f"RuntimeDirectory=%i\n# stored: {path}": "dead" for path in ("/run/", "/run/.")},
        "RuntimeDirectory=%i own/%i\nExecStartPre=/bin/touch /run/own/pid": "dead",
        "StateDirectory=%i own/%i": "dead",
        "RootDirectory=%i\nPIDFile=/run/database/pid\nPrivateTmp=yes": "dead",
        "StandardOutput=truncate:%i": "rejected",
        "StandardError=file:/etc/%i": "failed",
        **dict.fromkeys(
            ("BindPaths=%i", "BindReadOnlyPaths=/etc:.", "TemporaryFileSystem=%i"), "rejected"
        ),
    }
    owners = "stat -c %u:%a /var/lib /run/database"
    before = root.sh(owners)
    states = root.run(sys.executable, "-c", RUN_UNITS, *expected).split()
    assert root.footprint() - {"/tmp", "/var/tmp"} == {"/run/link", "/var/lib/own"}
    assert root.sh(owners) == before
    assert dict(zip(expected, states, strict=True)) == expected
