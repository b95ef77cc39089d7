"""`-exec`: kvraft-confd supervises a child process, as PID 1 of a container."""

import os
import signal
import subprocess
import sys
from typing import Final

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.layers.confd.child import survives_signal, to_argv
from kvraft.lib.program.process_tree import is_alive

# Logs its signals, and exits with status 7 on SIGTERM.
PROGRAM: Final = """\
trap 'echo HUP >> log' HUP
trap 'echo TERM >> log; exit 7' TERM
cat a b >> log
while :; do sleep 0.01; done
"""


@pytest.fixture
def start(tmp_path):
    """Starts confd in a directory with a group of two files that have the value of `/a`."""
    started = []
    for name in ("conf.d", "templates"):
        (tmp_path / name).mkdir()
    (tmp_path / "templates" / "a.tmpl").write_text('{{getv "/a"}}\n')
    for name in ("a", "b"):
        (tmp_path / "conf.d" / f"{name}.toml").write_text(
            f"[template]\nsrc = 'a.tmpl'\ndest = '{name}'\nkeys = ['/a']\nreload_group = 'all'\n"
            "reload_cmd = 'echo reload >> log'"
        )
    (tmp_path / "program").write_text(PROGRAM)
    set_key(tmp_path, "1")

    def run(command, *flags, **options):
        args = ("-watch", "-backend", "file", "-file", "keys.yml", "-confdir", ".", "-exec")
        # Under nohup, the child's shell could not trap SIGHUP.
        options.setdefault("preexec_fn", lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL))
        process = subprocess.Popen(
            [sys.executable, "-m", "kvraft.layers.confd", *args, command, *flags],
            cwd=tmp_path,
            **options,
        )
        started.append(process)
        return process

    yield run
    for process in started:
        process.kill()
        process.wait()


def set_key(directory, value):
    (directory / "new").write_text(f"a: {value}")
    (directory / "new").rename(directory / "keys.yml")


@pytest.mark.ci
def test_child_starts_after_files_exist_and_is_signaled_on_changes(start, tmp_path):
    log = tmp_path / "log"
    (tmp_path / "keys.yml").write_text("b: 1")
    process = start("sh program", "-exec-signal", "HUP")

    def wait_for_log(*lines):
        wait_until(f"{lines}", lambda: log.exists() and log.read_text().split() == list(lines))

    set_key(tmp_path, "one")
    wait_for_log("one", "one")
    set_key(tmp_path, "two")
    wait_until("the reload", lambda: "reload" in log.read_text())
    wait_until("the signal", lambda: "HUP" in log.read_text())
    set_key(tmp_path, "three")
    wait_until("two of each", lambda: len(log.read_text().split()) == 6)
    assert sorted(log.read_text().split()) == ["HUP", "HUP", "one", "one", "reload", "reload"]
    process.terminate()
    assert process.wait() == 7
    assert log.read_text().endswith("TERM\n")


@pytest.mark.ci
def test_change_signal_is_delayed_until_child_handles_it(start, tmp_path):
    """The signal would terminate a child that has not installed its handler yet."""
    (tmp_path / "program").write_text(
        f"touch started; while ! test -e go; do sleep 0.01; done\n{PROGRAM}"
    )
    process = start("sh program", "-exec-signal", "HUP", "-log-level", "info")
    wait_until("the program starts", (tmp_path / "started").exists)
    set_key(tmp_path, "2")
    wait_until("the file changes", lambda: (tmp_path / "b").read_text() == "2\n")
    (tmp_path / "go").touch()
    wait_until("the signal", lambda: "HUP" in (tmp_path / "log").read_text())
    process.terminate()
    assert process.wait() == 7


@pytest.mark.ci
def test_blocked_signal_counts_as_survivable_only_while_process_sleeps(tmp_path):
    """Shells block signals briefly to start a command. A sleeping process may read them later."""
    busy = (
        "import os, signal, sys; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]);"
        "print(flush=True)\nwhile not os.path.exists('go'): pass\nsys.stdin.read()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", busy], cwd=tmp_path, **pipes) as process:
        process.stdout.readline()
        survived = survives_signal(process.pid, signal.SIGUSR1)
        (tmp_path / "go").touch()
        wait_until("the process sleeps", lambda: survives_signal(process.pid, signal.SIGUSR1))
        assert not survived


@pytest.mark.ci
@pytest.mark.parametrize(
    ("command", "status"),
    [("true", 0), ("sh -c 'exit 5'", 5), ("sh -c 'kill -9 $$'", -9), ("/no/such/program", 127)],
)
def test_child_exit_status_is_propagated(start, tmp_path, command, status):
    assert start(command).wait() == status


@pytest.mark.ci
def test_orphans_are_reaped(start, tmp_path):
    orphan = "sh -c 'echo $$ > orphan.new; mv orphan.new orphan; exec sleep 0.1' &"
    (tmp_path / "program").write_text(f"({orphan})\n{PROGRAM}")
    process, pid = start("sh program"), tmp_path / "orphan"
    wait_until("the orphan has started", pid.exists)
    wait_until(
        "the orphan is reaped", lambda: not os.path.exists(f"/proc/{pid.read_text().strip()}")
    )
    process.send_signal(signal.SIGTERM)
    assert process.wait() == 7


@pytest.mark.ci
def test_sigterm_before_child_starts_exits_cleanly(start, tmp_path):
    (tmp_path / "keys.yml").write_text("b: 1")
    (tmp_path / "conf.d" / "0.toml").write_text("[template]\nsrc = '0.tmpl'\ndest = '0'")
    (tmp_path / "templates" / "0.tmpl").touch()
    process = start("sh program")
    wait_until("the first file exists", (tmp_path / "0").exists)
    process.terminate()
    assert process.wait() == 0
    assert not (tmp_path / "log").exists()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("printf a && printf b", "ab"),
        ("printf a; exec printf b", "ab"),
        ("printf a\nprintf b", "ab"),
        ("false || printf a | tr a b", "b"),
        ("A='1; 2' B=$(echo 3) sh -c 'printf \"$A$B\"'", "1; 23"),
        ("printenv dotted.name", "kept\n"),
        ("cat", "input"),
        ("A=${UNSET:-${UNSET} 2} printenv A", " 2\n"),
        ("printf a # it's one\nprintf b # that's two", "ab"),
        ("eval 'printf a; printf b'", "ab"),
        (". /dev/null", ""),
    ],
)
def test_command_supports_shell_syntax(start, tmp_path, command, output):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    process = start(command, env={**os.environ, "dotted.name": "kept"}, **pipes)
    assert (process.communicate("input")[0], process.returncode) == (output, 0)


@pytest.mark.ci
def test_signals_reach_child_through_a_shell(start, tmp_path):
    command = "sh -c 'true; sh program; true'"
    process, log = start(command, "-exec-signal", "HUP"), tmp_path / "log"
    wait_until("the program starts", log.read_text)
    set_key(tmp_path, "2")
    wait_until("the signal", lambda: "HUP" in log.read_text())
    process.terminate()
    process.wait()
    assert "TERM" in log.read_text()


@pytest.mark.ci
def test_child_that_ignores_sigterm_is_killed(start, tmp_path):
    (tmp_path / "program").write_text("trap '' TERM; echo $$; exec sleep 1000")
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    process = start("sh program", "-exec-kill-after", "10ms", **pipes)
    pid = int(process.stdout.readline())
    process.terminate()
    assert "kvraft-confd: the command did not stop in time" in process.communicate()[1]
    assert not is_alive(pid)


@pytest.mark.ci
def test_daemonized_process_keeps_running_after_the_child_exits(start):
    process = start("setsid sleep 1000 >/dev/null 2>&1 & echo $!", stdout=subprocess.PIPE)
    service = int(process.communicate()[0])
    assert (process.returncode, is_alive(service)) == (0, True)
    os.kill(service, signal.SIGKILL)


@pytest.mark.slow
def test_shutdown_waits_for_child_that_needs_14_seconds(start, tmp_path):
    (tmp_path / "program").write_text(
        "trap 'sleep 14; exit 4' TERM; echo; while :; do sleep 0.05 & wait; done"
    )
    with (process := start("sh program", stdout=subprocess.PIPE)).stdout as output:
        output.readline()
        process.terminate()
        assert process.wait() == 4


@pytest.mark.ci
def test_exit_status_is_propagated_when_sigchld_is_ignored(start, tmp_path):
    process = start(
        "sh -c 'exit 5'", preexec_fn=lambda: signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    )
    assert process.wait() == 5


@pytest.mark.parametrize(
    ("command", "line"),
    [
        ("serve $A 2>&1", "exec serve $A 2>&1"),
        ("A='1 2' serve 'x;' a\\&b", "A='1 2' exec serve 'x;' a\\&b"),
        ("A=1 exec serve", "A=1 exec serve"),
        ("A=${A:--x -y} serve # a; b", "A=${A:--x -y} exec serve # a; b"),
        ('A="$(cat "a b")" serve', 'A="$(cat "a b")" exec serve'),
    ],
)
def test_to_argv_prefixes_a_single_command_with_exec(command, line):
    assert to_argv(command) == ["/bin/sh", "-c", line]
