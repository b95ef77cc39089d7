"""Exit codes and signals in systemd's words."""

import shutil
import subprocess

import pytest

from kvraft.layers.fleet.process.exit_status import CODES, UNSEEN, Exit, signal_name, signal_number


def test_ends_as_text():
    shown = {
        Exit(3): ("code=exited, status=3/NOTIMPLEMENTED", "exited", "3"),
        Exit(99): ("code=exited, status=99/n/a", "exited", "99"),
        Exit(signal=15): ("code=killed, status=15/TERM", "killed", "TERM"),
        Exit(1, 6): ("code=dumped, status=6/ABRT", "dumped", "ABRT"),
        Exit(signal=37): ("code=killed, status=37/RTMIN+3", "killed", "RTMIN+3"),
        UNSEEN: ("code=n/a, status=n/a", "", ""),
    }
    assert {how: (str(how), how.code_name, how.status) for how in shown} == shown


def test_signals_by_name_and_number():
    for text, number in {
        "15": 15,
        "TERM": 15,
        "SIGKILL": 9,
        "RTMIN+3": 37,
        "SIGRTMAX-1": 63,
    }.items():
        assert signal_number(text) == number
        assert signal_number(signal_name(number)) == number
    for text in ("HELLO", "0", "99", "RTMIN+99"):
        with pytest.raises(ValueError, match="no signal has this"):
            signal_number(text)


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="there is no systemd here")
def test_the_names_of_codes_are_those_of_systemd():
    command = ["systemd-analyze", "exit-status", "--no-pager"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rows = (line.split() for line in text.splitlines()[1:])
    assert {name: int(code) for name, code, *_ in rows} == CODES
