"""Views of the disk, as one list of paths."""

import os
import subprocess
import sys

import pytest

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.plan import Mount, MountKind
from kvraft.layers.fleet.process.service import Host, translate
from tests.layers.fleet.process.units import service


def translated(*lines):
    return translate("a.service", service("ExecStart=/bin/true", *lines), Host(), {})


def kinds(*lines):
    return {mount.path: str(mount.kind) for mount in translated(*lines).mounts}


def test_the_stricter_treatment_of_a_path_counts_and_directories_stay_writable():
    found = kinds(
        "ProtectSystem=strict",
        "ProtectHome=yes",
        "ReadWritePaths=/srv /usr/a/",
        "ReadOnlyPaths=/srv",
        "StateDirectory=a",
    )
    assert list(found) == sorted(found), "the outer ones first"
    assert found == {
        "/": "read-only",
        "/dev": "writable",
        "/home": "hidden",
        "/proc": "writable",
        "/root": "hidden",
        "/run/user": "hidden",
        "/srv": "read-only",
        "/sys": "writable",
        "/usr/a": "writable",
        "/var/lib/a": "writable",
    }


def test_binds_and_temporary_file_systems():
    found = translated("BindReadOnlyPaths=-/a:/b:norbind /c", "TemporaryFileSystem=/t:ro,size=1M")
    assert found.mounts == (
        Mount(MountKind.BIND, "/b", "/a", "ro,norbind", optional=True),
        Mount(MountKind.BIND, "/c", "/c", "ro"),
        Mount(MountKind.TMPFS, "/t", options="ro,size=1M"),
    )


def test_rights_that_go_with_a_view():
    assert translated("PrivateTmp=no").capabilities is None
    assert translated(
        "CapabilityBoundingSet=CAP_MKNOD CAP_KILL", "PrivateDevices=yes"
    ).capabilities == (5,)
    assert 16 not in (translated("ProtectKernelModules=yes").capabilities or ())


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (["PrivateTmp=yes", "RootDirectory=/srv"], "RootDirectory= cannot be combined"),
        (["TemporaryFileSystem=/t:exec"], "the option exec is not known"),
        (["BindPaths=/a:/b:deep"], "deep is neither rbind nor norbind"),
        (["ReadOnlyPaths=a"], "ReadOnlyPaths=a: no path from / on"),
        (["ProtectSystem=maybe"], "ProtectSystem=maybe: neither yes nor no"),
    ],
)
def test_what_cannot_be_done_is_refused(lines, reason):
    with pytest.raises(BackendError, match=reason):
        translated(*lines)


def test_without_the_right_to_mount_the_error_names_it():
    code = (
        "from kvraft.layers.fleet.process.mount_namespace import unshare_mounts; unshare_mounts()"
    )
    powerless = ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    command = [*(powerless if os.geteuid() == 0 else []), sys.executable, "-c", code]
    said = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    assert "PrivateTmp=, RootDirectory= and the like need CAP_SYS_ADMIN: Operation not" in said
