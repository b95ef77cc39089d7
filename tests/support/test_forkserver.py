"""A forked member fails with the same status and output as the real command."""

import os
import re
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, launch
from tests.support import forkserver


@pytest.mark.ci
def test_forked_start_fails_with_the_status_and_output_of_a_normal_start(tmp_path: Path) -> None:
    for flags, status in ((["--nope"], 2), (["--data-dir", "/dev/null/x"], 1)):
        outputs = []
        for start in (launch, forkserver.start):
            with (tmp_path / start.__module__).open("w+b") as log:
                process = start([*KVRAFT, *flags], log, os.environ)
                assert process.wait() == process.poll() == status
                log.seek(0)
                outputs.append(re.sub(rb"\d{4}-\S+ \S+", b"", log.read()))  # without timestamps
        assert outputs[0] == outputs[1] != b""
