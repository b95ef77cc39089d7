"""Commands that change the desired state of units: cases that the transcripts do not cover."""

from pathlib import Path

import pytest

from kvraft.layers.fleet.ctl import submission
from kvraft.layers.fleet.ctl.driver import DriverError
from kvraft.layers.fleet.model import DesiredState, Machine
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl

SLEEP = "[Service]\nExecStart=/bin/sleep 9\n"


@pytest.fixture
def fleet():
    return FakeFleet(Machine("a" * 32, "10.0.0.1"))


@pytest.fixture(autouse=True)
def _units(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("web.service").write_text(SLEEP)
    Path("web@.service").write_text(f"{SLEEP}[X-Fleet]\nConflicts=web@*\n")
    Path("bad.service").write_text("[Service]\nExecStart\n")


def test_nothing_is_submitted_if_one_argument_is_rejected(fleet):
    for last in ("bad", "nosuch", "web@", "no name"):
        assert fleetctl(fleet, "start", "web", last).code == 1
        assert not fleet.units


def test_existing_unit_is_replaced_only_with_replace_flag(fleet):
    fleetctl(fleet, "start", "web")
    before = fleet.units["web.service"].file
    Path("web.service").write_text(f"{SLEEP}Nice=1\n")
    kept = fleetctl(fleet, "start", "web")
    assert "Add --replace to override" in kept.err
    rejected = fleetctl(fleet, "submit", "--replace", "web")
    assert rejected.err == (
        "Warning: can not replace Unit(web.service) in state 'launched', "
        "use the appropriate command\n"
    )
    assert fleet.units["web.service"].file == before
    assert fleetctl(fleet, "start", "--replace", "web").code == 0
    assert fleet.units["web.service"].file.values("Service", "Nice") == ["1"]
    assert fleet.units["web.service"].desired is DesiredState.LAUNCHED
    Path("web.service").unlink()
    assert "on filesystem" in fleetctl(fleet, "start", "--replace", "web").err


def test_replacing_an_instance_names_the_error_in_its_template(fleet):
    Path("app@.service").write_text(SLEEP)
    fleetctl(fleet, "start", "app@1")
    before = fleet.units["app@1.service"].file
    Path("app@.service").write_text(SLEEP, encoding="utf-16")
    result = fleetctl(fleet, "start", "--replace", "app@1")
    assert fleet.units["app@1.service"].file == before
    assert (result.code, "from template: invalid UTF-8" in result.err) == (1, True)


def test_start_warns_if_machine_rejects_unit(fleet):
    fleet.final_states["web.service"] = ("bad-setting", "inactive", "dead")
    result = fleetctl(fleet, "start", "web")
    assert "web.service launched on aaaaaaaa" in result.out
    assert (
        result.err
        == "web.service cannot run on that machine: bad-setting; see `status web.service`\n"
    )


def test_start_explains_unschedulable_unit_and_times_out(fleet):
    why = "not eligible for any machine:\n  aaaaaaaa...: conflicts with web@1.service\n"
    result = fleetctl(fleet, "start", "--block-attempts=2", "web@1", "web@2", terminal=True)
    assert result.code == 1
    assert f"web@2.service: {why}" in result.err
    assert "timed out waiting for unit web@2.service to report state launched" in result.err
    piped = fleetctl(fleet, "start", "--block-attempts=5", "web@3")
    assert piped.err.startswith(f"web@3.service: {why}Error waiting"), "printed only once"

    # An unscheduled unit can still be stopped.
    assert fleetctl(fleet, "stop", "web@2") == (
        0,
        "Unit web@2.service inactive\n",
        "Successfully stopped units [web@2.service].\n",
    )


def test_start_warns_if_global_unit_matches_no_machine(fleet):
    Path("all.service").write_text(f"{SLEEP}[X-Fleet]\nGlobal=true\nMachineMetadata=role=db\n")
    result = fleetctl(fleet, "start", "all")
    assert (result.code, result.err) == (
        0,
        "all.service: not eligible for any machine:\n  aaaaaaaa...: lacks metadata role=db\n",
    )


def test_unknown_unit_fails_command_without_changing_other_units(fleet):
    fleet.run("web.service")
    for command in ("stop", "unload", "restart"):
        result = fleetctl(fleet, command, "web", "wbe")
        assert result == (1, "", "Unit wbe.service does not exist.\n")
    assert fleet.units["web.service"].desired is DesiredState.LAUNCHED


def test_a_global_unit_is_not_restarted(fleet):
    fleet.run("all.service", "Global=true\n")
    result = fleetctl(fleet, "restart", "all")
    assert result == (1, "", "Unable to restart global unit all.service.\n")


def test_an_interrupted_restart_leaves_no_unit_stopped(fleet, monkeypatch):
    fleet.run("web.service")

    def interrupted(_seconds):
        raise KeyboardInterrupt

    monkeypatch.setattr(fleet, "sleep", interrupted)
    with pytest.raises(KeyboardInterrupt):
        fleetctl(fleet, "restart", "web")
    assert fleet.units["web.service"].desired is DesiredState.LAUNCHED


def test_start_keeps_waiting_while_fleetd_restarts(fleet, monkeypatch):
    request = fleet.fleet

    def flaky_request(*parts, names=None):
        if 0 < fleet.now_s < 4:
            raise DriverError("connection refused")
        return request(*parts, names=names)

    monkeypatch.setattr(fleet, "fleet", flaky_request)
    assert fleetctl(fleet, "start", "web").code == 0
    assert fleet.now_s >= 4

    fleet.down = "connection refused"
    assert fleetctl(fleet, "stop", "web").err == "Error stopping units: connection refused\n"


# --- Reading unit files ---------------------------------------------------------------------------


CLEAN = "# why\n[Service]\nExecStart=/bin/sh -c \\\n  'sleep 9' \\\n  --\nNice=1\n"


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode(),
        CLEAN.encode("utf-8-sig"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", " \t\n").encode(),
        CLEAN.rstrip().encode(),
    ],
    ids=["clean", "byte order mark", "Windows", "trailing whitespace", "no final newline"],
)
def test_unit_hash_ignores_bom_line_endings_and_trailing_whitespace(data):
    assert submission.parse_content(data, "web.service").hash == parse(CLEAN).hash


@pytest.mark.parametrize(
    ("data", "reason", "place"),
    [
        (CLEAN.encode("utf-16"), "invalid UTF-8", "web.service:1"),
        (CLEAN.encode("utf-16-le"), "NUL bytes", "web.service"),
        (CLEAN.encode() + b"Description=caf\xe9\n", "invalid UTF-8", "web.service:7"),
        (b"[Service]\n\nExecStart\n", "unexpected newline", "web.service:3: ExecStart"),
        (b"[Service] x\n", "found garbage", "web.service:1: [Service] x"),
    ],
)
def test_bad_files_are_rejected_with_the_line(data, reason, place):
    with pytest.raises(submission.UnitSourceError, match=reason) as rejected:
        submission.parse_content(data, "web.service")
    assert rejected.value.place == place


def test_arguments_resolve_to_unit_files_and_bad_paths_are_rejected(tmp_path):
    assert submission.path_of("web") == "web.service"
    assert submission.path_of("./units/web@1.socket") == "./units/web@1.socket"
    assert submission.template_path("units/web@1.service") == "units/web@.service"
    assert submission.template_path("web@.service") == submission.template_path("web.service") == ""
    assert submission.read_unit_file(f"{tmp_path}/none.service") is None
    assert submission.read_unit_file(f"{tmp_path}/none/web.service") is None
    with pytest.raises(submission.UnitSourceError, match="is a directory"):
        submission.read_unit_file(str(tmp_path))
    big = tmp_path / "big.service"
    big.write_bytes(b"#" * (submission.MAX_BYTES + 1))
    with pytest.raises(submission.UnitSourceError, match="larger than"):
        submission.read_unit_file(str(big))
