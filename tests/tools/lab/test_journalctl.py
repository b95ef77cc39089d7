"""`journalctl` of a lab's host."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from kvraft.layers.fleet.process.journal import Journal

WORDS = (sys.executable, "-m", "kvraft.tools.lab.journalctl", "-o", "cat")


@pytest.fixture
def environ(tmp_path):
    """The variables of a host with a unit of its own and one of the fleet."""
    for place, time_s, lines in (
        ("units/a.service", 1.0, [b"one", b"two"]),
        ("fleet/units/b.service", 0.0, [b"zero"]),
    ):
        unit = tmp_path / "run" / place
        unit.mkdir(parents=True)
        (unit / "unit").touch()
        journal = Journal(str(unit / "journal"))
        journal.write(time_s, "program", 1, lines)
        journal.close()
    return {**os.environ, "KVRAFT_LAB_ROOT": str(tmp_path)}


def test_one_unit_or_all(environ):
    for options, output in (
        (["-xe"], b"zero\none\ntwo\n"),
        (["-n", "1", "-u", "a", "-u", "b"], b"two\n"),
        (["-u", "b"], b"zero\n"),
    ):
        assert subprocess.check_output((*WORDS, *options), env=environ) == output


def test_a_reader_that_has_seen_enough(environ):
    reading, writing = os.pipe()
    os.close(reading)
    ran = subprocess.run(WORDS, env=environ, stdout=writing, stderr=subprocess.PIPE, check=False)
    os.close(writing)
    assert (ran.returncode, ran.stderr) == (-signal.SIGPIPE, b"")
