"""Watches: the index of the next request, how they exit, and the commands that they run."""

import os
import signal
import subprocess

import pytest

from kvraft.lib.cli.errors import Failure
from kvraft_cli.commands import watch
from kvraft_cli.commands.watch import split_key_and_command, start_error_text
from tests.cli.conftest import kvraftctl
from tests.cli.fakes import Exchange
from tests.support.scripted import Stub, http_response

END = http_response(400, '{"errorCode":401,"message":"cleared","cause":"c","index":9}')
CLEARED = "Error:  401: cleared (c) [9]\n"


@pytest.fixture(autouse=True)
def keep_sigint_handler(monkeypatch):
    monkeypatch.setattr(watch, "end_on_interrupt", lambda: None)


def event(index, action="set", **fields):
    node = {"key": "/k", "value": f"v{index}", "modifiedIndex": index, **fields}
    return http_response(200, {"action": action, "node": node}, X_Etcd_Index="4")


def watched(replies, words):
    """Run a command on a server that sends these responses to polls, and has no other route."""
    waiting = list(replies)

    def respond(request):
        return waiting.pop(0) if "wait=true" in request.target else http_response(404)

    with Stub(respond) as stub:
        ran = kvraftctl("--no-sync", "--endpoints", stub.url, *words)
    return Exchange(*ran, [request for request in stub.seen if "wait=true" in request.target])


def indices(result):
    return [int(request.target.rpartition("waitIndex=")[2]) for request in result.requests]


@pytest.mark.parametrize(
    ("words", "target"),
    [
        ("k", "/v2/keys/k?recursive=false&wait=true&waitIndex=0"),
        ("/k/ --recursive", "/v2/keys/k/?recursive=true&wait=true&waitIndex=0"),
        ("-r k", "/v2/keys/k?recursive=true&wait=true&waitIndex=0"),
        ("k --after-index 5", "/v2/keys/k?recursive=false&wait=true&waitIndex=6"),
        ("k --after-index -1", "/v2/keys/k?recursive=false&wait=true&waitIndex=0"),
        (
            "k --after-index -5",
            "/v2/keys/k?recursive=false&wait=true&waitIndex=18446744073709551612",
        ),
        ("k --forever", "/v2/keys/k?recursive=false&wait=true&waitIndex=0"),
    ],
)
def test_first_request_has_the_expected_query(words, target):
    result = watched([END], ["watch", *words.split()])
    assert [request.target for request in result.requests] == [target]
    assert result[:3] == (4, "", CLEARED)


def test_forever_resumes_after_each_event_and_empty_response():
    replies = [http_response(200), event(5), event(9, "expire", value=""), http_response(200), END]
    result = watched(replies, ["watch", "--forever", "--recursive", "k"])
    assert result[:3] == (4, "[set] /k\nv5\n[expire] /k\n\n", CLEARED)
    assert indices(result) == [0, 0, 6, 10, 10]


def test_directory_events_are_skipped():
    result = watched([event(5, dir=True), event(6)], ["watch", "--recursive", "k"])
    assert result[:3] == (0, "[set] /k\nv6\n", "")
    assert indices(result) == [0, 6]


@pytest.mark.parametrize("action", ["delete", "expire"])
def test_removed_directory_is_a_change(action):
    replies = [event(5, "update", dir=True), event(6, action, dir=True, value="")]
    result = watched(replies, ["watch", "--recursive", "k"])
    assert result.code == 0
    assert result.out.startswith(f"[{action}] /k\n")


@pytest.mark.parametrize(
    ("key", "change", "action", "changed"),
    [
        ("/app", "rm --recursive /app", "delete", "/app"),
        ("/app/name", "rm --recursive /app", "delete", "/app"),
        ("/app", "setdir /app/name", "set", "/app/name"),
    ],
)
def test_exec_watch_reports_a_directory_that_removes_keys(
    monkeypatch, source, key, change, action, changed
):
    def stop(_command, variables):
        raise Failure("{ETCD_WATCH_ACTION} {ETCD_WATCH_KEY}\n".format_map(variables), 9)

    monkeypatch.setattr(watch, "_start_command", stop)
    after = str(source.client.get("/").etcd_index - 1)
    for line in ("mkdir --ttl 60 /app/new", "updatedir --ttl 60 /app/new", change):
        assert source.ctl(*line.split()).code == 0
    ran = source.ctl("exec-watch", "--recursive", "--after-index", after, key, "--", "true")
    assert ran.code == 9
    assert ran.err.endswith(f"{action} {changed}\n")


def test_output_option_selects_the_event_format():
    result = watched([event(5), END], ["-o", "bogus", "watch", "--recursive", "k"])
    assert result[:3] == (0, "[set] /k\n", "Unsupported output format: bogus\n")
    result = watched([event(5), END], ["-o", "extended", "watch", "k"])
    assert "Index: 4\n" in result.out


def test_missing_key_or_command_is_an_error():
    assert watched([None], ["watch"])[:3] == (1, "", "Error:  key required\n")
    for line in ("", "k", "-- k"):
        result = watched([None], ["exec-watch", *line.split()])
        assert result[:3] == (1, "", "Error:  key and command to exec required\n")


@pytest.mark.parametrize(
    ("arguments", "key", "command"),
    [
        ("k -- c a", "k", "c a"),
        ("k x -- c", "k", "-- c"),
        ("c a k", "k", "c a"),
        ("c k", "k", "c"),
        ("-- c k", "k", "-- c"),
    ],
)
def test_exec_watch_arguments_split_into_key_and_command(arguments, key, command):
    assert split_key_and_command(arguments.split()) == (key, command.split())


@pytest.mark.parametrize("arguments", ["", "k", "k --"])
def test_splitting_arguments_without_a_command_fails(arguments):
    with pytest.raises(Failure):
        split_key_and_command(arguments.split())


def test_exec_watch_waits_from_after_index_plus_two():
    for after, index in ((0, 0), (5, 7), (-1, 0), (-2, 0)):
        words = ["exec-watch", "--after-index", str(after), "k", "--", "true"]
        assert indices(watched([END], words)) == [index]


def test_exec_watch_runs_a_command(monkeypatch):
    started = []

    class Process:
        def __init__(self, words, stdin, env):
            assert stdin == subprocess.DEVNULL
            started.append((words, env))

        def wait(self):
            return 3

    monkeypatch.setattr("subprocess.Popen", Process)
    monkeypatch.setenv("KEEP", "me")
    replies = [event(5, value="a\x00b"), event(6, dir=True), event(7, "delete", value=""), END]
    result = watched(replies, ["exec-watch", "--recursive", "k", "--", "c\udcff", "-a"])
    assert result[:3] == (4, "", f"Ignored dir /k change{CLEARED}")
    first, second = started
    assert first[0] == [b"c\xff", b"-a"]
    environment = first[1]
    assert environment[b"KEEP"] == b"me"
    assert environment[b"ETCD_WATCH_ACTION"] == b"set"
    assert environment[b"ETCD_WATCH_KEY"] == b"/k"
    assert environment[b"ETCD_WATCH_MODIFIED_INDEX"] == b"5"
    assert environment[b"ETCD_WATCH_VALUE"] == b"a"
    assert second[1][b"ETCD_WATCH_ACTION"] == b"delete"
    assert second[1][b"ETCD_WATCH_VALUE"] == b""


@pytest.mark.ci
@pytest.mark.parametrize(
    ("program", "text"),
    [
        ("/no/such/command", "fork/exec /no/such/command: no such file or directory"),
        (
            "no-such-command-anywhere",
            'exec: "no-such-command-anywhere": executable file not found in $PATH',
        ),
        ("/", "fork/exec /: permission denied"),
    ],
)
def test_exec_watch_reports_a_command_that_cannot_start(program, text):
    result = watched([event(5), END], ["exec-watch", "k", "--", program])
    assert result[:3] == (1, "", text)


def test_start_error_text_describes_the_errno():
    assert start_error_text("x", OSError(7, "")) == "fork/exec x: argument list too long"


def test_interrupt_exits_with_0(monkeypatch):
    monkeypatch.undo()
    codes = []
    monkeypatch.setattr(os, "_exit", codes.append)
    handlers = []
    monkeypatch.setattr(signal, "signal", lambda number, handler: handlers.append(handler))
    watch.end_on_interrupt()
    handlers[0](signal.SIGINT, None)
    assert codes == [0]
