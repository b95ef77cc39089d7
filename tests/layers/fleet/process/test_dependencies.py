"""Dependencies between units on the same machine."""

import os

import pytest

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.dependencies import Dependencies
from kvraft.layers.fleet.process.lifecycle import State
from kvraft.layers.fleet.process.plan import Relations
from kvraft.layers.fleet.process.processes import descendants
from kvraft.layers.fleet.process.unit_directory import START, STATUS, Status, start_id
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.fleets import write_script
from tests.layers.fleet.process.units import (
    at_rest,
    backend_in,
    logged,
    service,
    start,
    unit_in,
    wait_for_line,
    wait_for_state,
)

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]

SLEEP = "ExecStart=/bin/sleep 1000"
LEADER, FOLLOWER = "web@1.service", "announce@1.service"


async def test_binds_to_unit_starts_after_and_stops_with_its_dependency(backend, tmp_path):
    gate = tmp_path / "pulled"
    os.mkfifo(gate)
    bound = "BindsTo=web@%i.service\nAfter=web@%i.service docker.service\nRequires=docker.service"
    await backend.load(LEADER, service(f"ExecStartPre=/bin/sh {gate}", SLEEP))
    await start(backend, FOLLOWER, SLEEP, unit=bound)
    states = await backend.states([LEADER, FOLLOWER])
    assert [state.sub for state in states.values()] == ["start-pre", "dead"]
    gate.write_text("true")
    await wait_for_state(backend, FOLLOWER, "running")
    assert (await backend.states([LEADER]))[LEADER].sub == "running"

    os.kill(unit_in(tmp_path, LEADER).status().main.pid, 9)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"
    lines = await logged(backend, FOLLOWER)
    assert f"{FOLLOWER}: Bound to unit {LEADER}, but unit isn't active." in lines


async def test_requiring_unit_stops_when_dependency_is_stopped(backend, tmp_path):
    await backend.load(LEADER, service(SLEEP))
    await start(backend, FOLLOWER, SLEEP, unit=f"Requires={LEADER}")
    await wait_for_state(backend, FOLLOWER, "running")
    await backend.stop(LEADER)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"


async def test_unit_does_not_start_if_dependency_is_missing_or_fails(backend, tmp_path):
    await backend.load(FOLLOWER, service(SLEEP, unit=f"BindsTo={LEADER}\nAfter={LEADER}"))
    with pytest.raises(BackendError, match=f"Unit {LEADER} not found"):
        await backend.start(FOLLOWER)
    await backend.load(LEADER, service("ExecStartPre=/bin/false", SLEEP))
    await backend.start(FOLLOWER)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"
    assert f"Dependency failed for {FOLLOWER}." in await logged(backend, FOLLOWER)


async def test_failed_dependency_is_detected_before_its_runner_exits(backend, tmp_path):
    await backend.load(LEADER, service(SLEEP))
    await backend.load(FOLLOWER, service(SLEEP, unit=f"BindsTo={LEADER}\nAfter={LEADER}"))
    leader = unit_in(tmp_path, LEADER)
    leader.write(STATUS, Status(State.FAILED, boot_id=start_id()).to_json())
    runner = leader.listen()
    await backend.start(FOLLOWER)
    assert await at_rest(unit_in(tmp_path, FOLLOWER)) == "dead"
    assert f"Dependency failed for {FOLLOWER}." in await logged(backend, FOLLOWER)
    os.close(runner)


async def test_units_with_ordering_cycle_both_start(backend):
    await backend.load(LEADER, service(SLEEP, unit=f"After={FOLLOWER}\nWants={FOLLOWER}"))
    await backend.load(FOLLOWER, service(SLEEP, unit=f"After={LEADER}"))
    await backend.start(LEADER)
    await wait_for_state(backend, LEADER, "running")
    await wait_for_state(backend, FOLLOWER, "running")


async def test_external_dependency_must_be_declared_present(tmp_path):
    async with backend_in(tmp_path, present=["etcd*.service"]) as backend:
        await backend.load("a.service", service(SLEEP, unit="Requires=docker.service"))
        with pytest.raises(BackendError, match="Unit docker.service not found"):
            await backend.start("a.service")
        await start(backend, "a.service", SLEEP, unit="Requires=etcd2.service")
        await wait_for_state(backend, "a.service", "running")


async def test_dependency_graph_resolves_relations_in_both_directions():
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
    assert list(found.predecessors["log"]) == ["db"]
    assert found.stopped_with("db") == {"db": ("app",), "app": ("part",), "part": ()}
    assert found.stopped_with("a") == {"a": (), "b": ()}, "units in a cycle do not wait"
    assert found.waits_for("a", "b", ["a", "b"])
    assert not found.waits_for("a", "b", ["a"])


async def test_binds_to_orders_the_start_unless_it_forms_a_cycle():
    found = Dependencies(
        {
            "sidekick": Relations(binds_to=("a",)),
            "a": Relations(binds_to=("b",), requires=("setup",), after=("setup",)),
            "b": Relations(binds_to=("a",), after=("setup",)),
        }
    )
    assert found.started_with("sidekick", bool) == ["setup", "a", "b", "sidekick"]


async def test_restart_brings_back_only_the_required_sidekick_that_it_stopped(backend, tmp_path):
    bound = f"BindsTo={LEADER}\nAfter={LEADER}"
    job = ("Type=oneshot", "ExecStart=/bin/true")
    others = {
        "setup.service": service(*job),
        "finished.service": service(*job, unit=bound),
        "wanted.service": service(SLEEP, unit=bound),
    }
    for name, file in others.items():
        await backend.load(name, file)
    gate = tmp_path / "gate"
    stop = f"ExecStop=/bin/sh -c 'until test -e {gate}; do sleep 0.05; done'"
    await backend.load(FOLLOWER, service(SLEEP, stop, unit=f"{bound}\nRequires=setup.service"))
    needs = f"Requires={FOLLOWER} finished.service\nWants=wanted.service"
    await start(backend, LEADER, SLEEP, "Restart=always", "RestartSec=1h", unit=needs)
    leader, follower = unit_in(tmp_path, LEADER), unit_in(tmp_path, FOLLOWER)
    for name in (FOLLOWER, "wanted.service"):
        await wait_for_state(backend, name, "running")
    await at_rest(unit_in(tmp_path, "finished.service"))

    async def crash_and_restart(sidekick_state):
        os.kill(leader.status().main.pid, 9)
        await wait_for_state(backend, LEADER, "auto-restart")
        await wait_for_state(backend, FOLLOWER, sidekick_state)
        leader.send(START)  # skips the delay
        await wait_for_state(backend, LEADER, "running")

    for _ in range(2):
        await crash_and_restart("stop")
    gate.touch()
    await wait_for_state(backend, FOLLOWER, "running")
    await crash_and_restart("dead")
    await wait_for_state(backend, FOLLOWER, "running")
    assert follower.status().runner not in descendants(leader.status().runner)
    for name in others:
        assert (await logged(backend, name)).count(f"Starting {name}...") == 1


@pytest.mark.parametrize("option", ["Requires", "BindsTo", "Requisite"])
async def test_unit_waits_until_a_retry_of_its_dependency_succeeds(backend, tmp_path, option):
    is_fixed = f"ExecStartPre=/usr/bin/test -e {tmp_path}/fixed"
    retries = ("Restart=on-failure", "RestartSec=200ms", "StartLimitBurst=0")
    await start(backend, LEADER, is_fixed, SLEEP, *retries)
    await start(backend, FOLLOWER, is_fixed, SLEEP, unit=f"{option}={LEADER}\nAfter={LEADER}")
    count = unit_in(tmp_path, LEADER).status().restarts + 2
    line = f"{LEADER}: Scheduled restart job, restart counter is at {count}."
    await wait_for_line(backend, LEADER, line)
    assert (await backend.states([FOLLOWER]))[FOLLOWER].start_job == "queued"
    (tmp_path / "fixed").touch()
    assert await wait_for_state(backend, FOLLOWER, "running", "failed") == "running"


# --- The units from fleet's documentation, with stubs for the commands that they run --------------


# One process for each container, whose PID is stored in a file named after the container.
DOCKER = """#!/bin/sh
cd "${0%/*}"
case "$1" in
pull) echo "Status: Image is up to date for $2:latest" ;;
run) while [ "$1" != --name ]; do shift; done; echo $$ >"$2"; echo "$2 runs"; exec sleep 1000 ;;
*) [ -e "$2" ] || { echo "No such container: $2" >&2; exit 1; }
   [ "$1" = rm ] || kill "$(cat "$2")"; rm "$2" ;;
esac
"""
ETCDCTL = """#!/bin/sh
echo "$@"
"""
WEB = """[Unit]
Description=My Apache Frontend
After=docker.service
Requires=docker.service

[Service]
TimeoutStartSec=0
ExecStartPre=-/usr/bin/docker kill apache%i
ExecStartPre=-/usr/bin/docker rm apache%i
ExecStartPre=/usr/bin/docker pull coreos/apache
ExecStart=/usr/bin/docker run --rm --name apache%i -p ${COREOS_PUBLIC_IPV4}:%i:80 coreos/apache
ExecStop=/usr/bin/docker stop apache%i
"""
SIDEKICK = """[Unit]
Description=Announce Apache1
BindsTo=apache@%i.service
After=apache@%i.service

[Service]
ExecStart=/bin/sh -c "\\
  /usr/bin/etcdctl set /services/website/apache@%i '{ \\"machine\\": \\"%m\\" }' \\
  --ttl 60; sleep 45"
ExecStop=/usr/bin/etcdctl rm /services/website/apache@%i
"""


@pytest.fixture
def programs(tmp_path):
    directory = tmp_path / "bin"
    directory.mkdir()
    for name, text in (("docker", DOCKER), ("etcdctl", ETCDCTL)):
        write_script(directory / name, text)
    return directory


def unit(text, programs):
    return parse(text.replace("/usr/bin", str(programs)))


async def test_web_server_and_sidekick_start_and_stop_together(backend, tmp_path, programs):
    web, sidekick = "apache@1.service", "apache_discovery@1.service"
    await backend.load(web, unit(WEB, programs))
    await backend.load(sidekick, unit(SIDEKICK, programs))
    await backend.start(web)
    await backend.start(sidekick)
    await wait_for_line(backend, web, "apache1 runs")
    machine = '{ "machine": "0682a8f2b6f04ae5a1bbdc6ce4a49a65" }'
    await wait_for_line(backend, sidekick, f"set /services/website/apache@1 {machine} --ttl 60")
    text, code = await backend.status(web)
    assert text.startswith("● apache@1.service - My Apache Frontend\n")
    assert "(code=exited, status=1/FAILURE)" in text
    assert ": Started apache@1.service - My Apache Frontend.\n" in text
    assert code == 0

    await backend.stop(web)
    assert await at_rest(unit_in(tmp_path, web)) == "dead"
    assert (await backend.states([sidekick]))[sidekick].sub == "dead"
    assert not (programs / "apache1").exists()
    lines = await logged(backend, sidekick)
    assert "rm /services/website/apache@1" in lines
