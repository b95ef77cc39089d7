"""wait, roll, run and tail on a fleet in memory."""

import pytest

from kvraft.layers.fleet.ctl.driver import UnitStatus
from kvraft.layers.fleet.model import DesiredState, Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl


@pytest.fixture
def fleet():
    return FakeFleet(Machine("aaaaaaaa11", "10.0.0.1"), Machine("bbbbbbbb22", "10.0.0.2"))


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_wait(fleet):
    fleet.run("a.service")
    fleet.ends["b.service"] = ("loaded", "activating", "start-pre")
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


def test_tail(fleet):
    fleet.tails["a.service"] = "one\ntwo\n"
    assert fleetctl(fleet, "tail", "a") == (0, "one\ntwo\n", "")
    ran = fleetctl(fleet, "tail", "b")
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.startswith("No log lines are stored for b.service: ")


def test_units_are_replaced_one_by_one(fleet, files):
    names = [f"web@{number}.service" for number in (1, 2, 3)]
    for name in names:
        fleet.run(name)
    before = fleet.units[names[2]].file
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    fleet.ends[names[1]] = ("loaded", "failed", "failed")
    ran = fleetctl(fleet, "roll", "--wait=5s", *names)
    assert ran == (
        1,
        "web@1.service is active with the new content\n",
        "web@2.service is not active after 5 s: on bbbbbbbb.../10.0.0.2, failed (failed)\n",
    )
    assert fleet.units[names[2]].file == before

    del fleet.ends[names[1]]
    fleet.set_desired_state(names[1], DesiredState.LOADED)
    fleet.sleep(2)
    fleet.set_desired_state(names[1], DesiredState.LAUNCHED)
    assert fleetctl(fleet, "roll", *names).out.splitlines() == [
        "Found same Unit(web@1.service) in Registry, nothing to do",
        "Found same Unit(web@2.service) in Registry, nothing to do",
        "web@3.service is active with the new content",
    ]


def test_a_version_that_dies_soon_replaces_one_unit_only(fleet, files, monkeypatch):
    names = ("web@1.service", "web@2.service")
    for name in names:
        fleet.run(name)
    before = fleet.units[names[1]].file
    (files / "web@.service").write_text("[Service]\nExecStart=/bin/new\n")
    sleep = fleet.sleep

    def sleep_and_die(seconds):
        sleep(seconds)
        if fleet.states[names[0], "aaaaaaaa11"].hash != before.hash:
            fleet.ends[names[0]] = ("loaded", "failed", "failed")

    monkeypatch.setattr(fleet, "sleep", sleep_and_die)
    assert fleetctl(fleet, "roll", *names) == (
        *(1, ""),
        "web@1.service is no longer active: on aaaaaaaa.../10.0.0.1, failed (failed)\n",
    )
    assert fleet.units[names[1]].file == before


def test_a_version_that_is_started_again_and_again(fleet, files, monkeypatch):
    """Machines tell of their units each second, so that it seems to be active all the time."""
    fleet.run("web.service")
    (files / "web.service").write_text("[Service]\nExecStart=/bin/new\nRestart=always\n")

    def status(_name):
        return UnitStatus(f"Main PID: {int(fleet.now_s)} (new)\n", 0)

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
def test_a_job(fleet, files, end, main, code):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    fleet.ends["job.service"] = ("loaded", end, "dead")
    fleet.statuses["job.service"] = UnitStatus(main, 3)
    ran = fleetctl(fleet, "run", "--rm", "job", "--lines=4")
    assert ran == (code, "job.service 4 cat\n", "")
    assert not fleet.units


def test_a_job_for_all_machines(fleet, files):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n[X-Fleet]\nGlobal=yes\n")
    ran = fleetctl(fleet, "run", "job.service")
    assert ran == (
        1,
        "",
        "job.service would run on every machine; remove Global= to run it as a job\n",
    )
    assert not fleet.units


def test_a_job_that_no_machine_can_have(fleet, files):
    (files / "job.service").write_text(
        "[Service]\nExecStart=/bin/job\n[X-Fleet]\nMachineMetadata=role=db\n"
    )
    ran = fleetctl(fleet, "run", "job.service", "--timeout=10s")
    why = "job.service: not eligible for any machine:\n  aaaaaaaa..., bbbbbbbb...: "
    assert ran.err.startswith(why), "before the time is over"


def test_a_job_that_does_not_end(fleet, files):
    (files / "job.service").write_text("[Service]\nExecStart=/bin/job\n")
    ran = fleetctl(fleet, "run", "job.service", "--timeout=10s")
    assert ran == (
        1,
        "",
        "job.service is not finished after 10 s: on aaaaaaaa.../10.0.0.1, active (running)\n",
    )
    ran = fleetctl(fleet, "run", "job.service")
    assert ran.err == "job.service is already launched; first run: fleetctl destroy job.service\n"
