"""No test of fleetctl reaches a machine, or the systemd of this one, even if it fails."""

import os

import pytest

REFUSING = '#!/bin/sh\necho "a test would have run $0 $*" >&2\nexit 97\n'


@pytest.fixture(autouse=True)
def _no_real_tools(tmp_path_factory, monkeypatch):
    directory = tmp_path_factory.mktemp("refusing")
    for name in ("ssh", "systemctl", "journalctl"):
        (directory / name).write_text(REFUSING)
        (directory / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
