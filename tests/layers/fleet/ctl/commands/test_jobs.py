"""wait, roll, run and tail on a fleet in memory."""

from dataclasses import replace

import pytest

from kvraft.layers.fleet.ctl.driver import DriverError, UnitStatus
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl
from tests.layers.fleet.fleets import NOTHING


@pytest.fixture
def fleet():
    return FakeFleet(Machine("aaaaaaaa11", "10.0.0.1"), Machine("bbbbbbbb22", "10.0.0.2"))


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_wait_succeeds_in_requested_state_or_times_out(fleet):
    fleet.run("a.service")
    fleet.final_states["b.service"] = ("loaded", "activating", "start-pre")
    fleet.run("b.service")
    assert fleetctl(fleet, "wait", "a") == (0, "", "")
    assert fleetctl(fleet, "wait", "a", "b", "--timeout=5s") == (
        *(1, ""),
        "b.service is not active after 5 s: on bbbbbbbb.../10.0.0.2, activating (start-pre)\n",
    )
    assert fleetctl(fleet, "wait", "--for=start-pre", "b").code == 2
    seen = fleetctl(fleet, "wait", "b", "--timeout=1s", terminal=True).err
    assert seen.startswith("\r\x1b[K\r\x1b[Kb.service is activating start-pre"), "one line, redrawn"
    assert "\\x" not in seen
    fleet.set_desired_state("a.service", DesiredState.INACTIVE)
    assert fleetctl(fleet, "wait", "--for", "inactive", "a").code == 0


def test_tail_prints_stored_log_lines(fleet):
    fleet.tails["a.service"] = "one\ntwo\n"
    assert fleetctl(fleet, "tail", "a") == (0, "one\ntwo\n", "")
    result = fleetctl(fleet, "tail", "b")
    assert (result.code, result.out) == (1, "")
    assert result.err.startswith("No log lines are stored for b.service: ")


def test_roll_replaces_units_one_by_one_and_stops_on_failure(fleet, files):
    names = [f"web@{number}.service" for number in (1, 2, 3)]
    for name in names:
        fleet.run(name)
    before = fleet.units[names[2]].file
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    fleet.final_states[names[1]] = ("loaded", "failed", "failed")
    result = fleetctl(fleet, "roll", "--wait=5s", *names)
    assert result == (
        1,
        "web@1.service is active with the new content\n",
        "web@2.service is not active after 5 s: on bbbbbbbb.../10.0.0.2, failed (failed)\n",
    )
    assert fleet.units[names[2]].file == before

    del fleet.final_states[names[1]]
    fleet.set_desired_state(names[1], DesiredState.LOADED)
    fleet.sleep(2)
    fleet.set_desired_state(names[1], DesiredState.LAUNCHED)
    assert fleetctl(fleet, "roll", *names).out.splitlines() == [
        "Found same Unit(web@1.service) in Registry, nothing to do",
        "Found same Unit(web@2.service) in Registry, nothing to do",
        "web@3.service is active with the new content",
    ]


def test_roll_stops_if_new_version_fails_soon_after_start(fleet, files, monkeypatch):
    names = ("web@1.service", "web@2.service")
    for name in names:
        fleet.run(name)
    before = fleet.units[names[1]].file
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    sleep = fleet.sleep

    def sleep_and_die(seconds):
        sleep(seconds)
        if fleet.states[names[0], "aaaaaaaa11"].hash != before.hash:
            fleet.final_states[names[0]] = ("loaded", "failed", "failed")

    monkeypatch.setattr(fleet, "sleep", sleep_and_die)
    assert fleetctl(fleet, "roll", *names) == (
        *(1, ""),
        "web@1.service is no longer active: on aaaaaaaa.../10.0.0.1, failed (failed)\n",
    )
    assert fleet.units[names[1]].file == before


def test_roll_detects_restart_loop(fleet, files, monkeypatch):
    """Machines report once per second, so the unit appears to be active all the time."""
    fleet.run("web.service")
    (files / "web.service").write_text("[Service]\nExecStart=/bin/new\nRestart=always\n")

    def status(name):
        return UnitStatus(f"Main PID: {int(fleet.now_s)} (new)\n", 0, fleet.units[name].target)

    monkeypatch.setattr(fleet, "local_status", status)
    assert fleetctl(fleet, "roll", "web.service") == (
        *(1, ""),
        "web.service exited and was restarted within 5 s\n",
    )


@pytest.mark.ci
@pytest.mark.parametrize(
    ("end", "main", "code"),
    [
        ("inactive", "", 0),
        ("failed", "", 1),
        ("failed", "Main PID: 7 (code=exited, status=3/NOTIMPLEMENTED)", 3),
        ("failed", "Main PID: 7 (code=killed, signal=TERM)", 143),
        ("inactive", "Main PID: 7 (code=exited, status=0/SUCCESS)", 0),
    ],
)
def test_run_prints_job_output_and_returns_its_exit_status(fleet, files, end, main, code):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    fleet.final_states["job.service"] = ("loaded", end, "dead")
    fleet.statuses["job.service"] = main, 3
    result = fleetctl(fleet, "run", "--rm", "job", "--lines=4")
    assert result == (code, "job.service 4 cat\n", "")
    assert not fleet.units


@pytest.mark.ci
@pytest.mark.parametrize(
    ("values", "status", "code"),
    [
        (["23 24"], 24, 0),
        (["24", "SIGHUP"], 24, 0),
        (["TEMPFAIL"], 75, 0),
        (["24"], 2, 2),
        (["24", ""], 24, 24),
        (["143"], 143, 143),
    ],
)
def test_run_accepts_listed_statuses_unless_terminated(fleet, files, values, status, code):
    options = "".join(f"SuccessExitStatus={value}\n" for value in values)
    (files / "job.service").write_text(f"[Service]\nExecStart=/bin/job\n{options}")
    fleet.final_states["job.service"] = ("loaded", "inactive", "dead")
    fleet.statuses["job.service"] = f"Main PID: 7 (code=exited, status={status})", 3
    assert fleetctl(fleet, "run", "job").code == code


@pytest.mark.ci
@pytest.mark.parametrize(
    "status",
    [
        "Active: failed (Result: exit-code)\n Main PID: 7 (code=exited, status=0/SUCCESS)",
        "Active: failed (Result: exit-code)\n Main PID: 7 (code=exited, status=3)",
        "Active: (Result: timeout)\n Process: 8 ExecStop=/x\n Main PID: 7 (code=exited, status=0)",
    ],
)
def test_run_fails_if_the_unit_fails_although_its_main_process_succeeds(fleet, files, status):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\nSuccessExitStatus=3\n")
    fleet.final_states["job.service"] = ("loaded", "failed", "failed")
    fleet.statuses["job.service"] = status, 3
    result = fleetctl(fleet, "run", "job")
    assert (result.code, "job.service has failed: " in result.err) == (1, True)


def test_run_rejects_global_unit(fleet, files):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n[X-Fleet]\nGlobal=yes\n")
    result = fleetctl(fleet, "run", "job.service")
    assert result == (
        1,
        "",
        "job.service would run on every machine; remove Global= to run it as a job\n",
    )
    assert not fleet.units


def test_run_explains_why_job_cannot_be_scheduled(fleet, files):
    (files / "job.service").write_text(
        "[Service]\nExecStart=/bin/job\n[X-Fleet]\nMachineMetadata=role=db\n"
    )
    result = fleetctl(fleet, "run", "job.service", "--timeout=10s")
    why = "job.service: not eligible for any machine:\n  aaaaaaaa..., bbbbbbbb...: "
    assert result.err.startswith(why), "reported before the timeout"


def test_run_times_out_and_leaves_job_launched(fleet, files):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    result = fleetctl(fleet, "run", "job.service", "--timeout=10s")
    assert result == (
        1,
        "",
        "job.service is not finished after 10 s: on aaaaaaaa.../10.0.0.1, active (running)\n",
    )
    assert fleet.units["job.service"].once
    result = fleetctl(fleet, "run", "job.service")
    assert (
        result.err == "job.service is already launched; first run: fleetctl destroy job.service\n"
    )


@pytest.mark.ci
def test_repeated_roll_does_not_pass_a_failed_unit_until_it_is_stopped(fleet, files):
    names = ("web@1.service", "web@2.service")
    for name in names:
        fleet.run(name)
    before = fleet.units[names[1]].file
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    fleet.final_states[names[0]] = ("loaded", "failed", "failed")
    assert [fleetctl(fleet, "roll", "--wait=5s", *names).code for _ in range(3)] == [1, 1, 1]
    assert fleet.units[names[1]].file == before
    fleetctl(fleet, "stop", names[0])
    result = fleetctl(fleet, "roll", *names)
    assert (result.code, result.err) == (0, f"{names[0]} has the new content, and stays loaded\n")
    assert fleet.units[names[1]].file != before


@pytest.mark.ci
@pytest.mark.parametrize("end", [("inactive", "dead"), ("failed", "failed"), ("active", "exited")])
def test_start_and_roll_leave_a_finished_job_alone(fleet, files, end):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    fleet.final_states["job.service"] = ("loaded", *end)
    fleet.statuses["job.service"] = "", 3
    fleetctl(fleet, "run", "job")
    job = fleet.units["job.service"]
    assert (job.desired, job.once) == (DesiredState.LAUNCHED, 1)
    for command in ("submit", "start", "roll"):
        assert fleetctl(fleet, command, "job.service").code == 0
        assert fleet.units["job.service"] == job


@pytest.mark.ci
def test_run_neither_ends_nor_stops_a_job_that_waits_for_another_unit(files):
    fleet = FakeFleet(Machine("aaaaaaaa11", "10.0.0.1"))
    fleet.final_states["db.service"] = ("loaded", "activating", "start")
    fleet.final_states["job.service"] = ("loaded", "inactive", "dead")
    fleet.statuses["job.service"] = "", 3
    fleet.run("db.service")
    (files / "job.service").write_text("[Unit]\nAfter=db.service\n[Service]\nExecStart=/bin/job\n")
    assert "is not finished after 9 s" in fleetctl(fleet, "run", "--rm", "--timeout=9s", "job").err
    fleet.destroy("db.service")
    fleetctl(fleet, "run", "job")
    assert fleet.units["job.service"].desired is DesiredState.LAUNCHED


@pytest.mark.ci
def test_run_does_not_report_the_outcome_of_a_destroyed_run(fleet, files):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    fleet.statuses["job.service"] = "", 3
    fleet.final_states["job.service"] = ("loaded", "failed", "failed")
    assert fleetctl(fleet, "run", "--rm", "job").code == 1
    fleet.final_states["job.service"] = ("loaded", "inactive", "dead")
    assert fleetctl(fleet, "run", "--rm", "job").code == 0


def test_run_warns_if_the_daemon_cannot_prevent_a_rerun(fleet, files):
    def reject(_name):
        raise DriverError("Error 404")

    fleet.launch_once = reject
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    result = fleetctl(fleet, "run", "--timeout=1s", "job")
    assert "job.service runs again if it moves to another machine (Error 404)" in result.err


@pytest.mark.ci
@pytest.mark.parametrize(
    ("option", "status", "code"),
    [
        ("", "Active: inactive (dead) (Result: dependency)", 1),
        ("", "Active: inactive (dead)\n\nJan 01 host job[7]: Active: (Result: timeout)", 0),
        ("", "Active: inactive (dead)\n\njob[7]: a\n  Main PID: 9 (code=exited, status=3)", 0),
        ("", "Process: 7 ExecStart=/bin/grep Main PID: 9 (code=exited, status=3)", 0),
        ("", "Active: failed (Result: timeout)\n Main PID: 7 (code=killed, signal=TERM)", 143),
        ("", "Active: inactive (dead)\n Main PID: 7 (code=killed, status=15/TERM)", 1),
        ("RuntimeMaxSec=1", "Active: failed (Result: timeout)\n Process: 8 ExecStop=/bin/x", 1),
    ],
)
def test_run_reads_the_result_from_the_status(fleet, files, option, status, code):
    (files / "job.service").write_text(f"[Service]\nExecStart=/bin/job\n{option}\n")
    fleet.final_states["job.service"] = ("loaded", "inactive", "dead")
    fleet.statuses["job.service"] = status, 3
    assert fleetctl(fleet, "run", "job").code == code


@pytest.mark.ci
@pytest.mark.parametrize(("option", "code"), [("Requires", 1), ("Wants", 0)])
def test_run_fails_if_its_job_stops_with_a_required_unit(fleet, files, option, code):
    fleet.run("db.service")
    (files / "job.service").write_text(f"[Unit]\n{option}=db.service\n")
    fleet.statuses["job.service"] = "", 3
    fleet.later(3, lambda: fleet.set_desired_state("db.service", DesiredState.LOADED))
    fleet.later(
        4, lambda: fleet.final_states.update({"job.service": ("loaded", "inactive", "dead")})
    )
    assert fleetctl(fleet, "run", "job").code == code


@pytest.mark.ci
@pytest.mark.parametrize(
    ("once", "target", "code"), [(1, "bbbbbbbb22", 0), (1, "aaaaaaaa11", 1), (0, "bbbbbbbb22", 1)]
)
def test_run_tells_the_move_of_an_earlier_job_from_a_stop(fleet, files, once, target, code):
    prep = "prep.service"
    fleet.run(prep)
    fleet.units[prep] = replace(fleet.units[prep], once=once)
    (files / "job.service").write_text(f"[Unit]\nRequires={prep}\n[X-Fleet]\nMachineOf={prep}\n")
    fleet.statuses["job.service"] = "", 3
    loaded = replace(fleet.units[prep], desired=DesiredState.LOADED, once=0, target=target)
    fleet.later(3, lambda: fleet.units.update({prep: loaded}))
    fleet.later(
        8, lambda: fleet.final_states.update({"job.service": ("loaded", "inactive", "dead")})
    )
    assert fleetctl(fleet, "run", "job").code == code


@pytest.mark.ci
@pytest.mark.parametrize("is_submitted", [False, True])
@pytest.mark.parametrize(("mode", "code"), [("inactive-or-failed", 1), ("inactive", 0)])
def test_run_rejects_a_job_whose_failure_systemd_discards(fleet, files, mode, code, is_submitted):
    (files / "job.service").write_text(f"[Unit]\nCollectMode={mode}\n")
    fleet.final_states["job.service"] = ("loaded", "inactive", "dead")
    fleet.statuses["job.service"] = "", 3
    if is_submitted:
        fleetctl(fleet, "submit", "job")
        (files / "job.service").unlink()
    result = fleetctl(fleet, "run", "job")
    assert (result.code, "remove CollectMode=" in result.err) == (code, bool(code))
    assert any(unit.desired is DesiredState.LAUNCHED for unit in fleet.units.values()) != code


@pytest.mark.ci
def test_run_says_once_that_it_waits_for_a_retry(files):
    fleet = FakeFleet(Machine("aaaaaaaa11", "10.0.0.1"))
    fleet.final_states["db.service"] = ("loaded", "activating", "auto-restart")
    fleet.final_states["job.service"] = ("loaded", "inactive", "dead")
    fleet.run("db.service")
    (files / "job.service").write_text("[Unit]\nRequires=db.service\nAfter=db.service\n")
    warning, _ = fleetctl(fleet, "run", "--timeout=9s", "job").err.splitlines()
    assert warning.startswith("waiting for db.service, which has exited and will restart")


@pytest.mark.ci
def test_run_says_once_that_its_job_was_stopped(fleet, files):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    fleet.later(3, lambda: fleet.set_desired_state("job.service", DesiredState.LOADED))
    warning, failure = fleetctl(fleet, "run", "--timeout=9s", "job").err.splitlines()
    assert warning.startswith("another client has stopped job.service; waiting")
    assert "not finished" in failure


@pytest.mark.ci
def test_run_names_the_required_units_of_a_job_that_does_not_start(fleet, files, monkeypatch):
    (files / "job.service").write_text("[Unit]\nRequires=db.service\n")
    monkeypatch.setattr(Fleet, "current_state", lambda *_: DesiredState.LOADED)
    warning, _ = fleetctl(fleet, "run", "--timeout=9s", "job").err.splitlines()
    assert warning.endswith("aaaaaaaa has the units that it requires: db.service")


@pytest.mark.ci
@pytest.mark.parametrize("after_s", [0.1, 4, 9])
def test_roll_fails_if_another_client_replaces_one_of_its_units(fleet, files, after_s):
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    fleet.later(after_s, lambda: fleet.create("web@1.service", NOTHING, DesiredState.LAUNCHED))
    result = fleetctl(fleet, "roll", "web@1", "web@2")
    assert result.code == 1
    assert result.err.startswith("another client has replaced web@1.service")


@pytest.mark.ci
def test_roll_warns_of_a_global_unit(fleet, files):
    fleet.run("log.service", "Global=true\n")
    (files / "log.service").write_text("[Service]\nExecStart=/bin/new\n[X-Fleet]\nGlobal=true\n")
    result = fleetctl(fleet, "roll", "log")
    assert (result.code, "on all machines at once" in result.err) == (0, True)


@pytest.mark.ci
def test_only_roll_prefers_the_local_template(fleet, files):
    fleet.create("web@.service", NOTHING, DesiredState.INACTIVE)
    assert fleetctl(fleet, "roll", "web@1").err == ""
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    (files / "web@5.service").write_text("[Service]\nExecStart=/bin/own\n")
    fleetctl(fleet, "start", "--replace", "web@2")
    assert fleetctl(fleet, "roll", "web@3", "web@4", "web@5").err.count("\n") == 1
    programs = [unit.file.text.split("/")[-1].strip() for unit in fleet.units.values()]
    assert programs == ["true", "true", "true", "new", "new", "own"]
