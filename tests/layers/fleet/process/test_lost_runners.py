"""Runners that are killed: their units are found again, or started."""

import os
import signal

import pytest

from kvraft.layers.fleet.agent import Agent
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.process.processes import kill_marked
from tests.layers.fleet.fleets import a_fleet, a_unit, bring_up
from tests.layers.fleet.process.units import (
    at_rest,
    backend_in,
    is_alive,
    logged,
    service,
    unit_in,
    wait_for_line,
    wait_for_state,
)

pytestmark = pytest.mark.asyncio

NAME = "a.service"
LOOP = "ExecStart=/bin/sh -c 'echo begun; while :; do read -r line <@D/in && echo $$line; done'"
SLEEP = "ExecStart=/bin/sleep 1000"


async def start(backend, *lines, unit=""):
    """Run it, and have the backend see that."""
    await backend.load(NAME, service(*lines, unit=unit))
    await backend.start(NAME)
    await wait_for_state(backend, NAME, "running", "exited")


def kill_runner(directory):
    """Kill the runner alone; the main process of its unit."""
    status = unit_in(directory, NAME).status()
    os.kill(status.runner, signal.SIGKILL)
    while unit_in(directory, NAME).has_runner():
        os.sched_yield()
    return status.main.pid if status.main is not None else 0


def kill_all(directory):
    """Kill the runner and all processes of its unit."""
    kill_runner(directory)
    assert kill_marked(unit_in(directory, NAME).path)


async def test_a_unit_is_found_again_with_its_output_and_ends_in_order(backend, tmp_path):
    os.mkfifo(tmp_path / "in")
    await start(backend, LOOP.replace("@D", str(tmp_path)), "ExecStop=/bin/echo stopping")
    await wait_for_line(backend, NAME, "begun")
    main = kill_runner(tmp_path)
    (tmp_path / "in").write_text("while nobody looked\n")
    assert await wait_for_state(backend, NAME, "running", "failed") == "running"
    (tmp_path / "in").write_text("later\n")
    await wait_for_line(backend, NAME, "later")
    assert unit_in(tmp_path, NAME).status().main.pid == main
    assert is_alive(main)
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "dead"
    assert not is_alive(main)
    told = await logged(backend, NAME)
    assert [line for line in told if line in ("begun", "while nobody looked", "stopping")] == [
        "begun",
        "while nobody looked",
        "stopping",
    ]


@pytest.mark.parametrize("restarted", [False, True])
async def test_an_unseen_end_is_a_failure(backend, tmp_path, restarted):
    await start(backend, SLEEP, f"Restart={'on-failure' if restarted else 'no'}")
    main = kill_runner(tmp_path)
    await wait_for_state(backend, NAME, "running")
    os.kill(main, signal.SIGTERM)
    if restarted:
        await wait_for_line(
            backend, NAME, f"{NAME}: Scheduled restart job, restart counter is at 1."
        )
        await wait_for_state(backend, NAME, "running")
    else:
        assert await at_rest(unit_in(tmp_path, NAME)) == "failed"
        assert f"{NAME}: Failed with result 'lost'." in await logged(backend, NAME)


async def test_a_unit_that_ended_with_its_runner_starts_again_but_not_for_ever(backend, tmp_path):
    await start(backend, SLEEP, "StartLimitBurst=2", "StartLimitInterval=1h")
    kill_all(tmp_path)
    assert await wait_for_state(backend, NAME, "running", "failed") == "running"
    kill_all(tmp_path)
    assert await wait_for_state(backend, NAME, "running", "failed") == "failed"
    assert f"{NAME}: Start request repeated too quickly." in await logged(backend, NAME)


async def test_a_unit_that_ended_with_fleetd_has_to_be_loaded_again(tmp_path):
    """Another machine may have it by now."""
    async with backend_in(tmp_path) as first:
        await start(first, SLEEP)
        kill_all(tmp_path)
        async with backend_in(tmp_path) as second:
            assert await second.units() == {}
            with pytest.raises(BackendError, match="not found"):
                await second.start(NAME)
            await start(second, SLEEP)
            assert list(await second.units()) == [NAME]
            assert (await logged(second, NAME)).count(f"Started {NAME}.") == 2
            kill_all(tmp_path)
        async with backend_in(tmp_path) as third:
            assert await third.units() == {}
            assert await third.units() == {}
            assert list((tmp_path / "units").iterdir()) == [], "nothing is left of it"


async def test_a_unit_that_was_being_stopped_stays_so(backend, tmp_path):
    await start(backend, SLEEP, "ExecStop=/bin/sleep 1000")
    await backend.stop(NAME)
    await wait_for_state(backend, NAME, "stop")
    main = kill_runner(tmp_path)
    assert await wait_for_state(backend, NAME, "dead", "running") == "dead"
    assert not is_alive(main)


async def test_nothing_stays_of_a_unit_that_was_forgotten(backend, tmp_path):
    """Though its runner was killed before it could end it."""
    await start(backend, SLEEP)
    main = kill_runner(tmp_path)
    unit_in(tmp_path, NAME).forget()
    assert await backend.units() == {}
    await at_rest(unit_in(tmp_path, NAME))
    assert not is_alive(main)
    assert list((tmp_path / "units").iterdir()) == []


async def test_a_unit_that_is_active_without_a_process_is_found_again(backend, tmp_path):
    await start(backend, "Type=oneshot", "RemainAfterExit=yes", "ExecStart=/bin/true")
    kill_runner(tmp_path)
    assert await wait_for_state(backend, NAME, "exited", "failed") == "exited"
    assert unit_in(tmp_path, NAME).has_runner()


async def test_a_job_goes_on_with_its_next_command(backend, tmp_path):
    go_on = tmp_path / "go on"
    os.mkfifo(go_on)
    commands = ("Type=oneshot", f"ExecStart=-/bin/sh '{go_on}'", "ExecStart=/bin/echo second")
    await backend.load(NAME, service(*commands))
    await backend.start(NAME)
    kill_runner(tmp_path)
    await wait_for_state(backend, NAME, "start")
    go_on.write_text("true")
    await at_rest(unit_in(tmp_path, NAME))
    assert (await logged(backend, NAME)).count("second") == 1


async def test_after_all_processes_of_a_machine_died_its_units_start_again(tmp_path):
    """Not one that another machine has taken over meanwhile; and a refused one harms no other."""
    texts = {
        "a.service": SLEEP,
        "moved.service": SLEEP,
        "refused.service": f"DynamicUser=1\n{SLEEP}",
    }

    def fleet(**targets):
        units = (
            a_unit(name, service(text), target=targets.get(name[:-8], "m1"))
            for name, text in texts.items()
        )
        return bring_up(a_fleet(Machine("m1"), Machine("m2"), *units), texts)

    async with backend_in(tmp_path) as first:
        agent = Agent("m1", first)
        await agent.reconcile(fleet())
        assert "create a user" in agent.failures["refused.service"]
        mains = [unit_in(tmp_path, name).status().main for name in ("a.service", "moved.service")]
        for name in ("a.service", "moved.service"):
            os.kill(unit_in(tmp_path, name).status().runner, signal.SIGKILL)
            assert kill_marked(unit_in(tmp_path, name).path)
        async with backend_in(tmp_path) as second:
            await Agent("m1", second).reconcile(fleet(moved="m2"))
            assert await wait_for_state(second, "a.service", "running")
            assert unit_in(tmp_path, "a.service").status().main not in mains
            assert not unit_in(tmp_path, "moved.service").is_loaded()
            assert not unit_in(tmp_path, "moved.service").has_runner()
