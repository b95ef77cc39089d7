"""The conditions on directories and mounts, whose results are those of systemd."""

import subprocess
import sys

import pytest

from kvraft.layers.fleet.process.conditions import CONDITION_TESTS
from tests.layers.fleet.process.units import may_change_rights

MOUNTS = """
mkdir -p plain source volume bound covered/gone covered/inner
touch file bound-file
ln -s volume volume-link; ln -s bound bound-link; ln -s plain plain-link; ln -s missing broken-link
mount --bind source bound
mount --bind file bound-file
for path in volume covered/gone covered/inner covered; do mount -t tmpfs none $path; done
mkdir volume/below bound/below covered/inner
exec "$@"
"""
PRINT_MOUNT_POINTS = """
import os, sys
from types import SimpleNamespace
from kvraft.layers.fleet.process.conditions import unmet

for name in sys.argv[1:]:
    path = os.path.join(os.getcwd(), name)
    if not unmet([SimpleNamespace(test="PathIsMountPoint", value=path, negated=False, triggers=0)]):
        print(name)
"""


@pytest.mark.parametrize(
    ("names", "has_content"),
    [
        ([], False),
        ([".keep"], False),
        (["lost+found"], False),
        (["lost+found", "aquota.user", "aquota.group"], False),
        (["lost+found", "PG_VERSION"], True),
        (["notes~"], True),
    ],
)
def test_entries_of_the_file_system_itself_are_not_content(tmp_path, names, has_content):
    for name in names:
        (tmp_path / name).mkdir()
    assert CONDITION_TESTS["DirectoryNotEmpty"].holds(str(tmp_path)) is has_content


@pytest.mark.ci
def test_bind_mounts_and_links_to_mounts_are_mount_points_but_covered_mounts_are_not(tmp_path):
    if not may_change_rights():
        pytest.skip("cannot create a mount namespace")
    mounted = ["/", "volume", "volume/", "volume-link", "bound", "bound-link", "bound-file"]
    ordinary = ["plain", "plain-link", "broken-link", "missing", "source", "file"]
    below = ["volume/below", "bound/below", "covered/gone", "covered/inner"]
    check = [sys.executable, "-c", PRINT_MOUNT_POINTS, *mounted, *ordinary, *below]
    command = ["unshare", "--mount", "sh", "-ec", MOUNTS, "sh", *check]
    assert subprocess.check_output(command, cwd=tmp_path, text=True).split() == mounted
