"""Check and reload commands: placeholders, failures and timeouts."""

import logging
import os
import threading

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.layers.confd.commands import CommandError, Commands
from kvraft.lib.go.template import TemplateError
from kvraft.lib.program.process_tree import is_alive

pytestmark = pytest.mark.ci


def test_check_and_reload_expand_src_and_dest(tmp_path):
    out = tmp_path / "out"
    Commands().check(f"echo {{{{.src}}}} {{{{ .dest }}}} > {out}", "/a/.x1", "/a/x", None)
    assert out.read_text() == "/a/.x1 /a/x\n"
    Commands().reload(f"echo '{{{{.dest}}}} {{{{.src}}}} {{{{.Names}}}}' > {out}", "/a/x", None)
    assert out.read_text() == "/a/x /a/x {{.Names}}\n"


@pytest.mark.parametrize(
    ("command", "message"), [("exit 3", "exit status 3"), ("kill -9 $$", "signal: killed")]
)
def test_failed_command_raises_with_the_go_error_message(command, message):
    with pytest.raises(CommandError, match=f"^{message}$"):
        Commands().reload(command, "", None)


def test_reaping_orphans_does_not_consume_command_exit_status(tmp_path):
    """Without its status a failed check would count as passed."""
    commands, done = Commands(), threading.Event()

    def collect():
        while not done.is_set():
            commands.collect_orphans()

    thread = threading.Thread(target=collect)
    thread.start()
    try:
        for _ in range(30):
            with pytest.raises(CommandError, match="exit status 3"):
                commands.check("exit 3", "", "", None)
    finally:
        done.set()
        thread.join()


def test_check_cmd_with_invalid_template_raises_error():
    with pytest.raises(TemplateError, match="template: checkcmd:1: unclosed action"):
        Commands().check("x {{.src", "", "", None)


def test_the_output_of_a_failed_command_is_logged(caplog):
    logging.getLogger("kvraft").setLevel(logging.INFO)
    with caplog.at_level(logging.INFO, "kvraft.confd"):
        Commands().reload("echo fine", "", None)
        assert caplog.messages == []
        with pytest.raises(CommandError):
            Commands().reload("echo out; echo err >&2; false", "", None)
    assert caplog.messages == [r'"out\nerr\n"']


def test_timeout_kills_the_whole_process_group(tmp_path):
    file = tmp_path / "pid"
    for timeout_s in (0.2, 1.0, 10.0):  # on a busy machine the command may not have begun by then
        with pytest.raises(CommandError, match=f"^killed after {timeout_s:g} s: sleep 100"):
            Commands().reload(f"sleep 100 & echo $! > {file}; wait", "", timeout_s)
        if file.exists() and file.read_text():
            break
    wait_until("the child is gone", lambda: not is_alive(int(file.read_text())))


def test_a_reload_does_not_wait_for_background_processes(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    Commands().reload(f"cat {pipe} &", "", None)
    pipe.write_text("it still runs, since somebody reads this")


def test_shutdown_kills_check_commands_but_allows_reload_commands(tmp_path):
    commands, started, errors = Commands(), tmp_path / "begun", []

    def check():
        try:
            commands.check(f"touch {started}; sleep 60", "", "", None)
        except CommandError as error:
            errors.append(str(error))

    thread = threading.Thread(target=check)
    thread.start()
    wait_until("the check runs", started.exists)
    commands.end()
    thread.join()
    assert errors == ["signal: killed"]
    with pytest.raises(CommandError, match="kvraft-confd is shutting down"):
        commands.check("true", "", "", None)
    commands.reload("true", "", None)  # the new file is already in place
