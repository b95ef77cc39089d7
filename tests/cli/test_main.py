"""The process around the commands: bytes, signals, closed outputs, terminals. Real processes."""

import json
import os
import pty
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import pytest

from kvraft import __version__
from kvraft.lib.cli.flags import parse
from kvraft.testing.certificates import create_certificates
from kvraft_cli import extra_command, main
from kvraft_cli.context import Context
from kvraft_cli.help_text import application_help, command_help, group_help
from kvraft_cli.table import AUTH, COMMANDS, EXTRA_COMMANDS, GLOBAL_FLAGS, PROGRAM, Group
from tests.cli.conftest import Stream, kvraftctl
from tests.support.kvraftctl import PROGRAM_WORDS, finished, start
from tests.support.scripted import Stub, http_response

NODE = {"key": "/k", "value": "é", "createdIndex": 3, "modifiedIndex": 4}
SET = http_response(200, json.dumps({"action": "set", "node": NODE}, ensure_ascii=False))


@pytest.mark.ci
@pytest.mark.parametrize("locale", [{}, {"LC_ALL": "C"}, {"LC_ALL": "POSIX", "PYTHONUTF8": "0"}])
def test_text_is_utf8_in_any_locale(locale):
    with Stub(lambda _: SET) as stub:
        access = ("--no-sync", "--endpoints", stub.url)
        words = (*access, "set", b"/\xc3\xa9")
        assert finished(*words, b"\xc3\xa9", **locale) == (0, b"\xc3\xa9\n", b"")
        assert finished(*words, stdin=b"\xc3\xa9\x00\n", **locale) == (0, b"\xc3\xa9\n", b"")
        # a non-UTF-8 key that another client stored can still be removed
        assert finished(*access, "rm", b"/\xff", **locale) == (0, b"\xc3\xa9\n", b"")
    first, second, third = stub.seen
    assert first.target == "/v2/keys/%C3%A9"
    assert first.body == b"value=%C3%A9"
    assert second.body == b"value=%C3%A9%00%0A"
    assert third.target.startswith("/v2/keys/%FF")
    unknown = finished(b"bo\xffgus\xc3\xa9", **locale)
    assert unknown == (3, b"", b"No help topic for 'bo\xffgus\xc3\xa9'\nsee: kvraftctl --help\n")


@pytest.mark.ci
def test_closed_output_pipe_exits_with_sigpipe():
    read_end, write_end = os.pipe()
    os.close(read_end)
    process = start("help", stdout=write_end, stderr=subprocess.PIPE)
    os.close(write_end)
    _, err = process.communicate()
    assert (process.returncode, err) == (-signal.SIGPIPE, b"")


@pytest.mark.ci
@pytest.mark.linux
def test_write_error_on_stdout_is_reported():
    with Path("/dev/full").open("wb") as full:
        process = start("help", stdout=full, stderr=subprocess.PIPE)
        _, err = process.communicate()
    assert process.returncode == 1
    assert err == f"{PROGRAM}: cannot write: No space left on device\n".encode()


@pytest.mark.ci
def test_closed_standard_streams_are_tolerated():
    words = [*PROGRAM_WORDS, "--version"]
    for closed in ("<&-", ">&-", "2>&-", "<&- >&- 2>&-"):
        script = f'exec "$@" {closed}'
        done = subprocess.run(["sh", "-c", script, "sh", *words], capture_output=True, check=False)
        assert done.returncode == 0, closed
        assert done.stderr == b""


@pytest.mark.ci
def test_interrupt_during_a_request_exits_with_sigint():
    received = threading.Event()

    def silent(_):
        received.set()
        return b""

    with Stub(silent) as stub:
        process = start(
            *("--no-sync", "--endpoints", stub.url, "--timeout", "0", "get", "/k"),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        assert received.wait(30)
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=30)
    assert (process.returncode, out, err) == (-signal.SIGINT, b"", b"")


def on_terminal(*words, prompt=b"", typed=b""):
    """Run at a terminal, and respond to the prompt. Returns the exit code and the output."""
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


@pytest.mark.ci
def test_hint_follows_the_error_on_a_terminal():
    hint = f"hint: did you mean `{PROGRAM} get /k`?\n"
    error = f"No help topic for 'gett'\nsee: {PROGRAM} --help\n"
    assert on_terminal("gett", "/k") == (3, error + hint)


@pytest.mark.ci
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


@pytest.mark.ci
def test_get_imports_no_expensive_modules():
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


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "shown"), [("etcdctl", "etcdctl"), ("kvraftctl", "kvraftctl"), ("v2", "kvraftctl")]
)
def test_help_names_the_command_that_was_typed(name, shown):
    program = f"import sys; sys.argv[0] = '/bin/{name}'; from kvraft_cli.main import main; main()"
    for words in (["set", "--help"], ["export", "--help"]):
        done = subprocess.run(
            [sys.executable, "-c", program, *words], capture_output=True, text=True, check=True
        )
        assert f"{shown} {words[0]} " in done.stdout


APPLICATION = application_help()
GET = command_help(next(command for command in COMMANDS if command.name == "get"))
ENABLE = command_help(AUTH.commands[0], AUTH)
VERSIONS = f"etcdctl version 2.3.8 (kvraft {__version__})\n"
TEXTS = {
    "|help|h|--help|-h|--help get|help --help=0|--": APPLICATION,
    "--version|-v|--version get /x|-v bogus|-version=true": VERSIONS,
    "help get|h get|get -h|get --help|get /x -h|--debug help get": GET,
    "auth -h|auth --help|auth help|auth h|help auth|auth -h enable": group_help(AUTH),
    "auth": group_help(AUTH._replace(extra=())),
    "auth enable -h|auth help enable|auth h enable|auth enable --help": ENABLE,
}


def output_of(*words):
    """The output of a command that sends no request and exits with 0."""
    ran = kvraftctl(*words)
    assert (ran.code, ran.err) == (0, "")
    return ran.out


@pytest.mark.parametrize(
    ("line", "text"), [(line, text) for lines, text in TEXTS.items() for line in lines.split("|")]
)
def test_help_and_version_are_printed_for_every_spelling(line, text):
    assert output_of(*line.split()) == text


def test_application_help_lists_commands_and_options_in_order():
    lines = APPLICATION.splitlines()
    assert lines[4:7] == [
        f"   {PROGRAM} [global options] command [command options] [arguments...]",
        "   ",
        "VERSION:",
    ]
    names = [line.strip().split("\t")[0] for line in lines]
    commands = names[names.index("COMMANDS:") + 1 : names.index("GLOBAL OPTIONS:")]
    assert commands == [
        *"backup cluster-health mk mkdir rm rmdir get ls set setdir update updatedir".split(),
        *"watch exec-watch member import user role auth".split(),
        *(f"auth {name}" for name in ("setup", "grant", "revoke", "remove")),
        *(command.name for command in EXTRA_COMMANDS),
        "help, h",
        "",
    ]
    assert [
        line.split(" ")[0].strip(",") for line in names[names.index("GLOBAL OPTIONS:") + 1 :]
    ] == [
        *"--debug --no-sync --output --discovery-srv --peers --endpoint --endpoints".split(),
        *"--cert-file --key-file --ca-file --username --timeout --total-timeout".split(),
        *("--help", "--version", ""),
    ]
    assert '--output, -o "simple"' in APPLICATION
    assert "--discovery-srv, -D \t" in APPLICATION
    assert '--timeout "1s"\t' in APPLICATION
    assert '--total-timeout "5s"\t' in APPLICATION
    assert APPLICATION.endswith("\n   \n")


@pytest.mark.parametrize(
    "line",
    (
        "--bogus|--output|-o|--timeout 5|--no-sync=x|--debug --x get /a|-=5|get --bogus /k"
        "|get ---x|set --ttl soon k v|auth --bogus enable|auth enable --bogus|help --bogus"
        "|-o json --output simple get /x|get -h --help|auth -h --help"
    ).split("|"),
)
def test_a_bad_option_exits_with_1(line):
    code, out, err = kvraftctl(*line.split())
    assert (code, out) == (1, "")
    assert err.startswith("Incorrect Usage: ")
    assert err.endswith(" --help\n")


@pytest.mark.parametrize("line", ["bogus", "help bogus", "auth bogus", "auth help bogus"])
def test_an_unknown_command_exits_with_3(line):
    code, out, err = kvraftctl(*line.split())
    assert (code, out) == (3, "")
    assert err.startswith("No help topic for 'bogus'\n")


@pytest.mark.parametrize(
    ("line", "code", "advice"),
    [
        ("snapshot save f", 3, "use `kvraft backup --out FILE`"),
        ("put a b", 3, "use `kvraftctl set`"),
        ("endpoint health", 3, "use `kvraftctl cluster-health`"),
        ("defrag", 3, "use etcdctl 3 with members that have --enable-v3"),
        ("member promote 1", 3, "use etcdctl 3"),
        ("role grant-permission r read /a", 3, "use `kvraftctl role grant ROLE"),
        ("--cacert f ls", 1, "use --ca-file"),
        ("get a --prefix", 1, "use --recursive"),
        ("member list -w table", 1, "use --output"),
        ("get a --rev=3", 1, "use etcdctl 3"),
        ("get a --endpoints=http://h:1", 1, "--endpoints is a global option"),
    ],
)
def test_etcdctl_3_command_fails_and_suggests_an_alternative(line, code, advice):
    ran = kvraftctl(*line.split())
    assert (ran.code, ran.out) == (code, "")
    assert advice in ran.err


@pytest.mark.parametrize(
    ("name", "api", "warns"),
    [("etcdctl", "3", True), ("etcdctl", "2", False), ("kvraftctl", "3", False)],
)
def test_invocation_as_etcdctl_warns_that_etcdctl_api_3_has_no_effect(
    monkeypatch, name, api, warns
):
    monkeypatch.setattr(main, "PROGRAM", name)
    monkeypatch.setenv("ETCDCTL_API", api)
    with Stub(lambda _: SET) as stub:
        ran = kvraftctl("--no-sync", "--endpoints", stub.url, "get", "/k")
    assert (ran.code, ran.out) == (0, "é\n")
    assert ("ETCDCTL_API=3 has no effect" in ran.err) == warns


def test_help_flag_set_to_false_runs_the_command():
    with pytest.raises(AssertionError, match="not here"):
        main.dispatch(["get", "--help=false", "/x"], no_context)


def no_context(options):
    raise AssertionError("not here")


def in_memory(options):
    return Context(options, {}, Stream(), Stream(), Stream())


def test_empty_command_name_prints_all_commands_and_options():
    text = output_of("")
    assert text.startswith(f"NAME:\n   {PROGRAM} - ")
    assert f"USAGE:\n   {PROGRAM} command [command options] [arguments...]\n\nCOMMANDS:\n" in text
    assert "\nOPTIONS:\n   --debug\t" in text
    assert output_of("help", "") == text


def test_help_for_a_command_group_prints_only_name_and_usage():
    assert output_of("help", "user") == (
        f"NAME:\n   {PROGRAM} user - list, add, change and remove users\n\n"
        f"USAGE:\n   {PROGRAM} user [arguments...]\n"
    )


@pytest.mark.parametrize("line", ["help help", "help h", "help -h", "h --help"])
def test_help_command_has_its_own_help(line):
    assert output_of(*line.split()).endswith(f"USAGE:\n   {PROGRAM} help [command]\n")


def commands():
    found = []
    for one in COMMANDS:
        if isinstance(one, Group):
            found += [(one, command) for command in one.commands]
        else:
            found.append((None, one))
    return found


@pytest.mark.parametrize(("group", "command"), commands(), ids=lambda one: one and one.name)
def test_every_command_has_its_function_and_help(group, command):
    module, _, function = command.run.partition(":")
    assert callable(getattr(import_module(f"kvraft_cli.commands.{module}"), function))
    words = [group.name, command.name] if group else [command.name]
    assert output_of(*words, "-h") == command_help(command, group)
    assert parse(command.flags, []).error is None


def test_extra_commands_have_help_but_are_not_listed_under_the_name_etcdctl(monkeypatch):
    monkeypatch.setattr("kvraft_cli.help_text.PROGRAM", "etcdctl")
    for command in EXTRA_COMMANDS:
        helped = output_of(command.name, "--help")
        assert helped.startswith(f"usage: {PROGRAM} {command.name} ")
        assert output_of("help", command.name) == helped
        assert f"   {command.name}\t" not in application_help()
        assert command.name not in {command.name for command in COMMANDS}


@pytest.mark.parametrize("program", ["kvraftctl", "etcdctl"])
def test_auth_help_lists_the_extra_commands_except_under_the_name_etcdctl(monkeypatch, program):
    monkeypatch.setattr("kvraft_cli.help_text.PROGRAM", program)
    text = output_of("auth", "--help")
    for name in ("setup", "grant", "revoke", "remove"):
        assert (f"\n   {name}\t" in text) is (program == "kvraftctl")


def test_a_command_gets_its_flags_and_arguments(monkeypatch):
    seen = []

    def fake(context, flags, arguments):
        seen.append((context.output, flags.number("ttl"), arguments))
        return 3

    monkeypatch.setattr("kvraft_cli.commands.keys.set_", fake)

    assert main.dispatch(["-o", "json", "set", "k", "--ttl", "5", "v"], in_memory) == 3
    assert seen == [("json", 5, ["k", "v"])]


def test_dispatch_passes_parsed_settings_to_extra_commands(monkeypatch):
    seen = []

    async def fake(context, settings):
        seen.append((context.output, settings))
        return 3

    monkeypatch.setattr("kvraft_cli.commands.export.run", fake)
    assert main.dispatch(["-o", "json", "export", "-o", "f", "--", "-k"], in_memory) == 3
    [(output, settings)] = seen
    assert (output, settings.output, settings.key) == ("json", "f", "/-k")


def test_each_tls_file_comes_from_its_flag_or_environment_variable():
    options = parse(GLOBAL_FLAGS, ["--cert-file", "c", "--key-file="]).flags
    environ = {f"ETCDCTL_{name}_FILE": name for name in ("CERT", "KEY", "CA")}
    assert Context(options, environ, Stream(), Stream(), Stream()).tls_files() == ("CA", "c", "KEY")


@pytest.mark.parametrize(
    ("name", "credentials", "prompted"),
    [("", None, ""), ("al:pw", "al:pw", ""), ("al:", "al:", ""), ("al", "al:p w", "Password: \n")],
)
def test_password_is_prompted_for_only_if_username_has_no_colon(name, credentials, prompted):
    options = parse(GLOBAL_FLAGS, ["-u", name]).flags
    stdin, stdout = Stream(b" p w \nrest"), Stream()
    context = Context(options, os.environ, stdin, stdout, Stream())
    assert context.credentials() == credentials
    assert stdout.text() == prompted
    assert stdin.read() == ("rest" if prompted else " p w \nrest")


@pytest.mark.ci
@pytest.mark.parametrize("connect", [Context.client, extra_command.connect])
def test_clients_of_lock_and_other_long_commands_follow_replaced_tls_files(tmp_path, connect):
    files = create_certificates(tmp_path)
    words = ["--endpoints=https://127.0.0.1:1", f"--ca-file={files.ca}"]
    client = connect(in_memory(parse(GLOBAL_FLAGS, words).flags))
    before = client._current_tls().get_ca_certs(binary_form=True)
    create_certificates(tmp_path)
    assert client._current_tls().get_ca_certs(binary_form=True) not in (before, [])
