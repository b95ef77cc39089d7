"""The `probe` command."""

import pytest

from jepsen_like.__main__ import main
from jepsen_like.cluster import probes


def test_the_command_prints_every_probe(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["probe"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines] == list(probes.PROBES)
    assert all(line.split()[1] in ("yes", "no:") for line in lines)
