"""Status texts and journals."""

import json
import shutil
import subprocess
import time

import pytest

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.exit_status import (
    CODES,
    UNKNOWN_EXIT,
    Exit,
    signal_name,
    signal_number,
)
from kvraft.layers.fleet.process.journal import JournalEntry
from kvraft.layers.fleet.process.lifecycle import Result, State
from kvraft.layers.fleet.process.status_text import Source, describe, format_age, formatter
from kvraft.layers.fleet.process.unit_directory import Process, Status, status_from_json

NOW_S = 1_795_197_635.5  # Fri 2026-11-20 18:00:35 UTC
PRE = Process("ExecStartPre", "/usr/bin/docker kill hello", 370, Exit(1))
MAIN = Process("ExecStart", "/usr/bin/docker run hello", 379)


@pytest.fixture(autouse=True)
def _in_utc(monkeypatch):
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def test_running_unit_is_described_in_systemctl_format():
    found = Status(State.RUNNING, since=NOW_S - 2, main=MAIN, processes=(PRE,))
    assert describe("hello.service - My Service", "/run/x", found, NOW_S) == (
        """\
● hello.service - My Service
     Loaded: loaded (/run/x)
     Active: active (running) since Fri 2026-11-20 18:00:33 UTC; 2s ago
    Process: 370 ExecStartPre=/usr/bin/docker kill hello (code=exited, status=1/FAILURE)
   Main PID: 379 (docker)
""",
        0,
    )


def test_failed_unit_is_described_in_systemctl_format():
    main = MAIN._replace(exit=Exit(signal=9))
    found = Status(State.FAILED, Result.SIGNAL, since=NOW_S - 83, main=main)
    assert describe("a.service", "/run/x", found, NOW_S) == (
        """\
× a.service
     Loaded: loaded (/run/x)
     Active: failed (Result: signal) since Fri 2026-11-20 17:59:12 UTC; 1min 23s ago
    Process: 379 ExecStart=/usr/bin/docker run hello (code=killed, status=9/KILL)
   Main PID: 379 (code=killed, status=9/KILL)
""",
        3,
    )


@pytest.mark.parametrize(
    ("found", "line"),
    [
        (Status(), "inactive (dead)"),
        (Status(State.WAITING), "inactive (dead)"),
        (Status(State.START_PRE), "activating (start-pre)"),
        (Status(State.AUTO_RESTART, Result.EXIT_CODE), "(auto-restart) (Result: exit-code)"),
    ],
)
def test_non_active_state_is_shown_with_exit_status_3(found, line):
    text, code = describe("a.service", "/run/x", found, NOW_S)
    assert f"{line}\n" in text
    assert code == 3


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (-5, "0ms ago"),
        (0.05, "50ms ago"),
        (2.9, "2s ago"),
        (121, "2min 1s ago"),
        (301, "5min ago"),
        (7260, "2h 1min ago"),
        (7 * 3600, "7h ago"),
        (25 * 3600, "1 day 1h ago"),
        (3 * 86400, "3 days ago"),
        (15 * 86400, "2 weeks 1 day ago"),
    ],
)
def test_age_is_formatted_as_in_systemctl(seconds, text):
    assert format_age(seconds) == text


LINE = JournalEntry(1_795_197_633_042_417, "docker", 381, "Hello \x1b[1mWorld")
OUTPUTS = [
    ("short", r"Nov 20 18:00:33 node00 docker[381]: Hello \x1b[1mWorld"),
    ("short-precise", r"Nov 20 18:00:33.042417 node00 docker[381]: Hello \x1b[1mWorld"),
    ("short-iso", r"2026-11-20T18:00:33+0000 node00 docker[381]: Hello \x1b[1mWorld"),
    ("cat", r"Hello \x1b[1mWorld"),
]


@pytest.mark.parametrize(("output", "text"), OUTPUTS)
def test_journal_line_is_formatted_for_each_output_mode(output, text):
    assert formatter(output, Source("node00", "hello.service"))(LINE) == text


def test_json_output_uses_journald_field_names():
    assert json.loads(formatter("json", Source("node00", "hello.service"))(LINE)) == {
        "__REALTIME_TIMESTAMP": "1795197633042417",
        "_HOSTNAME": "node00",
        "SYSLOG_IDENTIFIER": "docker",
        "_PID": "381",
        "_SYSTEMD_UNIT": "hello.service",
        "MESSAGE": "Hello \x1b[1mWorld",
    }


def test_unknown_output_format_is_rejected():
    with pytest.raises(BackendError, match="Unknown output format 'odd': choose short,"):
        formatter("odd", Source("", ""))


def test_status_round_trips_through_json():
    found = Status(State.STOP, Result.TIMEOUT, "b", 1, 2.5, MAIN, (PRE,), asked=True, restarts=3)
    assert status_from_json(found.to_json()) == found


def test_status_text_shows_why_unit_was_rejected():
    text, code = describe("a.service", "/run/x", Status(), NOW_S, "DynamicUser=yes needs systemd")
    assert "Loaded: bad-setting (Reason: DynamicUser=yes needs systemd)\n" in text
    assert code == 3


# --- Exit codes and signals as systemd names them -------------------------------------------------


def test_exit_is_formatted_as_in_systemd():
    shown = {
        Exit(3): ("code=exited, status=3/NOTIMPLEMENTED", "exited", "3"),
        Exit(99): ("code=exited, status=99/n/a", "exited", "99"),
        Exit(signal=15): ("code=killed, status=15/TERM", "killed", "TERM"),
        Exit(1, 6): ("code=dumped, status=6/ABRT", "dumped", "ABRT"),
        Exit(signal=37): ("code=killed, status=37/RTMIN+3", "killed", "RTMIN+3"),
        UNKNOWN_EXIT: ("code=n/a, status=n/a", "", ""),
    }
    assert {how: (str(how), how.code_name, how.status) for how in shown} == shown


def test_signal_is_parsed_by_name_or_number():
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
        with pytest.raises(ValueError, match="unknown signal"):
            signal_number(text)


@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="there is no systemd here")
def test_exit_code_names_match_systemd():
    command = ["systemd-analyze", "exit-status", "--no-pager"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rows = (line.split() for line in text.splitlines()[1:])
    assert {name: int(code) for name, code, *_ in rows} == CODES
