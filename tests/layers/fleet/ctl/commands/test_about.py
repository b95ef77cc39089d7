"""Completion in shells."""

import shutil
import subprocess

import pytest

from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_script_that_the_shell_reads(shell):
    ran = fleetctl(FakeFleet(), "completion", shell)
    assert ran.code == 0
    assert "drain" in ran.out
    if shutil.which(shell):
        script = ran.out.encode()
        read = subprocess.run([shell, "-n"], input=script, capture_output=True, check=False)
        assert (read.returncode, read.stderr) == (0, b"")


def test_an_unknown_shell():
    ran = fleetctl(FakeFleet(), "completion", "csh")
    assert ran == (2, "", "Give one shell: bash, zsh, fish\n")
