"""The process around the commands: bytes, signals, closed outputs, terminals. Real processes."""

import json
import os
import pty
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from kvraft_cli.table import PROGRAM
from tests.support.scripted import Stub, answer

PROGRAM_WORDS = (sys.executable, "-m", "kvraft_cli.main")
NODE = {"key": "/k", "value": "é", "createdIndex": 3, "modifiedIndex": 4}
SET = answer(200, json.dumps({"action": "set", "node": NODE}, ensure_ascii=False))


def environment(**more):
    kept = {k: v for k, v in os.environ.items() if not k.startswith(("ETCDCTL_", "LC_", "LANG"))}
    return {**kept, **more}


def start(*words, **options):
    return subprocess.Popen(
        [*PROGRAM_WORDS, *words], **{"stdin": subprocess.DEVNULL, "env": environment(), **options}
    )


def finished(*words, stdin=b"", **env):
    done = subprocess.run(
        [*PROGRAM_WORDS, *words],
        input=stdin,
        capture_output=True,
        env=environment(**env),
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.parametrize("locale", [{}, {"LC_ALL": "C"}, {"LC_ALL": "POSIX", "PYTHONUTF8": "0"}])
def test_text_is_utf8_in_any_locale(locale):
    with Stub(lambda _: SET) as stub:
        access = ("--no-sync", "--endpoints", stub.url)
        words = (*access, "set", b"/\xc3\xa9")
        assert finished(*words, b"\xc3\xa9", **locale) == (0, b"\xc3\xa9\n", b"")
        assert finished(*words, stdin=b"\xc3\xa9\x00\n", **locale) == (0, b"\xc3\xa9\n", b"")
        # a key in other bytes, which another client has stored, can be removed by its name
        assert finished(*access, "rm", b"/\xff", **locale) == (0, b"\xc3\xa9\n", b"")
    first, second, third = stub.seen
    assert first.target == "/v2/keys/%C3%A9"
    assert first.body == b"value=%C3%A9"
    assert second.body == b"value=%C3%A9%00%0A"
    assert third.target.startswith("/v2/keys/%FF")
    told = finished(b"bo\xffgus\xc3\xa9", **locale)
    assert told == (0, b"No help topic for 'bo\xffgus\xc3\xa9'\n", b"")


def test_a_reader_that_goes_away_ends_it_by_signal():
    read_end, write_end = os.pipe()
    os.close(read_end)
    process = start("help", stdout=write_end, stderr=subprocess.PIPE)
    os.close(write_end)
    _, err = process.communicate()
    assert (process.returncode, err) == (-signal.SIGPIPE, b"")


def test_a_full_disk_is_told():
    with Path("/dev/full").open("wb") as full:
        process = start("help", stdout=full, stderr=subprocess.PIPE)
        _, err = process.communicate()
    assert process.returncode == 1
    assert err == f"{PROGRAM}: cannot write: No space left on device\n".encode()


def test_closed_streams():
    words = [*PROGRAM_WORDS, "--version"]
    for closed in ("<&-", ">&-", "2>&-", "<&- >&- 2>&-"):
        script = f'exec "$@" {closed}'
        done = subprocess.run(["sh", "-c", script, "sh", *words], capture_output=True, check=False)
        assert done.returncode == 0, closed
        assert done.stderr == b""


def test_an_interrupt_ends_a_request_by_signal():
    asked = threading.Event()

    def silent(_):
        asked.set()
        return b""

    with Stub(silent) as stub:
        process = start(
            *("--no-sync", "--endpoints", stub.url, "--timeout", "0", "get", "/k"),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        assert asked.wait(30)
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=30)
    assert (process.returncode, out, err) == (-signal.SIGINT, b"", b"")


def on_terminal(*words, prompt=b"", typed=b""):
    """Run at a terminal, and type an answer to the prompt. Returns the output, too."""
    master, slave = pty.openpty()
    process = start(*words, stdin=slave, stdout=slave, stderr=slave)
    os.close(slave)
    shown = b""
    with suppress(OSError):  # the last user of the terminal has gone
        while True:
            shown += os.read(master, 1 << 16)
            if typed and shown.endswith(prompt):
                os.write(master, typed)
                typed = b""
    os.close(master)
    return process.wait(30), shown.decode().replace("\r\n", "\n")


def test_hints_on_a_terminal():
    hint = f"hint: did you mean `{PROGRAM} get /k`?\n"
    assert on_terminal("gett", "/k") == (0, f"No help topic for 'gett'\n{hint}")


def test_passwords_are_not_shown_while_typed():
    with Stub(lambda _: SET) as stub:
        words = ("--no-sync", "--endpoints", stub.url, "-u", "al", "set", "/k", "v")
        seen = on_terminal(*words, prompt=b"Password: ", typed=b"secret\n")
    assert seen == (0, "Password: \né\n")
    assert stub.seen[0].headers["authorization"] == "Basic YWw6c2VjcmV0"


def modules_of(*words):
    """The modules that Python loads for a program, less those that it needs itself."""
    found = []
    for program in (["-c", ""], words):
        command = [sys.executable, "-X", "importtime", *program]
        lines = subprocess.run(command, capture_output=True, text=True, check=True).stderr
        found.append({line.rpartition("|")[2].strip() for line in lines.splitlines()})
    return found[1] - found[0]


def test_a_get_loads_little():
    """The start has a budget of 60 ms, so expensive modules have to stay out of it."""
    with Stub(lambda _: SET) as stub:
        access = ("--no-sync", "--endpoints", stub.url)
        loaded = modules_of(*PROGRAM_WORDS[1:], *access, "get", "/k")
    assert "kvraft_cli.session" in loaded
    expensive = (
        "argparse asyncio aiohttp contextvars dataclasses email.message http.client logging"
        " random rich signal ssl stringprep subprocess threading urllib.parse kvraft.client.client"
        " kvraft.lib.quoting kvraft.lib.net.tls kvraft_cli.help_text kvraft_cli.hints"
    )
    assert not loaded.intersection(expensive.split())


@pytest.mark.parametrize(
    ("name", "shown"), [("etcdctl", "etcdctl"), ("kvraftctl", "kvraftctl"), ("v2", "kvraftctl")]
)
def test_help_names_the_command_that_was_typed(name, shown):
    program = f"import sys; sys.argv[0] = '/bin/{name}'; from kvraft_cli.main import main; main()"
    for words in (["set", "--help"], ["export", "--help"]):
        answer = subprocess.run(
            [sys.executable, "-c", program, *words], capture_output=True, text=True, check=True
        )
        assert f"{shown} {words[0]} " in answer.stdout
