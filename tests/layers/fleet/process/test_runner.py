"""Real processes: the order in which they run, their ends, and the journal."""

import ast
import asyncio
import inspect
import os
import sys
from contextlib import aclosing
from importlib import import_module
from subprocess import PIPE

import pytest

from tests.layers.fleet.process.units import (
    at_rest,
    is_alive,
    logged,
    service,
    unit_in,
    wait_for_line,
    wait_for_state,
)

pytestmark = pytest.mark.asyncio

NAME = "a.service"


async def started(backend, unit, name=NAME):
    await backend.load(name, unit)
    await backend.start(name)


async def test_commands_run_in_order(backend, tmp_path):
    unit = service(
        "ExecStartPre=-/bin/false",
        "ExecStartPre=/bin/echo before",
        "ExecStart=/bin/sh -c 'echo main; exec sleep 1000'",
        "ExecStartPost=/bin/sh -c 'echo after $$MAINPID'",
        "ExecStop=/bin/sh -c 'echo stopping; kill $MAINPID'",
        "ExecStopPost=/bin/echo stopped",
    )
    await started(backend, unit)
    await wait_for_state(backend, NAME, "running")
    main = unit_in(tmp_path, NAME).status().main
    await wait_for_line(backend, NAME, "main")
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "dead"
    told = await logged(backend, NAME)
    assert sorted(told) == sorted(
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
    own = [line for line in told if line not in ("main", "stopping")]  # others write to them, too
    assert own[:2] == [f"Starting {NAME}...", "before"]
    assert own[-3:] == ["stopped", f"{NAME}: Deactivated successfully.", f"Stopped {NAME}."]


# What is run, how that ends, and words that the journal has then.
ENDS = [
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


async def test_how_units_end(backend, tmp_path):

    async def end(number, lines, state, words):
        name = f"{number}.service"
        await started(backend, service(*lines), name)
        assert await at_rest(unit_in(tmp_path, name)) == state, lines
        told = "\n".join(await logged(backend, name))
        assert [word for word in words if word not in told] == [], f"{lines}\n{told}"

    async with asyncio.TaskGroup() as group:
        for number, case in enumerate(ENDS):
            group.create_task(end(number, *case))


async def test_no_process_of_a_unit_escapes(backend, tmp_path):
    """Not even one that has left its session and its parent, and does not listen."""
    inner = "trap : TERM; echo $$$$; while :; do sleep 9; done"
    unit = service(
        f"""ExecStart=/bin/sh -c "(setsid /bin/sh -c '{inner}' &); exec sleep 9" """,
        "TimeoutStopSec=50ms",
    )
    await started(backend, unit)
    async with aclosing(backend.journal(NAME, 10, follow=True, output="cat")) as lines:
        pid = await anext(int(line) async for line in lines if line.isdecimal())
    assert is_alive(pid)
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "failed"
    assert not is_alive(pid)


async def test_a_unit_may_stay_active_without_a_process(backend, tmp_path):
    await started(backend, service("Type=oneshot", "RemainAfterExit=yes", "ExecStart=/bin/true"))
    await wait_for_state(backend, NAME, "exited")
    await backend.stop(NAME)
    assert await at_rest(unit_in(tmp_path, NAME)) == "dead"


async def test_a_start_while_a_unit_ends_follows_the_end(backend, tmp_path):
    """With the content that it has then."""
    go_on = tmp_path / "go on"
    os.mkfifo(go_on)
    await started(
        backend, service("ExecStart=/bin/sleep 1000", f"ExecStop=/bin/sh -c '. \"{go_on}\"'")
    )
    await backend.stop(NAME)
    await wait_for_state(backend, NAME, "stop")
    await backend.unload(NAME)
    assert await backend.units() == {}
    await started(backend, service("ExecStart=/bin/sh -c 'echo second; sleep 1000'"))
    assert (await backend.states([NAME]))[NAME].active == "deactivating"
    await asyncio.to_thread(go_on.write_text, "true")
    await wait_for_state(backend, NAME, "running")
    await wait_for_line(backend, NAME, "second")


async def test_a_runner_imports_nothing_after_its_start():
    """An upgrade may have replaced the files by then."""
    code = "import sys, kvraft.layers.fleet.process.runner; print(*sys.modules)"
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", code, stdout=PIPE)
    loaded = (await process.communicate())[0].decode().split()
    assert "kvraft.layers.fleet.process.jobs" in loaded
    for name in (name for name in loaded if name.startswith("kvraft.")):
        tree = ast.parse(inspect.getsource(import_module(name)))
        functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]
        imports = [
            ast.unparse(node)
            for function in functions
            for node in ast.walk(function)
            if isinstance(node, ast.Import | ast.ImportFrom)
        ]
        assert not imports or name == "kvraft._moved", name
