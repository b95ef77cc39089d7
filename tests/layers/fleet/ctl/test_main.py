"""From words to commands: flags anywhere, variables, short names, help."""

import pytest

from kvraft.layers.fleet.ctl.main import find
from kvraft.layers.fleet.ctl.table import COMMANDS, GLOBAL_FLAGS, OLD_FLAGS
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
def test_flags_are_read_as_the_original_reads_them(line):
    assert fleetctl(FakeFleet(), *line.split()) == (0, SHORT, "")


def test_variables_count_unless_a_flag_is_given():
    asked = []
    environ = {"FLEETCTL_ENDPOINT": "http://one", "FLEETCTL_REQUEST_TIMEOUT": "7", "X": "y"}

    def connect(options, _warn):
        asked.append((options.text("endpoint"), options.seconds("request-timeout")))
        return FakeFleet()

    for words in (["list-units"], ["list-units", "--endpoint", "http://two"]):
        assert run(*words, environ=environ, connect=connect).code == 0
    assert asked == [("http://one", 7.0), ("http://two", 7.0)]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("bogus", 'unknown subcommand: "bogus"'),
        ("list-un", 'unknown subcommand: "list-un"; did you mean list-unit-files or list-units?'),
        ("lst-units", 'unknown subcommand: "lst-units"; did you mean list-units?'),
        ("--bogus", "flag provided but not defined: -bogus"),
        ("start --block-attempts=many web", "invalid value for flag -block-attempts"),
        ("list-units --request-timeout=soon", "invalid value for flag -request-timeout"),
    ],
)
def test_bad_usage_is_status_2(line, said):
    ran = fleetctl(FakeFleet(), *line.split())
    assert ran == (2, "", f"kvraft-fleetctl: {said}\nRun 'kvraft-fleetctl help' for usage.\n")


@pytest.mark.parametrize(
    ("word", "name"),
    [("re", "restart"), ("s", None), ("star", "start"), ("list-units", "list-units"), ("w", None)],
)
def test_short_names_mean_the_commands_of_the_original_first(word, name):
    fitting = [command.name for command in COMMANDS if command.name.startswith(word)]
    if name is None:
        assert len(fitting) > 1
    else:
        assert find(word).name == name


def test_help():
    fleet = FakeFleet()
    whole = fleetctl(fleet)
    assert whole == fleetctl(fleet, "help") == fleetctl(fleet, "--help") == fleetctl(fleet, "-h")
    for command in COMMANDS:
        assert f"\t{command.name}\t" in whole.out
        told = fleetctl(fleet, "help", command.name)
        assert told.out == fleetctl(fleet, command.name, "--help").out
        assert all(f"--{flag.names[0]}" in told.out for flag in command.flags)


def test_no_command_has_a_flag_of_the_program():
    taken = {name for flag in (*GLOBAL_FLAGS, *OLD_FLAGS) for name in flag.names}
    for command in COMMANDS:
        own = [name for flag in command.flags for name in flag.names]
        assert len(set(own)) == len(own)
        assert not taken & set(own), command.name
