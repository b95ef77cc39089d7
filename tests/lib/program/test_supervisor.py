"""The supervisor, through `kvraftctl lock`: which processes it stops, and when."""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
import termios

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.layers.confd.child import survives_signal
from kvraft.lib.program.process_tree import (
    descendants,
    is_alive,
    is_stopped,
    kill_all,
    parent,
    send,
)
from kvraft_cli.commands.lock import EXIT_LOCK_HELD, EXIT_LOCK_LOST
from tests.support.kvraftctl import PLACES, PROGRAM_WORDS, Machines, environment

# A daemon in a session of its own, whose parent has exited. It prints its process id.
DAEMON = "(setsid sh -c '{}echo $$; exec sleep 1000' &)"
STUBBORN = DAEMON.format('trap "" TERM; ')
IDLE = "while :; do sleep 0.05 & wait; done"
# Prints its process id, then the number of each signal in the order of delivery.
LISTENER = """\
import os, signal
wakeups, writer = os.pipe()
os.set_blocking(writer, False)
signal.set_wakeup_fd(writer)
for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
    signal.signal(number, lambda *_: None)
print(os.getpid(), flush=True)
while True:
    print(os.read(wakeups, 1)[0], flush=True)
"""
# Sets a deadline after one line of input, and then does nothing until the input ends.
FROZEN_OWNER = """\
import sys
from kvraft.lib.program.supervisor import Supervisor
supervisor = Supervisor("owner", [b"sh", b"-c", sys.argv[1].encode() + b"; sleep 1000"], 1000)
supervisor.start({})
input()
supervisor.set_deadline(0.01, 0.02)
sys.stdin.read()
"""
# Runs a script under a supervisor that is slow to leave the process group.
SLOW_SUPERVISOR = """\
import os, sys, time
from kvraft.lib.program.supervisor import Supervisor
os.setsid = lambda setsid=os.setsid: (time.sleep(0.2), setsid())
supervisor = Supervisor("owner", [b"sh", b"-c", sys.argv[1].encode()], 1000)
supervisor.start({})
sys.stdin.read()
"""
# Runs `kvraftctl` with a default grace period of zero.
NO_GRACE = """\
from kvraft.lib import limits
limits.GRACE_S = 0
from kvraft_cli.main import main
main()
"""
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def machines(kvraft_server):
    with Machines(kvraft_server.url) as made:
        yield made
        for process in made.started:
            if process.poll() is None:
                kill_all(process.pid)


def script(machines, text, *flags, **options):
    """Run a script under the lock; returns kvraftctl, and the number that the script prints."""
    process = machines.lock(*flags, "x", "--", "sh", "-c", text, **options)
    return process, int(process.stdout.readline())


def listener(machines, **options):
    words = ("--kill-after", "1d", "x", "--", sys.executable, "-ISc", LISTENER)
    process = machines.lock(*words, **options)
    return process, int(process.stdout.readline())


def received(process):
    """The signals that the listener has got. Signals are forwarded in order, the highest last."""
    process.send_signal(signal.SIGRTMAX)
    return [int(line) for line in iter(process.stdout.readline, f"{signal.SIGRTMAX:d}\n")]


@pytest.mark.ci
def test_the_lock_is_held_until_the_last_process_is_gone(machines):
    process, daemon = script(machines, f"{STUBBORN}; sleep 1000", "--kill-after", "1d")
    wait_until("the adoption", lambda: parent(parent(daemon)) == process.pid)
    for _ in range(2):
        process.terminate()
        wait_until("the script ends", lambda: descendants(parent(daemon)) == [daemon])
    assert machines.lock("--try", "x", "--", "echo", "no").communicate()[0] == ""
    send(daemon, signal.SIGKILL)
    assert process.wait() == -signal.SIGTERM
    assert machines.places() == []


@pytest.mark.ci
def test_sigkill_follows_the_grace_period(machines):
    process, daemon = script(machines, f"{STUBBORN}; sleep 1000", "--kill-after", "10ms")
    process.terminate()
    assert "the command did not stop in time; sent SIGKILL" in process.communicate()[1]
    assert not is_alive(daemon)


@pytest.mark.ci
@pytest.mark.parametrize("victim", ["owner", "group", "supervisor"])
def test_no_process_survives_a_killed_wrapper(machines, victim):
    text = f"{STUBBORN}; sleep 1000"
    process, daemon = script(machines, text, "--kill-after", "10ms", process_group=0)
    wait_until("the adoption", lambda: parent(parent(daemon)) == process.pid)
    with open(f"/proc/{parent(daemon)}/cmdline", "rb") as file:
        assert file.read().strip(b"\0") == b"kv-supervisor"  # not matched by `pkill -f kvraftctl`
    pids = {"owner": process.pid, "group": -process.pid, "supervisor": parent(daemon)}
    os.kill(pids[victim], signal.SIGKILL)
    wait_until("the daemon is gone", lambda: not is_alive(daemon))
    assert process.wait() == -signal.SIGKILL


@pytest.mark.ci
def test_the_command_starts_after_the_supervisor_has_left_the_group():
    """Otherwise SIGKILL to the group would kill the supervisor, and a daemon would survive."""
    words = [sys.executable, "-c", SLOW_SUPERVISOR, "echo $PPID; exec sleep 1000"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        supervisor = int(owner.stdout.readline())
        assert os.getpgid(supervisor) == supervisor


@pytest.mark.ci
@AS_ROOT
def test_a_command_of_another_user_is_stopped_too(machines):
    text = "exec setpriv --reuid 65534 sh -c 'echo $$; exec sleep 1000'"
    process, command = script(machines, text)
    process.kill()
    wait_until("the command is gone", lambda: not is_alive(command))


@pytest.mark.ci
def test_command_is_killed_at_the_deadline_while_its_owner_is_frozen():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", FROZEN_OWNER, STUBBORN], **pipes) as owner:
        daemon = int(owner.stdout.readline())
        print(file=owner.stdin, flush=True)
        wait_until("the daemon is gone", lambda: not is_alive(daemon))


@pytest.mark.slow
def test_the_command_is_stopped_before_the_lock_of_a_frozen_wrapper_expires(machines):
    process, daemon = script(machines, f"{STUBBORN}; sleep 1000", "--ttl", "5")
    process.send_signal(signal.SIGSTOP)
    wait_until("the daemon is gone", lambda: not is_alive(daemon))
    process.send_signal(signal.SIGCONT)
    assert process.wait() == EXIT_LOCK_LOST


@pytest.mark.ci
@pytest.mark.parametrize("code", [0, 3])
def test_daemonized_child_keeps_running_after_the_command_exits(machines, code):
    process, service = script(machines, f"{DAEMON.format('')}; exit {code}")
    assert process.wait() == code
    assert machines.places() == []
    assert is_alive(service)
    send(service, signal.SIGKILL)
    assert process.communicate() == ("", "")


@pytest.mark.ci
def test_daemonized_child_survives_a_signal_that_the_command_handles(machines):
    process, service = script(machines, f"trap 'exit 0' USR1; {DAEMON.format('')}; {IDLE}")
    process.send_signal(signal.SIGUSR1)
    assert process.wait() == 0
    assert is_alive(service)
    send(service, signal.SIGKILL)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("trap", "number", "status"),
    [("", signal.SIGUSR1, -signal.SIGUSR1), ("trap 'exit 0' INT;", signal.SIGINT, 0)],
)
def test_signal_that_terminates_the_command_stops_its_descendants(machines, trap, number, status):
    process, daemon = script(
        machines,
        f"{trap} {DAEMON.format('')}; {IDLE}",
        process_group=0,
        preexec_fn=lambda: signal.signal(number, signal.SIG_DFL),
    )
    wait_until("the adoption", lambda: parent(parent(daemon)) == process.pid)
    os.killpg(process.pid, number)
    assert process.wait() == status
    assert not is_alive(daemon)


def script_without_grace(machines, text, *flags):
    words = ("--endpoints", machines.url, "lock", *flags, "x", "--", "sh", "-c", text)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    process = subprocess.Popen([sys.executable, "-c", NO_GRACE, *words], env=environment(), **pipes)
    machines.started.append(process)
    return process, int(process.stdout.readline())


@pytest.mark.ci
def test_sigterm_waits_for_a_command_that_stops_slowly(machines):
    text = f"trap 'echo stopping; read line; exit 4' TERM; echo $$; {IDLE}"
    process, _ = script_without_grace(machines, text)
    process.terminate()
    assert process.stdout.readline() == "stopping\n"
    assert machines.lock("--try", "x", "--", "true").wait() == EXIT_LOCK_HELD
    process.communicate("done\n")
    assert process.returncode == 4


@pytest.mark.ci
def test_a_lost_lock_kills_a_command_that_ignores_sigterm(machines):
    process, daemon = script(machines, f"{STUBBORN}; sleep 1000", "--ttl", "3")
    process.terminate()
    machines.client.delete(PLACES, recursive=True)
    assert process.wait() == EXIT_LOCK_LOST
    assert not is_alive(daemon)


@pytest.mark.ci
@pytest.mark.parametrize("victim", ["owner", "command"])
def test_the_default_grace_period_applies_after_a_crash(machines, victim):
    text = f"{STUBBORN}; read line; kill -KILL $$"
    process, daemon = script_without_grace(machines, text, "--ttl", "1d")
    if victim == "owner":
        process.kill()
    else:
        print(file=process.stdin, flush=True)
    wait_until("the daemon is gone", lambda: not is_alive(daemon))


@pytest.mark.ci
def test_each_signal_arrives_once(machines):
    process, _ = listener(machines, process_group=0)
    names = "HUP INT QUIT USR1 USR2 ALRM ABRT WINCH TSTP CONT RTMIN TERM TERM"
    for number in (getattr(signal, f"SIG{name}") for name in names.split()):
        for kill in (os.kill, os.killpg):
            kill(process.pid, number)
            assert int(process.stdout.readline()) == number
            assert received(process) == []


@pytest.mark.ci
def test_signals_in_quick_succession_are_not_repeated(machines):
    process, _ = listener(machines)
    for _ in range(500):
        process.send_signal(signal.SIGRTMIN)
        process.send_signal(signal.SIGRTMIN + 1)
        got = {int(process.stdout.readline()) for _ in range(2)}
        assert got == {signal.SIGRTMIN, signal.SIGRTMIN + 1}
    assert received(process) == []


@pytest.mark.ci
def test_command_runs_in_the_foreground_of_the_terminal(machines):
    keyboard, terminal = os.openpty()
    process, command = listener(
        machines,
        stdin=terminal,
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
    )
    assert os.tcgetpgrp(keyboard) == os.getpgid(command)
    os.write(keyboard, b"\x03")
    assert int(process.stdout.readline()) == signal.SIGINT
    assert received(process) == []
    os.close(terminal)
    os.close(keyboard)
    assert {int(process.stdout.readline()) for _ in range(2)} == {signal.SIGHUP, signal.SIGCONT}


@pytest.mark.ci
def test_the_wrapper_is_suspended_and_resumed_with_its_command(machines):
    process, command = script(
        machines,
        "echo $$; exec cat",
        stdin=subprocess.PIPE,
        process_group=0,
        preexec_fn=lambda: signal.signal(signal.SIGTSTP, signal.SIG_DFL),
    )
    for kill in (os.killpg, os.kill):
        kill(process.pid, signal.SIGTSTP)
        assert os.WSTOPSIG(os.waitpid(process.pid, os.WUNTRACED)[1]) == signal.SIGTSTP
        assert is_stopped(command)
        kill(process.pid, signal.SIGCONT)
        print("runs", file=process.stdin, flush=True)
        assert process.stdout.readline() == "runs\n"
        wait_until("the handler is back", lambda: survives_signal(process.pid, signal.SIGTSTP))
    assert process.communicate() == ("", "")


def inherit_unusual_state():
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, {signal.SIGUSR1})
    os.close(0)


@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("flock"), reason="needs flock(1)")
@pytest.mark.parametrize(
    "command", ["grep -E ^Sig(Blk|Ign) /proc/self/status", "ls /proc/self/fd", "env", "./job a"]
)
def test_command_inherits_the_same_state_as_under_flock(machines, tmp_path, command):
    (tmp_path / "job").write_text('echo "$0" "$@"; exit 9')
    (tmp_path / "job").chmod(0o755)
    wrappers = (
        (*PROGRAM_WORDS, "--endpoints", machines.url, "lock", "x", "--"),
        ("flock", "-o", "."),
    )
    results = []
    with open(tmp_path / "job", "rb") as extra:
        for wrapper in wrappers:
            done = subprocess.run(
                [*wrapper, *command.split()],
                cwd=tmp_path,
                env=environment(),
                pass_fds=[extra.fileno()],
                preexec_fn=inherit_unusual_state,
                capture_output=True,
                check=False,
            )
            lines = [line for line in done.stdout.splitlines() if b"KVRAFT_FENCE=" not in line]
            results.append((done.returncode, lines, done.stderr))
    assert results[0] == results[1]


@pytest.mark.ci
def test_the_status_is_kept_although_sigchld_is_ignored(machines):
    text = "import signal, sys; sys.exit(5 + signal.getsignal(signal.SIGCHLD))"
    process = machines.lock(
        *("x", "--", sys.executable, "-ISc", text),
        preexec_fn=lambda: signal.signal(signal.SIGCHLD, signal.SIG_IGN),
    )
    assert process.wait() == 5 + signal.SIG_IGN


@pytest.mark.ci
def test_missing_script_interpreter_is_reported_with_status_127(machines, tmp_path):
    (tmp_path / "job").write_bytes(b"#!/bin/sh\r\n")
    (tmp_path / "job").chmod(0o755)
    process = machines.lock("x", "--", tmp_path / "job")
    assert "its interpreter does not exist" in process.communicate()[1]
    assert process.returncode == 127


@pytest.mark.ci
@AS_ROOT
def test_wrapper_as_pid_1_exits_and_releases_the_lock_on_sigterm(machines):
    container = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
    if subprocess.run([*container, "true"], check=False).returncode:
        pytest.skip("needs pid namespaces")
    words = ("--endpoints", machines.url, "lock", "x", "--", "sh", "-c", "echo; sleep 1000; :")
    process = subprocess.Popen([*container, *PROGRAM_WORDS, *words], stdout=subprocess.PIPE)
    machines.started.append(process)
    process.stdout.readline()
    os.kill(descendants(process.pid)[0], signal.SIGTERM)
    assert process.wait() == 128 + signal.SIGTERM
    assert machines.places() == []
