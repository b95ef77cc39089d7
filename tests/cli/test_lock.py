"""`lock`: mutual exclusion, the command's environment, and its exit. Uses real processes."""

import os
import re
import signal
import socket
from unittest.mock import Mock

import pytest

from jepsen_like.cluster.members import ETCD, Cluster
from kvraft.client.errors import KeyNotFound
from kvraft_cli.commands import lock
from tests.cli.conftest import kvraftctl
from tests.support.kvraftctl import LASTING, PLACES, Machines, finished
from tests.support.scripted import Stub, http_response
from tests.support.sockets import closed_url

pytestmark = pytest.mark.ci

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])


@pytest.fixture
def machines(kvraft_server):
    with Machines(kvraft_server.url) as made:
        yield made


def test_waiter_runs_after_the_holder_exits(machines):
    first = machines.lasting()
    second = machines.lock("x", "--", "sh", "-c", "echo $KVRAFT_FENCE; exit 7")
    before, _ = machines.wait_places(2)
    assert machines.lock("--try", "x", "--", "echo", "no").communicate() == ("", "")
    assert machines.started[-1].returncode == lock.EXIT_LOCK_HELD
    assert second.poll() is None
    first.send_signal(signal.SIGTERM)
    assert first.communicate() == ("told to end\n", "")
    assert first.returncode == 0
    fence, err = second.communicate()
    assert int(fence) > int(before.rpartition("/")[2])
    assert (second.returncode, err) == (7, "")
    assert machines.places() == []


@pytest.mark.realetcd
def test_lock_works_with_a_real_etcd(tmp_path):
    with Cluster(ETCD, 1, tmp_path) as cluster:
        cluster.start()
        with Machines(cluster.members[0].client_url) as machines:
            test_waiter_runs_after_the_holder_exits(machines)
            test_deleting_the_lock_key_stops_the_command(machines)
            test_claim_publishes_its_value_while_the_command_runs(machines)
            machines.lock("--once-per", "1h", "x", "--", "echo", "once")
            machines.lock("--once-per", "1h", "x", "--", "echo", "once")
            assert sorted(p.communicate()[0] for p in machines.started[-2:]) == ["", "once\n"]


def test_waiter_runs_one_ttl_after_the_holder_is_killed(machines, kvraft_server):
    first = machines.lasting("--ttl", "1000")
    second = machines.lock("--ttl", "5000", "x", "--", "echo", "then")
    held, _ = machines.wait_places(2)
    first.kill()
    assert first.communicate()[0] == "told to end\n"  # the command does not outlive the lock
    assert machines.places()[0] == held
    kvraft_server.advance(1001)
    assert second.communicate() == ("then\n", "")


def test_deleting_the_lock_key_stops_the_command(machines):
    process = machines.lasting("--ttl", "3s")
    (key,) = machines.places()
    machines.client.delete(key)
    out, err = process.communicate()
    assert out == "told to end\n"
    assert err == "kvraftctl lock: /_locks/x was lost, and COMMAND was stopped\n"
    assert process.returncode == lock.EXIT_LOCK_LOST


def test_once_per_runs_the_command_on_one_of_three_machines(machines, kvraft_server):
    for _ in range(3):
        machines.lock("--once-per", "1h", "x", "--", "echo", "report")
    done = [process.communicate() for process in machines.started]
    assert sorted(done) == [("", ""), ("", ""), ("report\n", "")]
    assert [process.returncode for process in machines.started] == [0, 0, 0]
    kvraft_server.advance(3601)
    assert machines.lock("--once-per", "1h", "x", "--", "echo", "next").communicate()[0] == "next\n"


def test_once_per_does_not_count_attempts_that_never_got_the_lock(machines):
    first = machines.lasting()
    once = ("--once-per", "1h")
    assert machines.lock(*once, "--try", "x", "--", "echo", "no").wait() == lock.EXIT_LOCK_HELD
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)  # as in a script's background jobs
    waiting = machines.lock(*once, "x", "--", "echo", "no")
    signal.signal(signal.SIGINT, before)
    machines.wait_places(2)
    waiting.send_signal(signal.SIGTERM)
    assert waiting.communicate()[0] == ""
    first.send_signal(signal.SIGTERM)
    first.wait()
    assert machines.lock(*once, "x", "--", "echo", "yes").communicate()[0] == "yes\n"


def test_withdrawn_once_per_mark_leaves_no_directory(machines):
    machines.client.set("/roles/x", "another host")
    words = ("--once-per", "1h", "--try", "--claim", "me", "roles/x", "--", "true")
    assert machines.lock(*words).wait() == lock.EXIT_LOCK_HELD
    assert machines.client.get("/_locks", quorum=True).node.nodes == ()


def test_claim_publishes_its_value_while_the_command_runs(machines):
    process = machines.lock("--claim", "host-1", "/roles/x", "--", "sh", "-c", LASTING)
    assert process.stdout.readline() == "runs\n"
    assert machines.client.get("/roles/x").value == "host-1"
    process.terminate()
    assert process.wait() == 0
    with pytest.raises(KeyNotFound):
        machines.client.get("/roles/x")


def test_terminated_waiter_removes_its_queue_key(machines):
    machines.lasting()
    waiting = machines.lock("x", "--", "echo", "no")
    machines.wait_places(2)
    waiting.terminate()
    assert waiting.communicate() == ("", "kvraftctl lock: interrupted\n")
    assert waiting.returncode == -signal.SIGTERM  # systemd counts 130 or 143 as a failure
    assert len(machines.places()) == 1


def test_second_claim_with_the_same_value_does_not_run(machines):
    machines.lasting("--claim", "host-1")
    second = machines.lock("--try", "--claim", "host-1", "x", "--", "echo", "no")
    assert (second.communicate(), second.returncode) == (("", ""), lock.EXIT_LOCK_HELD)
    assert machines.client.get("/x").value == "host-1"


@pytest.mark.parametrize(("key", "cause"), [("/x", "Not a file"), ("/x/y/z", "Not a directory")])
def test_a_key_that_cannot_be_claimed_is_an_error(machines, key, cause):
    machines.client.set("/x/y", "")
    process = machines.lock("--try", "--claim", "host-1", key, "--", "echo", "no")
    (error,) = process.communicate()[1].splitlines()
    assert (process.returncode, cause in error) == (2, True)


def test_once_per_interval_is_checked_after_acquiring_the_lock(machines, kvraft_server):
    first = machines.lasting("--ttl", "1d")
    for count in (1, 2):
        machines.lock("--ttl", "1d", "--once-per", "1h", "x", "--", "echo", "report")
        machines.wait_places(count + 1)  # with the holder
        kvraft_server.advance(3601)
    first.terminate()
    assert sorted(process.communicate()[0] for process in machines.started[1:]) == ["", "report\n"]


def test_waiter_prints_the_lock_holder_on_a_terminal_and_times_out(machines):
    first = machines.lasting()
    screen, terminal = os.openpty()
    with open(screen, encoding="utf-8") as shown, open(terminal, "wb") as stderr:
        second = machines.lock("--wait", "50ms", "x", "--", "echo", "no", stderr=stderr)
        assert second.wait() == lock.EXIT_LOCK_HELD
        holder = rf"host={re.escape(socket.gethostname())} pid={first.pid} started=\S+Z id=\w+"
        assert re.fullmatch(rf".*: {PLACES} is held by {holder}; waiting\n", shown.readline())
        assert shown.readline() == f"kvraftctl lock: timed out after 0.05s waiting for {PLACES}\n"


def test_stdin_after_the_password_is_passed_to_the_command(machines):
    words = ("--endpoints", machines.url, "--username", "me", "lock", "x", "--", "cat")
    assert finished(*words, stdin=b"secret\ndata")[:2] == (0, b"data")


def test_permission_error_names_the_grant():
    denied = '{"errorCode":110,"message":"The request requires user authentication","index":0}'
    with Stub(lambda _: http_response(401, denied)) as stub:
        code, _, error = finished("--no-sync", "--endpoints", stub.url, "lock", "x", "--", "true")
    assert code == 2
    assert b"`kvraftctl auth grant USER /_locks/x`" in error


def test_lock_exits_with_the_signal_that_killed_the_command(machines):
    process = machines.lock("x", "--", "sh", "-c", "kill -KILL $$")
    assert process.wait() == -signal.SIGKILL


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("", "missing COMMAND: put it after `--`, as in `lock nightly -- report`"),
        ("x true", "missing COMMAND: put it after `--`, as in `lock nightly -- report`"),
        ("x -- no-such", "cannot find the command 'no-such': install it, or give its path"),
        ("-- true", "the following arguments are required: NAME"),
        ("x -- /etc/passwd", "'/etc/passwd' is not executable: run `chmod +x /etc/passwd`"),
        ("x -- /etc", "'/etc' is a directory: give the path of an executable"),
        (
            "--once-per soon x -- true",
            (
                "argument --once-per: invalid value 'soon': "
                "expected a duration such as 500ms, 30s, 1h30m or 1d"
            ),
        ),
        ("--ttl 0 x -- true", "argument --ttl: invalid value '0': expected at least 1s"),
    ],
)
def test_invalid_arguments_exit_with_2(words, problem):
    ran = kvraftctl("--endpoints", closed_url(), "lock", *words.split())
    assert ran == (2, "", f"kvraftctl lock: {problem}\nsee: kvraftctl lock --help\n")


def test_empty_name_is_rejected():
    assert finished("--endpoints", closed_url(), "lock", "", "--", "true")[0] == 2
    code, _, error = finished("--endpoints", closed_url(), "lock", "/", "--", "true")
    assert (code, error) == (2, b"kvraftctl lock: NAME is empty: use a name such as `nightly`\n")


def test_command_does_not_run_without_a_server():
    code, out, err = finished("--endpoints", closed_url(), "lock", "x", "--", "echo", "no")
    assert (code, out) == (2, b"")
    assert b"connection refused" in err


@pytest.mark.parametrize(("held_s", "deadline"), [(30, (25, 29)), (4, (-1, 3)), (0, (-5, 2))])
def test_command_deadline_follows_the_remaining_lock_time(held_s, deadline):
    client, supervisor = Mock(), Mock()
    client.lock().remaining_s.return_value = held_s
    lock._Job(
        Mock(), Mock(ttl=30, claim=None, once_per=None), client, supervisor
    )._update_deadline()
    supervisor.set_deadline.assert_called_once_with(*deadline)
