"""Stub ssh and the systemd tools, so that even a failing test cannot reach a real host."""

import os

import pytest

from tests.layers.fleet.fleets import write_script

FAILING_SCRIPT = '#!/bin/sh\necho "a test would have run $0 $*" >&2\nexit 97\n'


@pytest.fixture(autouse=True)
def _no_real_tools(tmp_path_factory, monkeypatch):
    directory = tmp_path_factory.mktemp("stubs")
    for name in ("ssh", "systemctl", "journalctl"):
        write_script(directory / name, FAILING_SCRIPT)
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
