"""The cleanup of the cgroups that killed tests have left."""

import os
import subprocess

import pytest

from jepsen_like.cluster import machines


def test_stale_cgroups_are_removed_unless_they_are_populated():
    if reason := machines.missing():
        pytest.skip(reason)
    groups = machines._groups() / f"kvraft-{os.getpid()}-cleanup"
    # No process has the ID 0, so these owners look like those of another PID namespace.
    kept = {"kvraft-0-used/busy/idle", "kvraft-0-used/idle", f"kvraft-{os.getpid()}-booting/idle"}
    try:
        for name in (*kept, "kvraft-0-stale/idle"):
            (groups / name).mkdir(parents=True)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
            (groups / "kvraft-0-used/busy/cgroup.procs").write_text(str(process.pid))
            machines._remove_stale(groups)
        assert {name for name in kept if (groups / name).exists()} == kept
        assert not (groups / "kvraft-0-stale").exists()
    finally:
        machines.wait_until(f"{groups} is empty", lambda: machines._remove(groups))
