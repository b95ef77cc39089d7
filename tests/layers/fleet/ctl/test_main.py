"""Parsing of the command line, help, output formats and shell completion."""

import json
import shutil
import signal
import subprocess
import sys

import pytest

from kvraft.layers.fleet.ctl.columns import format_table, machine_label
from kvraft.layers.fleet.ctl.main import find_command
from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, LEGACY_FLAGS
from kvraft.layers.fleet.model import Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl, run

SHORT = "0682a8f2...\n72bda158...\n90c1e40c...\n"


@pytest.mark.parametrize(
    "line",
    [
        "list-machines --fields=machine --no-legend",
        "-request-timeout 5 list-machines -no-legend -fields machine",
        "list-m --no-legend --fields machine --endpoint=http://10.0.0.1:49153",
        "--experimental-api=false --etcd-cafile= list-machines --fields=machine --no-legend=true",
    ],
)
def test_flags_are_parsed_as_in_original_fleetctl(line):
    assert fleetctl(FakeFleet(), *line.split()) == (0, SHORT, "")


def test_flags_override_environment_variables():
    request = []
    environ = {"FLEETCTL_ENDPOINT": "http://one", "FLEETCTL_REQUEST_TIMEOUT": "7", "X": "y"}

    def connect(options, _warn):
        request.append((options.text("endpoint"), options.seconds("request-timeout")))
        return FakeFleet()

    for args in (["list-units"], ["list-units", "--endpoint", "http://two"]):
        assert run(*args, environ=environ, connect=connect).code == 0
    assert request == [("http://one", 7.0), ("http://two", 7.0)]


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("bogus", 'unknown subcommand: "bogus"'),
        ("list-un", 'unknown subcommand: "list-un"; did you mean list-unit-files or list-units?'),
        ("lst-units", 'unknown subcommand: "lst-units"; did you mean list-units?'),
        ("--bogus", "flag provided but not defined: -bogus"),
        ("start --block-attempts=many web", "invalid value for flag -block-attempts"),
        ("list-units --request-timeout=soon", "invalid value for flag -request-timeout"),
    ],
)
def test_usage_error_exits_2(line, output):
    result = fleetctl(FakeFleet(), *line.split())
    assert result == (2, "", f"kvraft-fleetctl: {output}\nRun 'kvraft-fleetctl help' for usage.\n")


@pytest.mark.parametrize(
    ("word", "name"),
    [("re", "restart"), ("s", None), ("star", "start"), ("list-units", "list-units"), ("w", None)],
)
def test_command_prefix_prefers_original_fleetctl_commands(word, name):
    matches = [command.name for command in COMMANDS if command.name.startswith(word)]
    if name is None:
        assert len(matches) > 1
    else:
        assert find_command(word).name == name


def test_help_lists_every_command_and_flag():
    fleet = FakeFleet()
    whole = fleetctl(fleet)
    assert whole == fleetctl(fleet, "help") == fleetctl(fleet, "--help") == fleetctl(fleet, "-h")
    for command in COMMANDS:
        assert f"\t{command.name}\t" in whole.out
        lines = fleetctl(fleet, "help", command.name)
        assert lines.out == fleetctl(fleet, command.name, "--help").out
        assert all(f"--{flag.names[0]}" in lines.out for flag in command.flags)


def test_command_flags_do_not_collide_with_global_flags():
    taken = {name for flag in (*GLOBAL_FLAGS, *LEGACY_FLAGS) for name in flag.names}
    for command in COMMANDS:
        own = [name for flag in command.flags for name in flag.names]
        assert len(set(own)) == len(own)
        assert not taken & set(own), command.name


# --- Tab-separated tables and JSON output ---------------------------------------------------------


def test_columns_end_at_tab_stops():
    rows = [("UNIT", "HASH", "X"), ("1234567", "12345678", "long last cell"), ("é", "", "")]
    assert format_table(rows) == ("UNIT\tHASH\t\tX\n1234567\t12345678\tlong last cell\né\t\t\t\n")
    assert format_table([("a",), ("b",)]) == "a\nb\n"
    assert format_table([]) == ""


def test_machines_are_shown_by_id_and_address():
    machines = {"a" * 32: Machine("a" * 32, "10.0.0.1"), "b" * 32: Machine("b" * 32)}
    assert machine_label("a" * 32, machines) == "aaaaaaaa.../10.0.0.1"
    assert machine_label("a" * 32, machines, full=True) == f"{'a' * 32}/10.0.0.1"
    assert machine_label("b" * 32, machines) == "bbbbbbbb..."
    assert machine_label("c" * 32, machines) == "cccccccc..."  # a lost machine that still has units
    assert machine_label("", machines) == "-"


def test_json_output_includes_full_ids_and_states():
    fleet = FakeFleet(Machine("a" * 32, "10.0.0.1", {"role": "web"}))
    fleet.run("web.service")
    (unit,) = json.loads(fleetctl(fleet, "list-units", "--output=json").out)
    assert (unit["unit"], unit["machine"], unit["ip"]) == ("web.service", "a" * 32, "10.0.0.1")
    assert (unit["active"], unit["sub"]) == ("active", "running")
    (file,) = json.loads(fleetctl(fleet, "list-unit-files", "--output=json").out)
    assert (file["state"], file["target"], file["hash"]) == ("launched", "a" * 32, unit["hash"])
    (machine,) = json.loads(fleetctl(fleet, "list-machines", "--output=json").out)
    assert machine == {"machine": "a" * 32, "ip": "10.0.0.1", "metadata": {"role": "web"}}
    assert fleetctl(FakeFleet(), "list-units", "--output=json").out == "[]\n"
    rejected = fleetctl(fleet, "list-units", "--output=yaml")
    assert rejected == (1, "", 'Unknown output "yaml": use table or json\n')


def test_unreachable_fleet_reports_error():
    fleet = FakeFleet()
    fleet.down = "nobody there"
    assert fleetctl(fleet, "list-units") == (
        1,
        "",
        "Error retrieving list of units from repository: nobody there\n",
    )
    assert fleetctl(fleet, "list-machines").err.startswith(
        "Error retrieving list of active machines from fleet API (nobody there)\nPossible issues:\n"
    )


# --- Completion in shells -------------------------------------------------------------------------


@pytest.mark.ci
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_script_has_valid_syntax(shell):
    result = fleetctl(FakeFleet(), "completion", shell)
    assert result.code == 0
    assert "drain" in result.out
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    script = result.out.encode()
    read = subprocess.run([shell, "-n"], input=script, capture_output=True, check=False)
    assert (read.returncode, read.stderr) == (0, b"")


def test_completion_rejects_unknown_shell():
    result = fleetctl(FakeFleet(), "completion", "csh")
    assert result == (2, "", "Specify one shell: bash, zsh, fish\n")


TERMINATED_RESTART = """
import os, signal, sys
from kvraft.layers.fleet.ctl import main
from tests.layers.fleet.ctl.fakes import FakeFleet

class Terminated(FakeFleet):
    def set_desired_state(self, name, desired):
        os.write(1, f"{desired} ".encode())
        if desired == "loaded":
            signal.raise_signal(int(sys.argv[1]))

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
fleet = Terminated()
fleet.run("a.service")
main._connect = lambda *_: fleet
main.main(["restart", "a"])
"""


@pytest.mark.ci
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_terminated_restart_does_not_leave_its_unit_stopped(number):
    command = [sys.executable, "-c", TERMINATED_RESTART, str(int(number))]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stdout) == (-number, "loaded launched ")
