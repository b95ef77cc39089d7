"""Units that need others on the same machine."""

import os

import pytest

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.dependencies import Dependencies
from kvraft.layers.fleet.process.lifecycle import State
from kvraft.layers.fleet.process.plan import Relations
from kvraft.layers.fleet.process.unit_directory import STATUS, Status, start_id
from tests.layers.fleet.process.units import (
    at_rest,
    backend_in,
    logged,
    service,
    unit_in,
    wait_for_state,
)

SLEEP = "ExecStart=/bin/sleep 1000"
LEADER, FOLLOWER = "web@1.service", "announce@1.service"


@pytest.mark.asyncio
async def test_a_bound_unit_starts_after_the_other_and_ends_with_it(backend, tmp_path):
    go_on = tmp_path / "pulled"
    os.mkfifo(go_on)
    bound = "BindsTo=web@%i.service\nAfter=web@%i.service docker.service\nRequires=docker.service"
    await backend.load(LEADER, service(f"ExecStartPre=/bin/sh {go_on}", SLEEP))
    await backend.load(FOLLOWER, service(SLEEP, unit=bound))
    await backend.start(FOLLOWER)
    states = await backend.states([LEADER, FOLLOWER])
    assert [state.sub for state in states.values()] == ["start-pre", "dead"]
    go_on.write_text("true")
    await wait_for_state(backend, FOLLOWER, "running")
    assert (await backend.states([LEADER]))[LEADER].sub == "running"

    os.kill(unit_in(tmp_path, LEADER).status().main.pid, 9)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"
    told = await logged(backend, FOLLOWER)
    assert f"{FOLLOWER}: Bound to unit {LEADER}, but unit isn't active." in told


@pytest.mark.asyncio
async def test_a_unit_that_requires_another_ends_when_that_is_stopped(backend, tmp_path):
    await backend.load(LEADER, service(SLEEP))
    await backend.load(FOLLOWER, service(SLEEP, unit=f"Requires={LEADER}"))
    await backend.start(FOLLOWER)
    await wait_for_state(backend, FOLLOWER, "running")
    await backend.stop(LEADER)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"


@pytest.mark.asyncio
async def test_without_the_other_there_is_no_start(backend, tmp_path):
    await backend.load(FOLLOWER, service(SLEEP, unit=f"BindsTo={LEADER}\nAfter={LEADER}"))
    with pytest.raises(BackendError, match=f"Unit {LEADER} not found"):
        await backend.start(FOLLOWER)
    await backend.load(LEADER, service("ExecStartPre=/bin/false", SLEEP))
    await backend.start(FOLLOWER)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"
    assert f"Dependency failed for {FOLLOWER}." in await logged(backend, FOLLOWER)


@pytest.mark.asyncio
async def test_a_unit_whose_runner_is_about_to_end_has_failed(backend, tmp_path):
    await backend.load(LEADER, service(SLEEP))
    await backend.load(FOLLOWER, service(SLEEP, unit=f"BindsTo={LEADER}\nAfter={LEADER}"))
    leader = unit_in(tmp_path, LEADER)
    leader.write(STATUS, Status(State.FAILED, boot_id=start_id()).to_json())
    runner = leader.listen()
    await backend.start(FOLLOWER)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"
    assert f"Dependency failed for {FOLLOWER}." in await logged(backend, FOLLOWER)
    os.close(runner)


@pytest.mark.asyncio
async def test_two_units_that_come_after_each_other_start(backend):
    await backend.load(LEADER, service(SLEEP, unit=f"After={FOLLOWER}\nWants={FOLLOWER}"))
    await backend.load(FOLLOWER, service(SLEEP, unit=f"After={LEADER}"))
    await backend.start(LEADER)
    await wait_for_state(backend, LEADER, "running")
    await wait_for_state(backend, FOLLOWER, "running")


@pytest.mark.asyncio
async def test_other_services_have_to_be_named(tmp_path):
    async with backend_in(tmp_path, present=["etcd*.service"]) as backend:
        await backend.load("a.service", service(SLEEP, unit="Requires=docker.service"))
        with pytest.raises(BackendError, match="Unit docker.service not found"):
            await backend.start("a.service")
        await backend.load("a.service", service(SLEEP, unit="Requires=etcd2.service"))
        await backend.start("a.service")
        await wait_for_state(backend, "a.service", "running")


def test_dependencies_are_seen_from_both_sides():
    found = Dependencies(
        {
            "app": Relations(requires=("db",), after=("db",), wants=("log",)),
            "db": Relations(before=("log",), conflicts=("old",)),
            "part": Relations(part_of=("app",), after=("app",), required_by=("db",)),
            "a": Relations(requires=("b",), after=("b",)),
            "b": Relations(requires=("a",), after=("a",)),
        }
    )
    assert found.started_with("app", lambda name: name != "log") == ["db", "app", "part"]
    assert list(found.conflicting["old"]) == ["db"]
    assert list(found.earlier["log"]) == ["db"]
    assert found.stopped_with("db") == {"db": ("app",), "app": ("part",), "part": ()}
    assert found.stopped_with("a") == {"a": (), "b": ()}, "in a circle nobody waits"
    assert found.waits_for("a", "b", ["a", "b"])
    assert not found.waits_for("a", "b", ["a"])
