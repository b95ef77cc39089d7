"""A daemon that spins ends itself; one that is only slow, blocked or stopped does not."""

import os
import signal
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.ci, pytest.mark.linux]

LIMIT_S = 0.1
PRELUDE = f"""
import asyncio, itertools, os, resource, subprocess, sys, time
from kvraft.lib.program import daemon, process, watchdog

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
watchdog.LOOP_CPU_LIMIT_S, watchdog.RESET_INTERVAL_S = {LIMIT_S}, 0.001
LONG_S = {2 * LIMIT_S}

def spin(*_, **__):
    any(itertools.repeat(False))  # like compiled code: holds the GIL, and checks no signals

def compute(cpu_s=LONG_S):
    end_s = time.thread_time() + cpu_s
    while time.thread_time() < end_s:
        pass
"""
DAEMON = """
class Server(daemon.Server):
    ready = status = None
    async def stop(self):
        {outside}

async def serve(shutdown):
    for _ in range(10):  # iterations, in which the start completes
        await asyncio.sleep(0)
    {serving}
    shutdown.begin(0)

async def start(shutdown):
    {outside}
    Server.task = asyncio.create_task(serve(shutdown))
    return Server()

process.prepare()
process.run_to_end(daemon.run(start))
"""


def run(program, prefix=(), stderr=subprocess.PIPE):
    words = [*prefix, sys.executable, "-c", PRELUDE + program]
    return subprocess.run(words, stderr=stderr, text=True, timeout=30, check=False)


def daemon(serving="pass", outside="pass"):
    return DAEMON.format(serving=serving, outside=outside)


def test_spinning_daemon_aborts_with_a_message_and_its_stack():
    ended = run(daemon("spin()"))
    assert ended.returncode == -signal.SIGABRT
    assert "the event loop is hung" in ended.stderr
    assert "in spin" in ended.stderr


def test_spinning_daemon_ends_as_pid_1():
    unshare = ("unshare", "--map-root-user", "--pid", "--kill-child")
    if subprocess.call([*unshare, "true"]):
        pytest.skip("needs user namespaces")
    ended = run("assert os.getpid() == 1" + daemon("spin()"), unshare)
    assert ended.returncode != 0
    assert "the event loop is hung" in ended.stderr


def test_spinning_daemon_ends_although_nobody_reads_its_log():
    fill = "import fcntl; os.write(2, bytes(fcntl.fcntl(2, 1032)))"  # F_GETPIPE_SZ
    reader, writer = os.pipe()
    with open(reader), open(writer, "w") as log:
        assert run(daemon(f"{fill}; spin()"), stderr=log).returncode == -signal.SIGABRT


HARMLESS = {
    "long start and shutdown": daemon(outside="compute()"),
    "busy": daemon("for _ in range(50): compute(LONG_S / 50); await asyncio.sleep(0)"),
    "long iterations": daemon(
        "for _ in range(6): compute(0.6 * watchdog.LOOP_CPU_LIMIT_S); await asyncio.sleep(0)"
    ),
    "slow disk": daemon("time.sleep(LONG_S)"),
    "stopped": daemon("os.system(f'kill -STOP $PPID; sleep {LONG_S}; kill -CONT $PPID')"),
    "blocked while a thread computes": daemon(
        "import threading; (thread := threading.Thread(target=compute)).start(); thread.join()"
    ),
    "child computes": daemon("os.fork() or compute() or os._exit(0); assert not os.wait()[1]"),
    "no ctypes": "sys.modules['ctypes'] = None" + daemon("compute()"),
    "no timers": "resource.setrlimit(resource.RLIMIT_SIGPENDING, (0, 0))" + daemon("compute()"),
    "other system": "process.system.LINUX = False" + daemon("compute()"),
    "embedded": """
from kvraft import Node
async def main():
    async with Node():
        compute()
asyncio.run(main())
""",
}


@pytest.mark.parametrize("case", HARMLESS)
def test_process_that_is_not_hung_survives(case):
    ended = run(HARMLESS[case])
    assert ended.returncode == 0, ended.stderr


@pytest.mark.parametrize("mode", ["-watch", "-interval=1"])
def test_spinning_update_ends_confd(mode, tmp_path):
    files = {
        "conf.d/a.toml": f'[template]\nsrc = "a"\ndest = "{tmp_path}/a"\nkeys = ["/"]',
        "templates/a": "",
        "keys.json": "{}",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    ended = run(f"""
from kvraft.layers.confd import main, update
update.UPDATE_CPU_LIMIT_S, update.Updater.make = {LIMIT_S}, spin
main.main(["{mode}", "-confdir={tmp_path}", "-backend=file", "-file={tmp_path}/keys.json"])
""")
    assert ended.returncode == -signal.SIGABRT
    assert "an update is hung" in ended.stderr


def test_spinning_client_ends_confd():
    ended = run("""
from kvraft import Client
from kvraft.layers.confd.backends.store import Store
Client.get = spin
Store(["http://127.0.0.1:1"], lambda: Client("http://127.0.0.1:1"), plain=False).read(["/"])
""")
    assert "the event loop is hung" in ended.stderr
