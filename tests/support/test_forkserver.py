"""A fork tells no less than the command that it stands for."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, launch
from tests.support import forkserver


def test_a_refusal_has_the_same_status_and_words(tmp_path: Path) -> None:
    for flags, status in ((["--nope"], 2), (["--data-dir", "/dev/null/x"], 1)):
        told = []
        for start in (launch, forkserver.start):
            with (tmp_path / start.__module__).open("w+b") as log:
                process = start([*KVRAFT, *flags], log, os.environ)
                assert process.wait() == process.poll() == status
                log.seek(0)
                told.append(re.sub(rb"\d{4}-\S+ \S+", b"", log.read()))  # without the moments
        assert told[0] == told[1] != b""


def test_a_member_can_be_waited_for_and_ended(tmp_path: Path) -> None:
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.start().members
        process = member.process
        assert process is not None
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.001)
        assert member.terminate() == process.returncode == -15
