"""Real processes: command order, exit handling and recovery from a killed runner."""

import ast
import asyncio
import errno
import inspect
import json
import os
import signal
import sys
from contextlib import aclosing
from importlib import import_module
from subprocess import PIPE, Popen
from unittest.mock import Mock

import pytest

from kvraft.layers.fleet.agent import Agent
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.process import jobs, processes
from kvraft.layers.fleet.process.processes import kill_marked
from tests.layers.fleet.fleets import a_fleet, a_unit, bring_up
from tests.layers.fleet.process.units import (
    at_rest,
    backend_in,
    is_alive,
    logged,
    may_change_rights,
    service,
    start,
    unit_in,
    wait_for_line,
    wait_for_state,
)
from tests.support.loops import until

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]

NAME = "a.service"


async def test_start_and_stop_commands_run_in_order(backend, tmp_path):
    await start(
        backend,
        NAME,
        "ExecStartPre=-/bin/false",
        "ExecStartPre=/bin/echo before",
        "ExecStart=/bin/sh -c 'echo main; exec sleep 1000'",
        "ExecStartPost=/bin/sh -c 'echo after $$MAINPID'",
        "ExecStop=/bin/sh -c 'echo stopping; kill $MAINPID'",
        "ExecStopPost=/bin/echo stopped",
    )
    await wait_for_state(backend, NAME, "running")
    main = unit_in(tmp_path, NAME).status().main
    await wait_for_line(backend, NAME, "main")
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "dead"
    messages = await logged(backend, NAME)
    assert sorted(messages) == sorted(
        [
            f"Starting {NAME}...",
            "before",
            "main",
            f"after {main.pid}",
            f"Started {NAME}.",
            f"Stopping {NAME}...",
            "stopping",
            "stopped",
            f"{NAME}: Deactivated successfully.",
            f"Stopped {NAME}.",
        ]
    )
    own = [
        line for line in messages if line not in ("main", "stopping")
    ]  # the order of these two lines varies
    assert own[:2] == [f"Starting {NAME}...", "before"]
    assert own[-3:] == ["stopped", f"{NAME}: Deactivated successfully.", f"Stopped {NAME}."]


# The unit's directives, its final state, and text that the journal must contain.
EXIT_CASES = [
    (["ExecStart=/bin/true", "ExecStopPost=/bin/echo last"], "dead", ["Started", "last"]),
    (["ExecStart=/bin/false"], "failed", ["Main process exited, code=exited, status=1/FAILURE"]),
    (["ExecStart=/bin/sh -c 'kill -KILL $$$$'"], "failed", ["code=killed, status=9/KILL"]),
    (["ExecStart=/nowhere/program"], "failed", ["No such file", "status=203/EXEC"]),
    (["ExecStart=/bin/true", "WorkingDirectory=/nowhere"], "failed", ["status=200/CHDIR"]),
    (["ExecStart=/bin/sh -c 'echo $$USER is %u'", "User=%u"], "dead", []),
    (
        ["ExecStart=/bin/true", "EnvironmentFile=-/no", "EnvironmentFile=/nowhere"],
        "failed",
        ["Failed to run ExecStart"],
    ),
    (
        ["ExecStartPre=/bin/false", "ExecStart=/bin/true", "ExecStopPost=/bin/echo last"],
        "failed",
        ["Control process exited", "last", "Failed to start"],
    ),
    (
        ["Type=oneshot", "ExecStart=/bin/true", "ExecStart=/bin/false"],
        "failed",
        ["Failed to start"],
    ),
    (
        ["TimeoutStartSec=10ms", "ExecStartPre=/bin/sleep 9", "ExecStart=/bin/true"],
        "failed",
        ["start-pre operation timed out", "'timeout'"],
    ),
    (
        ["ExecStart=/bin/false", "Restart=on-failure", "RestartSec=1ms"],
        "failed",
        ["restart counter is at 4", "Start request repeated too quickly"],
    ),
]


async def test_final_state_and_journal_reflect_how_unit_exited(backend, tmp_path):

    async def run_case(number, lines, state, words):
        name = f"{number}.service"
        await start(backend, name, *lines)
        assert await at_rest(unit_in(tmp_path, name)) == state, lines
        messages = "\n".join(await logged(backend, name))
        assert [word for word in words if word not in messages] == [], f"{lines}\n{messages}"

    async with asyncio.TaskGroup() as group:
        for number, case in enumerate(EXIT_CASES):
            group.create_task(run_case(number, *case))


async def test_stop_kills_every_process_of_unit(backend, tmp_path):
    """This includes a daemonized process that ignores SIGTERM."""
    inner = "trap : TERM; echo $$$$; while :; do sleep 9; done"
    await start(
        backend,
        NAME,
        f"""ExecStart=/bin/sh -c "(setsid /bin/sh -c '{inner}' &); exec sleep 9" """,
        "TimeoutStopSec=50ms",
    )
    async with aclosing(backend.journal(NAME, 10, follow=True, output="cat")) as lines:
        pid = await anext(int(line) async for line in lines if line.isdecimal())
    assert is_alive(pid)
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "failed"
    assert not is_alive(pid)


async def test_a_unit_may_stay_active_without_a_process(backend, tmp_path):
    await start(backend, NAME, "Type=oneshot", "RemainAfterExit=yes", "ExecStart=/bin/true")
    await wait_for_state(backend, NAME, "exited")
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "dead"


async def test_start_during_stop_runs_after_stop_completes(backend, tmp_path):
    """The new run uses the new unit file."""
    gate = tmp_path / "go on"
    os.mkfifo(gate)
    await start(backend, NAME, "ExecStart=/bin/sleep 1000", f"ExecStop=/bin/sh -c '. \"{gate}\"'")
    await backend.stop(NAME)
    await wait_for_state(backend, NAME, "stop")
    await backend.unload(NAME)
    assert await backend.units() == {}
    await start(backend, NAME, "ExecStart=/bin/sh -c 'echo second; sleep 1000'")
    assert (await backend.states([NAME]))[NAME].active == "deactivating"
    await asyncio.to_thread(gate.write_text, "true")
    await wait_for_state(backend, NAME, "running")
    await wait_for_line(backend, NAME, "second")


# Stands in for a fleetd that has much to pass on.
DAEMON = """
import os, signal, sys
from kvraft.layers.fleet.process import jobs
os.setgroups([4242])
os.umask(0)
os.environ["FLEET_ETCD_PASSWORD"] = "secret"
os.dup2(os.open(sys.argv[1], os.O_RDONLY), 42)
signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
jobs.start(*sys.argv[1:])
"""


@pytest.mark.skipif(not may_change_rights(), reason="this user cannot switch users")
@pytest.mark.parametrize(
    ("option", "gid", "groups"),
    [("", "65534", "65534"), ("Group=7", "7", "7"), ("SupplementaryGroups=8", "65534", "8 65534")],
)
async def test_unit_of_a_user_inherits_nothing_from_fleetd(backend, tmp_path, option, gid, groups):
    commands = "ExecStart=/bin/cat /proc/self/status ; /usr/bin/env ; /bin/ls /proc/self/fd"
    await backend.load(NAME, service("Type=oneshot", "User=65534", option, commands))
    unit = unit_in(tmp_path, NAME)
    daemon = await asyncio.create_subprocess_exec(
        sys.executable, "-c", DAEMON, unit.directory, NAME
    )
    assert await daemon.wait() == 0
    assert await at_rest(unit) == "dead"
    entries = [json.loads(each) async for each in backend.journal(NAME, 1000, output="json")]
    lines = [" ".join(entry["MESSAGE"].split()) for entry in entries]
    expected = {"Uid:" + " 65534" * 4, "Gid:" + f" {gid}" * 4, f"Groups: {groups}", "Umask: 0022"}
    expected |= {f"{name}: {0:016}" for name in ("CapPrm", "CapEff", "CapAmb", "SigBlk")}
    assert expected <= set(lines)
    [ignored] = (int(line.split()[1], 16) for line in lines if line.startswith("SigIgn:"))
    assert not ignored & 1 << signal.SIGHUP - 1
    assert not [line for line in lines if line.startswith(("FLEET_ETCD", "HOME=/root"))]
    assert [line for line in lines if line.isdecimal()] == ["0", "1", "2", "3"], "3 is of ls"


def evaluated_names(node):
    """The names that this code reads at run time, which excludes annotations and aliases."""
    if isinstance(node, ast.Name):
        yield node
    for field, value in ast.iter_fields(node):
        if field not in ("annotation", "returns") and not isinstance(node, ast.TypeAlias):
            for child in value if isinstance(value, list) else [value]:
                if isinstance(child, ast.AST):
                    yield from evaluated_names(child)


def late_imports(source):
    """The lines that import inside a function, or that read a lazy import."""
    tree = ast.parse(source)
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom)]
    aliases = [alias for node in imports if node.is_lazy for alias in node.names]
    lazy = {alias.asname or alias.name.partition(".")[0] for alias in aliases}
    functions = [n for n in ast.walk(tree) if isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef)]
    inner = [node for function in functions for node in ast.walk(function) if node in imports]
    return [node.lineno for node in (*inner, *(n for n in evaluated_names(tree) if n.id in lazy))]


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("def a():\n import b", [2]),
        ("lazy import a.b\ndef c(): a.b.d()", [2]),
        ("lazy from a import B as C\ndef d(e: C) -> C: ...\nf = C", [3]),
    ],
)
async def test_late_imports_are_detected(source, lines):
    assert late_imports(source) == lines


async def test_runner_modules_have_no_late_imports():
    """An upgrade may have replaced the files by then."""
    code = "import sys, kvraft.layers.fleet.process.runner; print(*sys.modules)"
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", code, stdout=PIPE)
    loaded = (await process.communicate())[0].decode().split()
    assert {"kvraft.layers.fleet.process.jobs", "encodings.utf_8_sig"} <= set(loaded)
    for name in loaded:
        if name.startswith(("kvraft.layers", "kvraft.lib")):
            assert late_imports(inspect.getsource(import_module(name))) == [], name


# --- Killed runners: their units are adopted or restarted -----------------------------------------


LOOP = "ExecStart=/bin/sh -c 'echo begun; while :; do read -r line <@D/in && echo $$line; done'"
SLEEP = "ExecStart=/bin/sleep 1000"


async def run(backend, *lines):
    """Start the unit, and wait until the backend reports that."""
    await start(backend, NAME, *lines)
    await wait_for_state(backend, NAME, "running", "exited")


def kill_runner(directory):
    """Kill only the runner; return the PID of the unit's main process."""
    status = unit_in(directory, NAME).status()
    os.kill(status.runner, signal.SIGKILL)
    while unit_in(directory, NAME).has_runner():
        os.sched_yield()
    return status.main.pid if status.main is not None else 0


def kill_all(directory):
    """Kill the runner and all processes of its unit."""
    kill_runner(directory)
    assert kill_marked(unit_in(directory, NAME).path)


async def test_unit_is_adopted_with_its_output_and_stops_cleanly(backend, tmp_path):
    os.mkfifo(tmp_path / "in")
    await run(backend, LOOP.replace("@D", str(tmp_path)), "ExecStop=/bin/echo stopping")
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
    messages = await logged(backend, NAME)
    assert [line for line in messages if line in ("begun", "while nobody looked", "stopping")] == [
        "begun",
        "while nobody looked",
        "stopping",
    ]


async def test_marked_process_is_found_during_execve(tmp_path, monkeypatch):
    """Popen returns in the middle of execve(2), when /proc shows an empty environment."""
    mark = str(tmp_path)
    for _ in range(50):
        child = Popen(["/bin/sleep", "1000"], env={processes.MARK_VARIABLE: mark})  # noqa: ASYNC220
        monkeypatch.setattr(processes, "all_pids", Mock(return_value=[child.pid]))
        found = processes.find_marked(mark)
        child.kill()
        child.wait()
        assert found == [child.pid]


@pytest.mark.parametrize("restarted", [False, True])
async def test_adopted_process_exit_counts_as_failure(backend, tmp_path, restarted):
    await run(backend, SLEEP, f"Restart={'on-failure' if restarted else 'no'}")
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


async def test_unit_killed_with_its_runner_restarts_up_to_start_limit(backend, tmp_path):
    await run(backend, SLEEP, "StartLimitBurst=2", "StartLimitInterval=1h")
    kill_all(tmp_path)
    assert await wait_for_state(backend, NAME, "running", "failed") == "running"
    kill_all(tmp_path)
    assert await wait_for_state(backend, NAME, "running", "failed") == "failed"
    assert f"{NAME}: Start request repeated too quickly." in await logged(backend, NAME)


async def test_failed_respawn_fails_only_its_unit(backend, tmp_path, monkeypatch):
    await run(backend, SLEEP)
    kill_all(tmp_path)
    monkeypatch.setattr(jobs, "_RUNNER_MODULE", "missing")
    assert list(await backend.units()) == [NAME]
    assert (await backend.states([NAME]))[NAME].active == "failed"
    assert sum("Failed to restart" in line for line in await logged(backend, NAME)) == 1


async def test_failed_adoption_does_not_report_the_unit_as_stopped(backend, tmp_path, monkeypatch):
    await run(backend, SLEEP)
    main = kill_runner(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(jobs, "_RUNNER_MODULE", "missing")
        with pytest.raises(BackendError, match="cannot start the runner"):
            await backend.states([NAME])
    assert (await backend.states([NAME]))[NAME].sub == "running"
    assert is_alive(main)


async def test_unit_killed_with_fleetd_must_be_loaded_again(tmp_path):
    """The unit may have been rescheduled to another machine."""
    async with backend_in(tmp_path) as first:
        await run(first, SLEEP)
        kill_all(tmp_path)
        async with backend_in(tmp_path) as second:
            assert await second.units() == {}
            with pytest.raises(BackendError, match="not found"):
                await second.start(NAME)
            await run(second, SLEEP)
            assert list(await second.units()) == [NAME]
            assert (await logged(second, NAME)).count(f"Started {NAME}.") == 2
            kill_all(tmp_path)
        async with backend_in(tmp_path) as third:
            assert await third.units() == {}
            assert await third.units() == {}
            assert list((tmp_path / "units").iterdir()) == [], "nothing is left of it"


async def test_stop_completes_after_runner_is_killed(backend, tmp_path):
    await run(backend, SLEEP, "ExecStop=/bin/sleep 1000")
    await backend.stop(NAME)
    await wait_for_state(backend, NAME, "stop")
    main = kill_runner(tmp_path)
    assert await wait_for_state(backend, NAME, "dead", "running") == "dead"
    assert not is_alive(main)


async def test_unloaded_unit_is_cleaned_up_after_runner_is_killed(backend, tmp_path):
    """The runner is killed before it can stop the unit."""
    await run(backend, SLEEP)
    main = kill_runner(tmp_path)
    unit_in(tmp_path, NAME).forget()
    assert await backend.units() == {}
    await until(lambda: not any((tmp_path / "units").iterdir()))
    assert not is_alive(main)


async def test_remain_after_exit_unit_is_adopted(backend, tmp_path):
    await run(backend, "Type=oneshot", "RemainAfterExit=yes", "ExecStart=/bin/true")
    kill_runner(tmp_path)
    assert await wait_for_state(backend, NAME, "exited", "failed") == "exited"
    assert unit_in(tmp_path, NAME).has_runner()


async def test_oneshot_continues_with_next_command_after_runner_is_killed(backend, tmp_path):
    gate = tmp_path / "go on"
    os.mkfifo(gate)
    commands = ("Type=oneshot", f"ExecStart=-/bin/sh '{gate}'", "ExecStart=/bin/echo second")
    await start(backend, NAME, *commands)
    kill_runner(tmp_path)
    await wait_for_state(backend, NAME, "start")
    gate.write_text("true")
    await at_rest(unit_in(tmp_path, NAME))
    assert (await logged(backend, NAME)).count("second") == 1


async def test_assigned_units_restart_after_all_processes_are_killed(tmp_path):
    """A unit that has moved is not restarted, and a rejected unit does not affect the others."""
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


# --- Fork failures --------------------------------------------------------------------------------


async def test_signal_mask_is_restored_when_fork_fails(monkeypatch):
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    monkeypatch.setattr(os, "fork", Mock(side_effect=OSError(errno.EAGAIN, "too many")))
    with pytest.raises(OSError, match="too many"):
        processes.fork(Mock())
    assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == before
